"""Join journal records with the server's events, by request ID, into a history per job and lane.

An event gives its call an exact server time. A call with neither a reply nor an event never ran, and is dropped.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import accumulate
from math import inf
from typing import NamedTuple

from shampoo_queue.contract import BatchInfo
from tests.soak.clock import RepeatedTimes
from tests.soak.decoding import DECODERS, DELETED, Event, Item, Record, find_empty_kinds, merge_repeats
from tests.soak.model import ACCEPTED, ACTIONS_WITHOUT_EVENT, UNKNOWN, Call
from tests.soak.workload import ROLES, SCHEDULE

MIN_RETRY_DELAY_NS = 10_000_000  # the library never resends a call sooner
IMPLIED_ACTIONS = {"job.created": "create", "job.expedited": "expedite", "job.requeued": "requeue", DELETED: "delete"}


class ServerClock:
    """Bounds on the server's clock, from ``(start, end, server_ms)`` samples of calls that have an event."""

    def __init__(self, samples: Iterable[tuple[int, float, int]]) -> None:
        by_start = sorted(samples)
        by_end = sorted((end, at_ms) for _, end, at_ms in by_start)
        by_time = sorted((at_ms, end) for _, end, at_ms in by_start)
        self._starts = [start for start, _, _ in by_start]
        self._ends = [end for end, _ in by_end]
        self._times = [at_ms for at_ms, _ in by_time]
        self._lower_bounds = list(accumulate((at_ms for _, at_ms in by_end), max, initial=0))
        self._upper_bounds = _compute_suffix_minimums([at_ms for _, _, at_ms in by_start])
        self._reached_by = _compute_suffix_minimums([end for _, end in by_time])

    def bound(self, start: int, end: float) -> tuple[int, float]:
        """Return the earliest and latest server time at which a call can have run."""
        return self._lower_bounds[bisect_left(self._ends, start)], self._upper_bounds[bisect_right(self._starts, end)]

    def reached_by(self, server_ms: int) -> float:
        """Return the monotonic time by which the server's clock had certainly reached `server_ms`."""
        return self._reached_by[bisect_left(self._times, server_ms)]


def _compute_suffix_minimums(values: list[float]) -> list[float]:
    return list(accumulate(reversed(values), min, initial=inf))[::-1]


@dataclass(slots=True)
class Entity:
    """The calls and events of one job or lane."""

    calls: list[Call] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    kind: str = ""
    project: str = ""
    stopped_at: dict[int, int] = field(default_factory=dict)  # by fence: the earliest report that it has stopped

    @property
    def deletion(self) -> Event | None:
        """The event with which retention deleted the job."""
        if self.events and self.events[-1].name == DELETED:
            return self.events[-1]
        return None


class EmptyClaim(NamedTuple):
    """A claim that returned no job. An empty `kind` means any."""

    start: int
    end: float
    kind: str


@dataclass
class History:
    """Everything recorded in one round.

    Attributes:
        closed_at: For each batch, the earliest server time at which a call can have closed it.
        batches: Each batch that is stored after the round.
    """

    jobs: dict[str, Entity] = field(default_factory=lambda: defaultdict(Entity))
    lanes: dict[str, Entity] = field(default_factory=lambda: defaultdict(Entity))
    empty_claims: list[EmptyClaim] = field(default_factory=list)
    clock: ServerClock = field(default_factory=lambda: ServerClock(()))
    repeated: RepeatedTimes = field(default_factory=RepeatedTimes)
    dropped_calls: int = 0
    closed_at: dict[str, int] = field(default_factory=dict)
    batches: dict[str, BatchInfo] = field(default_factory=dict)


def build_history(records: Iterable[Record], events: Iterable[Event], repeated: RepeatedTimes) -> History:
    """Group calls and events by job and lane."""
    history = History(repeated=repeated)
    by_request = defaultdict(list)
    for raw_event in events:
        if raw_event.name == DELETED and raw_event.entity_id not in history.jobs:  # it is from an earlier round
            continue
        entity = (history.jobs if raw_event.name.startswith("job") else history.lanes)[raw_event.entity_id]
        entity.events.append(raw_event._replace(version=len(entity.events) + 1))
        if raw_event.is_tick or raw_event.actor == "system" or raw_event.name in (DELETED, "job.expedited"):
            _add_implied_call(entity, entity.events[-1])
        else:
            by_request[raw_event.request_id].append(entity.events[-1])

    decoded = [
        (record, list(_match_events(record, by_request[record.request_id]))) for record in merge_repeats(records)
    ]
    history.clock = ServerClock(
        (record.start, record.end, event.at_ms)
        for record, items in decoded
        for _, event in items[:1]
        if event and not repeated.overlaps(event.at_ms, event.at_ms)
    )
    uncertain_leases = {
        (item.entity_id, item.fence)
        for record, items in decoded
        for item, _ in items
        if item.action == "renew" and _may_have_lost_reply(record)
    }
    for record, items in decoded:
        for item, event in items:
            _add_item(history, record, item, event, uncertain_leases)
        if ROLES[record.client] != "outsider":
            history.empty_claims += [EmptyClaim(record.start, record.end, kind) for kind in find_empty_kinds(record)]
    for job in history.jobs.values():
        job.calls = [_select_lease(call, job.kind) for call in job.calls]
    return history


