"""Wait for a job to become claimable, or to finish.

An idle caller registers as a waiter and blocks with BLPOP on its own list. A script that makes a job claimable pushes a
notification to one waiter. Delays and leases expire without any script running, so waiters also poll at an interval
that the server chooses, and that it can cut short with a `timer` notification.
"""

from __future__ import annotations

import json
import math
import random
import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from shampoo_queue.contract import JobClaimResult, JobInfo, limit, safe_name
from shampoo_queue.contract.errors import InvalidArgument, JobFailed, ToolError, Unavailable
from shampoo_queue.operations import jobs
from shampoo_queue.operations.arguments import is_number, is_unicode
from shampoo_queue.operations.caller import Caller
from shampoo_queue.operations.remote import MAX_WAIT_SECONDS, RemoteRequest, remote
from shampoo_queue.operations.tool_script import gather
from shampoo_queue.storage.commands import BlockingPop, Operation, OperationCancelled, Sleep, Watch

# Blocks for at most the given seconds. Returns a claim or a notification, or None if there was neither.
Block = Callable[[float], Operation[JobClaimResult | bytes | None]]

_MIN_BACKOFF_SECONDS = 0.01
_MAX_BACKOFF_SECONDS = 1.0
_MAX_TRACKED_KINDS = 10_000
_POLL_AGAIN = b"timer"
_DEFAULT_REASONS = {"exhausted": "no attempts left", "damaged": "its record is corrupt; run `shampoo doctor`"}


def new_waiter() -> str:
    """Return a new random waiter ID."""
    return secrets.token_urlsafe(9)


def claim_wait(
    caller: Caller,
    kind: str | Sequence[str] | None = None,
    *,
    lease_seconds: int | None = None,
    timeout: float | None = None,
) -> Operation[JobClaimResult]:
    """Claim a job, waiting until one is available.

    If the call is cancelled just as it claims a job, that job is deferred. A caller that crashes may have claimed
    at most one job, which becomes claimable again when its lease expires.

    Args:
        kind: One kind, several kinds to serve round-robin across calls, or `None` for any.
        lease_seconds: The lease duration, from 1 to 3,600. Defaults to 300.
        timeout: The longest wait in seconds, or `None` to wait indefinitely.

    Returns:
        The claim, which is falsy after a timeout.
    """
    if kind is None or isinstance(kind, str):
        kinds: Sequence[str] = () if kind is None else (kind,)
    elif isinstance(kind, Sequence) and (kinds := tuple(kind)):
        _check_kinds(kinds)
    else:
        raise InvalidArgument("kind must be a string, a non-empty list of strings, or None for any kind")
    deadline = _deadline_after(timeout)
    waiter = new_waiter()
    backoff = 0.0
    while True:
        for candidate in _round_robin(caller.kinds_tried_at, kinds) if len(kinds) > 1 else kinds or (None,):
            claim = yield from jobs.CLAIM.run(caller, {"kind": candidate, "lease_seconds": lease_seconds})
            if claim.claimed:
                return claim
        if time.monotonic() >= deadline:
            return claim
        if backoff:
            yield Sleep(max(0.0, min(backoff, deadline - time.monotonic())))
        woken = yield from wait_and_claim(caller, waiter, kinds, deadline - time.monotonic(), lease_seconds)
        if isinstance(woken, JobClaimResult):
            return woken
        # The job that caused the wake-up may be gone or of another kind. Back off to avoid a busy loop.
        backoff = min(max(_MIN_BACKOFF_SECONDS, backoff * 2), _MAX_BACKOFF_SECONDS) if woken else 0.0


@remote("job_claim", forward=False)
def wait_for_work(caller: Caller, waiter: str, kinds: Sequence[str], timeout: float) -> Operation[bool]:
    """Wait for a notification that a job may be claimable, without claiming it.

    Args:
        waiter: An ID from `operations.waiting.new_waiter`. Concurrent waits need different IDs.
        kinds: The kinds to wait for; empty for any.
        timeout: The longest wait in seconds.

    Returns:
        Whether a claim is worth trying; false after a timeout.
    """
    _check_waiter(waiter)
    _check_kinds(kinds)
    if not caller.remote:
        return bool((yield from _wait(caller, waiter, kinds, timeout, partial(_pop_notification, waiter))))
    deadline = _deadline_after(timeout)
    while (seconds := min(deadline - time.monotonic(), MAX_WAIT_SECONDS)) > 0:
        if (yield from RemoteRequest(caller, "wait_for_work", waiter=waiter, kinds=kinds, timeout=seconds).send()):
            return True
    return False


