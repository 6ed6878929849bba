"""Create and read jobs, and encode the job scripts. `claims` and `batches` use the same encoding."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from datetime import datetime
from typing import Annotated, Any, Literal, NamedTuple, Unpack
from urllib.parse import unquote

import orjson
from pydantic import AfterValidator

from shampoo_queue.contract import (
    JOB_STATES,
    AttemptError,
    JobClaimResult,
    JobCompleteResult,
    JobCreateResult,
    JobInfo,
    JobOptions,
    JobReleaseResult,
    JobRenewResult,
    Meta,
    Progress,
    limit,
)
from shampoo_queue.contract.errors import CallError, Internal, InvalidArgument, NotDurable, parse_script_error
from shampoo_queue.operations.calls.arguments import (
    JOB_OPTIONS,
    ScriptArgs,
    check_progress,
    encode_delay,
    encode_error,
    encode_id,
    encode_job_options,
    encode_payload,
    encode_reason,
    is_unicode,
    new_id,
)
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.calls.remote import remote
from shampoo_queue.operations.calls.tool_script import Fields, Reply, ToolScript, decode_meta
from shampoo_queue.operations.jobs.demand import Demand
from shampoo_queue.operations.queries import records
from shampoo_queue.storage.codec import decode_text, format_timestamp
from shampoo_queue.storage.commands import Operation
from shampoo_queue.trace import export_context

log = logging.getLogger("shampoo_queue")

NO_CLAIM = ("0",)  # Takes the place of a `Demand` in a call that only records outcomes.
_DEFAULT_CLAIM_OPTIONS = (str(limit("attempts")), "0", "")  # max_attempts, expiries and trace

FinishResult = JobCompleteResult | JobReleaseResult

# A worker builds both results for every job. Their validators are much cheaper to call than their constructors.
_build_claim: Callable[[Fields], JobClaimResult] = JobClaimResult.__pydantic_validator__.validate_python
_build_completion: Callable[[Fields], JobCompleteResult] = JobCompleteResult.__pydantic_validator__.validate_python


class JobOutcome(NamedTuple):
    """The outcome to record for a claimed job.

    Attributes:
        claim: The caller's current claim.
        outcome: `"completed"`, `"failed"`, `"released"` for another attempt, or `"deferred"` to get this one back.
            For a job that was cancelled, `"stopped"` reports that its work has ended, which frees its group's slot.
        result_ref: An opaque reference to the output of a completed or failed job.
        reason: Why the job failed, or was released or deferred.
        delay_seconds: How long until a released or deferred job is claimable again.
        group: The concurrency group that a deferred job moves to.
        group_limit: That group's limit. Defaults to 1.
        group_delay: Seconds for which no job of this job's group is claimed. Ignored if it has no group.
        error: What went wrong in this attempt, stored with a failed or released job.
        result: The output of a completed job, as JSON text of up to 1 MiB.
    """

    claim: JobClaimResult
    outcome: Literal["completed", "failed", "released", "deferred", "stopped"]
    result_ref: str | None = None
    reason: str = ""
    delay_seconds: float = 0.0
    group: str | None = None
    group_limit: int | None = None
    group_delay: float = 0.0
    error: AttemptError | None = None
    result: str | None = None


_PLAIN_COMPLETION = JobOutcome(JobClaimResult(claimed=False), "completed")[1:]


class ClaimReply(NamedTuple):
    """The claim's part of a reply of `finish_and_claim.lua`.

    Attributes:
        claims: The jobs that were claimed.
        cursor: Where another call can continue, or None if no more jobs are claimable.
        poll_seconds: If the caller was registered as a waiter, how long it may wait before it claims again.
    """

    claims: list[JobClaimResult]
    cursor: str | None
    poll_seconds: float | None


def decode_claims(reply: Reply, request_id: str | None, demand: Demand) -> ClaimReply:
    """Decode the claims in a reply, and log the corrupt jobs that the script quarantined."""
    _effect, _statuses, packed, more_left, cursor, quarantined, poll_ms, *contents = reply
    for job_id in decode_text(quarantined).split() if quarantined else ():
        log.warning("job %s is corrupt and was quarantined (see `shampoo job show`)", job_id)
    call_meta = decode_meta(reply, request_id)
    entries = packed.decode().split(",") if packed else []
    claims = []
    previous = None
    for entry, kind, payload in zip(entries, contents[::2], contents[1::2], strict=True):
        job_id, _, terms = entry.partition(" ")
        more = more_left == 1 or entry is not entries[-1]
        if (terms, kind, more) != previous:  # Most claims of a batch differ only in their ID and payload.
            previous = terms, kind, more
            fields = _decode_terms(terms, kind.decode("utf-8", "replace"), more, call_meta, demand)
        fields["job_id"], fields["payload"] = job_id, payload.decode("utf-8", "replace")
        claims.append(_build_claim(fields))  # copies the fields
    may_have_more = more_left or call_meta.replayed  # A replay reads no queue.
    return ClaimReply(claims, cursor.decode() if may_have_more else None, poll_ms / 1000 if poll_ms >= 0 else None)


def _decode_terms(terms: str, kind: str, more: bool, call_meta: Meta, demand: Demand) -> dict[str, Any]:
    """Return the fields of a claim other than its ID and payload."""
    fence, attempts, lease_until_ms, project, *options = terms.split(" ")
    max_attempts, expiries, trace, *grouping = options or _DEFAULT_CLAIM_OPTIONS
    meta = Meta(
        request_id=call_meta.request_id,
        replayed=call_meta.replayed,
        durability=call_meta.durability,
        fence=int(fence),
        lease_seconds=demand.lease_seconds_of(kind),
        max_attempts=int(max_attempts),
        more=more,
        project=unquote(project),
        group=unquote(grouping[1]) if grouping else None,
        group_limit=int(grouping[0]) if grouping else None,
        trace=trace,
        expiries=int(expiries),
    )
    lease_until = format_timestamp(int(lease_until_ms))
    return {"meta": meta, "claimed": True, "kind": kind, "lease_until": lease_until, "attempts": int(attempts)}


def encode_outcome(item: Any) -> ScriptArgs:
    """Validate a `JobOutcome` and return its script arguments."""
    if not isinstance(item, JobOutcome):
        raise InvalidArgument("outcomes must be JobOutcome objects")
    if item[1:] == _PLAIN_COMPLETION:  # the usual case
        fence = require_fence(item.claim)
        return (encode_id(item.claim.job_id), "completed", str(fence), "", "")
    fence, options = require_fence(item.claim), outcome_options(item)
    if item.result_ref is not None:
        COMPLETE.validate({"job_id": "", "outcome": "completed", "result_ref": item.result_ref})
    return _pack_outcome(item.claim.job_id, item.outcome, str(fence), item.result_ref or "", options)


def simplify_outcome(item: JobOutcome) -> JobOutcome:
    """Validate an outcome, and reduce its reason and error to what would be stored, which JSON can express."""
    encode_outcome(item)
    if item.reason == "" and item.error is None:
        return item
    error = None if item.error is None else orjson.loads(encode_error(item.error))
    return item._replace(reason=encode_reason(item.reason), error=error)


def simplify_options(options: Fields) -> Fields:
    """Validate `JobOptions`, and return them as JSON values."""
    after, run_at = encode_job_options(options).get("after"), options.get("run_at")
    return {**options, "after": after and after.split(), "run_at": run_at and run_at.isoformat()}


def _restore_run_at(fields: Fields) -> Fields:
    return {**fields, "run_at": datetime.fromisoformat(str(fields["run_at"]))} if fields.get("run_at") else fields


JobFields = Annotated[Fields, AfterValidator(_restore_run_at)]  # reverses `simplify_options` on the server


def decode_created(_encoded: ScriptArgs, status: str, meta: Meta) -> JobCreateResult:
    """Return the result of an accepted job. `status` is its ID, after `=` if the job already existed."""
    if status[0] == "=":
        return JobCreateResult(meta=meta._replace(duplicate=True), job_id=status[1:], state="queued")
    return JobCreateResult(meta=meta, job_id=status, state="queued")


def decode_outcome(encoded: tuple[Any, ...], status: str, meta: Meta) -> FinishResult:
    """Return the result of an accepted outcome, given script arguments that start with its job ID and outcome."""
    job_id, outcome = encoded[0], encoded[1]
    if outcome == "stopped":
        return JobCompleteResult(meta=meta, job_id=job_id, state="failed")
    if outcome not in ("completed", "failed"):
        return JobReleaseResult(meta=meta, job_id=job_id, state="queued")
    if status == "idempotent":
        return JobCompleteResult(meta=meta._replace(replayed=True), job_id=job_id, state=outcome, idempotent=True)
    return _build_completion({"meta": meta, "job_id": job_id, "state": outcome})


def check_result(text: Any) -> str:
    """Return a job's result, or raise `InvalidArgument` unless it is JSON text within the size limit."""
    if not isinstance(text, str):
        raise InvalidArgument(f"result must be JSON text, not {type(text).__name__}: use json.dumps()")
    if (size := len(text.encode(errors="replace"))) > limit("result"):
        raise InvalidArgument(f"result has {size:,} bytes; the limit is {limit('result'):,}, so store it elsewhere")
    try:
        orjson.loads(text)
    except ValueError as error:
        raise InvalidArgument(f"result is not valid JSON: {error}") from None
    return text


