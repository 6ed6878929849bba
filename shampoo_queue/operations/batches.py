"""Create, claim and finish many jobs in few script calls, with the encoding that `jobs` uses for single calls.

Each item has its own checks, event, and result or error. The items of one script call share a request ID. If that call
fails, its error's `resume` sends it again, and leaves alone the calls that already have their reply.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from copy import copy
from functools import partial
from itertools import chain
from typing import Any

from shampoo_queue.contract import JobClaimResult, JobCompleteResult, JobCreateResult, JobRenewResult, Meta, limit
from shampoo_queue.contract.errors import Internal, InvalidArgument, NotDurable, ShampooError, ToolError, Unavailable
from shampoo_queue.contract.script_errors import parse_script_error
from shampoo_queue.operations import jobs
from shampoo_queue.operations.arguments import JOB_OPTIONS, ScriptArgs, check_integer, encode_payload
from shampoo_queue.operations.caller import Caller, CallHeader, settle_call
from shampoo_queue.operations.claims import renew
from shampoo_queue.operations.jobs import ClaimReply, FinishResult, JobOutcome
from shampoo_queue.operations.pipelining import gather
from shampoo_queue.operations.remote import RemoteRequest, dump_json, find_all, remote
from shampoo_queue.operations.request_ids import is_final
from shampoo_queue.operations.tool_script import Fields, Reply, decode_meta
from shampoo_queue.storage.commands import Operation, ScriptCall, Stream, split_batches

MAX_JOBS_PER_SCRIPT = limit("batch_jobs")
MAX_CLAIMS = 10_000

# With this weight, a batch that fits the limit on payloads also fits the limit on options.
_OPTIONS_WEIGHT = limit("batch_bytes") // limit("batch_options")

_Item = tuple[int, ScriptArgs]  # An encoded job or outcome, after its position in the caller's input.
_Resume = Callable[[], Operation[Any]]


def create_many(caller: Caller, jobs: Iterable[Mapping[str, Any]]) -> Operation[list[JobCreateResult | ToolError]]:
    """Create many jobs in few round trips. Each job succeeds or fails independently.

    If any error has `outcome_unknown` set, pass it to `resume`. Creating those jobs again could duplicate them.

    Args:
        jobs: For each job, a mapping with the arguments of `enqueue`, except `request_id`.

    Returns:
        One result or error per job, in order.
    """
    # Copy first, so that nothing is sent if iterating the jobs raises.
    copies = [dict(job) if isinstance(job, (dict, Mapping)) else job for job in jobs]
    for job in copies if caller.project else ():
        if isinstance(job, dict) and job.get("project") is None and job.get("lane_id") is None:
            job["project"] = caller.project
    projects = [job.get("project") if isinstance(job, dict) else None for job in copies]
    return caller.with_setup(create_batch(caller, copies), projects)


@remote("job_create", forward=False)
def create_batch(caller: Caller, new_jobs: Sequence[jobs.JobFields]) -> Operation[list[JobCreateResult | ToolError]]:
    """Create jobs, consuming their dicts, and return one result or error per job, in order."""
    if caller.remote:
        return _RemoteBatch(caller, "create_batch", "new_jobs", new_jobs, _simplify_job).send()
    results: list[Any] = [None] * len(new_jobs)
    chunks = split_batches(_encode_items(new_jobs, _encode_job, results), _job_size, MAX_JOBS_PER_SCRIPT)
    return _create((_Request(caller, jobs.CREATE.script, (), items) for items in chunks), results)


@remote("job_claim", forward=False)
def claim_many(
    caller: Caller, count: int, *, kind: str | None = None, lease_seconds: int | None = None
) -> Operation[list[JobClaimResult]]:
    """Claim up to `count` jobs (at most 10,000), each with its own lease and fence.

    All leases start now, so claim only as many jobs as you can work on at once.

    Raises:
        ToolError: A round trip failed or was `NotDurable`. `error.result` holds the valid claims made so far.
    """
    claimer = _Claimer(caller, check_integer("count", count, 0, MAX_CLAIMS), kind, lease_seconds)
    if caller.remote:
        sizes = [min(MAX_JOBS_PER_SCRIPT, count - done) for done in range(0, count, MAX_JOBS_PER_SCRIPT)]
        request = partial(RemoteRequest, caller, "claim_many", kind=kind, lease_seconds=lease_seconds)
        return _claim_remotely([request(count=size) for size in sizes])
    return claimer.run(minimum=count, require_durable=True)


@remote("job_renew", forward=False)
def renew_many(
    caller: Caller, claims: Sequence[JobClaimResult], *, lease_seconds: int | None = None
) -> Operation[list[JobRenewResult | ToolError]]:
    """Renew many claims like `renew`, and return one result or error per claim, in order."""
    if caller.remote:
        return _RemoteBatch(caller, "renew_many", "claims", claims, _check_claim, lease_seconds=lease_seconds).send()
    return gather(renew(caller, claim, lease_seconds=lease_seconds) for claim in claims)


def complete_many(
    caller: Caller, done: Iterable[tuple[JobClaimResult, str | None]]
) -> Operation[list[JobCompleteResult | ToolError]]:
    """Complete `(claim, result_ref)` pairs, and return one result or error per pair, in order."""
    if caller.remote:
        return _RemoteBatch(
            caller, "finish_many", "outcomes", done, lambda pair: jobs.simplify_outcome(_to_outcome(pair))
        ).send()
    return _finish(*_prepare_outcomes(caller, done, lambda pair: jobs.encode_outcome(_to_outcome(pair))))


@remote("job_complete", forward=False)
def finish_many(caller: Caller, outcomes: Iterable[JobOutcome]) -> Operation[list[FinishResult | ToolError]]:
    """Complete, fail, release or defer many claims, and return one result or error per outcome, in order."""
    if caller.remote:
        return _RemoteBatch(caller, "finish_many", "outcomes", outcomes, jobs.simplify_outcome).send()
    return _finish(*_prepare_outcomes(caller, outcomes, jobs.encode_outcome))


@remote("job_claim", forward=False)
def finish_and_claim(
    caller: Caller,
    outcomes: Iterable[JobOutcome],
    count: int,
    *,
    kind: str | None = None,
    lease_seconds: int | None = None,
) -> Operation[tuple[list[FinishResult | ToolError], list[JobClaimResult]]]:
    """Record outcomes and claim up to `count` more jobs (at most 100), normally in one round trip.

    If a round trip fails, the error is returned for each of its outcomes. If it had none, the error is raised,
    with the pair of results so far in `error.result`.

    Returns:
        The results of `finish_many` and `claim_many`, as a pair.
    """
    claimer = _Claimer(caller, check_integer("count", count, 0, MAX_JOBS_PER_SCRIPT), kind, lease_seconds)
    if caller.remote:
        batch = _RemoteBatch(caller, "finish_many", "outcomes", outcomes, jobs.simplify_outcome)
        return batch.send_and_claim(count=count, kind=kind, lease_seconds=lease_seconds)
    requests, results = _prepare_outcomes(caller, outcomes, jobs.encode_outcome)
    if requests and count:  # Only the last call claims, after every outcome has been recorded.
        claimer.request.items = requests[-1].items
        requests[-1] = claimer.request
    return _finish_and_claim(requests, results, claimer)


class _Request:
    """One script call of a batch, and its latest result. After a durability timeout it has a `reply` and an `error`."""

    def __init__(self, caller: Caller, script: str, arguments: ScriptArgs, items: Sequence[_Item] = ()) -> None:
        self._caller = caller
        self._script = script
        self._arguments = arguments
        self._unsettled = False
        self.items = items
        self.reply: Reply | None = None
        self.error: ToolError | None = None

    @property
    def pending(self) -> bool:
        """Whether the call has yet to be sent, or failed in a way that sending it again may resolve."""
        return isinstance(self.error, (Unavailable, Internal)) if self.error else self.reply is None

    def prepare(self) -> ScriptCall:
        """Return the call to send. It keeps its request ID for as long as an earlier attempt may have been applied."""
        if self._unsettled:
            self.call.unanswered = True
            return self.call
        caller = self._caller
        self._reservation = reservation = caller.request_ids.reserve()
        # A client resends only the same call, so hashing is not needed. The shape stops a forged ID from replaying a
        # result that cannot be decoded.
        digest = f"batch.{len(self._arguments)}.{len(self.items)}"
        header = CallHeader(caller.identity, caller.holder, reservation.request_id, reservation.slot, digest)
        arguments = (*header, *self._arguments, *chain.from_iterable([encoded for _, encoded in self.items]))
        self.call: ScriptCall = ScriptCall(self._script, arguments, header.request_id)
        self._unsettled = True
        return self.call

    def receive(self, reply: Reply | ShampooError) -> Operation[None]:
        """Store the script's reply, or the error that the whole call failed with."""
        if isinstance(reply, ToolError):
            self.reply, self.error = reply.result, reply
        elif isinstance(reply, ShampooError):
            raise reply
        else:
            self.reply, self.error = reply, None
        self._unsettled = self.error is not None and not is_final(self.error)
        return settle_call(self.call, self._reservation, self.error)

    def decode_items(self, decode: Callable[[ScriptArgs, str, Meta], Any], results: list[Any], resume: _Resume) -> None:
        """Put each item's result or error at its position in `results`."""
        if self.reply is None:
            assert self.error is not None
            self.error.resume = resume
            for position, _ in self.items:
                results[position] = self.error
            return
        _effect, statuses, *_ = self.reply
        meta = decode_meta(self.reply, self.call.request_id)
        for (position, encoded), status in zip(self.items, statuses.decode().split(","), strict=True):
            if status[0] == "!":
                results[position] = parse_script_error(self._script, status[1:], meta.request_id)
            elif isinstance(self.error, NotDurable):
                results[position] = error = copy(self.error)
                error.result, error.resume = decode(encoded, status, meta), resume
            else:
                results[position] = decode(encoded, status, meta)


