"""Safety checks that do not depend on the linearizability search."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import accumulate, zip_longest
from math import inf

from tests.soak.history import EmptyClaim, Entity, History, ServerClock
from tests.soak.model import ACCEPTED, MAX_ATTEMPTS, Call

EVENT_OF_ACTION = {
    "create": "created",
    "claim": "claimed",
    "release": "released",
    "completed": "completed",
    "failed": "failed",
    "cancel": "failed",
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
        elif event.name.partition(".")[2] != EVENT_OF_ACTION[call.action] or event.actor != call.client:
            yield f"{event.name} by {event.actor} does not match its call, {call.action} by {call.client}"


def check_job_lifecycle(job: Entity) -> Iterator[str]:
    """Yield a message for each broken rule: one live owner, rising fences, counted attempts, exactly one outcome."""
    lease_ends = _find_lease_ends(job.calls)
    attempts = fence = held_until = 0
    outcome = ""
    for event in job.events:
        if outcome:
            yield f"{event.name} after {outcome}"
        if event.name == "job.claimed":
            if event.fence <= fence:
                yield f"fence {event.fence} is not above {fence}"
            if event.attempts != attempts + 1 or attempts >= MAX_ATTEMPTS:
                yield f"attempt {event.attempts} follows attempt {attempts}"
            if event.at_ms < held_until:
                yield f"two live owners: {event.actor} claimed {held_until - event.at_ms} ms before the lease expired"
            attempts, fence, held_until = event.attempts, event.fence, lease_ends.get(event.fence, 0)
        elif event.name == "job.released":
            held_until = 0
        elif event.name in ("job.completed", "job.failed"):
            outcome = event.name
    if job.events and not outcome:
        yield "the job never finished"


def _find_lease_ends(calls: list[Call]) -> dict[int, int]:
    """Map each fence to the last lease expiry that the server acknowledged."""
    ends = {call.result.fence: call.result.lease_until for call in calls if call.action == "claim" and call.result}
    for call in calls:
        if call.action == "renew" and call.result == ACCEPTED:
            ends[call.fence] = call.earliest_ms + call.argument
    return ends


def find_missed_claims(history: History) -> Iterator[EmptyClaim]:
    """Yield the claims that returned nothing although a matching job was claimable for the whole call."""
    by_kind = defaultdict(list)
    for job in history.jobs.values():
        for interval in _find_claimable_intervals(job.calls, history.clock):
            by_kind[job.kind].append(interval)
            by_kind[""].append(interval)
    for kind, intervals in by_kind.items():
        intervals.sort()
        latest_ends = list(accumulate((end for _, end in intervals), max, initial=-inf))
        for claim in history.empty_claims:
            if claim.kind == kind and latest_ends[bisect_right(intervals, (claim.start, inf))] >= claim.end:
                yield claim


def _find_claimable_intervals(calls: list[Call], clock: ServerClock) -> Iterator[tuple[float, float]]:
    """Yield the intervals of monotonic time in which a job was certainly claimable."""
    writes = sorted((call for call in calls if call.version), key=lambda call: call.version)
    renewed = {call.fence for call in calls if call.action == "renew"}
    attempts = 0
    for call, following in zip_longest(writes, writes[1:]):
        start = inf
        if call.action == "claim":
            attempts += 1
            if call.result and not call.lease_uncertain and call.result.fence not in renewed:
                start = clock.reached_by(call.result.lease_until)
        elif call.action in ("create", "release"):
            start = max(call.end, clock.reached_by(call.earliest_ms + call.argument))
        end = following.start if following else inf
        if attempts < MAX_ATTEMPTS and start < end:
            yield start, end
