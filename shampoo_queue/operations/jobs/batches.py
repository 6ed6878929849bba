"""Create, claim and finish many jobs in few script calls, with the encoding that `jobs` uses for single calls.

Each item has its own checks, event, and result or error. The items of one script call share a request ID. If that call
fails, its error's `resume` sends it again, and leaves alone the calls that already have their reply.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from copy import copy
from dataclasses import replace
from functools import lru_cache, partial
from itertools import chain, repeat
from typing import Any

from shampoo_queue.contract import JobClaimResult, JobCreateResult, JobRenewResult, limit
from shampoo_queue.contract.errors import (
    Internal,
    InvalidArgument,
    JobAlreadyTerminal,
    JobNotClaimed,
    JobNotFound,
    LeaseExpired,
    NotDurable,
    QuotaExceeded,
    ShampooError,
    ToolError,
    Unavailable,
    parse_script_error,
)
from shampoo_queue.operations.calls.arguments import JOB_OPTIONS, ScriptArgs, check_integer, encode_payload
from shampoo_queue.operations.calls.caller import Caller, CallHeader, settle_call
from shampoo_queue.operations.calls.remote import RemoteRequest, dump_json, find_all, remote
from shampoo_queue.operations.calls.request_ids import is_final
from shampoo_queue.operations.calls.tool_script import Fields, Reply, decode_meta, gather
from shampoo_queue.operations.jobs import creation, leases
from shampoo_queue.operations.jobs.claims import renew
from shampoo_queue.operations.jobs.demand import Demand
from shampoo_queue.operations.jobs.outcomes import (
    NO_CLAIM,
    FinishResult,
    JobOutcome,
    decode_outcome,
    encode_outcome,
    simplify_outcome,
)
from shampoo_queue.operations.jobs.waiting import wait_for_wakeup
from shampoo_queue.storage.commands import Operation, ScriptCall, Stream, split_batches

MAX_JOBS_PER_SCRIPT = limit("batch_jobs")
MAX_CLAIMS = 10_000

# With this weight, a batch that fits the limit on payloads also fits the limit on options.
_OPTIONS_WEIGHT = limit("batch_bytes") // limit("batch_options") + 1

# The parameter in which each operation takes its items.
_ITEMS = {
    "batch.create.v1": "new_jobs",
    "batch.renew.v1": "claims",
    "batch.finish.v1": "outcomes",
    "batch.finish_and_claim.v1": "outcomes",
}

# How each operation decodes an accepted item, if not as an outcome. A worker needs only the errors.
_DECODERS: dict[str, Callable[..., Any]] = {
    "batch.create.v1": creation.decode_created,
    "worker.exchange.v1": lambda *_: None,
}

OUTCOME_ERRORS = (JobNotFound, JobNotClaimed, JobAlreadyTerminal, LeaseExpired, QuotaExceeded)

_Item = tuple[int, Any]  # An encoded job or outcome, after its position in the caller's input.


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


@remote("batch.create.v1", "job_create", forward=False)
def create_batch(
    caller: Caller, new_jobs: Sequence[creation.JobFields]
) -> Operation[list[JobCreateResult | ToolError]]:
    """Create jobs, consuming their dicts, and return one result or error per job, in order."""
    chunks, results = _split(caller, new_jobs, _simplify_job if caller.remote else _encode_job, _OPTIONS_WEIGHT)
    return _send(caller, (_Request(caller, "batch.create.v1", items) for items in chunks), results)


@remote("batch.claim.v1", "job_claim", forward=False)
def claim_many(
    caller: Caller, count: int, *, kind: str | None = None, lease_seconds: int | None = None
) -> Operation[list[JobClaimResult]]:
    """Claim up to `count` jobs (at most 10,000), each with its own lease and fence.

    All leases start now, so claim only as many jobs as you can work on at once.

    Raises:
        ToolError: A round trip failed or was `NotDurable`. `error.result` holds the valid claims made so far.
    """
    check_integer("count", count, 0, MAX_CLAIMS)
    filters = _claim_filters(kind, lease_seconds)
    return _claim(caller, "batch.claim.v1", count, filters, [])


@remote("batch.renew.v1", "job_renew", forward=False)
def renew_many(
    caller: Caller, claims: Sequence[JobClaimResult], *, lease_seconds: int | None = None
) -> Operation[list[JobRenewResult | ToolError]]:
    """Renew many claims like `renew`, and return one result or error per claim, in order."""
    if not caller.remote:
        return gather(renew(caller, claim, lease_seconds=lease_seconds) for claim in claims)
    chunks, results = _split(caller, claims, _check_claim)
    requests = [_Request(caller, "batch.renew.v1", items, lease_seconds=lease_seconds) for items in chunks]
    return _send(caller, requests, results)


@remote("batch.finish.v1", "job_complete", forward=False)
def finish_many(caller: Caller, outcomes: Iterable[JobOutcome]) -> Operation[list[FinishResult | ToolError]]:
    """Complete, fail, release or defer many claims, and return one result or error per outcome, in order."""
    chunks, results = _split(caller, outcomes, simplify_outcome if caller.remote else encode_outcome)
    return _send(caller, [_Request(caller, "batch.finish.v1", items) for items in chunks], results)


@remote("batch.finish_and_claim.v1", "job_claim", forward=False)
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
    check_integer("count", count, 0, MAX_JOBS_PER_SCRIPT)
    filters = _claim_filters(kind, lease_seconds)
    chunks, results = _split(caller, outcomes, simplify_outcome if caller.remote else encode_outcome)
    parts = list(chunks)
    last = parts.pop() if parts and count else None
    requests = [_Request(caller, "batch.finish.v1", items) for items in parts]
    if last:  # Only the last request claims, after every outcome has been recorded.
        requests.append(_Request(caller, "batch.finish_and_claim.v1", last, count=count, **filters))
    claim = partial(_claim, caller, "batch.finish_and_claim.v1", count, filters, requests[-1:])
    return _finish_and_claim(caller, requests, results, claim)


# The error of each outcome or None, followed by the fields of a `leases.ClaimReply`.
ExchangeReply = tuple[list[ToolError | None], list[JobClaimResult], str | None, float | None]


@remote("worker.exchange.v1", "job_claim", outcomes=lambda outcomes: list(map(simplify_outcome, outcomes)))
def exchange(
    caller: Caller, outcomes: Sequence[JobOutcome], demand: Demand | None, waiter: str | None = None, cursor: str = ""
) -> Operation[ExchangeReply]:
    """Make a worker's one script call: record up to 100 outcomes, claim for a demand, and register if room is left.

    Raises:
        ToolError: The call failed as a whole, and can be resumed if its outcome is unknown. `NotDurable` has the
            reply in its `result`.
    """
    if demand:
        demand.check()
    elif not outcomes:
        raise InvalidArgument("there is nothing to send: give outcomes or a demand")
    if not cursor.isascii():
        raise InvalidArgument("invalid cursor: pass the one that the previous call returned")
    items = list(enumerate(map(encode_outcome, outcomes)))
    return _exchange(_Request(caller, "worker.exchange.v1", items, demand=demand, waiter=waiter, cursor=cursor))


def prefetch(
    caller: Caller, demand: Demand, waiter: str, timeout: float
) -> Operation[tuple[bool, list[JobClaimResult]]]:
    """Like `wait_for_wakeup`, but have Redis claim one job as soon as the notification arrives. Not for HTTP.

    Returns:
        Whether the waiter was asked to claim, and the claim if there is one. Its lease began at some time in the wait.

    Raises:
        ToolError: As for `exchange`.
    """
    claim = exchange(caller, [], replace(demand, if_woken=True), waiter)
    pipeline: list[Operation[Any]] = [wait_for_wakeup(caller, waiter, timeout), claim]
    woken, reply = yield from gather(pipeline)
    if isinstance(reply, NotDurable):  # the primary has applied it
        reply = reply.result
    if isinstance(reply, ToolError):
        raise reply
    _results, claims, _cursor, _poll_seconds = reply
    if isinstance(woken, ToolError) and not claims:
        raise woken
    return bool(woken or claims), claims


def _exchange(request: _Request) -> Operation[ExchangeReply]:
    call = request.prepare_call()
    try:
        reply = yield call
    except ToolError as error:
        reply = error
    yield from request.receive(reply)
    if not request.error:
        return request.results, request.claims, request.cursor, request.poll_seconds
    if isinstance(request.error, OUTCOME_ERRORS):  # the script reports the error of a lone outcome as its own
        return [request.error], [], None, None
    if isinstance(request.error, NotDurable):
        request.error.result = request.results, request.claims, request.cursor, request.poll_seconds
    request.error.resume = partial(_exchange, request)
    raise request.error


class _Request:
    """The part of a batch that one script call or HTTP request handles, and its latest reply."""

    def __init__(self, caller: Caller, operation: str, items: Sequence[_Item] = (), **arguments: Any) -> None:
        self._caller = caller
        self._operation = operation
        self._arguments = arguments
        self._demand: Demand | None = arguments.get("demand")
        if "count" in arguments:
            self._demand = Demand.for_kind(arguments["count"], arguments.get("kind"), arguments["lease_seconds"])
        self._unsettled = False
        self.items = items
        self.results: list[Any] = []  # A result or error per item. Empty if the request failed as a whole.
        self.claims: list[JobClaimResult] = []
        self.cursor: str | None = None  # where another request can continue claiming, or None if nothing is left
        self.poll_seconds: float | None = None  # set if it registered a waiter
        self.error: ToolError | None = None  # Why it failed. After a durability timeout it has results and claims too.
        self.done = False  # false until it is sent, and after a failure that sending it again may resolve
        if caller.remote:
            values = {_ITEMS[operation]: [value for _, value in items]} if operation in _ITEMS else {}
            self._remote = RemoteRequest(caller, operation, **values, **arguments)

    def prepare_call(self) -> ScriptCall:
        """Return the script call. It keeps its request ID for as long as an earlier attempt may have been applied."""
        if self._unsettled:
            self._call.unanswered = True
            return self._call
        caller = self._caller
        script, leading = "finish_and_claim", self._encode_claim()
        if self._operation == "batch.create.v1":
            script, leading = "job_create", ()
        self._reservation = reservation = caller.request_ids.reserve()
        # A client resends only the same call, so hashing is not needed. The shape stops a forged ID from replaying a
        # result that cannot be decoded.
        digest = f"batch.{len(leading)}.{len(self.items)}"
        header = CallHeader(caller.identity, caller.holder, reservation.request_id, reservation.slot, digest)
        arguments = (*header, *leading, *chain.from_iterable([encoded for _, encoded in self.items]))
        self._call: ScriptCall = ScriptCall(script, arguments, header.request_id)
        self._unsettled = True
        return self._call

    def _encode_claim(self) -> ScriptArgs:
        if not self._demand:
            return NO_CLAIM
        return self._demand.encode(self._arguments.get("waiter"), self._arguments.get("cursor", ""))

    def receive(self, reply: Reply | ShampooError) -> Operation[None]:
        """Store the script's reply, or the error that the whole call failed with."""
        self.error, self.results, self.claims = None, [], []
        if isinstance(reply, ToolError):
            self.error, reply = reply, reply.result
        if isinstance(reply, ShampooError):
            raise reply
        self.done = not isinstance(self.error, (Unavailable, Internal))
        self._unsettled = self.error is not None and not is_final(self.error)
        if reply and self.items:
            self.results = list(self._decode_items(reply))
        if reply and self._demand:
            self.claims, self.cursor, self.poll_seconds = leases.decode_claims(
                reply, self._call.request_id, self._demand
            )
        return settle_call(self._call, self._reservation, self.error)

    def _decode_items(self, reply: Reply) -> Iterator[Any]:
        decode: Callable[..., Any] = _DECODERS.get(self._operation, decode_outcome)
        _effect, statuses = reply[:2]
        meta = decode_meta(reply, self._call.request_id)
        for (_, encoded), status in zip(self.items, statuses.decode().split(","), strict=True):
            if status[0] == "!":
                yield parse_script_error(self._call.script, status[1:], meta.request_id)
            elif self.error:
                not_durable = copy(self.error)
                not_durable.result = decode(encoded, status, meta)
                yield not_durable
            else:
                yield decode(encoded, status, meta)

    def forward(self, previous: _Request | None) -> Operation[None]:
        """Have the server run the request, unless it was unavailable for the previous one."""
        self.results, self.claims = [], []
        if previous and type(previous.error or previous.results[-1]) is Unavailable:
            reason = "not sent, because an earlier part of the batch failed"  # It would wait out its own deadline.
            self.error = Unavailable(reason, outcome_unknown=self._remote.outcome_unknown)
            return
        try:
            self.error, reply = None, (yield from self._remote.send())
        except ToolError as error:
            self.error, reply = error, error.result
        self.done = self._remote.done
        if self._operation == "batch.finish_and_claim.v1":
            self.results, self.claims = reply or ([], [])
        elif self._operation == "batch.claim.v1":
            self.claims = reply or []
            self.cursor = "" if len(self.claims) == self._arguments["count"] else None
        else:
            self.results = reply or []