class _Claimer:
    """Collects up to `count` claims, over as many script calls as it takes."""

    def __init__(self, caller: Caller, count: int, kind: str | None, lease_seconds: int | None) -> None:
        self._caller = caller
        self._count = count
        self._arguments = jobs.CLAIM.validate({"kind": kind, "lease_seconds": lease_seconds})
        self._quarantined: tuple[str, ...] = ()
        self._more = count > 0
        self.claims: list[JobClaimResult] = []
        self.request = self._next_request("")

    def run(self, minimum: int, require_durable: bool = False) -> Operation[list[JobClaimResult]]:
        """Claim until there are `minimum` claims or nothing is left to claim."""
        while self._more and len(self.claims) < minimum:
            request = self.request
            if request.reply is None or (require_durable and request.error):
                (received,) = yield [request.prepare()]
                yield from request.receive(received)
            claims = self.claims
            if request.reply is not None:
                reply, meta = ClaimReply.parse(request.reply), decode_meta(request.reply, request.call.request_id)
                self._quarantined += reply.log_quarantined()
                if reply.claims:
                    claims = claims + reply.decode(meta, self._arguments["lease_seconds"], self._quarantined)
                    self._quarantined = ()
            if request.error and (require_durable or request.reply is None):
                request.error.result, request.error.resume = list(claims), partial(self.run, minimum, require_durable)
                raise request.error
            self.claims = claims
            self._more = bool(reply.more) or meta.replayed  # A replay does not look at the queue.
            if len(claims) < minimum:
                self.request = self._next_request(reply.cursor.decode())
        return list(self.claims)

    def _next_request(self, cursor: str) -> _Request:
        count = min(self._count - len(self.claims), MAX_JOBS_PER_SCRIPT)
        return _Request(self._caller, jobs.CLAIM.script, jobs.encode_claim(self._arguments, count, cursor))