def wait_and_claim(
    caller: Caller,
    waiter: str,
    kinds: Sequence[str],
    timeout: float,
    lease_seconds: int | None,
    before_send: Callable[[], object] | None = None,
) -> Operation[JobClaimResult | bool]:
    """Wait like `wait_for_work`, and have the server claim the job as soon as the notification arrives.

    The claim is pipelined after each BLPOP and takes a job only if this waiter was notified, so a waiter that has
    crashed holds at most one job.

    Args:
        lease_seconds: The lease duration, or `None` for the default.
        before_send: Called before each claim is sent. The lease starts after the last such call.

    Returns:
        The claim if there is one, and otherwise whether a claim is worth trying.
    """
    # A waiter with many kinds is woken for any kind, and a remote one may be gone. Neither must claim unseen.
    if len(kinds) > limit("waiter_kinds") or caller.remote:
        return (yield from wait_for_work(caller, waiter, kinds, timeout))
    _check_waiter(waiter)
    _check_kinds(kinds)

    def pop_and_claim(request_id: str, seconds: float) -> Operation[JobClaimResult | bytes | None]:
        if before_send:
            before_send()
        pipeline: list[Operation[JobClaimResult | bytes | None]] = [
            _pop_notification(waiter, seconds),
            jobs.CLAIM.run(caller, {"lease_seconds": lease_seconds}, request_id=request_id, extra={"waiter": waiter}),
        ]
        notification, claim = yield from gather(pipeline)
        for result in (claim, notification):  # A successful claim counts even if the BLPOP failed.
            if isinstance(result, ToolError):
                raise result
            if result:
                return result
        return None

    # All claims of the wait share a request ID. If one succeeds on an abandoned connection, the next one replays it.
    with caller.request_ids.reserve() as reservation:
        block = partial(pop_and_claim, reservation.request_id)
        return (yield from _wait(caller, waiter, kinds, timeout, block, (reservation.slot, reservation.request_id)))


@remote("job_claim")
def stop_waiting(caller: Caller, waiter: str) -> Operation[None]:
    """Unregister a waiter, and wake it if it is blocked in another thread or task."""
    _check_waiter(waiter)
    yield from caller.run_script("waiter_leave", waiter, "interrupt")


def wait(caller: Caller, job_id: str, *, timeout: float | None = None) -> Operation[JobInfo]:
    """Wait for the notification that a job has ended, and return it.

    Its `status` is then `completed`, `failed`, `exhausted` (out of attempts) or `damaged` (quarantined).

    Raises:
        TimeoutError: The job did not finish within `timeout` seconds.
        JobNotFound: The job is missing or outside the caller's grants.
    """
    deadline = _deadline_after(timeout)
    while True:
        job = yield from watch_job(caller, job_id, max(0.0, min(deadline - time.monotonic(), MAX_WAIT_SECONDS)))
        if job.ended:
            return job
        if time.monotonic() >= deadline:
            raise TimeoutError(f"job {safe_name(job_id)} has not ended after {timeout} seconds; {_describe(job)}")


@remote("job_get")
def watch_job(caller: Caller, job_id: str, timeout: float) -> Operation[JobInfo]:
    """Return a job once it has ended, or as it is after `timeout` seconds."""
    deadline, waiter = _deadline_after(timeout), new_waiter()

    def register(listener: str) -> Operation[float]:
        try:
            _effect, delay_ms = yield from caller.run_script("job_watch", job.job_id, listener)
        except Unavailable:  # A read-only Redis user can still poll.
            yield Sleep(max(0.0, min(_MAX_BACKOFF_SECONDS, deadline - time.monotonic())))
            return 0.0
        return min(_poll_seconds(delay_ms), deadline - time.monotonic())

    while not (job := (yield from jobs.get_job(caller, job_id))).ended and time.monotonic() < deadline:
        yield Watch(job.job_id, waiter, register)
    return job