def validate_job(job: dict[str, Any]) -> dict[str, Any]:
    """Validate the arguments of `enqueue`, consuming the dict, and return them as `CREATE` encodes them."""
    job["payload"] = encode_payload(job.get("payload"))
    if JOB_OPTIONS.isdisjoint(job):
        return CREATE.validate(job)
    options = encode_job_options({name: job.pop(name) for name in JOB_OPTIONS.intersection(job)})
    return CREATE.validate(job) | {"options": options}


def outcome_options(item: JobOutcome) -> Fields:
    """Validate an outcome, and return its options as `options.lua` names them."""
    if item.outcome != "deferred" and (item.group is not None or item.group_limit is not None):
        raise InvalidArgument("only a deferred job can be given a group")
    if item.outcome != "completed" and item.result is not None:
        raise InvalidArgument("only a completed job can be given a result")
    if item.outcome == "stopped":
        return _stop_options(item.claim.meta)
    options: dict[str, Any] = {}
    if item.group_delay:
        options["group_delay_ms"] = encode_delay("group_delay", item.group_delay)
    if item.outcome == "completed":
        return options if item.result is None else options | {"result": check_result(item.result)}
    if item.outcome in ("released", "deferred"):
        options |= encode_job_options({name: getattr(item, name) for name in ("delay_seconds", "group", "group_limit")})
    elif item.outcome != "failed":
        raise InvalidArgument("outcome must be 'completed', 'failed', 'released', 'deferred' or 'stopped'")
    if item.reason and (reason := encode_reason(item.reason)):
        options["reason"] = reason
    if item.error is not None and item.outcome != "deferred":
        options["error"] = encode_error(item.error)
    return options


