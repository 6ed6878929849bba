"""Create, claim and finish many jobs in few script calls.

Items are independent: each has its own checks, event, fence and request ID, and its own result or error.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from copy import copy
from dataclasses import dataclass
from itertools import chain
from typing import Any, Literal, NamedTuple

from shampoo_queue.contract import (
    JobClaimResult,
    JobCompleteResult,
    JobCreateResult,
    JobReleaseResult,
    JobRenewResult,
    Meta,
)
from shampoo_queue.contract.errors import (
    InvalidArgument,
    NotDurable,
    ShampooError,
    ToolError,
    Unauthenticated,
    Unavailable,
)
from shampoo_queue.contract.script_errors import parse_script_error
from shampoo_queue.operations.arguments import (
    INVALID_ID,
    ScriptArgs,
    encode_delay,
    encode_id,
    encode_reason,
    is_integer,
)
from shampoo_queue.operations.caller import Caller, CallHeader, close_call
from shampoo_queue.operations.jobs import CLAIM, COMPLETE, CREATE, log_quarantined, renew, require_fence
from shampoo_queue.operations.pipelining import gather
from shampoo_queue.operations.request_ids import Reservation, is_final
from shampoo_queue.operations.tool_script import Fields, R, Reply, durability_of
from shampoo_queue.storage.codec import decode_text, format_timestamp
from shampoo_queue.storage.commands import Effect, Operation, ScriptCall, Stream, encoded_size, split_batches

MAX_JOBS_PER_SCRIPT = 25  # Bounds how long one script blocks the server.
MAX_CLAIMS = 10_000
_FIELDS_PER_CLAIM = 6


@dataclass(frozen=True, slots=True)
class JobOutcome:
    """The outcome to record for a claimed job.

    Attributes:
        claim: The caller's current claim.
        outcome: `"completed"`, `"failed"`, or `"released"` for another attempt.
        result_ref: An opaque reference to the output of a completed or failed job.
        reason: Why the job failed or was released.
        delay_seconds: How long until a released job is claimable again.
    """

    claim: JobClaimResult
    outcome: Literal["completed", "failed", "released"]
    result_ref: str | None = None
    reason: str = ""
    delay_seconds: float = 0.0


def create_many(caller: Caller, jobs: Iterable[Fields]) -> Operation[list[JobCreateResult | ToolError]]:
    """Create jobs, and return one result or error per job, in order."""
    # Copy the input first: if iterating it raises, nothing must have been sent.
    jobs = [dict(job) if isinstance(job, Mapping) else job for job in jobs]
    results: dict[int, JobCreateResult | ToolError] = {}
    batches: list[_Batch] = []

    def build_calls() -> Iterator[ScriptCall]:
        for items in _encode_in_chunks(jobs, lambda job: _encode_job(caller, job), results):
            batches.append(_create_batch(caller, items))
            yield batches[-1].call

    yield from _receive(batches, (yield Stream(build_calls())))
    for batch in batches:
        for index, (position, (new_id, *_)) in enumerate(batch.items):
            # A replay returns the ID of the job that the first attempt created.
            status = batch.reply[index] if batch.reply else b""
            job_id = decode_text(status) or new_id
            results[position] = batch.item_result(index, status, JobCreateResult, job_id=job_id, state="queued")
    return [results[position] for position in range(len(results))]


def claim_many(
    caller: Caller, count: int, kind: str | None = None, lease_seconds: int | None = None
) -> Operation[list[JobClaimResult]]:
    """Claim up to `count` jobs. An error is raised only if nothing was claimed."""
    _check_count(count, MAX_CLAIMS)
    claim_arguments = CLAIM.validate({"kind": kind, "lease_seconds": lease_seconds})
    claims: list[JobClaimResult] = []
    while len(claims) < count:
        batch = _finish_batch(caller, [], claim_arguments, min(MAX_JOBS_PER_SCRIPT, count - len(claims)))
        yield from _send([batch])
        if batch.reply is None and not claims:
            raise batch.claim_error()
        new_claims = batch.decode_claims()
        claims += new_claims
        if not new_claims or not new_claims[-1].meta.more:
            break
    return claims


def renew_many(
    caller: Caller, claims: Iterable[JobClaimResult], lease_seconds: int | None = None
) -> Operation[list[JobRenewResult | ToolError]]:
    """Renew claims in one pipeline, and return one result or error per claim, in order."""
    return gather(renew(caller, claim, lease_seconds) for claim in claims)


def complete_many(
    caller: Caller, done: Iterable[tuple[JobClaimResult, str | None]]
) -> Operation[list[JobCompleteResult | ToolError]]:
    """Complete `(claim, result_ref)` pairs, and return one result or error per pair, in order."""
    results, _ = yield from _finish_and_claim(caller, done, _encode_completion, CLAIM.validate({}), 0)
    return results


def finish_and_claim(
    caller: Caller,
    outcomes: Iterable[JobOutcome],
    count: int,
    kind: str | None = None,
    lease_seconds: int | None = None,
) -> Operation[tuple[list[JobCompleteResult | JobReleaseResult | ToolError], list[JobClaimResult]]]:
    """Record outcomes, then claim up to `count` jobs. Return the outcomes' results and the new claims."""
    _check_count(count, MAX_JOBS_PER_SCRIPT)
    claim_arguments = CLAIM.validate({"kind": kind, "lease_seconds": lease_seconds})
    return (yield from _finish_and_claim(caller, outcomes, _encode_outcome, claim_arguments, count))


