"""Checks each batch against the histories of its jobs.

`invariants` reports a follow-up that never finishes, or that runs again while it runs or after it has finished.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from math import inf

from tests.soak.history import Entity, History
from tests.soak.invariants import Phase, may_be_exhausted
from tests.soak.workload import FOLLOW_UP_KIND

Problems = Iterator[tuple[str, str]]  # an ID and a message


def check_batch_counts(history: History, timeline: list[Phase], counts: Counter[str]) -> Problems:
    """Yield a problem for each batch whose final counts and status differ from those of its jobs, deleted or not."""
    last_events: dict[str, dict[str, str]] = {batch_id: {} for batch_id in history.closed_at}
    outcomes = {phase.event.entity_id: phase.event.name for phase in timeline}
    skipped = _list_skipped(history)
    for phase in timeline:
        if phase.options.batch_id:
            last_events.setdefault(phase.options.batch_id, {})[phase.event.entity_id] = phase.event.name
    for batch_id, events in last_events.items():
        ended = Counter(events.values())
        batch = history.batches.get(batch_id)
        has_failed = ended["job.failed"] or any(outcomes.get(job_id) == "job.failed" for job_id in skipped[batch_id])
        if batch and _has_unrecorded_skip(history, batch_id, skipped):
            has_failed = has_failed or batch.skipped_failed
        status = "failed" if has_failed else "completed"
        expected = status, len(events), ended["job.completed"], ended["job.failed"]
        actual = batch and (batch.status, batch.total, batch.completed, batch.failed)
        counts.update(["batches", f"{status}_batches"], jobs_in_batches=len(events))
        if actual != expected:
            yield batch_id, f"its status, total, completed and failed are {actual}, but those of its jobs {expected}"
    for job in history.jobs.values():
        for call in job.calls:
            if call.result == "batch_closed" and not _may_be_closed(history, call.options.batch_id, call.latest_ms):
                yield call.options.batch_id, "it rejected a job while it was open"


def check_follow_ups(history: History, timeline: list[Phase], counts: Counter[str]) -> Problems:
    """Yield a problem for each follow-up that ran or failed before its batch had ended in the matching way."""
    members: dict[str, dict[str, Phase]] = defaultdict(dict)  # by batch, then the latest phase of each job
    completed: set[str] = set()
    failed: set[str] = set()  # at any time so far, because a job can be retried after its batch has ended
    skipped = _list_skipped(history)
    for phase in timeline:
        event, job_id, options = phase.event, phase.event.entity_id, phase.options
        for batch_id in filter(None, [options.batch_id, *_list_skipping_batches(history.jobs[job_id])]):
            previous = members[batch_id].get(job_id)
            if event.name == "job.failed" or (previous and may_be_exhausted(history, previous, event.at_ms)):
                failed.add(job_id)
            if event.name == "job.completed":
                completed.add(job_id)
            members[batch_id][job_id] = phase
        is_failed_by_batch = event.actor == "system" and event.name == "job.failed"
        if history.jobs[job_id].kind != FOLLOW_UP_KIND or not (phase.state == "claimed" or is_failed_by_batch):
            continue
        (batch_id,) = *options.after, *options.after_any
        jobs = members[batch_id]
        failed.update(other for other, latest in jobs.items() if may_be_exhausted(history, latest, event.at_ms))
        may_have_failed = not failed.isdisjoint(jobs) or _has_unrecorded_skip(history, batch_id, skipped)
        verb = "failed" if is_failed_by_batch else "claimed"
        counts[f"{verb}_follow_ups"] += 1
        if not _may_be_closed(history, batch_id, event.at_ms):
            yield job_id, f"{verb} while its batch was open"
        elif jobs.keys() - completed - failed:
            yield job_id, f"{verb} before the jobs of its batch had ended"
        elif is_failed_by_batch and (options.after_any or not may_have_failed):
            yield job_id, "failed although its batch allowed it to run"
        elif not is_failed_by_batch and options.after and not completed.issuperset(jobs):
            yield job_id, "claimed although its batch had not completed"


def _list_skipping_batches(job: Entity) -> list[str]:
    """Return the batches that have skipped a duplicate of this job. They wait for it, and fail with it."""
    return [call.options.batch_id for call in job.calls if call.action == "duplicate" and call.options.batch_id]


def _list_skipped(history: History) -> defaultdict[str, list[str]]:
    skipped = defaultdict(list)
    for job_id, job in history.jobs.items():
        for batch_id in _list_skipping_batches(job):
            skipped[batch_id].append(job_id)
    return skipped


def _has_unrecorded_skip(history: History, batch_id: str, skipped: defaultdict[str, list[str]]) -> bool:
    """A skip has no event, so nothing names its job if the reply was lost."""
    batch = history.batches.get(batch_id)
    return batch is not None and batch.skipped > len(skipped[batch_id])


def _may_be_closed(history: History, batch_id: str, at_ms: float) -> bool:
    closed_at = history.closed_at.get(batch_id)
    return closed_at is not None and (at_ms == inf or closed_at <= history.repeated.highest_before(int(at_ms)))