def _stop_options(meta: Meta) -> Fields:
    """Name the slot to free, because retention may have deleted the cancelled job."""
    if meta.group is None:
        return {}
    if not (is_unicode(meta.project) and is_unicode(meta.group)):
        raise InvalidArgument("the claim's project and group must be text")
    return {"project": meta.project, "group": meta.group} if meta.project else {"group": meta.group}


def _pack_outcome(job_id: str, outcome: str, fence: str, result_ref: str, options: Fields | None) -> ScriptArgs:
    return (encode_id(job_id), outcome, fence, result_ref, orjson.dumps(options).decode() if options else "")


class _Create(ToolScript[JobCreateResult]):
    def encode(self, arguments: Fields) -> ScriptArgs:
        options = arguments.get("options", {})
        if "lane_id" in arguments:
            options = options | {"lane_id": encode_id(arguments["lane_id"])}
        if trace := export_context():  # Not among the arguments, so a retry from another span has the same digest.
            options = options | {"trace": trace}
        packed = orjson.dumps(options).decode() if options else ""
        return (new_id(), arguments.get("project", ""), arguments["kind"], arguments.get("payload", ""), packed)

    def build_result(self, arguments: Fields, reply: Reply, request_id: str) -> JobCreateResult:
        _effect, status = reply
        return decode_created((), status.decode(), decode_meta(reply, request_id))