def _add_item(
    history: History, record: Record, item: Item, event: Event | None, uncertain_leases: set[tuple[str, int]]
) -> None:
    if item.action == "close":
        earliest_ms, _ = history.clock.bound(record.start, record.end)
        history.closed_at[item.entity_id] = min(earliest_ms, history.closed_at.get(item.entity_id, earliest_ms))
        return
    if _reports_stop(item, event):  # it may have freed a group's slot even if its reply was lost
        earliest_ms, _ = history.clock.bound(record.start, record.end)
        stopped_at = history.jobs[item.entity_id].stopped_at
        stopped_at[item.fence] = min(earliest_ms, stopped_at.get(item.fence, earliest_ms))
    if item.action == "stop":  # it changes no job
        return
    if event is None and item.result is UNKNOWN:
        history.dropped_calls += 1
        return
    entity = (history.lanes if record.script.startswith("lane") else history.jobs)[item.entity_id]
    if item.kind:
        entity.kind, entity.project = item.kind, item.project
    if event and entity.deletion and item.result == "job_not_found" and _may_have_lost_reply(record):
        item = item._replace(result=UNKNOWN)  # the first attempt wrote the event, and the retry came too late
    if event and item.action == "requeue":  # the retry of a job that is stopping is delayed
        item = item._replace(options=item.options._replace(run_at_ms=event.due_at))
    entity.calls.append(_build_call(record, item, event, history.clock, uncertain_leases))


def _reports_stop(item: Item, event: Event | None) -> bool:
    """Whether a call says that a cancelled job's handler has ended. Its own failure does, and looks like a repeat."""
    if item.action == "failed" and event is None:
        return item.result in ("idempotent", UNKNOWN)
    return item.action == "stop"


def _select_lease(call: Call, kind: str) -> Call:
    """Reduce a claim's leases to that of its job's kind. A kind that it did not ask for gets 0, which cannot match."""
    if call.action != "claim":
        return call
    lease_ms = call.argument.get(kind) or call.argument.get("", 0)
    return call._replace(argument=lease_ms)


def _add_implied_call(job: Entity, event: Event) -> None:
    """Add a call for a tick, a dependent's failure or revival, the end of a retry's wait for a stop, or a deletion.

    `scheduling` and `invariants` check their causes.
    """
    action = IMPLIED_ACTIONS.get(event.name, "cancel")
    at_ms = event.at_ms
    job.calls.append(Call(0, inf, event.actor, "system", action, 0, 0, ACCEPTED, at_ms, at_ms, event.version))
    if event.is_tick:
        job.kind, job.project = SCHEDULE["kind"], SCHEDULE["project"]


def _match_events(record: Record, events: list[Event]) -> Iterator[tuple[Item, Event | None]]:
    """Pair a call's items with their events.

    One batch can name a job under two fences, claim it again, and defer that claim. Fence 0 matches the last event.
    """
    by_fence = {
        (event.entity_id, event.name == "job.claimed", fence): event for event in events for fence in (0, event.fence)
    }
    for item in DECODERS[record.script](record, events):
        event = by_fence.get((item.entity_id, item.action == "claim", item.fence))
        yield item, None if item.action in ACTIONS_WITHOUT_EVENT else event


def _may_have_lost_reply(record: Record) -> bool:
    """At most one reply is recorded, although an earlier attempt may have taken effect, as each of a renewal does."""
    return not record.succeeded or record.end - record.start > MIN_RETRY_DELAY_NS


def _build_call(
    record: Record, item: Item, event: Event | None, clock: ServerClock, uncertain_leases: set[tuple[str, int]]
) -> Call:
    at_ms = event.at_ms if event else item.at_ms
    earliest_ms, latest_ms = clock.bound(record.start, record.end) if at_ms is None else (at_ms, at_ms)
    return Call(
        start=record.start,
        end=record.end,
        client=record.client,
        role=ROLES[record.client],
        action=item.action,
        argument=item.argument,
        fence=item.fence,
        # A retried completion reports "idempotent" when its own first attempt wrote the event.
        result=ACCEPTED if event and item.result == "idempotent" else item.result,
        earliest_ms=earliest_ms,
        latest_ms=latest_ms,
        version=event.version if event else 0,
        lease_uncertain=event is not None and (item.entity_id, event.fence) in uncertain_leases,
        options=item.options,
    )
