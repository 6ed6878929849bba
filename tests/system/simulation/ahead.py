"""Checks the rules for jobs that a worker claims ahead of its free slots."""

from collections import Counter
from collections.abc import Iterable
from typing import Any

from tests.system.simulation.records import Claim, Job, Violation, Worker
from tests.system.simulation.scenario import Kind

SHORT_MS = 50  # a run below this counts toward the allowance, for as long again
MAX_WAIT_MS = 500
RETURN_MS = 300  # to send a job back: the rest of a call in flight, and one call for each 100 jobs
IN_FLIGHT_MS = 50  # a request that is on its way when its worker crashes still arrives
STEP_MS = 1  # between an event and the commands that follow from it


class FreeSlots:
    """The slots that a worker's claim spec offers. Without `ahead`, their total is the size of the batch."""

    def __init__(self, spec: dict[str, Any], batch_size: int) -> None:
        self._pooled = spec["kinds"][: spec["pooled"]]
        self._free = Counter(dict(zip(spec["kinds"], spec["free"], strict=True)))
        self._free.update({"*": spec.get("slots", batch_size), "threads": spec["pool_free"]})

    def has_room(self, kind: str) -> bool:
        return all(self._free[name] > 0 for name in self._needed(kind))

    def take(self, kind: str) -> None:
        self._free.subtract(self._needed(kind))

    def _needed(self, kind: str) -> list[str]:
        return ["*", kind, "threads"] if kind in self._pooled else ["*", kind]


def check_may_wait(job: Job, kind: Kind) -> None:
    """Check a job that has just been claimed without a slot."""
    obstacles = {
        "it has used an attempt": job.attempts > 1,
        "it has been claimed before": len(job.claims) > 1,
        "it has only one attempt": min(job.plan.max_attempts, kind.attempts) == 1,
        "it is in a group": job.plan.group,
        "it has a TTL": job.plan.ttl_ms,
        "its kind has a limit": kind.limit or kind.rate,
    }
    for obstacle, applies in obstacles.items():
        if applies:
            raise Violation(f"{job} was claimed ahead, although {obstacle}")


def check_allowance(worker: Worker, kind: str, wanted: int, now: int) -> None:
    """Check that a worker asks for no more jobs than it has just run, counting from the kind's last long run."""
    if wanted and not worker.deployment.claims_ahead:
        raise Violation(f"{worker.name} claims ahead, although that is turned off")
    recent = sum(ended_at >= now - SHORT_MS for ended_at in worker.short_runs[kind])
    if wanted > recent:
        raise Violation(f"{worker.name} claims {wanted} jobs of {kind} ahead, after only {recent} short runs")


def record_run(worker: Worker, kind: str, duration_ms: int, now: int) -> None:
    if duration_ms > SHORT_MS:
        worker.short_runs[kind].clear()
    else:
        worker.short_runs[kind].append(now)


def check_start(worker: Worker, job: Job, claim: Claim, now: int) -> None:
    """Check a job that starts later than it arrived."""
    if now <= claim.received_at + STEP_MS:
        return
    if not claim.is_ahead:
        # A freeze can begin between a job's arrival and its start. The job then starts as soon as the freeze ends.
        if worker.frozen.count(now - STEP_MS):
            return
        raise Violation(f"{job} has waited in {worker.name}, although it was claimed for a free slot")
    if now > claim.lease.start + MAX_WAIT_MS:
        raise Violation(f"{job} starts after waiting for {now - claim.lease.start} ms")
    if now > worker.working.end:
        raise Violation(f"{job} starts during the shutdown of {worker.name}")


def check_returned(jobs: Iterable[Job], faulty_until: int, now: int) -> None:
    """Check that a job that cannot start goes back, unless a fault has got in the way."""
    for job in jobs:
        for claim in job.claims[-1:]:
            is_waiting = claim.is_ahead and not (claim.has_started or claim.is_closed)
            if is_waiting and faulty_until + IN_FLIGHT_MS < claim.lease.start < now - MAX_WAIT_MS - RETURN_MS:
                raise Violation(f"{job} is still waiting in {claim.holder}")


def check_place(claimed: Job, returned: Iterable[Job], now: int) -> None:
    """Check that a woken job, or one that came back unstarted, goes before younger ones of its queue and priority."""
    for job in returned:
        is_rival = (job.plan.project, job.plan.kind) == (claimed.plan.project, claimed.plan.kind)
        is_before = job.number < claimed.number and job.plan.priority >= claimed.plan.priority
        if is_rival and is_before and job.ready_at <= now and not job.is_overdue(now):
            raise Violation(f"{job} has lost its place to {claimed}")


def check_order(worker: Worker, started: Job, jobs: Iterable[Job], faulty_until: int) -> None:
    """Check that a worker with one slot starts no job before an older one that it has claimed ahead."""
    if all(usage.limit > 1 for usage in worker.slots[started.plan.kind]):
        return
    for job in jobs:
        if job.number >= started.number or job.state != "queued" or not job.claims:
            continue
        claim = job.claims[-1]
        is_waiting = claim.holder == worker.name and claim.is_ahead and not claim.has_started
        is_rival = (job.plan.project, job.plan.kind) == (started.plan.project, started.plan.kind)
        is_before = job.plan.priority >= started.plan.priority and not (job.plan.delay_ms or job.parent)
        if is_waiting and is_rival and is_before and faulty_until < claim.lease.start:
            raise Violation(f"{started} starts out of order, before {job}")