def recover_claims(error: Unavailable) -> Operation[list[JobClaimResult]]:
    """Resend the batch that failed with `error` and return its live claims. Valid within the `replay_library` limit."""
    batch: _Batch = error.call
    yield from _send([batch])
    if batch.reply is None:
        raise batch.claim_error()
    return batch.decode_claims()


class _Item(NamedTuple):
    """An encoded job or outcome, and its position in the caller's input."""

    position: int
    arguments: ScriptArgs


class _FinishReply(NamedTuple):
    """The reply of `jobs_turn.lua`."""

    statuses: list[bytes]  # One per outcome: empty, "idempotent", "replay" or an error.
    claim_fields: list[bytes]
    quarantined: bytes
    remaining: bytes
    replay_marker: bytes


@dataclass(slots=True)
class _Batch:
    """One script call and its result. After a durability timeout it has both a `reply` and an `error`."""

    items: Sequence[_Item]
    call: ScriptCall
    reservation: Reservation  # One request ID per item, followed by one per claim.
    lease_seconds: int | None = None
    reply: Reply | None = None
    error: ToolError | None = None
    durability: str = "memory"

    def store_reply(self, reply: Reply | ToolError) -> None:
        """Store the script's reply, or the error that the whole call failed with."""
        if isinstance(reply, ToolError):
            self.reply = reply.result if isinstance(reply, NotDurable) else None
            self.error = reply
        else:
            self.reply, self.error, self.durability = reply, None, durability_of(reply)

    def item_result(self, index: int, status: bytes, result_type: type[R], **fields: Any) -> R | ToolError:
        """Return the result or error of one item, given its status in the reply."""
        request_id = self.reservation.item_id(index)
        if self.reply is None:
            return self._copy_error(request_id)
        if _is_error(status):
            rejection = parse_script_error(self.call.script, decode_text(status), request_id)
            assert isinstance(rejection, ToolError)
            return rejection
        if status == b"idempotent":
            fields["idempotent"] = True
        result = result_type(meta=Meta(request_id, replayed=bool(status), durability=self.durability), **fields)
        if self.error is None:
            return result
        not_durable = self._copy_error(request_id)
        assert isinstance(not_durable, NotDurable)
        not_durable.result = result
        return not_durable

    def decode_claims(self) -> list[JobClaimResult]:
        """Return the claims in the reply, if there is one."""
        if self.reply is None:
            return []
        reply = _FinishReply._make(self.reply)
        quarantined = log_quarantined(reply.quarantined)
        claims: list[JobClaimResult] = []
        previous_ms, lease_until = b"", ""
        for start in range(0, len(reply.claim_fields), _FIELDS_PER_CLAIM):
            end = start + _FIELDS_PER_CLAIM
            job_id, kind, payload, lease_until_ms, attempts, fence = reply.claim_fields[start:end]
            if lease_until_ms != previous_ms:  # Usually the same for the whole batch, and slow to format.
                previous_ms, lease_until = lease_until_ms, format_timestamp(int(lease_until_ms))
            meta = Meta(
                request_id=self.reservation.item_id(len(self.items) + len(claims)),
                fence=int(fence),
                replayed=reply.replay_marker == b"replay",
                damaged=() if claims else quarantined,
                lease_seconds=self.lease_seconds,
                more=reply.remaining == b"more" or end < len(reply.claim_fields),
                durability=self.durability,
            )
            claims.append(
                JobClaimResult(
                    meta=meta,
                    claimed=True,
                    job_id=decode_text(job_id),
                    kind=decode_text(kind),
                    payload=decode_text(payload),
                    lease_until=lease_until,
                    attempts=int(attempts),
                )
            )
        return claims

    def claim_error(self) -> ToolError:
        """Return the call's error, with the request ID of its first claim if it has one."""
        has_claims = len(self.reservation.numbers) > len(self.items)
        return self._copy_error(self.reservation.item_id(len(self.items) if has_claims else -1))

    def _copy_error(self, request_id: str) -> ToolError:
        assert self.error is not None
        error = copy(self.error)
        error.request_id = request_id
        if isinstance(error, Unavailable):
            error.call = self
        return error


