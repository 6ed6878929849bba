"""Encode the outcome of a claim, and decode the script's reply. `claims` and `bulk` share this."""

from collections.abc import Iterable, Sequence
from typing import Annotated, Any, Literal, NamedTuple

import orjson
from pydantic import Field, TypeAdapter

from shampoo_queue.contract import (
    AttemptError,
    JobClaimResult,
    JobCompleteResult,
    JobReleaseResult,
    Meta,
    limit,
)
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.calls.arguments import (
    ScriptArgs,
    encode_delay,
    encode_error,
    encode_job_options,
    encode_reason,
    is_unicode,
    pack_options,
)
from shampoo_queue.operations.calls.tool_script import Fields, Reply, ToolScript, decode_meta
from shampoo_queue.operations.jobs.leases import require_fence

NO_CLAIM = ("0",)  # Takes the place of a `ClaimSpec` in a call that only records outcomes.
# The `reason` field of a "completed" outcome is dropped unless it starts with this text.
RESULT_NOT_STORED = "the result was not stored"

FinishResult = JobCompleteResult | JobReleaseResult
_RESULTS = TypeAdapter(list[Annotated[FinishResult, Field(discriminator="state")]], config={"defer_build": True})

_STATE_AFTER = {
    "completed": "completed",
    "failed": "failed",
    "stopped": "failed",
    "released": "queued",
    "deferred": "queued",
}


class JobOutcome(NamedTuple):
    """The outcome to record for a claimed job. Only ``claim`` and ``outcome`` are required.

    Attributes:
        claim: The caller's current claim.
        outcome: `"completed"`, `"failed"`, `"released"` for another attempt, or `"deferred"` to get this one back.
            For a job that was cancelled, `"stopped"` reports that its work has ended, so that nothing waits for it.
        result_ref: An opaque reference to the output of a completed or failed job.
        reason: Why the job failed, or was released or deferred.
        delay_seconds: How long until a released or deferred job is claimable again.
        group: The concurrency group that a deferred job moves to.
        group_limit: That group's limit. Defaults to 1.
        group_delay_seconds: Seconds for which no job of this job's group is claimed. Ignored if it has no group.
        error: What went wrong in this attempt, stored with a failed, released or deferred job. A job that is released
            with an error on its last attempt fails.
        result_json: The output of a completed job, as JSON text of up to 1 MiB.
        started: A deferred job was interrupted after its work began, so its `ttl_seconds` no longer apply.
        keep_place: A deferred job goes back to the front of its priority, unless it gets a delay or a group.
        unless_waiting: If this run has asked for a message or its batch in vain, a deferral waits for that instead,
            and any other outcome is refused. So is every outcome of a command that has received a message twice.
    """

    claim: JobClaimResult
    outcome: Literal["completed", "failed", "released", "deferred", "stopped"]
    result_ref: str | None = None
    reason: str = ""
    delay_seconds: float = 0.0
    group: str | None = None
    group_limit: int | None = None
    group_delay_seconds: float = 0.0
    error: AttemptError | None = None
    result_json: str | None = None
    started: bool = False
    keep_place: bool = False
    unless_waiting: bool = False


_PLAIN_COMPLETION = JobOutcome(JobClaimResult(claimed=False), "completed")[1:]


def encode_outcome(item: Any) -> ScriptArgs:
    """Validate a `JobOutcome` and return its script arguments."""
    if not isinstance(item, JobOutcome):
        raise InvalidArgument("outcomes must be JobOutcome objects")
    fence = str(require_fence(item.claim))
    if item[1:] == _PLAIN_COMPLETION:  # the usual case
        return (encode_id(item.claim.job_id), "completed", fence, "", "")
    options = outcome_options(item)
    if item.unless_waiting:
        options = {**options, "unless_waiting": 1}
    if item.result_ref is not None:
        COMPLETE.validate({"job_id": "", "outcome": "completed", "result_ref": item.result_ref})
    return _pack_outcome(item.claim.job_id, item.outcome, fence, item.result_ref or "", options)


def simplify_outcome(item: JobOutcome) -> JobOutcome:
    """Validate an outcome, and reduce its reason and error to what would be stored, which JSON can express."""
    encode_outcome(item)
    if item.reason == "" and item.error is None:
        return item
    if item.error is not None:
        item = item._replace(error=orjson.loads(encode_error(item.error)))
    return item._replace(reason=encode_reason(item.reason or None))


