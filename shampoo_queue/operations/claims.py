"""What the library offers around a claim, beside the nine tools: waiting, renewing, giving back later.

Each act is a move of its own, with its own request id where it needs one.
"""

from __future__ import annotations

import math
import random
import secrets
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

from shampoo_queue.contract import (
    BY_NAME,
    JOB_STATES,
    JobClaimResult,
    JobCompleteResult,
    JobInfo,
    JobReleaseResult,
    JobRenewResult,
    limit,
    safe_name,
    validate_arguments,
)
from shampoo_queue.contract.errors import Internal, InvalidArgument, NotDurable, ShampooError, ToolError
from shampoo_queue.operations.batches import BatchOperations
from shampoo_queue.operations.queries import get_job
from shampoo_queue.operations.tools import INVALID_ID, _id, fence_of, is_unicode, milliseconds, short_reason
from shampoo_queue.storage.codec import decode_text, format_timestamp
from shampoo_queue.storage.commands import BlockingPop, Operation, OperationCancelled, Sleep

T = TypeVar("T")
WaitStep = Callable[[float], Operation[JobClaimResult | bool]]  # until an instant, or a sign

_LONGEST_PAUSE = 1.0  # seconds between two looks of `wait`
_CLAIMS = "+"  # begins the name of a waiter whose claim lies behind its sleep; see _waiter.lua


def new_waiter() -> str:
    """Make a name under which one idle caller waits."""
    return secrets.token_urlsafe(9)


def claiming(waiter: str, kinds: Sequence[str]) -> str:
    """Give the name under which one waits whose claim lies behind its sleep; as it is for more kinds than can wait."""
    return f"{_CLAIMS}{waiter}" if len(kinds) <= limit("waiter_kinds") else waiter


def gather(operations: Iterable[Operation[T]]) -> Operation[list[T | ToolError]]:
    """Run operations side by side, their moves travelling together; give each one's result or refusal, in order."""
    running = list(operations)
    ended: dict[int, T | ToolError] = {}
    replies: dict[int, Any] = dict.fromkeys(range(len(running)))
    while replies:
        moves: dict[int, Any] = {}
        for n, reply in replies.items():
            go_on = running[n].throw if isinstance(reply, ShampooError) else running[n].send
            try:
                moves[n] = go_on(reply)
            except StopIteration as end:
                ended[n] = end.value
            except ToolError as refusal:
                ended[n] = refusal
        replies = dict(zip(moves, (yield list(moves.values())), strict=True)) if moves else {}
    return [ended[n] for n in range(len(running))]