def _claim_filters(kind: object, lease_seconds: object) -> Fields:
    """Validate the arguments of a claim. A worker repeats the same ones, so those of the usual types are cached."""
    validate = _validate_cached if type(kind) is str and type(lease_seconds) is int else _validate_cached.__wrapped__
    return validate(kind, lease_seconds)


@lru_cache
def _validate_cached(kind: Any, lease_seconds: Any) -> Fields:
    return leases.CLAIM.validate({"kind": kind, "lease_seconds": lease_seconds})


def _split(
    caller: Caller, values: Iterable[Any], encode: Callable[[Any], Any], options_weight: int = 1
) -> tuple[Iterator[list[_Item]], list[Any]]:
    """Return the lazily encoded items of each request, and a result list that gets the errors of invalid values."""
    values = list(values)
    results: list[Any] = [None] * len(values)

    def encode_valid() -> Iterator[_Item]:
        for position, value in enumerate(values):
            try:
                yield position, encode(value)
            except ToolError as error:
                results[position] = error

    def script_size(item: _Item) -> int:
        _position, (_, _, _, text, options) = item  # The text is a payload or a result_ref.
        if not (text or options):
            return 0
        return (len(text) if text.isascii() else len(text.encode())) + options_weight * len(options.encode())

    return split_batches(encode_valid(), _remote_size if caller.remote else script_size, MAX_JOBS_PER_SCRIPT), results


