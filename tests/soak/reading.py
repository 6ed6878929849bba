"""Turn journals and the history of a profile into the calls on each job and lane, ready to be judged.

An accepted call is found in the history by its request id. That tells its instant, and whether a call without an answer
took place: one of which no event tells did not, and is left out.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from math import inf
from typing import Any, NamedTuple

from tests.soak.journal import Made
from tests.soak.judge import ACCEPTED, UNKNOWN, Call
from tests.soak.parts import PARTS, Event, Part

REPEATED_AFTER = 10_000_000  # nanoseconds at least, before the library sends a call again


class Roles(NamedTuple):
    """Who calls. A stranger sees no job and no lane of the soak."""

    conductors: frozenset[str]
    strangers: frozenset[str]
    operator: str

    def of(self, client_id: str) -> str:
        if client_id in self.conductors:
            return "conductor"
        if client_id in self.strangers:
            return "stranger"
        return "operator" if client_id == self.operator else "worker"


class Clock:
    """What the server's clock can have shown, by the calls whose instants the history tells."""

    def __init__(self, told: Iterable[tuple[int, float, int]]) -> None:
        known = list(told)
        by_end = sorted((ended, at) for _, ended, at in known if ended != inf)
        by_begin = sorted((began, at) for began, _, at in known)
        by_instant = sorted((at, ended) for _, ended, at in known if ended != inf)
        self._ends, self._shown = [end for end, _ in by_end], list(accumulate((at for _, at in by_end), max))
        self._begins = [begin for begin, _ in by_begin]
        self._shows = list(accumulate((at for _, at in reversed(by_begin)), min))[::-1]
        self._instants = [at for at, _ in by_instant]
        self._passed = list(accumulate((ended for _, ended in reversed(by_instant)), min))[::-1]

    def earliest(self, began: float) -> int:
        """Give the latest instant that the server is known to have shown before."""
        before = bisect_left(self._ends, began)
        return self._shown[before - 1] if before else 0

    def latest(self, ended: float) -> float:
        """Give the earliest instant that the server is known to have shown after."""
        behind = bisect_right(self._begins, ended)
        return self._shows[behind] if behind < len(self._shows) else inf

    def passed(self, instant: int) -> float:
        """Give when, on the machine's steady clock, the server had surely come to an instant."""
        behind = bisect_left(self._instants, instant)
        return self._passed[behind] if behind < len(self._passed) else inf


Calls = dict[str, list[Call]]
Events = dict[str, list[Event]]


@dataclass(slots=True)
class History:
    """What was asked and heard, and what the feed tells, of each job and each lane."""

    calls: dict[str, Calls] = field(default_factory=lambda: {"job": defaultdict(list), "lane": defaultdict(list)})
    events: dict[str, Events] = field(default_factory=lambda: {"job": defaultdict(list), "lane": defaultdict(list)})
    kinds: dict[str, str] = field(default_factory=dict)  # of each job
    found_nothing: list[tuple[int, float, str]] = field(default_factory=list)  # claims: began, ended, kind
    clock: Clock = field(default_factory=lambda: Clock(()))
    not_taken: int = 0  # calls without an answer that did not take place
    singles: int = 0  # calls that were made by themselves


def events_of(entries: Iterable[Any]) -> dict[str, Event]:
    """Read the raw feed: the events of jobs and lanes by request id, which an operator's move may lack."""
    turns: dict[bytes, int] = defaultdict(int)
    found = {}
    for entry_id, fields in entries:
        name, entity_id, request_id = fields[1], fields[3], fields[21]
        if name[:4] not in (b"job.", b"lane") or name == b"job.reclaimed":
            continue
        turns[entity_id] += 1
        found[(request_id or entity_id).decode()] = Event(
            int(entry_id.partition(b"-")[0]),
            name.decode(),
            entity_id.decode(),
            fields[7].decode(),
            int(fields[11]),
            fields[17].decode(),
            fields[19].decode(),
            request_id.decode(),
            turns[entity_id],
        )
    return found


def history_of(made: Sequence[Made], events: Mapping[str, Event], roles: Roles) -> History:
    """Sort all calls by the jobs and lanes that they were on."""
    history = History()
    for told in events.values():
        history.events[told.name.partition(".")[0]][told.entity_id].append(told)
    split = [(one, list(PARTS[one.script](one, events))) for one in _joined(made)]
    history.clock = clock = Clock(
        (one.began, one.ended, events[parts[0][0]].at) for one, parts in split if parts and parts[0][0] in events
    )
    unsure = {(one.arguments[6], one.arguments[5]) for one in made if one.script == "job_renew" and _may_be_two(one)}
    for one, parts in split:
        role, calls = roles.of(one.arguments[0]), history.calls[one.script[:4].rstrip("s_")]
        between = clock.earliest(one.began), clock.latest(one.ended)
        for part in parts:
            event = events.get(part[0])
            if event is None and part[5] is UNKNOWN:
                history.not_taken += 1
            else:
                calls[part[1]].append(_call(one, role, part, event, between, unsure))
        history.singles += len(parts) if one.script not in ("jobs_create", "jobs_turn", "lane_list") else 0
        if one.script in ("job_claim", "jobs_turn"):
            _note_empty(history, one, role)
        elif one.script in ("job_create", "jobs_create"):
            size = 8 if one.script == "jobs_create" else len(one.arguments)
            for at in range(6, len(one.arguments), size):
                history.kinds[one.arguments[at]] = one.arguments[at + 1]
    return history


def _joined(made: Iterable[Made]) -> Iterator[Made]:
    """Make one call of all that asked for the same claims: whoever waits for a sign does so again and again, and a
    worker does where no answer came."""
    asked: dict[str, Made] = {}
    for one in made:
        if one.script == "jobs_turn" or (one.script == "job_claim" and len(one.arguments) > 8):
            first = asked.get(one.arguments[2], one)
            asked[one.arguments[2]] = one._replace(began=first.began)
        else:
            yield one
    yield from asked.values()


def _call(
    one: Made, role: str, part: Part, event: Event | None, between: tuple[int, float], unsure: set[tuple[str, str]]
) -> Call:
    """Make the call on one job or lane: at the instant that its event tells, or at one of those between."""
    _, entity_id, does, given, fence, said = part
    earliest, latest = between
    if event:
        earliest = latest = event.at
    elif does == "renew" and said == ACCEPTED:
        given, earliest = given
        latest = earliest
    if does == "claim":
        given = (given, event is not None and (entity_id, event.fence) in unsure)
    turn = event.turn if event else 0
    return Call(one.began, one.ended, one.arguments[0], role, does, given, fence, said, earliest, latest, turn)


def _may_be_two(renewal: Made) -> bool:
    """Tell whether a renewal may have been sent twice. It has no request id: each copy counts, and one is heard of."""
    return not isinstance(renewal.reply, list) or renewal.ended - renewal.began > REPEATED_AFTER


def _note_empty(history: History, one: Made, role: str) -> None:
    """Note a claim that found nothing, where nothing but an empty queue explains that: no repeat either."""
    reply, asked = one.reply, one.arguments
    if role == "stranger" or not isinstance(reply, list):
        return
    if one.script == "job_claim":  # one that waits takes nothing without a sign
        empty = len(asked) == 8 and not reply[0] and not reply[6]
    else:
        empty = asked[8] != "0" and not reply[1] and not reply[4]
    if empty:
        history.found_nothing.append((one.began, one.ended, asked[6]))