def decode_outcomes(outcomes: Iterable[Sequence[str]], statuses: Iterable[str], meta: Meta) -> list[FinishResult]:
    """Return the results of outcomes that the script accepted. Each is a pair of a job ID and the outcome's name."""
    results = []
    for (job_id, outcome), status in zip(outcomes, statuses, strict=True):
        fields: dict[str, Any] = {"meta": meta, "job_id": job_id, "state": _STATE_AFTER[outcome]}
        # A release with an error fails a job that has no attempt left. It or a deferral can also miss the deadline.
        if status == "failed":
            fields["state"] = "failed"
        elif status == "waiting":
            fields["state"] = "queued"
        elif status == "idempotent" and outcome in ("completed", "failed"):
            fields.update(meta=meta._replace(replayed=True), idempotent=True)
        results.append(fields)
    return _RESULTS.validate_python(results)


def check_result(text: Any) -> str:
    """Return a job's result, or raise `InvalidArgument` unless it is JSON text within the size limit."""
    if not isinstance(text, str):
        raise InvalidArgument(f"result must be JSON text, not {type(text).__name__}: use json.dumps()")
    size = len(text.encode(errors="replace"))
    if size > limit("result"):
        raise InvalidArgument(f"result has {size:,} bytes; the limit is {limit('result'):,}, so store it elsewhere")
    try:
        orjson.loads(text)
    except ValueError as error:
        raise InvalidArgument(f"result is not valid JSON: {error}") from None
    return text


def outcome_options(item: JobOutcome) -> Fields:
    """Validate an outcome, and return its options as `options.lua` names them."""
    if item.outcome != "deferred" and (item.group is not None or item.group_limit is not None):
        raise InvalidArgument("only a deferred job can be given a group")
    if item.outcome != "completed" and item.result_json is not None:
        raise InvalidArgument("only a completed job can be given a result")
    if item.outcome != "deferred" and item.started:
        raise InvalidArgument("only a deferred job can be marked as started")
    if item.outcome != "deferred" and item.keep_place:
        raise InvalidArgument("only a deferred job can keep its place")
    if item.outcome == "stopped":
        return _stop_options(item.claim.meta)
    options: dict[str, Any] = {}
    if item.group_delay_seconds:
        options["group_delay_ms"] = encode_delay("group_delay_seconds", item.group_delay_seconds)
    if item.outcome == "completed":
        if item.result_json is not None:
            options["result"] = check_result(item.result_json)
        if str(item.reason).startswith(RESULT_NOT_STORED):
            options["reason"] = encode_reason(item.reason or None)
        return options
    if item.outcome in ("released", "deferred"):
        options |= encode_job_options({name: getattr(item, name) for name in ("delay_seconds", "group", "group_limit")})
    elif item.outcome != "failed":
        raise InvalidArgument("outcome must be 'completed', 'failed', 'released', 'deferred' or 'stopped'")
    if item.started:
        options["started"] = 1
    if item.keep_place:
        options["keep_place"] = 1
    reason = encode_reason(item.reason or None)
    if reason:
        options["reason"] = reason
    if item.error is not None:
        options["error"] = encode_error(item.error, deferred=item.outcome == "deferred")
    return options


def _stop_options(meta: Meta) -> Fields:
    """Return the project and group whose concurrency slot a "stopped" outcome frees.

    The script cannot always read them from the cancelled job, because retention may have deleted it.
    """
    if meta.group is None:
        return {}
    if not (is_unicode(meta.project) and is_unicode(meta.group)):
        raise InvalidArgument("the claim's project and group must be text")
    if len(meta.project) > limit("project") or len(meta.group) > limit("group"):
        raise InvalidArgument("the claim's project or group is too long: pass the claim as it was returned")
    if not meta.project:
        return {"group": meta.group}
    return {"project": meta.project, "group": meta.group}


def _pack_outcome(job_id: str, outcome: str, fence: str, result_ref: str, options: Fields | None) -> ScriptArgs:
    return (encode_id(job_id), outcome, fence, result_ref, pack_options(options))


class FinishScript(ToolScript[Any]):
    """A tool that records the outcome of one claim."""

    acts_on_claim = True

    def encode(self, arguments: Fields) -> ScriptArgs:
        get = arguments.get
        return NO_CLAIM + _pack_outcome(
            arguments["job_id"], get("outcome", "released"), get("fence", ""), get("result_ref", ""), get("options")
        )

    def build_result(self, arguments: Fields, reply: Reply, request_id: str) -> FinishResult:
        _effect, status = reply
        outcome = (arguments["job_id"], arguments.get("outcome", "released"))
        (result,) = decode_outcomes([outcome], [status.decode()], decode_meta(reply, request_id))
        return result


class _Complete(FinishScript):
    idempotent_with_fence = True


COMPLETE: ToolScript[JobCompleteResult] = _Complete("job_complete", JobCompleteResult, "finish_and_claim")
RELEASE: ToolScript[JobReleaseResult] = FinishScript("job_release", JobReleaseResult, "finish_and_claim")