def _finish_and_claim(
    caller: Caller, outcomes: Iterable[Any], encode: Callable[[Any], ScriptArgs], claim_arguments: Fields, count: int
) -> Operation[tuple[list[Any], list[JobClaimResult]]]:
    results: dict[int, Any] = {}
    chunks = list(_encode_in_chunks(outcomes, encode, results))
    if count and not chunks:
        chunks = [[]]
    # Only the last call claims, after every outcome has been recorded.
    batches = [_finish_batch(caller, items, claim_arguments, count if items is chunks[-1] else 0) for items in chunks]
    yield from _send(batches)
    claims: list[JobClaimResult] = []
    for batch in batches:
        if batch.reply is None and not batch.items:
            raise batch.claim_error()
        statuses = _FinishReply._make(batch.reply).statuses if batch.reply else None
        for index, (position, (job_id, outcome, *_)) in enumerate(batch.items):
            status = statuses[index] if statuses else b""
            if outcome == "released":
                results[position] = batch.item_result(index, status, JobReleaseResult, job_id=job_id, state="queued")
            else:
                results[position] = batch.item_result(index, status, JobCompleteResult, job_id=job_id, state=outcome)
        claims += batch.decode_claims()
    return [results[position] for position in range(len(results))], claims


def _encode_in_chunks(
    values: Iterable[Any], encode: Callable[[Any], ScriptArgs], results: dict[int, Any]
) -> Iterator[list[_Item]]:
    """Lazily encode values into one chunk per script call. Errors for invalid values go into `results`."""

    def encode_valid() -> Iterator[_Item]:
        for position, value in enumerate(values):
            try:
                yield _Item(position, encode(value))
            except ToolError as error:
                results[position] = error

    return split_batches(encode_valid(), lambda item: encoded_size(item.arguments), MAX_JOBS_PER_SCRIPT)


def _encode_job(caller: Caller, job: Any) -> ScriptArgs:
    if not isinstance(job, dict):
        raise InvalidArgument("a job must be a mapping of job_create arguments")
    delay_ms = encode_delay(job.pop("delay_seconds")) if "delay_seconds" in job else "0"
    arguments = CREATE.validate(job)
    digest = CREATE.digest(caller.holder, arguments, extra=() if delay_ms == "0" else (delay_ms,))
    return (*CREATE.encode(arguments), delay_ms, digest)