def _describe(job: JobInfo) -> str:
    """Say why a job may not have ended yet."""
    if job.errors:
        last = job.errors[-1]
        return f"it is {job.status}, and attempt {last.attempt} failed with {last.type}: {last.message}"
    if job.status == "queued":
        return f"it is queued: is a worker running for kind {safe_name(job.kind)}? See: shampoo explain {job.job_id}"
    return f"it is {job.status}"


def result(caller: Caller, job_id: str, *, timeout: float | None = None) -> Operation[Any]:
    """Wait like `wait`, and return the job's parsed JSON result. Without one, return its `result_ref` or None.

    Raises:
        JobFailed: The job failed, was cancelled, ran out of attempts or was quarantined.
    """
    job = yield from wait(caller, job_id, timeout=timeout)
    if job.status == "completed":
        return json.loads(job.result) if job.result else job.result_ref or None  # orjson would round large integers
    reason = job.reason or job.result_ref or _DEFAULT_REASONS.get(job.status, "no reason was given")
    raise JobFailed(job.job_id, job.status, reason, job.errors[-1] if job.errors else None)


def _round_robin(tried_at: dict[str, float], kinds: Sequence[str]) -> Iterator[str]:
    """Yield the least recently tried kind first. New kinds are shuffled, so short-lived clients favor none."""
    if len(tried_at) > _MAX_TRACKED_KINDS:
        tried_at.clear()
    for kind in sorted(kinds, key=lambda kind: tried_at.get(kind, -random.random())):
        tried_at[kind] = time.monotonic()
        yield kind


def _wait(
    caller: Caller, waiter: str, kinds: Sequence[str], timeout: float, block: Block, claim_to_undo: Sequence[str] = ()
) -> Operation[JobClaimResult | bool]:
    """Keep a waiter registered, and alternate between polling and blocking until there is work or time runs out."""
    if not 0 < len(kinds) <= limit("waiter_kinds"):
        kinds = ("",)  # Any kind.
    deadline = _deadline_after(timeout)
    try:
        while time.monotonic() < deadline:
            _effect, delay_ms = yield from caller.run_script("waiter_poll", waiter, *kinds)
            if delay_ms < 0:
                return True
            # Count from the reply, not the request, so that the next poll is never too early for a delayed job.
            poll_at = min(deadline, time.monotonic() + _poll_seconds(delay_ms))
            while (remaining := poll_at - time.monotonic()) > 0:
                woken = yield from block(remaining)
                if isinstance(woken, JobClaimResult):
                    return woken
                if woken == _POLL_AGAIN:
                    break
                if woken:
                    return True
        yield from caller.run_script("waiter_leave", waiter, "")
    except OperationCancelled:
        yield from caller.run_script("waiter_leave", waiter, "", *claim_to_undo)
        raise
    return False


def _poll_seconds(delay_ms: int) -> float:
    """Add jitter to a routine poll, so that waiters spread out. A shorter delay is a job's due time and stays exact."""
    jitter = random.uniform(0.85, 1.0) if delay_ms >= limit("wait_poll") else 1.0
    return delay_ms / 1000 * jitter


def _pop_notification(waiter: str, seconds: float) -> Operation[bytes | None]:
    _key, notification = (yield BlockingPop("wake", waiter, seconds)) or (None, None)
    return notification


def _deadline_after(timeout: Any) -> float:
    if timeout is None:
        return math.inf
    if not is_number(timeout):
        raise InvalidArgument("timeout must be a number of seconds")
    return time.monotonic() + timeout


def _check_kinds(kinds: Sequence[Any]) -> None:
    for kind in kinds:
        if not isinstance(kind, str):  # The tool would accept None, as "any kind".
            raise InvalidArgument("each kind must be a string")
        jobs.CLAIM.validate({"kind": kind})


def _check_waiter(waiter: Any) -> None:
    if not isinstance(waiter, str) or not is_unicode(waiter):
        raise InvalidArgument("waiter must be an ID from new_waiter()")