def _send(
    caller: Caller, requests: Iterable[_Request], results: list[Any], resume: Callable[[], Any] | None = None
) -> Operation[list[Any]]:
    """Send the requests that are not done, and return `results` with those of their items filled in."""
    sent: list[_Request] = []

    def unfinished() -> Iterator[_Request]:
        for request in requests:
            if not request.done:
                sent.append(request)
                yield request

    if caller.remote:
        previous = None
        for request in list(unfinished()):
            yield from request.forward(previous)
            previous = request
    elif requests:
        replies = yield Stream(map(_Request.prepare_call, unfinished()))
        for request, reply in zip(sent, replies, strict=True):
            yield from request.receive(reply)
    for request in sent:
        for (position, _), result in zip(request.items, request.results or repeat(request.error), strict=False):
            results[position] = result
        if request.error or not request.done:
            for error in find_all([request.error, request.results], ToolError):
                error.resume = resume or partial(_send, caller, sent, results)
    return list(results)


def _claim(
    caller: Caller, operation: str, count: int, filters: Fields, requests: list[_Request]
) -> Operation[list[JobClaimResult]]:
    """Collect the claims of `requests`, adding more as needed. `finish_and_claim` settles for one, durable or not."""
    claims: list[JobClaimResult] = []
    cursor: str | None = ""
    earlier = iter(requests.copy())
    while cursor is not None and len(claims) < (count if operation == "batch.claim.v1" else min(count, 1)):
        if not (request := next(earlier, None)):
            size, start = min(count - len(claims), MAX_JOBS_PER_SCRIPT), {"cursor": cursor} if cursor else {}
            requests.append(request := _Request(caller, operation, (), count=size, **filters, **start))
        if not request.items:  # Otherwise it was just sent, with the other outcomes.
            yield from _send(caller, [request], [])
        claims += request.claims
        if (error := request.error) and (operation == "batch.claim.v1" or not isinstance(error, NotDurable)):
            error.result, error.resume = claims, partial(_claim, caller, operation, count, filters, requests)
            raise error
        cursor = request.cursor
    return claims