def _encode_outcome(item: Any) -> ScriptArgs:
    if not isinstance(item, JobOutcome):
        raise InvalidArgument("outcomes must be JobOutcome objects")
    fence = require_fence(item.claim)
    if item.outcome == "released":
        result_ref, delay_ms = "", encode_delay(item.delay_seconds)
    else:
        if item.result_ref is not None or item.outcome not in ("completed", "failed"):
            COMPLETE.validate({"job_id": "", "outcome": item.outcome, "result_ref": item.result_ref})
        result_ref, delay_ms = item.result_ref or "", "0"
    reason = "" if item.outcome == "completed" else encode_reason(item.reason)
    return (encode_id(item.claim.job_id), item.outcome, str(fence), result_ref, reason, delay_ms)


def _encode_completion(pair: Any) -> ScriptArgs:
    if not isinstance(pair, Sequence) or len(pair) != 2:
        raise InvalidArgument("each item must be a (claim, result_ref) pair")
    claim, result_ref = pair
    return _encode_outcome(JobOutcome(claim, "completed", result_ref))


def _create_batch(caller: Caller, items: list[_Item]) -> _Batch:
    reservation = caller.request_ids.reserve(len(items))
    header = CallHeader(caller.encode_identity(), caller.holder, reservation.request_id, reservation.slot, INVALID_ID)
    arguments = (*header, *chain.from_iterable(item.arguments for item in items))
    return _Batch(
        items, ScriptCall("jobs_create", arguments, header.request_id, classify=_classify_create), reservation
    )


def _finish_batch(caller: Caller, items: list[_Item], claim_arguments: Fields, count: int) -> _Batch:
    reservation = caller.request_ids.reserve(len(items) + count)
    digest = CLAIM.digest(caller.holder, claim_arguments) if count else INVALID_ID
    header = CallHeader(caller.encode_identity(), caller.holder, reservation.request_id, reservation.slot, digest)
    outcomes = chain.from_iterable(item.arguments for item in items)
    arguments = (*header, *CLAIM.encode(claim_arguments), str(count), *outcomes)
    call = ScriptCall("jobs_turn", arguments, header.request_id, classify=_classify_finish)
    return _Batch(items, call, reservation, claim_arguments["lease_seconds"])


def _send(batches: list[_Batch]) -> Operation[None]:
    if batches:
        yield from _receive(batches, (yield [batch.call for batch in batches]))


def _receive(batches: list[_Batch], replies: list[Any]) -> Operation[None]:
    """Store the replies and release the slots of final ones. Then raise any error other than a `ToolError`."""
    failures = []
    for batch, reply in zip(batches, replies, strict=True):
        if isinstance(reply, ShampooError) and not isinstance(reply, ToolError):
            failures.append(reply)
            continue
        batch.store_reply(reply)
        if batch.error is None or is_final(batch.error):
            if not isinstance(batch.error, Unauthenticated):
                yield from close_call(batch.call)
            batch.reservation.release()
    if failures:
        raise failures[0]


def _classify_create(statuses: Reply) -> Effect:
    accepted = [status for status in statuses if not _is_error(status)]
    if not accepted:
        return Effect.UNCHANGED
    return Effect.REPLAYED if any(accepted) else Effect.WRITTEN


def _classify_finish(raw_reply: Reply) -> Effect:
    reply = _FinishReply._make(raw_reply)
    if not reply.claim_fields and all(map(_is_error, reply.statuses)):
        return Effect.UNCHANGED
    return Effect.REPLAYED if reply.replay_marker == b"replay" or b"idempotent" in reply.statuses else Effect.WRITTEN


def _is_error(status: bytes) -> bool:
    """Return whether an item's status is an error, which has the form `CODE detail`."""
    return b" " in status


def _check_count(count: Any, maximum: int) -> None:
    if not is_integer(count) or not 0 <= count <= maximum:
        raise InvalidArgument(f"count must be a whole number from 0 to {maximum:,}")
