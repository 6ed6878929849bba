"""Safety checks that do not depend on the linearizability search."""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import accumulate, pairwise, zip_longest
from math import inf
from typing import NamedTuple

from tests.soak.clock import RepeatedTimes
from tests.soak.decoding import DELETED, Event
from tests.soak.history import EmptyClaim, Entity, History, ServerClock
from tests.soak.model import ACCEPTED, SUSPECT_EXPIRIES, Call, Options
from tests.soak.workload import KIND_LIMITS, PROBE_PROJECT, RATED_KIND

EVENT_OF_ACTION = {
    "create": "created",
    "claim": "claimed",
    "release": "released",
    "defer": "deferred",
    "requeue": "requeued",
    "expedite": "expedited",
    "completed": "completed",
    "failed": "failed",
    "cancel": "failed",
    "delete": "deleted",
    "set_state": "state_changed",
    "review": "reviewed",
    "merge": "merged",
}


def check_events_match_calls(entity: Entity) -> Iterator[str]:
    """Yield a message for each event that has no call, or differs from it in action or actor."""
    calls = {call.version: call for call in entity.calls}
    for event in entity.events:
        call = calls.get(event.version)
        if call is None:
            yield f"{event.name} by {event.actor} has no call"
        elif event.name.partition(".")[2] not in _find_possible_events(call) or event.actor != call.client:
            yield f"{event.name} by {event.actor} does not match its call, {call.action} by {call.client}"


def _find_possible_events(call: Call) -> tuple[str, ...]:
    if call.action == "release" and call.options.error:
        return "released", "failed"  # the model checks that only the last attempt fails the job
    return (EVENT_OF_ACTION[call.action],)


class Phase(NamedTuple):
    """The state of a job from one event to the next."""

    event: Event
    call: Call | None
    options: Options
    attempts: int
    fence: int
    state: str  # queued, claimed or finished
    until: int  # the earliest possible end of its delay or lease; 0 if it has none


def trace_job(job: Entity, repeated: RepeatedTimes) -> list[Phase]:
    """Return a job's phases, in order. Its deletion ends the last one."""
    calls = {call.version: call for call in job.calls}
    renewals = {call.fence: call for call in job.calls if call.action == "renew" and call.result == ACCEPTED}
    phases: list[Phase] = []
    options, attempts, fence = Options(), 0, 0
    for event in job.events:
        call = calls.get(event.version)
        state, until = "queued", call.due_at if call else 0
        if event.name == DELETED:
            continue
        match event.name:
            case "job.created" if call:
                options = call.options
            case "job.claimed":
                state, attempts, fence = "claimed", attempts + 1, event.fence
                if lease := renewals.get(fence, call):
                    # A renewal after the clock has stepped back shortens the lease.
                    until = repeated.lowest_after(lease.earliest_ms) + lease.argument
            case "job.deferred":
                attempts -= 1
                if call and call.options.group:
                    options = options._replace(group=call.options.group, group_limit=call.options.group_limit)
            case "job.requeued":
                attempts = 0
                if phases and not fence:  # it never ran, so it keeps its schedule
                    until = phases[0].until
            case "job.completed" | "job.failed":
                state = "finished"
        phases.append(Phase(event, call, options, attempts, fence, state, until))
    return phases


def check_job_lifecycle(phases: list[Phase], repeated: RepeatedTimes) -> Iterator[str]:
    """Yield a message for each broken rule: one live owner, no early claim, fences, attempts, exactly one outcome."""
    expiries = 0
    for before, after in pairwise(phases):
        event = after.event
        if before.state == "finished" and (before.event.name, event.name) != ("job.failed", "job.requeued"):
            yield f"{event.name} after {before.event.name}"
        ends_stop = before.event.name == "job.requeued" and not event.is_tick  # the retry waited for a cancelled run
        if event.name == "job.expedited" and before.event.name != "job.released" and not ends_stop:
            yield f"a tick made the job due after {before.event.name}"
        if event.defers_suspect and expiries < SUSPECT_EXPIRIES:
            yield f"deferred as a suspect after {expiries} of {SUSPECT_EXPIRIES} expired leases"
        if after.state != "claimed":
            continue
        expiries += before.state == "claimed"
        if event.fence <= before.fence:
            yield f"fence {event.fence} is not above {before.fence}"
        if event.attempts != after.attempts:
            yield f"attempt {event.attempts} follows attempt {before.attempts}"
        if after.attempts > after.options.max_attempts:
            yield f"attempt {after.attempts} exceeds max_attempts {after.options.max_attempts}"
        early_ms = before.until - repeated.highest_before(event.at_ms)
        if early_ms > 0 and before.state == "claimed":
            yield f"two live owners: {event.actor} claimed {early_ms} ms before the lease expired"
        elif early_ms > 0:
            yield f"claimed {early_ms} ms before it was due"
    if phases and phases[-1].state != "finished":
        yield "the job never finished"


