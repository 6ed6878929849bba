"""Checks what retention deletes. The limits are so low that it deletes throughout a run."""

from tests.support.queue import Queue
from tests.system.simulation.ledger import Ledger
from tests.system.simulation.records import Batch, Job, Violation

LIMITS = {"keep_jobs": 2, "keep_failed": 1, "keep_history": 10}
SETTING_OF = {"completed": "keep_jobs", "failed": "keep_failed"}
INDEXES_OF = {"completed": ("completed",), "failed": ("failed", "never_ran")}
EVENTS_PER_STEP = 100
EVENTS_PER_NODE = 100  # at most; a step trims only whole nodes of the stream


def check_deletions(queue: Queue, ledger: Ledger, now: int) -> None:
    """Mark the jobs that are gone. Each must have finished, and no unfinished job may need its result."""
    jobs = [job for job in ledger.jobs.values() if not job.is_deleted]
    keys = [queue.key("job", job.id) for job in jobs]
    if not keys or queue.command("EXISTS", *keys) == len(keys):
        return
    for job, key in zip(jobs, keys, strict=True):
        if not queue.command("EXISTS", key):
            ledger.log(f"{job} is deleted")
            job.is_deleted = True
            _check_deletion(job, jobs, now)


def _has_run(job: Job) -> bool:
    return job.attempts > 0 or job.has_used_attempt or job.has_restarted


def _check_deletion(job: Job, others: list[Job], now: int) -> None:
    if job.status(now) not in SETTING_OF:
        raise Violation(f"{job} was deleted although it is unfinished")
    if job.plan.batch and job.status(now) == "failed" and not _has_run(job):
        raise Violation(f"{job} was deleted although it is in a batch, and never ran")
    for other in others:
        reads_batch = job.has_result and other.plan.follows and other.plan.follows == job.plan.batch
        if reads_batch and other.created_at <= job.ended_at and other.status(now) not in SETTING_OF:
            raise Violation(f"{job} was deleted although {other} waits for its batch")
        if other.parent is job and other.status(now) not in SETTING_OF:
            raise Violation(f"{job} was deleted although {other} depends on it")


def check_bounds(queue: Queue) -> None:
    """Only what has happened since the last hundredth event may exceed the limits."""
    ((newest_id, _),) = queue.command("XREVRANGE", queue.key("history"), "+", "-", "COUNT", 1)
    recent_events = int(newest_id.partition(b"-")[2]) % EVENTS_PER_STEP
    for state, setting in SETTING_OF.items():
        stored = sum(queue.command("ZCARD", queue.key("finished", index)) for index in INDEXES_OF[state])
        if stored > LIMITS[setting] + 2 * recent_events:  # an event can finish a job and release its held parent
            raise Violation(f"{stored} {state} jobs are stored, {recent_events} events after a step was due")
    events = queue.command("XLEN", queue.key("history"))
    if events > LIMITS["keep_history"] + EVENTS_PER_NODE + recent_events:
        raise Violation(f"{events} events are stored, {recent_events} events after a step was due")


def check_survivors(ledger: Ledger, now: int) -> None:
    """After a step, as many finished jobs are left as the limits allow, besides those that do not count."""
    held = {job.parent for job in ledger.jobs.values() if job.status(now) == "exhausted"}
    unfilled = [job.plan.fills for job in ledger.jobs.values() if job.plan.fills and job.state != "completed"]
    held |= {job for job in ledger.jobs.values() if job.plan.batch in unfilled and job.has_result}
    followed = [job.plan.follows for job in ledger.jobs.values() if job.status(now) == "failed" and not job.is_deleted]
    held |= {job for job in ledger.jobs.values() if job.plan.batch and job.plan.batch in followed and job.has_result}
    held |= {job for batch in held if isinstance(batch, Batch) for job in batch.jobs if job.has_result}
    held |= {job for job in ledger.jobs.values() if job.plan.batch and job.state != "completed" and not _has_run(job)}
    has_retries = any(job.has_used_attempt for job in ledger.jobs.values())  # those have pushed out others, and left
    for state, setting in SETTING_OF.items():
        finished = [job for job in ledger.jobs.values() if job.status(now) == state]
        stored = [job for job in finished if not job.is_deleted]
        has_too_few = len(stored) < min(len(finished), LIMITS[setting]) and not has_retries
        if has_too_few or len(set(stored) - held) > LIMITS[setting]:
            raise Violation(f"{len(stored)} of {len(finished)} {state} jobs are left at a limit of {LIMITS[setting]}")
    ran = [job for job in ledger.jobs.values() if job.status(now) == "failed" and _has_run(job)]
    if sum(not job.is_deleted for job in ran) < min(len(ran), LIMITS["keep_failed"]) and not has_retries:
        raise Violation("a job that never ran has pushed out a failed job that did")