def _finish_and_claim(
    caller: Caller, requests: list[_Request], results: list[Any], claim: Callable[[], Operation[list[JobClaimResult]]]
) -> Operation[tuple[list[Any], list[JobClaimResult]]]:
    resume = partial(_finish_and_claim, caller, requests, results, claim)
    finished = yield from _send(caller, requests, results, resume)
    if requests and (requests[-1].claims or not requests[-1].results):  # If it failed, the outcomes report the error.
        return finished, requests[-1].claims
    try:
        return finished, (yield from claim())
    except ToolError as error:
        error.result, error.resume = (finished, []), resume
        raise


def _remote_size(item: _Item) -> int:
    _position, value = item
    is_small = isinstance(value, JobOutcome) and not (value.result or value.error)  # Measuring is costly.
    return 0 if is_small else len(dump_json(value))


def _simplify_job(job: Any) -> Fields:
    _encode_job(copy(job))
    options = {name: job[name] for name in JOB_OPTIONS.intersection(job)}
    return {**job, "payload": encode_payload(job.get("payload")), **(options and creation.simplify_options(options))}


def _check_claim(claim: JobClaimResult) -> JobClaimResult:
    leases.require_fence(claim)
    return claim


def _encode_job(job: Any) -> ScriptArgs:
    if not isinstance(job, dict):
        raise InvalidArgument("a job must be a mapping of enqueue arguments")
    return creation.CREATE.encode(creation.validate_job(job))
