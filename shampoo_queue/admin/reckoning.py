"""Reckon a walk of the history, without any I/O: what each event must be, and what it leads to.

`Walk` is how far a walk has come, `Page` the reckoning of one page of it; `verify` reads what they reckon with.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Any

from shampoo_queue.contract import EVENT_FIELDS, FIELDS_BY_EVENT
from shampoo_queue.operations.arguments import creation_digest
from shampoo_queue.operations.replay import (
    LANE_LINKS,
    MAX_RUN_EVENTS,
    Chain,
    Fields,
    StoredEvent,
    compare,
    contradictions,
    fold,
    parse_checkpoint,
    read_entry,
)
from shampoo_queue.storage.codec import decode_int, decode_text

AT_ONCE = 500  # events read together
_REMEMBERED = 2_000  # entities whose facts are kept at hand; those of others are read back
_GAPS = 1_000  # stretches of missing events that are kept in mind

_TOLD = EVENT_FIELDS[:-1]
_LINKED = [name.encode() for name in EVENT_FIELDS]
_UNLINKED = [name.encode() for name in _TOLD]
_ENDED = ("completed", "failed")

Key = tuple[str, str]  # family and id of an entity

CODES = {
    "key": "A key that the history is kept in is of another type.",
    "missing_events": "Events are missing from the feed.",
    "malformed": "An entry of the feed is no event.",
    "altered": "An event's link is not over it and what stands before it: one of these is not what was recorded.",
    "unlinked": "An event has no link, although the profile links all its events.",
    "misfit": "An event contradicts what history told before.",
    "broken_chain": "The event that another names as the one before it, of the same entity, is not there.",
    "stored": "A stored field is not what history tells.",
    "digest": "Fields that never change differ from the digest of their creation.",
    "missing": "An entity of which history tells is gone.",
    "last_event": "What an entity calls its last event is none of its own, or not its last.",
    "counter": "The profile's counter is behind its newest event.",
    "head": "The head that the profile keeps is not what its newest events come to: one of these was altered.",
    "schema": "The profile's schema is not what its events are written in.",
    "checkpoint": "What is kept of trimmed events cannot be read, is not all there, or is of events that stand.",
    "bound": "A number up to which the profile says that things are gone is none, or beyond its newest event.",
    "below_pruned": "A job that has ended stands, although the profile says that it is pruned.",
    "expected": "An event does not have the link that was kept of it.",
}
"""What can be found, by code."""


@dataclass(frozen=True, slots=True)
class Difference:
    """One thing that is not as it must be.

    ``entity`` is what it is about, for instance ``job 5f0c…``, or ``history``; ``number`` the event where it showed;
    ``code`` one of `CODES`.
    """

    entity: str
    number: int
    code: str
    sentence: str


@dataclass(slots=True)
class Walk:
    """How far a walk has come: all that a cursor keeps."""

    start: int  # the newest trimmed event when the walk began; 0 when none was
    after: int  # the newest event walked
    entry: str  # the entry of the feed behind which to read on
    link: str | None  # the head at what was walked, where the page ended; None while that is not known
    until: int  # the newest event when the walk began
    head: str | None  # the head that the profile kept then; None when its counter is not to be trusted
    schema: str
    payloads: bool
    expect_number: int  # 0 when nothing is expected, or it was met
    expect_link: str
    phase: str = "feed"  # then carried, then done
    linked: bool = False  # whether every event from here on must have a link
    unlinked: int = 0
    first_unlinked: int = 0  # the first of which it is not known yet whether it may be so
    entities: int = 0
    found: int = 0
    carried: int = 0  # how far entities with trimmed events are compared
    believes: bool = True  # whether the profile's `pruned` can be right
    jumps: list[list[int]] = field(default_factory=list)  # stretches that were trimmed before they were walked
    gaps: list[list[int]] = field(default_factory=list)  # stretches that are missing
    gone: list[int] = field(default_factory=list)  # events after which the entity had no hash, with none after them

    def jump(self, to: int, link: str | None) -> None:
        """Go on behind what was trimmed."""
        self.jumps.append([self.after + 1, to])
        if to > self.until:
            self.head = None  # that was an event before
        self.after, self.entry, self.link, self.until = to, f"{to}-0", link, max(to, self.until)


class Page:
    """The reckoning of one page. ``known`` are the entities met last, with what history told of them by then."""

    def __init__(self, walk: Walk, known: dict[Key, Fields]) -> None:
        self.walk, self.known = walk, known
        self.chain = Chain(walk.link)
        self.found: list[Difference] = []
        self.asked = AT_ONCE  # how many entries were asked for; fewer are all that there are
        self._gone = set(walk.gone)
        self._lost: dict[Key, str] = {}  # entities whose history is broken off, and the event that is not there

    def tell(self, about: Key | str, at: int, code: str, sentence: str) -> None:
        entity = about if isinstance(about, str) else " ".join(about)
        self.found.append(Difference(entity, at, code, sentence))

    # The feed ----------------------------------------------------------------------------------------------------

    def jump(self, to: int, link: str | None) -> None:
        """Go on behind what was trimmed, at the head there."""
        self.walk.jump(to, link)
        self.chain.begin(link)

    def rest_of_run(self, entries: list[Any]) -> list[Any]:
        """Give those of the next entries that are of the run in which the walk has come to stand.

        Of a run that is too long, no more than shows that it is.
        """
        room = max(0, MAX_RUN_EVENTS - self.chain.others)
        rest = list(takewhile(lambda entry: entry[1][-2:] == [b"link", b""], entries[:room]))
        self.asked = len(rest)
        return rest

    def read(self, entries: list[Any]) -> list[StoredEvent]:
        """Hold entries against their order and their links; give the events among them."""
        walk, events = self.walk, list[StoredEvent]()
        for entry_id, fields in entries:
            at, _, rest = entry_id.partition(b"-")
            n = int(at)
            if rest == b"0" and n <= walk.after:  # trimmed while the walk went on
                continue
            walk.entry = entry_id.decode()
            if rest != b"0":
                self.tell("history", n, "malformed", f"entry {walk.entry} has no event's number")
                continue
            if n > walk.after + 1:
                self._missing(n - 1)
            walk.after = n
            if event := self._event(n, at, fields):
                events.append(event)
        if len(entries) < self.asked and walk.after < walk.until:
            self._missing(walk.until)
            walk.after, walk.entry = walk.until, f"{walk.until}-0"
        return events

    def _missing(self, last: int) -> None:
        walk, first = self.walk, self.walk.after + 1
        which = f"event {first} is" if first == last else f"events {first} to {last} are"
        self.tell("history", first, "missing_events", f"{which} missing")
        self.chain.begin(None)
        if len(walk.gaps) < _GAPS:
            walk.gaps.append([first, last])

    def _event(self, n: int, at: bytes, fields: list[bytes]) -> StoredEvent | None:
        walk, names, head = self.walk, fields[::2], ""
        if names == _LINKED:
            values = fields[1:-2:2]
            self._linked(n, fields[-1].decode("ascii", "replace"), values)
            head = self.chain.head or ""
        elif names == _UNLINKED:
            values = fields[1::2]
            self._unlinked(n)
        else:
            self.tell("history", n, "malformed", f"event {n} does not have an event's fields")
            self.chain.begin(None)
            return None
        if n == walk.expect_number:
            self._expected(n, head)
        try:
            told = [value.decode() for value in values]
        except UnicodeDecodeError:
            told = [decode_text(value) for value in values]
        if told[0] not in FIELDS_BY_EVENT:
            self.tell("history", n, "malformed", f"event {n} has no event's name")
            return None
        if told[0] == "profile.migrated":
            walk.linked, walk.first_unlinked = True, 0
        event = dict(zip(_TOLD, told, strict=True))
        event["number"] = at.decode()
        return event

    def _linked(self, n: int, link: str, values: list[bytes]) -> None:
        others = self.chain.others
        if self.chain.follow(n, link, values):
            return
        if link:
            run = f", the last {others} of which were written together," if others else ""
            sentence = f"event {n} is not linked to what stands before it{run} as it now reads"
            self.tell("history", n, "altered", sentence)
        elif others == MAX_RUN_EVENTS - 1:
            self.tell("history", n, "altered", f"event {n} has an empty link, as have {others} before it")

    def _unlinked(self, n: int) -> None:
        walk = self.walk
        walk.unlinked += 1
        if walk.linked:
            self.tell("history", n, "unlinked", f"event {n} has no link")
        elif not walk.first_unlinked:
            walk.first_unlinked = n

    def _expected(self, n: int, link: str) -> None:
        if link != self.walk.expect_link:
            self.tell("history", n, "expected", f"event {n} has the head {link or 'none'!r}, which is another one")
        self.walk.expect_number = 0

    def begun(self) -> None:
        """Judge what the profile says of itself when a walk begins."""
        walk = self.walk
        if walk.head is None:
            self.tell("profile", walk.until, "counter", f"the profile's counter is behind event {walk.until}")
        if walk.start and walk.start == walk.expect_number and walk.link is not None:
            self._expected(walk.start, walk.link)

    def walked(self) -> None:
        """Judge what only the whole feed tells."""
        walk = self.walk
        if None not in (self.chain.head, walk.head) and self.chain.head != walk.head:
            run = f" and the {self.chain.others} before it" if self.chain.others else ""
            sentence = f"the profile does not keep the head at event {walk.until}{run} as it now reads"
            self.tell("profile", walk.until, "head", sentence)
        if walk.first_unlinked and walk.schema:
            many = f"{walk.unlinked} events, the first of them event {walk.first_unlinked}, have no link"
            self.tell("history", walk.first_unlinked, "unlinked", many)
        if (walk.linked or (walk.until and not walk.unlinked)) and not walk.schema:
            self.tell("profile", 0, "schema", "the profile's schema is not said, and all its events have links")
        if walk.expect_number:
            where = f"the history that stands is of events {walk.start + 1} to {walk.until}"
            self.tell("history", walk.expect_number, "expected", f"event {walk.expect_number} is not there; {where}")

    # What the events tell of entities ------------------------------------------------------------------------------

    def unknown(self, events: Iterable[StoredEvent]) -> dict[int, tuple[Key, str]]:
        """Give the events for which it must be read what history told before, by number: entity and event before."""
        asked: dict[int, tuple[Key, str]] = {}
        met = set()
        for event in events:
            key = (event["event"].partition(".")[0], event["entity_id"])
            if key not in met and key not in self.known and (prev := event["prev"]):
                if 0 < decode_int(prev) < int(event["number"]):
                    asked[int(event["number"])] = key, prev
                else:
                    self._lost[key] = prev
            met.add(key)
        return asked

    def learn(self, key: Key, chain: list[Any], missing: str, kept: Any) -> None:
        """Take in what history told of an entity: events, newest first; and of what is behind them, if not their all.

        ``missing`` is the number of the event behind them that does not stand in the feed, ``kept`` what the
        checkpoint tells of the entity.
        """
        facts: Fields | None = None
        if missing:
            facts = parse_checkpoint(kept)
            if facts is None or int(facts["last_event"]) < decode_int(missing):
                self._lost[key] = "" if chain else missing
                return
        for event in map(read_entry, reversed(chain)):
            if facts is None or int(event["number"]) > int(facts["last_event"]):
                facts = fold(facts, event)
        if facts is not None:
            self.known[key] = facts

    def fold(self, events: Iterable[StoredEvent]) -> dict[Key, StoredEvent]:
        """Hold each event against what history told before it; give the last one of each entity."""
        last: dict[Key, StoredEvent] = {}
        for event in events:
            key = (event["event"].partition(".")[0], event["entity_id"])
            last[key] = event
            if self._gone and event["prev"]:
                self._gone.discard(decode_int(event["prev"]))
            if key in self._lost:
                continue
            facts = self.known.pop(key, None)
            if facts and facts["last_event"] != event["prev"]:
                if int(facts["last_event"]) >= int(event["number"]):
                    self.known[key] = facts  # trimmed since it was read, and told already
                    continue
                if self._is_missing(decode_int(event["prev"])):
                    self._lost[key] = ""
                    continue
            for sentence in contradictions(facts, event):
                self.tell(key, int(event["number"]), "misfit", f"event {event['number']} {event['event']} {sentence}")
            self.known[key] = fold(facts, event)
        return last

    def broken(self) -> list[tuple[Key, str]]:
        """Give the entities whose history is broken off, each with the event that is not there.

        Those are left out of which it was said already that events are missing.
        """
        lost, self._lost = self._lost, {}
        return [(key, at) for key, at in lost.items() if at and not self._is_missing(decode_int(at))]

    def forget(self) -> None:
        """Keep only the entities met last at hand; not while events wait to be folded that count on one of them."""
        for key in list(self.known)[:-_REMEMBERED]:
            del self.known[key]

    def _is_missing(self, at: int) -> bool:
        """Tell whether it was said that the event of a number is missing."""
        return any(first <= at <= last for first, last in self.walk.gaps)

    # The hashes --------------------------------------------------------------------------------------------------

    def compare(self, key: Key, at: int, stored: Mapping[str, str]) -> Fields | None:
        """Compare a hash with what history tells; give that, or None when it is not known."""
        family, entity_id = key
        facts = self.known.get(key)
        if facts is None or facts["last_event"] != str(at):
            return None
        self.walk.entities += 1
        for name, has, due in compare(family, facts, stored):
            self.tell(key, at, "stored", f"its {name} is {has[:100]!r}, and history tells {due[:100]!r}")
        if family == "lane" and facts.get("digest") != creation_digest(
            entity_id, *(stored.get(name, "") for name in LANE_LINKS)
        ):
            self.tell(key, at, "digest", "its links are not those that it was created with")
        return facts

    def amiss(self, key: Key, at: int, word: str, what: str, ended: bool, pruned: int) -> None:
        """Judge a hash that does not stand where its entity's newest event so far is."""
        if word == "type":
            self.tell(key, at, "stored", "its key is no hash")
        elif word == "older":
            self.tell(key, at, "last_event", f"its last event is {what or 'none'!r}, and history tells of event {at}")
        elif word == "stray":
            self.tell(key, at, "last_event", f"its last event is {what!r}, which is none of its own")
        else:
            if not (key[0] == "job" and ended and at <= pruned):
                self._gone.add(at)  # judged when it is known whether it went on

    def gone(self) -> list[int]:
        """Give the events after which an entity had no hash, though it should have one, with none after them."""
        return sorted(self._gone)

    def judged(self) -> None:
        """Forget them, for they are judged."""
        self._gone = set()

    def close(self) -> None:
        """Put into the walk what the next page must know."""
        self.walk.gone, self.walk.link = self.gone(), self.chain.head
        self.walk.found += len(self.found)


def has_ended(event: StoredEvent) -> bool:
    """Tell whether a job stands as completed or failed after an event of it."""
    return event["event"] in ("job.completed", "job.failed")