class ClaimOperations(BatchOperations):
    """The operations behind a client's methods beside the tools."""

    # One claim -----------------------------------------------------------------------------------------------

    def renew(self, claim: JobClaimResult, *, lease_seconds: int | None = None) -> Operation[JobRenewResult]:
        """Hold a claimed job for ``lease_seconds`` (1 to 3,600) from now on; unless given, as long as at first.

        Only the current claim of its owner, while its lease is live, can be renewed. No event tells of it. Raises
        `JobNotFound`, `JobAlreadyTerminal`, `JobNotClaimed`, `LeaseExpired`, `Unauthenticated`, `InvalidArgument` or
        `Unavailable`.
        """
        fence = fence_of(claim)
        seconds = claim.meta.lease_seconds if lease_seconds is None else lease_seconds
        if (
            not isinstance(seconds, int)
            or isinstance(seconds, bool)
            or not limit("lease_min") <= seconds <= limit("lease_max")
        ):
            raise InvalidArgument("lease_seconds must be a whole number from 1 to 3600")
        reply = yield from self._caller.run_script("job_renew", _id(claim.job_id), str(seconds * 1000), fence=fence)
        return JobRenewResult(job_id=claim.job_id, lease_until=format_timestamp(int(reply[0])))

    def complete(self, claim: JobClaimResult, *, result_ref: str | None = None) -> Operation[JobCompleteResult]:
        """End the claimed job as completed, under the fence of this claim. Raises as ``job_complete``."""
        return (yield from self._end(claim, "completed", result_ref, ""))

    def fail(
        self, claim: JobClaimResult, *, reason: str = "", result_ref: str | None = None
    ) -> Operation[JobCompleteResult]:
        """End the claimed job as failed and keep the reason, under the fence of this claim. Raises as ``job_complete``.

        A reason is cut to 512 characters; what cannot be UTF-8 in it is replaced.
        """
        return (yield from self._end(claim, "failed", result_ref, reason))

    def release(
        self, claim: JobClaimResult, *, delay_seconds: float = 0.0, reason: str = ""
    ) -> Operation[JobReleaseResult]:
        """Give the claimed job back, not claimable before the delay is over, under the fence of this claim.

        ``delay_seconds`` is from 0 to 31,536,000 (a year), in steps of a millisecond. Raises as ``job_release``.
        """
        delay, why = milliseconds(delay_seconds), short_reason(reason)
        also = (delay, why) if delay != "0" or why else ()  # else it is the tool's own call, and can be repeated by it
        arguments = {"job_id": claim.job_id}
        fence = fence_of(claim)
        return (yield from self._caller.typed(JobReleaseResult, "job_release", arguments, fence=fence, also=also))

    def _end(
        self, claim: JobClaimResult, outcome: str, result_ref: str | None, reason: str
    ) -> Operation[JobCompleteResult]:
        arguments = {"job_id": claim.job_id, "outcome": outcome, "result_ref": result_ref}
        also = (short_reason(reason),) if reason else ()
        fence = fence_of(claim)
        return (yield from self._caller.typed(JobCompleteResult, "job_complete", arguments, fence=fence, also=also))

    def renew_many(
        self, claims: Sequence[JobClaimResult], *, lease_seconds: int | None = None
    ) -> Operation[list[JobRenewResult | ToolError]]:
        """Renew claims as `renew`; give in order the result of each, or the error that it alone met."""
        return (yield from gather(self.renew(claim, lease_seconds=lease_seconds) for claim in claims))

    # Waiting -------------------------------------------------------------------------------------------------

    def claim_wait(
        self,
        kind: str | Sequence[str] | None = None,
        *,
        lease_seconds: int | None = None,
        timeout: float | None = None,
    ) -> Operation[JobClaimResult]:
        """Claim a job, waiting for one for ``timeout`` seconds, or for ever; false when the time is over.

        ``kind`` is one kind, several, or None for any. The wait itself takes no job: ending it early loses nothing,
        but for a claim made in that very moment. A caller that vanishes while it waits takes one job at most; it comes
        back when its lease expires. Raises as ``job_claim``.
        """
        kinds = _kinds(kind)
        until = _until(timeout)
        waiter, pause = claiming(new_waiter(), kinds), 0.0
        while True:
            for one in kinds or (None,):
                arguments = {"kind": one, "lease_seconds": lease_seconds}
                claim = yield from self._caller.typed(JobClaimResult, "job_claim", arguments)
                if claim.claimed:
                    return claim
            if time.monotonic() >= until:
                return claim
            if pause:
                yield Sleep(max(0.0, min(pause, until - time.monotonic())))
            # What woke this caller may be gone, or of a kind beyond those it can wait for: no hot loop over that.
            woken = yield from wait_and_claim(self, waiter, kinds, until - time.monotonic(), lease_seconds)
            if isinstance(woken, JobClaimResult):
                return woken
            pause = min(max(0.01, pause * 2), _LONGEST_PAUSE) if woken else 0.0

    def wait_for_work(self, waiter: str, kinds: Sequence[str], timeout: float) -> Operation[bool]:
        """Wait until work of these kinds (none: any) may be claimable, or ``timeout`` seconds; tell whether it may be.

        ``waiter`` is a name from `new_waiter`, one for each caller that waits. Raises as ``job_claim``.
        """
        if not isinstance(waiter, str) or not is_unicode(waiter):
            raise InvalidArgument("waiter must be a name from new_waiter()")
        for kind in kinds:
            _check_kind(kind)
        return bool((yield from self._wait(waiter, kinds, timeout, partial(_signed, waiter))))

    def _wait(
        self, waiter: str, kinds: Sequence[str], timeout: float, sleep: WaitStep
    ) -> Operation[JobClaimResult | bool]:
        asked = tuple(kinds) if 0 < len(kinds) <= limit("waiter_kinds") else ("",)
        try:
            return (yield from self._wait_registered(waiter, asked, _until(timeout), sleep))
        except OperationCancelled:
            yield from self._caller.run_script("job_wait", waiter, "0")
            raise

    def _wait_registered(
        self, waiter: str, asked: Sequence[str], until: float, sleep: WaitStep
    ) -> Operation[JobClaimResult | bool]:
        registered_until = -math.inf
        while True:
            now = time.monotonic()
            if now >= until:
                yield from self._caller.run_script("job_wait", waiter, "0")
                return False
            register = now >= registered_until
            stay = str(limit("waiter_ttl")) if register else ""
            reply = yield from self._caller.run_script("job_wait", waiter, stay, *asked)
            if decode_text(reply[0]) == "now":
                return True
            answered = time.monotonic()  # the server counts from before this instant, so nobody looks too early
            if register:
                # Before the server forgets it, and not all callers at the same time.
                registered_until = now + limit("waiter_ttl") / 1000 * random.uniform(0.6, 0.8)
            # A whole look is cut a little, so that many callers do not fall into step.
            seconds = int(reply[0]) / 1000
            if seconds >= limit("wait_poll") / 1000:
                seconds *= random.uniform(0.85, 1.0)
            if woken := (yield from sleep(min(until, answered + seconds))):
                return woken

    def _signed_to_claim(
        self, waiter: str, lease_seconds: int | None, sending: Callable[[], object], request_id: str, until: float
    ) -> Operation[JobClaimResult | bool]:
        """Sleep as `_signed`, and claim in the same packet."""
        while (left := until - time.monotonic()) > 0:
            claiming = recover_claim(self, waiter, lease_seconds, request_id)
            sending()
            both: list[Operation[JobClaimResult | bool]] = [_slept(waiter, left), claiming]
            for answer in reversed((yield from gather(both))):  # a claim counts, whatever became of the sleep
                if isinstance(answer, ToolError):
                    raise answer
                if answer:
                    return answer
        return False

    def stop_waiting(self, waiter: str) -> Operation[None]:
        """Take back what `wait_for_work` registered, and end one that waits in another thread or loop."""
        if not isinstance(waiter, str) or not is_unicode(waiter):
            raise InvalidArgument("waiter must be a name from new_waiter()")
        yield from self._caller.run_script("job_wait", waiter, "-1")

    # One job -------------------------------------------------------------------------------------------------

    def job(self, job_id: str) -> Operation[JobInfo]:
        """Tell how a job stands. Raises `JobNotFound` also when the caller does not cover its project."""
        job: Mapping[str, Any] = (yield from get_job(self._caller, job_id)).job
        if job["state"] not in JOB_STATES:
            raise Internal("the job's record is corrupt")
        return JobInfo.model_validate({name: job[name] for name in JobInfo.model_fields if name in job})

    def wait(self, job_id: str, *, timeout: float | None = None) -> Operation[JobInfo]:
        """Wait until a job has ended, looking at least once a second, and tell how.

        Raises `TimeoutError` when ``timeout`` seconds are over, and otherwise as `job`.
        """
        until, pause = _until(timeout), 0.01
        while True:
            found = yield from self.job(job_id)
            left = until - time.monotonic()
            if found.ended:
                return found
            if left <= 0:
                raise TimeoutError(f"job {safe_name(job_id)} has not ended after {timeout} seconds")
            yield Sleep(min(pause, left))
            pause = min(pause * 1.5, _LONGEST_PAUSE)