class _Claim(ToolScript[JobClaimResult]):
    """`job_claim`. Its extra arguments are a `demand`, which replaces the kind and lease, and a `waiter`."""

    def validate(self, arguments: Any) -> dict[str, Any]:
        return {"lease_seconds": limit("lease_default"), **super().validate(arguments)}

    def identify(self, arguments: Fields) -> Fields:
        # A retry may reach another server, which waits under another ID.
        identity = {name: value for name, value in arguments.items() if name != "waiter"}
        if "demand" in identity:
            identity["demand"] = identity["demand"].encode()
        return identity

    def encode(self, arguments: Fields) -> ScriptArgs:
        return self._demand(arguments).encode(arguments.get("waiter"))

    def continuation(self, arguments: Fields, reply: Reply) -> ScriptArgs | None:
        _effect, _statuses, claims, more = reply[:4]
        if claims or not more:
            return None
        demand = self._demand(arguments)
        return demand.encode(arguments.get("waiter"), decode_claims(reply, None, demand).cursor or "")

    def build_result(self, arguments: Fields, reply: Reply, request_id: str) -> JobClaimResult:
        claims, _cursor, poll_seconds = decode_claims(reply, request_id, self._demand(arguments))
        if claims:
            return claims[0]
        meta = decode_meta(reply, request_id)._replace(poll_seconds=poll_seconds or 0.0)
        return JobClaimResult(meta=meta, claimed=False)

    @staticmethod
    def _demand(arguments: Fields) -> Demand:
        return arguments.get("demand") or Demand.for_kind(1, arguments.get("kind"), arguments["lease_seconds"])


class FinishScript(ToolScript[Any]):
    """A tool that records the outcome of one claim."""

    def encode(self, arguments: Fields) -> ScriptArgs:
        get = arguments.get
        return NO_CLAIM + _pack_outcome(
            arguments["job_id"], get("outcome", "released"), get("fence", ""), get("result_ref", ""), get("options")
        )

    def build_result(self, arguments: Fields, reply: Reply, request_id: str) -> FinishResult:
        _effect, status = reply
        outcome = (arguments["job_id"], arguments.get("outcome", "released"))
        return decode_outcome(outcome, status.decode(), decode_meta(reply, request_id))


class _Renew(ToolScript[JobRenewResult]):
    def validate(self, arguments: Any) -> dict[str, Any]:
        fields = {"lease_seconds": limit("lease_default"), **super().validate(arguments)}
        if fields.get("message") and "progress" not in fields:
            raise InvalidArgument("message needs progress, a number from 0 to 1")
        return fields

    def encode(self, arguments: Fields) -> ScriptArgs:
        lease = (encode_id(arguments["job_id"]), arguments.get("fence", ""), str(arguments["lease_seconds"] * 1000))
        if "progress" not in arguments:
            return lease
        return (*lease, f"{arguments['progress']} {encode_reason(arguments.get('message'))}")

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        _effect, lease_until_ms = reply
        return {"job_id": arguments["job_id"], "lease_until": format_timestamp(int(lease_until_ms))}


CREATE = _Create("job_create", JobCreateResult)
CLAIM = _Claim("job_claim", JobClaimResult, "finish_and_claim")
COMPLETE: ToolScript[JobCompleteResult] = FinishScript("job_complete", JobCompleteResult, "finish_and_claim")
RELEASE: ToolScript[JobReleaseResult] = FinishScript("job_release", JobReleaseResult, "finish_and_claim")
RENEW = _Renew("job_renew", JobRenewResult)
SCRIPTS: tuple[ToolScript[Any], ...] = (CREATE, CLAIM, COMPLETE, RELEASE, RENEW)


