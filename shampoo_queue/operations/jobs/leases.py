"""The scripts that take a lease, renew it and report progress. `claims` and `bulk` share them."""

from collections.abc import Iterable
from typing import Any, NamedTuple
from urllib.parse import unquote

from pydantic import TypeAdapter

from shampoo_queue.contract import (
    JobClaimResult,
    JobRenewResult,
    Meta,
    Progress,
    limit,
)
from shampoo_queue.contract.errors import CallError, InvalidArgument, NotDurable, parse_script_error
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.calls.arguments import ScriptArgs, check_progress, encode_reason
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.calls.remote import remote
from shampoo_queue.operations.calls.request_ids import Reservation
from shampoo_queue.operations.calls.tool_script import Fields, Reply, ToolScript, decode_meta
from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from shampoo_queue.storage.codec import format_timestamp
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.util.safe_logger import SafeLogger

log = SafeLogger("shampoo_queue")
_DEFAULT_CLAIM_OPTIONS = (str(limit("attempts")), "0", "0", "", "", "0", "")  # in the order of `_decode_terms`

_CLAIMS = TypeAdapter(list[JobClaimResult], config={"defer_build": True})


class ClaimReply(NamedTuple):
    """The claim's part of a reply of `finish_and_claim.lua`.

    Attributes:
        claims: The jobs that were claimed.
        cursor: Where another call can continue, or None if no more jobs are claimable.
        poll_seconds: If the caller was registered as a waiter, how long it may wait before it claims again.
        suspects_due_seconds: How long until the last suspect that the call deferred is due, or 0.
    """

    claims: list[JobClaimResult]
    cursor: str | None
    poll_seconds: float | None
    suspects_due_seconds: float


def decode_claims(reply: Reply, request_id: str | None, spec: ClaimSpec) -> ClaimReply:
    """Decode the claims in a reply, and log the corrupt jobs that the script quarantined."""
    _effect, _statuses, packed, more_left, cursor, quarantined, poll_ms, suspects_due_ms, *contents = reply
    for job_id in quarantined.decode(errors="replace").split():
        log.warning("job %s is corrupt and was quarantined (see `shampoo job show`)", job_id)
    call_meta = decode_meta(reply, request_id)
    entries = packed.decode().split(",") if packed else []
    claim_fields = []
    previous = None
    for entry, kind, payload in zip(entries, contents[::2], contents[1::2], strict=True):
        job_id, _, terms = entry.partition(" ")
        more = more_left == 1 or entry is not entries[-1]
        # Reuse the previous claim's decoded fields if possible. Most claims of a chunk differ only in ID and payload.
        if (terms, kind, more) != previous:
            previous = terms, kind, more
            fields = _decode_terms(terms, kind.decode("utf-8", "replace"), more, call_meta, spec)
        claim_fields.append({**fields, "job_id": job_id, "payload": payload.decode("utf-8", "replace")})
    claims = _CLAIMS.validate_python(claim_fields)
    next_cursor = None
    # Return a cursor, which tells the caller to claim again, if more jobs may be claimable. That includes a resent call
    # that got its stored reply, because the script then did not look at the queues.
    if more_left or call_meta.replayed:
        next_cursor = cursor.decode()
    poll_seconds = poll_ms / 1000 if poll_ms >= 0 else None
    return ClaimReply(claims, next_cursor, poll_seconds, suspects_due_ms / 1000)


def _decode_terms(terms: str, kind: str, more: bool, call_meta: Meta, spec: ClaimSpec) -> dict[str, Any]:
    """Return the fields of a claim other than its ID and payload."""
    fence, attempts, lease_until_ms, project, *options = terms.split(" ")
    max_attempts, refunded, expiries, trace, batch_id, in_lane, tick, *grouping = options or _DEFAULT_CLAIM_OPTIONS
    tick_ms, _, tick_zone = tick.partition("/")
    group = group_limit = None
    if grouping:
        group_limit = int(grouping[0])
        group = unquote(grouping[1])
    meta = Meta(
        request_id=call_meta.request_id,
        replayed=call_meta.replayed,
        durability=call_meta.durability,
        fence=int(fence),
        lease_seconds=spec.lease_seconds_of(kind),
        max_attempts=int(max_attempts),
        more=more,
        project=unquote(project),
        group=group,
        group_limit=group_limit,
        trace=trace,
        expiries=int(expiries),
        refunded=int(refunded),
        batch_id=batch_id or None,
        may_have_lane=in_lane == "1",
        tick=int(tick_ms) if tick else None,
        tick_zone=unquote(tick_zone),
    )
    lease_until = format_timestamp(int(lease_until_ms))
    counted = int(attempts) - meta.refunded
    return {"meta": meta, "claimed": True, "kind": kind, "lease_until": lease_until, "attempts": counted}


