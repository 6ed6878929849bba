"""Operations on a single job: the four job tools, lease renewal and reading a job's state."""

from __future__ import annotations

import logging
import uuid
from typing import Any, NamedTuple

from shampoo_queue.contract import (
    JOB_STATES,
    JobClaimResult,
    JobCompleteResult,
    JobCreateResult,
    JobInfo,
    JobReleaseResult,
    JobRenewResult,
    Meta,
    limit,
)
from shampoo_queue.contract.errors import Internal, InvalidArgument, NotDurable
from shampoo_queue.operations import queries
from shampoo_queue.operations.arguments import (
    ScriptArgs,
    creation_digest,
    encode_delay,
    encode_id,
    encode_reason,
    is_integer,
)
from shampoo_queue.operations.caller import Caller
from shampoo_queue.operations.tool_script import Fields, Reply, ToolScript, durability_of
from shampoo_queue.storage.codec import decode_text, format_timestamp
from shampoo_queue.storage.commands import Effect, Operation, ScriptCall

log = logging.getLogger("shampoo_queue")

_CURSOR_PREFIX = b"after "


class _ClaimReply(NamedTuple):
    """The reply of `job_claim.lua`. The job's fields are empty if nothing was claimed."""

    job_id: bytes
    kind: bytes
    payload: bytes
    lease_until_ms: bytes
    attempts: bytes
    fence: bytes
    replay_marker: bytes
    quarantined: bytes  # Job IDs, separated by spaces.
    remaining: bytes  # "more" if other jobs may be claimable, or "after CURSOR" if the scan stopped early.


class _Create(ToolScript[JobCreateResult]):
    def encode(self, arguments: Fields) -> ScriptArgs:
        job_id, kind, payload = str(uuid.uuid4()), arguments["kind"], arguments.get("payload", "")
        lane_id = encode_id(arguments["lane_id"]) if "lane_id" in arguments else ""
        digest = creation_digest(job_id, kind, lane_id, payload)
        return (job_id, kind, payload, arguments.get("project", ""), lane_id, digest)

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        return {"job_id": decode_text(reply[0]), "state": "queued"}


class _Claim(ToolScript[JobClaimResult]):
    def validate(self, arguments: Any) -> Fields:
        return {"lease_seconds": limit("lease_default"), **super().validate(arguments)}

    def encode(self, arguments: Fields) -> ScriptArgs:
        return (arguments.get("kind", ""), str(arguments["lease_seconds"] * 1000))

    def send(self, call: ScriptCall) -> Operation[Reply]:
        """Send the claim, continuing from a cursor for as long as the script's bounded scan stops early."""
        arguments = call.arguments
        quarantined: list[str] = []
        not_durable = None
        while True:
            try:
                reply: Reply = yield call
            except NotDurable as error:
                reply, not_durable = error.result, error
            claim = _ClaimReply._make(reply)
            quarantined += log_quarantined(claim.quarantined)
            if not_durable or not claim.remaining.startswith(_CURSOR_PREFIX):
                break
            no_waiter, cursor = "", claim.remaining.removeprefix(_CURSOR_PREFIX)
            call.arguments = (*arguments, no_waiter, cursor)
        if quarantined:
            reply[:] = claim._replace(quarantined=" ".join(quarantined).encode())
        if not_durable:
            raise not_durable
        return reply

    def classify(self, reply: Reply) -> Effect:
        claim = _ClaimReply._make(reply)
        if not claim.job_id:
            return Effect.UNCHANGED
        return Effect.REPLAYED if claim.replay_marker == b"replay" else Effect.WRITTEN

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        claim = _ClaimReply._make(reply)
        if not claim.job_id:
            return {"claimed": False}
        return {
            "claimed": True,
            "job_id": decode_text(claim.job_id),
            "kind": decode_text(claim.kind),
            "payload": decode_text(claim.payload),
            "lease_until": format_timestamp(int(claim.lease_until_ms)),
            "attempts": int(claim.attempts),
        }

    def decode_meta(self, arguments: Fields, reply: Reply, request_id: str | None) -> Meta:
        claim = _ClaimReply._make(reply)
        return Meta(
            request_id=request_id,
            fence=int(claim.fence) if claim.job_id else None,
            replayed=claim.replay_marker == b"replay",
            damaged=tuple(decode_text(claim.quarantined).split()),
            lease_seconds=arguments["lease_seconds"] if claim.job_id else None,
            more=not claim.job_id or claim.remaining == b"more",
            durability=durability_of(reply),
        )


