"""Checks across jobs: unique keys, dependencies, deleted parents, the rate limit and the schedule."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import chain

from tests.soak.history import Entity, History
from tests.soak.invariants import Phase, may_be_exhausted
from tests.soak.model import Options
from tests.soak.workload import CLAIMS_PER_SECOND, FOLLOW_UP_KIND, RATED_KIND

Problems = Iterator[tuple[str, str]]  # job ID and message


def check_scheduling(history: History, timeline: list[Phase], counts: Counter[str]) -> Problems:
    """Yield the violations, and add to `counts` how often each rule applied."""
    checks = (
        _check_unique_keys,
        _check_dependencies,
        _check_held_parents,
        _check_missing_parents,
        _check_rate,
        _check_ticks,
    )
    return chain.from_iterable(check(history, timeline, counts) for check in checks)


def _check_unique_keys(history: History, timeline: list[Phase], counts: Counter[str]) -> Problems:
    holders: dict[tuple[str, str, str], str] = {}
    latest: dict[str, Phase] = {}
    for phase in timeline:
        event, job_id = phase.event, phase.event.entity_id
        latest[job_id], job = phase, history.jobs[job_id]
        if event.name not in ("job.created", "job.requeued"):
            continue
        key = job.project, job.kind, phase.options.unique_key
        if any(call.action == "duplicate" and call.argument != key for call in job.calls):
            yield job_id, "returned for a unique key that it does not have"
        holder, holders[key] = latest[holders.get(key, job_id)], job_id
        if phase.options.unique_key and holder is not phase:
            counts["reused_keys"] += 1
            if holder.state != "finished" and not may_be_exhausted(history, holder, event.at_ms):
                yield job_id, f"has the unique key of unfinished job {holder.event.entity_id}"


def _check_dependencies(history: History, timeline: list[Phase], counts: Counter[str]) -> Problems:
    latest: dict[str, Phase] = {}
    completed: set[str] = set()
    failed: set[str] = set()  # at any time so far, because dependents can fail a few steps later
    failed_at: dict[str, int] = defaultdict(int)  # by dependent, the event at which a parent last failed it
    for phase in timeline:
        event, job_id, parents = phase.event, phase.event.entity_id, phase.options.after
        if history.jobs[job_id].kind == FOLLOW_UP_KIND:  # its parent is a batch; see `batches`
            continue
        for other in (job_id, *parents):
            if other in latest and may_be_exhausted(history, latest[other], event.at_ms):
                failed.add(other)
        latest[job_id] = phase
        if phase.state == "finished":
            (completed if event.name == "job.completed" else failed).add(job_id)
        if phase.state == "claimed" and parents:
            counts["claimed_dependents"] += 1
            if not completed.issuperset(parents):
                yield job_id, "claimed before its parents had completed"
        elif event.actor == "system" and event.name == "job.requeued":
            if not any(parent in latest and latest[parent].event.number > failed_at[job_id] for parent in parents):
                yield job_id, "revived although no parent had changed"
        elif event.actor == "system":
            failed_at[job_id] = event.number
            counts["failed_dependents"] += 1
            if failed.isdisjoint(parents):
                yield job_id, "failed although no parent had"


def _check_held_parents(history: History, timeline: list[Phase], counts: Counter[str]) -> Problems:
    unfinished_since: dict[str, int] = {}
    for phase in timeline:
        job_id, number = phase.event.entity_id, phase.event.number
        start = unfinished_since.setdefault(job_id, number)
        if phase.state != "finished":
            continue
        del unfinished_since[job_id]
        for parent in _find_parents(history, phase.options):
            if not parent.deletion or parent.events[-2].name != "job.completed":
                continue
            counts["deleted_parents"] += 1
            if start < parent.deletion.number < number:
                yield job_id, f"its completed parent {parent.deletion.entity_id} was deleted before it had finished"


def _check_missing_parents(history: History, timeline: list[Phase], counts: Counter[str]) -> Problems:
    for job_id, job in history.jobs.items():
        for call in job.calls:
            if call.action != "create" or call.result != "job_not_found":
                continue
            counts["missing_parents"] += 1
            deletions = [parent.deletion for parent in _find_parents(history, call.options)]
            if not any(deletion and deletion.at_ms <= call.latest_ms for deletion in deletions):
                yield job_id, "rejected although no parent had been deleted"


def _find_parents(history: History, options: Options) -> list[Entity]:
    return [history.jobs[parent_id] for parent_id in options.after if parent_id in history.jobs]


def _check_rate(history: History, timeline: list[Phase], counts: Counter[str]) -> Problems:
    claims: dict[tuple[str, int], int] = {}  # times, by job and fence
    for phase in timeline:
        event, job_id = phase.event, phase.event.entity_id
        if history.jobs[job_id].kind != RATED_KIND:
            continue
        if event.name == "job.deferred" and phase.call and phase.call.options.group:
            claims.pop((job_id, phase.fence), None)  # a change of group refunds the claim
        elif phase.state == "claimed":
            start = history.repeated.highest_before(event.at_ms) - 1000
            claims = {claim: at for claim, at in claims.items() if at > start} | {(job_id, phase.fence): event.at_ms}
            counts["claims_at_the_rate_limit"] += len(claims) == CLAIMS_PER_SECOND
            if len(claims) > CLAIMS_PER_SECOND:
                yield job_id, f"more than {CLAIMS_PER_SECOND} claims in one second"


def _check_ticks(history: History, timeline: list[Phase], counts: Counter[str]) -> Problems:
    previous = -1
    for event in (phase.event for phase in timeline if phase.event.is_tick):
        counts["ticks"] += 1
        if event.at_ms // 1000 <= previous:
            yield event.entity_id, "a second job for one tick"
        previous = event.at_ms // 1000