class _Claim(ToolScript[JobClaimResult]):
    """The `job_claim` tool.

    The library can pass two extra arguments: a `spec`, which replaces `kind` and `lease_seconds`, and a `waiter` to
    register if no job is claimable.
    """

    claims = True

    def validate(self, arguments: Any) -> dict[str, Any]:
        return {"lease_seconds": limit("lease_default"), **super().validate(arguments)}

    def identify(self, arguments: Fields) -> Fields:
        # Leave the waiter ID out of the call's digest. A retry may reach another server, which uses another waiter ID.
        identity = {name: value for name, value in arguments.items() if name != "waiter"}
        if "spec" in identity:
            identity["spec"] = identity["spec"].encode()
        return identity

    def encode(self, arguments: Fields) -> ScriptArgs:
        return self._spec(arguments).encode(arguments.get("waiter"))

    def continuation(self, arguments: Fields, reply: Reply) -> ScriptArgs | None:
        _effect, _statuses, claims, more = reply[:4]
        if claims or not more:
            return None
        spec = self._spec(arguments)
        return spec.encode(arguments.get("waiter"), decode_claims(reply, None, spec).cursor or "")

    def build_result(self, arguments: Fields, reply: Reply, request_id: str) -> JobClaimResult:
        decoded = decode_claims(reply, request_id, self._spec(arguments))
        if decoded.claims:
            return decoded.claims[0]
        meta = decode_meta(reply, request_id)._replace(poll_seconds=decoded.poll_seconds or 0.0)
        return JobClaimResult(meta=meta, claimed=False)

    def undo(self, caller: Caller, arguments: Fields, reservation: Reservation) -> Operation[None]:
        """Put back any job that a cancelled call has claimed, without using up an attempt.

        The caller never learns the request ID, so it could not recover the claim by retrying.
        """
        waiter = arguments.get("waiter") or ""
        yield from caller.run_script("waiter_leave", waiter, "", reservation.slot, reservation.request_id)

    @staticmethod
    def _spec(arguments: Fields) -> ClaimSpec:
        return arguments.get("spec") or ClaimSpec.for_kind(1, arguments.get("kind"), arguments["lease_seconds"])


class _Renew(ToolScript[JobRenewResult]):
    acts_on_claim = True
    idempotent_with_fence = True

    def encode(self, arguments: Fields) -> ScriptArgs:
        lease_ms = str(arguments["lease_seconds"] * 1000) if "lease_seconds" in arguments else ""
        lease = (encode_id(arguments["job_id"]), arguments.get("fence", ""), lease_ms)
        if "progress" not in arguments and not arguments.get("message"):
            return lease
        return (*lease, f"{arguments.get('progress', '')} {encode_reason(arguments.get('message'))}")

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        _effect, lease_until_ms = reply
        return {"job_id": arguments["job_id"], "lease_until": format_timestamp(int(lease_until_ms))}


CLAIM = _Claim("job_claim", JobClaimResult, "finish_and_claim")
RENEW = _Renew("job_renew", JobRenewResult)


@remote("batch.progress.v1", "job_complete")
def report_progress(
    caller: Caller, reports: Iterable[tuple[JobClaimResult, Progress | None]]
) -> Operation[list[CallError | None]]:
    """Check up to 100 claims and store any progress. Return, per claim, why it is no longer live or None."""
    arguments: list[str] = []
    for claim, progress in reports:
        fence = str(require_fence(claim))
        report = ""
        if progress:
            checked = check_progress(progress.fraction, progress.message)
            report = f"{checked.fraction} {checked.message}"
        arguments += [encode_id(claim.job_id), fence, report]
    try:
        _effect, *problems = yield from caller.run_script("job_progress", *arguments)
    except NotDurable as error:  # progress need not survive a failover
        _effect, *problems = error.result
    return [parse_script_error("job_progress", problem.decode(), None) if problem else None for problem in problems]


def require_fence(claim: Any) -> int:
    """Return a claim's fencing token, or raise `InvalidArgument` if the claim is empty."""
    if not isinstance(claim, JobClaimResult) or claim.meta.fence is None:
        raise InvalidArgument("this claim holds no job")
    return claim.meta.fence