def check_concurrency_limits(history: History, timeline: list[Phase]) -> Iterator[tuple[str, str]]:
    """Yield a job ID and a message for each claim beyond the limit of its group or kind.

    A job that is cancelled while it runs keeps its group's slot until its handler has stopped or its lease has ended.
    """
    slot_ends: dict[str, dict[tuple[str, int], int]] = defaultdict(dict)  # by group or kind, then by job and fence
    held: dict[str, tuple[Phase, dict[str, int]]] = {}  # each job's claim, and the limits that it counts against
    for phase in timeline:
        job_id, options = phase.event.entity_id, phase.options
        job = history.jobs[job_id]
        if job_id in held:
            claim, limits = held.pop(job_id)
            is_cancellation = phase.call is not None and phase.call.action == "cancel"
            for name in limits:
                if is_cancellation and name.startswith("group"):
                    stopped_at = job.stopped_at.get(claim.fence, claim.until)
                    slot_ends[name][job_id, claim.fence] = min(claim.until, stopped_at)
                else:
                    del slot_ends[name][job_id, claim.fence]
        if phase.state != "claimed":
            continue
        now = history.repeated.highest_before(phase.event.at_ms)
        limits = {f"group {job.project}/{options.group}": options.group_limit} if options.group else {}
        if job.kind in KIND_LIMITS:
            limits[f"kind {job.kind}"] = KIND_LIMITS[job.kind]
        held[job_id] = phase, limits
        # A deferred suspect gets no lease, although its script writes the second event only after its other claims.
        is_deferred = any(event.defers_suspect for event in job.events[phase.event.version :][:1])
        for name, limit in limits.items():
            if sum(now < end for end in slot_ends[name].values()) >= limit:
                yield job_id, f"{name} exceeds its limit of {limit}"
            slot_ends[name][job_id, phase.fence] = 0 if is_deferred else phase.until


def check_priorities(history: History, timeline: list[Phase]) -> Iterator[tuple[str, str]]:
    """Yield a job ID and a message for each claim that passed over a higher priority in its project and kind.

    A call that leaves a suspect to another worker goes on claiming, so it alone may pass that suspect.
    """
    queues: dict[tuple[str, str], dict[int, set[str]]] = defaultdict(lambda: defaultdict(set))
    suspects_by_request: dict[str, set[str]] = defaultdict(set)
    for phase in timeline:
        job_id, priority = phase.event.entity_id, phase.options.priority
        queue = queues[history.jobs[job_id].project, history.jobs[job_id].kind]
        queue[priority].discard(job_id)
        suspects = suspects_by_request[phase.event.request_id]
        if phase.event.defers_suspect:
            suspects.add(job_id)
        if phase.state == "queued" and not phase.until and _waits_only_for_time(phase):
            queue[priority].add(job_id)
        elif phase.state == "claimed":
            passed_over = (waiting - suspects for other, waiting in queue.items() if other > priority)
            if any(passed_over):
                yield job_id, "claimed ahead of a job with a higher priority"


def _waits_only_for_time(phase: Phase) -> bool:
    options = phase.options
    may_be_held = options.group or options.after or options.after_any
    return phase.state != "finished" and phase.attempts < options.max_attempts and not may_be_held


def may_be_exhausted(history: History, phase: Phase, at_ms: int) -> bool:
    """Return whether a job in this phase can have had neither attempts left nor a live lease at a time."""
    is_live = phase.state == "claimed" and history.repeated.highest_before(at_ms) < phase.until
    return phase.state != "finished" and phase.attempts >= phase.options.max_attempts and not is_live


def find_missed_claims(history: History, traces: dict[str, list[Phase]]) -> Iterator[EmptyClaim]:
    """Yield the claims that returned nothing although a matching job was claimable for the whole call."""
    by_kind = defaultdict(list)
    for job_id, job in history.jobs.items():
        for interval in _find_claimable_intervals(job, traces[job_id], history.clock):
            by_kind[job.kind].append(interval)
            if job.project != PROBE_PROJECT:  # most claims for any kind lack that grant
                by_kind[""].append(interval)
    for kind, intervals in by_kind.items():
        intervals.sort()
        latest_ends = list(accumulate((end for _, end in intervals), max, initial=-inf))
        for claim in history.empty_claims:
            if claim.kind == kind and latest_ends[bisect_right(intervals, (claim.start, inf))] >= claim.end:
                yield claim


def _find_claimable_intervals(job: Entity, phases: list[Phase], clock: ServerClock) -> Iterator[tuple[float, float]]:
    """Yield the intervals of monotonic time in which a job was certainly claimable.

    A job with a limit or a group never is: even if it has a free slot, that may be reserved for another queue.
    """
    renewed = {call.fence for call in job.calls if call.action == "renew"}
    for phase, following in zip_longest(phases, phases[1:]):
        call = phase.call
        if not call or job.kind in (*KIND_LIMITS, RATED_KIND) or not _waits_only_for_time(phase):
            continue
        if phase.state == "claimed" and (call.lease_uncertain or phase.fence in renewed):
            continue
        ready_at = call.earliest_ms + call.argument if phase.state == "claimed" else phase.until
        start = max(call.end, clock.reached_by(ready_at))
        end = following.call.start if following and following.call else inf
        if start < end:
            yield start, end
