"""Wait for a job to become claimable, or to finish.

A claim that finds nothing can register its caller as a waiter, which then blocks with BLPOP on its own list. A script
that makes a job claimable pushes a notification to one waiter. Delays and leases expire without any script running, so
a waiter also claims again after an interval that the server chooses, and that it can cut short with a notification.
"""

import json
import math
import secrets
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from shampoo_queue.contract import BatchInfo, JobClaimResult, JobInfo, limit, safe_name
from shampoo_queue.contract.errors import InvalidArgument, JobFailed, ResultNotStored, Unavailable
from shampoo_queue.operations.calls.arguments import is_number, is_unicode
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.calls.remote import MAX_WAIT_SECONDS, remote
from shampoo_queue.operations.jobs import leases
from shampoo_queue.operations.jobs.claim_spec import ANY_KIND, ClaimSpec, check_kinds
from shampoo_queue.operations.queries import records
from shampoo_queue.storage.protocol import BlockingPop, Operation, OperationCancelled, Sleep, Watch
from shampoo_queue.util.jitter import uniform

POLL_SECONDS = limit("wait_poll") / 1000
_READ_ONLY_POLL_SECONDS = 1.0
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

    If the call is cancelled just as it claims a job, that job is deferred.

    Args:
        kind: One kind, up to 1,000 kinds, or `None` for any. Among several kinds the highest priority goes first,
            and kinds of equal priority take turns.
        lease_seconds: The lease duration, from 1 to 3,600. Defaults to 300.
        timeout: The longest wait in seconds, or `None` to wait indefinitely.

    Returns:
        The claim, which is falsy after a timeout.
    """
    kinds = _parse_kinds(kind)
    lease = leases.CLAIM.validate({"lease_seconds": lease_seconds})["lease_seconds"]
    spec = ClaimSpec(1, kinds, (lease,) * len(kinds))
    deadline = deadline_after(timeout)
    if time.monotonic() >= deadline:
        return (yield from claim_or_register(caller, spec))
    waiter = new_waiter()
    while True:
        claim = yield from claim_or_register(caller, spec, waiter)
        if claim:
            return claim
        # Start the poll interval now that the reply has arrived. If it started when the request was sent, we could poll
        # just before a delayed job is due.
        poll_at = min(deadline, time.monotonic() + add_poll_jitter(claim.meta.poll_seconds))
        try:
            woken = yield from _wait_until(caller, waiter, poll_at)
        except OperationCancelled:
            yield from unregister_waiter(caller, waiter)
            raise
        if not woken and time.monotonic() >= deadline:
            yield from unregister_waiter(caller, waiter)
            return claim


def _wait_until(caller: Caller, waiter: str, deadline: float) -> Operation[bool]:
    """Return whether the waiter is woken before a monotonic deadline."""
    while True:
        remaining = deadline - time.monotonic()
        if remaining <= 0:
            return False
        if (yield from wait_for_wakeup(caller, waiter, remaining)):
            return True


def _parse_kinds(kind: object) -> tuple[str, ...]:
    if kind is None:
        return (ANY_KIND,)
    if isinstance(kind, str):
        kind = [kind]
    if not (isinstance(kind, Sequence) and kind and all(isinstance(name, str) for name in kind)):
        raise InvalidArgument("kind must be a string, a non-empty list of strings, or None for any kind")
    kinds = tuple(dict.fromkeys(kind))
    check_kinds(kinds)
    return kinds


@remote("job.claim.v1", "job_claim")
def claim_or_register(
    caller: Caller,
    demand: ClaimSpec,  # the parameter's name is part of the wire format
    waiter: str | None = None,
) -> Operation[JobClaimResult]:
    """Claim one job. If there is none, register the waiter, which must claim again within `Meta.poll_seconds`."""
    if demand.count != 1:
        raise InvalidArgument("count must be 1")
    demand.check()
    return leases.CLAIM.run(caller, {}, extra={"spec": demand, "waiter": waiter})


@remote("waiter.wait.v1", "job_claim")
def wait_for_wakeup(caller: Caller, waiter: str, timeout: float) -> Operation[bool]:
    """Block for at most `timeout` seconds, and return whether the waiter was asked to claim. It may return early."""
    _check_waiter(waiter)
    return (yield BlockingPop("wake", waiter, timeout)) is not None


@remote("waiter.remove.v1", "job_claim")
def unregister_waiter(caller: Caller, waiter: str, interrupt: bool = False) -> Operation[None]:
    """Unregister a waiter, passing on a wake-up that it has not used. `interrupt` also ends its `wait_for_wakeup`."""
    _check_waiter(waiter)
    yield from caller.run_script("waiter_leave", waiter, "interrupt" if interrupt else "")


def wait(caller: Caller, job_id: str, *, timeout: float | None = None) -> Operation[JobInfo]:
    """Wait for the notification that a job has ended, and return it.

    Its `status` is then `completed`, `failed`, `exhausted` (out of attempts) or `damaged` (quarantined).

    Raises:
        TimeoutError: The job did not finish within `timeout` seconds.
        JobNotFound: The job is missing or outside the caller's grants.
    """
    job = yield from watch_until_ended(partial(watch_job, caller, job_id), timeout)
    if not job.ended:
        name = f"job {safe_name(job_id)} in {caller.location or 'the queue'}"
        raise TimeoutError(f"{name} has not ended after {timeout} seconds; {_describe(job)}")
    return job


def watch_until_ended[Watched: (JobInfo, BatchInfo)](
    watch: Callable[[float], Operation[Watched]], timeout: float | None
) -> Operation[Watched]:
    """Return a job or batch once it has ended, or as it is after `timeout` seconds, however long that is."""
    deadline = deadline_after(timeout)
    while True:
        record = yield from watch(max(0.0, min(deadline - time.monotonic(), MAX_WAIT_SECONDS)))
        if record.ended or time.monotonic() >= deadline:
            return record


@remote("job.watch.v1", "job_get")
def watch_job(caller: Caller, job_id: str, timeout: float) -> Operation[JobInfo]:
    """Return a job once it has ended, or as it is after `timeout` seconds."""
    return watch(partial(caller.run_script, "job_watch"), job_id, partial(records.get_job, caller, job_id), timeout)


def watch[Watched: (JobInfo, BatchInfo)](
    script: Callable[[str, str], Operation[Any]], entry_id: str, read: Callable[[], Operation[Watched]], timeout: float
) -> Operation[Watched]:
    """Call `read` until a job or batch has ended or the time is up. In between, `script` registers for its end."""
    deadline = deadline_after(timeout)
    waiter = new_waiter()

    def register(listener: str) -> Operation[float]:
        try:
            _effect, delay_ms = yield from script(entry_id, listener)
        except Unavailable:
            # Fall back to polling. Registering is a write, which fails for a read-only Redis user, for example.
            yield Sleep(max(0.0, min(_READ_ONLY_POLL_SECONDS, deadline - time.monotonic())))
            return 0.0
        return min(add_poll_jitter(delay_ms / 1000), deadline - time.monotonic())

    while True:
        entry = yield from read()
        if entry.ended or time.monotonic() >= deadline:
            return entry
        yield Watch(entry_id, waiter, register)


def _describe(job: JobInfo) -> str:
    """Say why a job may not have ended yet."""
    if job.errors:
        last = job.errors[-1]
        failure = f"it is {job.status}, and attempt {last.attempt} failed with {last.type}: {last.message}"
        if job.status == "retrying" and job.due_at:
            return f"{failure}; the next attempt is due at {job.due_at:%Y-%m-%d %H:%M:%S} UTC"
        return failure
    if job.status == "queued":
        return f"it is queued: is a worker running for kind {safe_name(job.kind)}? See: shampoo explain {job.job_id}"
    return f"it is {job.status}"


def result(caller: Caller, job_id: str, *, timeout: float | None = None) -> Operation[Any]:
    """Wait like `wait`, and return the job's parsed JSON result. Without one, return its `result_ref` or None.

    A job that calls this or `wait` keeps its slot meanwhile. Such jobs can fill the worker, and then not even the jobs
    that they wait for can run. Use `after=` instead.

    Raises:
        JobFailed: The job failed, was cancelled, ran out of attempts or was quarantined.
        ResultNotStored: The job completed, but its function returned something that could not be stored.
    """
    text = yield from result_json(caller, job_id, timeout)
    return json.loads(text)  # orjson would round large integers


def result_json(caller: Caller, job_id: str, timeout: float | None, *, exact: bool = False) -> Operation[str]:
    """Return the value of `result` as JSON text, as it was stored. For ``exact``, see `choose_result`."""
    job = yield from wait(caller, job_id, timeout=timeout)
    if job.status == "completed":
        return choose_result(job.job_id, job.result, job.result_ref, job.reason, exact=exact)
    reason = job.reason or job.result_ref or _DEFAULT_REASONS.get(job.status, "no reason was given")
    raise JobFailed(job.job_id, job.status, reason, job.errors[-1] if job.errors else None)


def choose_result(
    job_id: str, stored: str | None, result_ref: str | None, reason: str | None, *, exact: bool = False
) -> str:
    """Return the JSON text that stands for a completed job's result, or raise `ResultNotStored`.

    A completed job has a reason if its result is missing, or differs from what its function returned. With ``exact``,
    the second is an error too.
    """
    if reason and (exact or not stored):
        raise ResultNotStored(f"job {job_id} has completed, but {reason}")
    return stored or json.dumps(result_ref or None)


def add_poll_jitter(seconds: float) -> float:
    """Shorten the routine poll interval at random, so that waiters do not all poll at once.

    An interval below `POLL_SECONDS` is returned unchanged, because it is the time until something is due.
    """
    if seconds < POLL_SECONDS:
        return seconds
    return seconds * uniform(0.85, 0.98)


def deadline_after(timeout: Any) -> float:
    if timeout is None:
        return math.inf
    if not is_number(timeout):
        raise InvalidArgument("timeout must be a number of seconds")
    return time.monotonic() + timeout


def _check_waiter(waiter: Any) -> None:
    if not is_unicode(waiter):
        raise InvalidArgument("waiter must be an ID from new_waiter()")