def wait_and_claim(
    operations: ClaimOperations,
    waiter: str,
    kinds: Sequence[str],
    timeout: float,
    lease_seconds: int | None,
    sending: Callable[[], object] = bool,
) -> Operation[JobClaimResult | bool]:
    """Wait as `wait_for_work`, and claim what the sign is for; give the claim, or whether there may be work.

    ``waiter`` is a name from `claiming`: its claim is sent behind its sleep, and the server makes it as the sign
    comes. One who is gone by then takes one job at most, for without a sign of its own the claim takes nothing.
    ``sending`` is called just before each sending; a lease begins after the last.
    """
    if not waiter.startswith(_CLAIMS):
        return (yield from operations._wait(waiter, kinds, timeout, partial(_signed, waiter)))
    # One request id for the whole wait: what a line that was thought dead claims is found when it is asked for next.
    taken = operations._caller.take_ids(1)
    sleep: WaitStep = partial(operations._signed_to_claim, waiter, lease_seconds, sending, taken.request_id)
    try:
        found = yield from operations._wait(waiter, kinds, timeout, sleep)
    except ToolError as error:
        if not error.outcome_unknown and not isinstance(error, NotDurable):
            taken.give_back()
        raise
    taken.give_back()
    return found


def recover_claim(
    operations: ClaimOperations, waiter: str, lease_seconds: int | None, request_id: str
) -> Operation[JobClaimResult]:
    """Ask again for the claim of `wait_and_claim` that got no answer; false where there was none."""
    arguments = {"lease_seconds": lease_seconds}
    return operations._caller.typed(JobClaimResult, "job_claim", arguments, request_id=request_id, also=(waiter,))


def _signed(waiter: str, until: float) -> Operation[bool]:
    """Sleep until a sign comes for the waiter, or the time is over."""
    while (left := until - time.monotonic()) > 0:
        if (yield from _slept(waiter, left)):
            return True
    return False


def _slept(waiter: str, seconds: float) -> Operation[bool]:
    return bool((yield BlockingPop("wake", waiter, seconds)))


def delayed(delay_seconds: float) -> tuple[str, ...]:
    """Spell what ``job_create`` is told of a delay."""
    delay = milliseconds(delay_seconds)
    return () if delay == "0" else (delay,)


def _until(timeout: Any) -> float:
    if timeout is None:
        return math.inf
    if not isinstance(timeout, int | float) or isinstance(timeout, bool) or math.isnan(timeout):
        raise InvalidArgument("timeout must be a number of seconds")
    return time.monotonic() + timeout


def _kinds(kind: Any) -> tuple[str, ...]:
    if kind is None:
        return ()
    if isinstance(kind, str):
        return (kind,)
    if not isinstance(kind, Sequence) or not kind:
        raise InvalidArgument("kind must be text, or one or more of them; None asks for any")
    for one in kind:
        _check_kind(one)
    return tuple(kind)


def _check_kind(kind: Any) -> None:
    if not isinstance(kind, str):
        raise InvalidArgument("each kind must be text")  # None among several would ask for any
    validate_arguments(BY_NAME["job_claim"], {"kind": kind})


def _known_id(job_id: Any) -> str:
    return _id(job_id) if isinstance(job_id, str) else INVALID_ID
