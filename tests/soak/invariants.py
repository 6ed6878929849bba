"""Hold what must always be so against the history, whatever the order of the calls: without the judge's search."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import accumulate
from math import inf

from shampoo_queue.contract import limit
from tests.soak.judge import ENDED, Call
from tests.soak.parts import Event
from tests.soak.reading import History

_EVENT = {
    "create": "created",
    "claim": "claimed",
    "release": "released",
    "cancel": "failed",
    "state": "state_changed",
    "review": "reviewed",
    "merge": "merged",
}


def untold(events: Iterable[Event], calls: Iterable[Call]) -> Iterator[str]:
    """Find events without a call, and calls whose event tells of something else."""
    made = {call.turn: call for call in calls if call.turn}
    for event in events:
        call = made.get(event.turn)
        if call is None:
            yield f"event {event.number}, {event.name} by {event.actor}, is of no call"
        elif event.name.partition(".")[2] != _EVENT.get(call.does, call.does) or event.actor != call.who:
            yield f"event {event.number} tells of {event.name} by {event.actor}, and {call.who} made a {call.does}"


def broken(events: Iterable[Event], calls: Iterable[Call]) -> Iterator[str]:
    """Find what no job may ever do."""
    leases = leases_of(calls)
    attempts = fence = held_until = 0
    ended = ""
    for event in events:
        what = event.name.partition(".")[2]
        if ended:
            yield f"{event.name} follows its end as {ended}"
        if what == "claimed":
            if int(event.fence) <= fence:
                yield f"fence {event.fence} is not above {fence}"
            if int(event.attempts) != attempts + 1 or attempts >= limit("attempts"):
                yield f"attempt {event.attempts} follows attempt {attempts}"
            if event.at < held_until:
                yield f"two live owners: {event.actor} claims it {held_until - event.at} ms before the lease is over"
            attempts, fence = int(event.attempts), int(event.fence)
            held_until = leases.get(event.fence, 0)
        elif what == "released":
            held_until = 0
        elif what in ENDED:
            ended = what


def leases_of(calls: Iterable[Call]) -> dict[str, int]:
    """Give, by its fence, until when each acquisition was surely held unless it was let go of: as far as was told."""
    leases: dict[str, int] = {}
    for call in calls:
        if call.does == "claim" and call.said:
            leases[str(call.said[1])] = call.said[2]
    for call in calls:
        if call.does == "renew" and call.said == "":
            leases[call.fence] = call.given
    return leases


class Claimable:
    """When jobs of each kind stood claimable for sure: from a call's end to another's beginning."""

    def __init__(self, history: History) -> None:
        spans: dict[str, list[tuple[float, float]]] = defaultdict(list)
        for job_id, kind in history.kinds.items():
            for span in _spans(history, job_id):
                spans[kind].append(span)
                spans[""].append(span)
        self._from, self._upto = {}, {}
        for kind, found in spans.items():
            found.sort()
            self._from[kind] = [begin for begin, _ in found]
            self._upto[kind] = list(accumulate((end for _, end in found), max))

    def throughout(self, began: float, ended: float, kind: str) -> bool:
        """Tell whether some job of the kind was claimable during a whole call."""
        before = bisect_right(self._from.get(kind, ()), began)
        return before > 0 and self._upto[kind][before - 1] >= ended


def _spans(history: History, job_id: str) -> Iterator[tuple[float, float]]:
    calls = history.calls["job"].get(job_id, ())
    made = sorted((call for call in calls if call.turn), key=lambda call: call.turn)
    renewed = {call.fence for call in calls if call.does == "renew"}
    attempts = 0
    for call, following in zip(made, [*made[1:], None], strict=False):
        since: float = inf
        if call.does == "claim":
            attempts += 1
            _lease, unsure = call.given
            if call.said and not unsure and str(call.said[1]) not in renewed:
                since = history.clock.passed(call.said[2])
        elif call.does in ("create", "release"):
            since = max(call.ended, history.clock.passed(call.earliest + call.given))
        upto = following.began if following else inf
        if attempts < limit("attempts") and since < upto:
            yield since, upto