class _Complete(ToolScript[JobCompleteResult]):
    def encode(self, arguments: Fields) -> ScriptArgs:
        return (encode_id(arguments["job_id"]), arguments["outcome"], arguments.get("result_ref", ""))

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        state, *idempotent = reply
        result = {"job_id": arguments["job_id"], "state": decode_text(state)}
        return result | {"idempotent": True} if idempotent else result


class _Release(ToolScript[JobReleaseResult]):
    def encode(self, arguments: Fields) -> ScriptArgs:
        return (encode_id(arguments["job_id"]),)

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        return {"job_id": arguments["job_id"], "state": "queued"}


CREATE = _Create("job_create", JobCreateResult)
CLAIM = _Claim("job_claim", JobClaimResult)
COMPLETE = _Complete("job_complete", JobCompleteResult)
RELEASE = _Release("job_release", JobReleaseResult)
SCRIPTS: tuple[ToolScript[Any], ...] = (CREATE, CLAIM, COMPLETE, RELEASE)


# The next three operations omit `extra` when they have nothing to add. The call then has the same digest as the plain
# tool call, so it can be retried through the tool.


def create(
    caller: Caller, arguments: Fields, delay_seconds: float, request_id: str | None
) -> Operation[JobCreateResult]:
    """Create a job that becomes claimable after a delay."""
    delay_ms = encode_delay(delay_seconds)
    return CREATE.run(caller, arguments, request_id=request_id, extra=() if delay_ms == "0" else (delay_ms,))


def finish(
    caller: Caller, claim: JobClaimResult, outcome: str, result_ref: str | None, reason: str = ""
) -> Operation[JobCompleteResult]:
    """Mark a job as completed or failed, using the claim's fence."""
    fence = require_fence(claim)
    arguments = {"job_id": claim.job_id, "outcome": outcome, "result_ref": result_ref}
    return COMPLETE.run(caller, arguments, fence=fence, extra=(encode_reason(reason),) if reason else ())


def release(caller: Caller, claim: JobClaimResult, delay_seconds: float, reason: str) -> Operation[JobReleaseResult]:
    """Return a job to the queue, using the claim's fence."""
    fence = require_fence(claim)
    delay_ms, reason = encode_delay(delay_seconds), encode_reason(reason)
    extra = (delay_ms, reason) if delay_ms != "0" or reason else ()
    return RELEASE.run(caller, {"job_id": claim.job_id}, fence=fence, extra=extra)


def renew(caller: Caller, claim: JobClaimResult, lease_seconds: int | None = None) -> Operation[JobRenewResult]:
    """Renew a claim's lease, by default for its original duration."""
    fence = require_fence(claim)
    seconds = claim.meta.lease_seconds if lease_seconds is None else lease_seconds
    if not is_integer(seconds) or not limit("lease_min") <= seconds <= limit("lease_max"):
        raise InvalidArgument(f"lease_seconds must be a whole number from {limit('lease_min')} to {limit('lease_max')}")
    return (yield from renew_lease(caller, claim.job_id, fence, seconds))


def renew_lease(caller: Caller, job_id: str, fence: int, lease_seconds: int) -> Operation[JobRenewResult]:
    """Make a job's lease expire `lease_seconds` from now."""
    reply = yield from caller.run_script("job_renew", encode_id(job_id), str(lease_seconds * 1000), fence=fence)
    return JobRenewResult(job_id=job_id, lease_until=format_timestamp(int(reply[0])))


def get_job(caller: Caller, job_id: str) -> Operation[JobInfo]:
    """Return a job's current state."""
    job: Fields = (yield from queries.get_job(caller, job_id)).job
    if job["state"] not in JOB_STATES:
        raise Internal("the job's record is corrupt")
    return JobInfo.model_validate({name: job[name] for name in JobInfo.model_fields if name in job})


def require_fence(claim: Any) -> int:
    """Return a claim's fencing token, or raise `InvalidArgument` if the claim is empty."""
    fence = claim.fence if isinstance(claim, JobClaimResult) else None
    if fence is None:
        raise InvalidArgument("this claim holds no job")
    return fence


def log_quarantined(field: bytes) -> tuple[str, ...]:
    """Log and return the IDs of the corrupt jobs that a claim quarantined."""
    job_ids = tuple(decode_text(field).split())
    for job_id in job_ids:
        log.warning("job %s is corrupt and was quarantined (see `shampoo job show`)", job_id)
    return job_ids