def job_create(
    caller: Caller,
    *,
    kind: str,
    lane_id: str | None = None,
    payload: str | None = None,
    project: str | None = None,
    request_id: str | None = None,
    delay_seconds: float | None = None,
) -> Operation[JobCreateResult]:
    """Create a queued job. `enqueue` does the same with more options.

    Args:
        kind: The type of work, up to 64 characters. Claims can filter by it.
        lane_id: The lane the job belongs to. The job inherits the lane's project.
        payload: Opaque text for the executor, up to 1 MiB of UTF-8.
        project: The job's project. Without a project or a lane, the job is untagged.
        delay_seconds: How long until the job becomes claimable, up to a year.

    Raises:
        Denied: The caller is not a conductor or has no explicit grant for the project. `*` is not enough.
        LaneNotFound: The lane does not exist.
        ProjectMismatch: `project` differs from the lane's project.
        QuotaExceeded: The project or the payload exceeds a limit set by an operator.
    """
    arguments = {"kind": kind, "lane_id": lane_id, "payload": payload, "project": project}
    if delay_seconds is None and not caller.remote:  # The common case skips two calls.
        return caller.with_setup(CREATE.run(caller, arguments, request_id=request_id), [project])
    options = {} if delay_seconds is None else {"delay_seconds": delay_seconds}
    return caller.with_setup(create(caller, arguments, options, request_id), [project])


def enqueue(
    caller: Caller,
    *,
    kind: str,
    project: str | None = None,
    payload: str | dict[str, Any] | list[Any] | None = None,
    lane_id: str | None = None,
    request_id: str | None = None,
    **options: Unpack[JobOptions],
) -> Operation[JobCreateResult]:
    """Create a queued job with scheduling options. Rights, result and errors are those of `job_create`.

    Args:
        kind: The type of work, up to 64 characters.
        project: The job's project. Defaults to the lane's, or else the client's `project`. `""` means untagged.
        payload: Text for the executor, or a dict or list to send as JSON. Up to 1 MiB of UTF-8.
        lane_id: The lane the job belongs to.
        **options: Any of `JobOptions`, such as `priority`, `delay_seconds` or `unique_key`.
    """
    if project is None and lane_id is None:
        project = caller.project
    arguments = {"kind": kind, "lane_id": lane_id, "payload": encode_payload(payload), "project": project}
    return caller.with_setup(create(caller, arguments, options, request_id), [project])


@remote("job_create", options=simplify_options)
def create(caller: Caller, arguments: Fields, options: JobFields, request_id: str | None) -> Operation[JobCreateResult]:
    """Create a job. Without options, the call has the digest of the plain tool call, so the tool can retry it."""
    options = options and encode_job_options(options)
    return CREATE.run(caller, arguments, request_id=request_id, extra=options and {"options": options})


@remote("job_complete")
def report_progress(
    caller: Caller, reports: Iterable[tuple[JobClaimResult, Progress | None]]
) -> Operation[list[CallError | None]]:
    """Check up to 100 claims and store any progress. Return, per claim, why it is no longer live or None."""
    arguments: list[str] = []
    for claim, progress in reports:
        fence = str(require_fence(claim))
        progress = progress and check_progress(progress.fraction, progress.message)
        arguments += encode_id(claim.job_id), fence, f"{progress.fraction} {progress.message}" if progress else ""
    try:
        _effect, *problems = yield from caller.run_script("job_progress", *arguments)
    except NotDurable as error:  # progress need not survive a failover
        _effect, *problems = error.result
    return [parse_script_error("job_progress", problem.decode(), None) if problem else None for problem in problems]


@remote("job_get")
def get_job(caller: Caller, job_id: str) -> Operation[JobInfo]:
    """Return a job's current state.

    Raises:
        JobNotFound: The job is missing or outside the caller's grants.
    """
    detail = yield from records.get_job(caller, job_id)
    job: Fields = {**detail.job, "errors": detail.errors, "progress": detail.progress, "result": detail.result}
    if job["state"] not in JOB_STATES:
        raise Internal("the job's record is corrupt")
    lane = (yield from records.or_none(records.get_lane(caller, job["lane_id"], job_id))) if job["lane_id"] else None
    fields = {name: job[name] for name in JobInfo.model_fields if name in job}
    return JobInfo.model_validate({**fields, "lane": lane})


def require_fence(claim: Any) -> int:
    """Return a claim's fencing token, or raise `InvalidArgument` if the claim is empty."""
    fence = claim.meta.fence if isinstance(claim, JobClaimResult) else None
    if fence is None:
        raise InvalidArgument("this claim holds no job")
    return fence