class _RemoteBatch:
    """A batch that a server runs, in requests of bounded size. Invalid items get their error without being sent."""

    def __init__(
        self,
        caller: Caller,
        operation: str,
        parameter: str,
        values: Iterable[Any],
        simplify: Callable[[Any], Any],
        **arguments: Any,
    ) -> None:
        values = list(values)
        self._caller = caller
        self._results: list[Any] = [None] * len(values)
        items = _encode_items(values, simplify, self._results)
        self._parts = [
            (chunk, RemoteRequest(caller, operation, **{parameter: [value for _, value in chunk]}, **arguments))
            for chunk in split_batches(items, _remote_size, MAX_JOBS_PER_SCRIPT)
        ]

    def send(self, resume: _Resume | None = None) -> Operation[list[Any]]:
        """Send the requests that have no final reply yet, and return all results."""
        unavailable = False
        for items, request in self._parts:
            if unavailable and not request.done:  # Otherwise each request would wait out its own deadline.
                reason = "not sent, because an earlier part of the batch failed"
                replies: list[Any] = [Unavailable(reason, outcome_unknown=request.outcome_unknown)] * len(items)
            else:
                try:
                    replies = yield from request.send()
                except ToolError as error:
                    replies = [error] * len(items)
                unavailable |= type(replies[-1]) is Unavailable
            self._store(items, replies, resume or self.send)
        return list(self._results)

    def send_and_claim(self, **arguments: Any) -> Operation[tuple[list[Any], list[JobClaimResult]]]:
        """Send outcomes, with a claim in the last request."""
        items = self._parts.pop()[0] if self._parts else []
        request = RemoteRequest(self._caller, "finish_and_claim", outcomes=[value for _, value in items], **arguments)
        return self._send_with_claim(items, request)

    def _send_with_claim(self, items: list[_Item], request: RemoteRequest) -> Operation[tuple[list[Any], list[Any]]]:
        resume = partial(self._send_with_claim, items, request)
        yield from self.send(resume)
        try:
            replies, claims = yield from request.send()
        except ToolError as error:
            replies, claims = error.result or ([error] * len(items), [])
            if error.result or not items:  # no outcome reports the error
                error.result, error.resume = (self._store(items, replies, resume), []), resume
                raise
        return self._store(items, replies, resume), claims

    def _store(self, items: list[_Item], replies: list[Any], resume: _Resume) -> list[Any]:
        for (position, _), reply in zip(items, replies, strict=True):
            self._results[position] = reply
        for outage in find_all(replies, Unavailable, Internal):
            outage.resume = resume
        return list(self._results)


def _claim_remotely(requests: list[RemoteRequest]) -> Operation[list[JobClaimResult]]:
    claims: list[JobClaimResult] = []
    for request in requests:
        try:
            batch = yield from request.send()
        except ToolError as error:
            error.result, error.resume = claims + (error.result or []), partial(_claim_remotely, requests)
            raise
        claims += batch
        if len(batch) < MAX_JOBS_PER_SCRIPT:
            break
    return claims


def _remote_size(item: tuple[int, Any]) -> int:
    _position, value = item
    is_small = isinstance(value, JobOutcome) and not (value.result or value.error)  # Measuring is costly.
    return 0 if is_small else len(dump_json(value))


def _simplify_job(job: Any) -> Fields:
    _encode_job(copy(job))
    options = {name: job[name] for name in JOB_OPTIONS.intersection(job)}
    return {**job, "payload": encode_payload(job.get("payload")), **(options and jobs.simplify_options(options))}


def _check_claim(claim: JobClaimResult) -> JobClaimResult:
    jobs.require_fence(claim)
    return claim


def _create(requests: Iterable[_Request], results: list[Any]) -> Operation[list[Any]]:
    sent: list[_Request] = []

    def prepare_calls() -> Iterator[ScriptCall]:
        for request in requests:
            if request.pending:
                sent.append(request)
                yield request.prepare()

    replies = yield Stream(prepare_calls())
    for request, reply in zip(sent, replies, strict=True):
        yield from request.receive(reply)
        request.decode_items(jobs.decode_created, results, partial(_create, sent, results))
    return list(results)


def _finish(requests: list[_Request], results: list[Any], resume: _Resume | None = None) -> Operation[list[Any]]:
    pending = [request for request in requests if request.pending]
    replies = (yield [request.prepare() for request in pending]) if pending else []
    for request, reply in zip(pending, replies, strict=True):
        yield from request.receive(reply)
        request.decode_items(jobs.decode_outcome, results, resume or partial(_finish, pending, results))
    return list(results)


def _finish_and_claim(
    requests: list[_Request], results: list[Any], claimer: _Claimer
) -> Operation[tuple[list[Any], list[JobClaimResult]]]:
    resume = partial(_finish_and_claim, requests, results, claimer)
    finished = yield from _finish(requests, results, resume)
    if requests and requests[-1].reply is None:  # The outcomes report the error.
        return finished, []
    try:
        return finished, (yield from claimer.run(minimum=1))
    except ToolError as error:
        error.result, error.resume = (finished, []), resume
        raise


def _prepare_outcomes(
    caller: Caller, outcomes: Iterable[Any], encode: Callable[[Any], ScriptArgs]
) -> tuple[list[_Request], list[Any]]:
    """Return the calls for the valid outcomes, and a result list that holds the errors of the others."""
    outcomes = list(outcomes)
    results: list[Any] = [None] * len(outcomes)
    chunks = split_batches(_encode_items(outcomes, encode, results), _item_size, MAX_JOBS_PER_SCRIPT)
    return [_Request(caller, jobs.COMPLETE.script, jobs.NO_CLAIM, chunk) for chunk in chunks], results


def _encode_items(values: Iterable[Any], encode: Callable[[Any], ScriptArgs], results: list[Any]) -> Iterator[_Item]:
    """Lazily encode the valid values. Errors for the others go into `results`."""
    for position, value in enumerate(values):
        try:
            yield position, encode(value)
        except ToolError as error:
            results[position] = error


def _encode_job(job: Any) -> ScriptArgs:
    if not isinstance(job, dict):
        raise InvalidArgument("a job must be a mapping of enqueue arguments")
    return jobs.CREATE.encode(jobs.validate_job(job))


def _item_size(item: _Item) -> int:
    _position, (_, _, _, payload_or_result_ref, options) = item
    text = payload_or_result_ref + options
    return len(text) if text.isascii() else len(text.encode())


def _job_size(item: _Item) -> int:
    _position, (*_, options) = item
    return _item_size(item) + _OPTIONS_WEIGHT * len(options.encode())


def _to_outcome(pair: Any) -> JobOutcome:
    if not isinstance(pair, Sequence) or len(pair) != 2:
        raise InvalidArgument("each item must be a (claim, result_ref) pair")
    claim, result_ref = pair
    return JobOutcome(claim, "completed", result_ref)
