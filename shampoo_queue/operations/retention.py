"""Delete what is kept no longer: jobs that ended, and events once the checkpoint carries what they told.

Both go oldest first, in batches: one operation reads what is due, another deletes just that, and between the two the
caller may archive it. Jobs with an outcome go in the order of their last events, so that one number, `pruned`, tells
which are gone: all whose last event is not above it, and no others. Events go in their order, up to `checkpoint`.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from shampoo_queue.contract import EVENT_FIELDS, FIELDS_BY_EVENT
from shampoo_queue.operations.operating import Operating
from shampoo_queue.operations.replay import Chain, Fields, StoredEvent, bound_error, family_of, fold, parse_checkpoint
from shampoo_queue.operations.settings import SETTINGS, _value
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_int, decode_text
from shampoo_queue.storage.commands import Command, Operation, ScriptCall

JOBS_TOGETHER = 200
EVENTS_TOGETHER = 200  # few enough for an event loop that has other things to do

_COUNTS = ("seq", "pruned", "checkpoint", "ended", "ended_bytes", "history_bytes")
_KEEPS = tuple(name for name in SETTINGS if name.startswith("keep_"))
# What the script `job_walk` gives of a job that is asked for whole.
_WHOLE = (
    *("state", "changed_at", "bytes", "kind", "project", "lane_id", "owner", "holder", "attempts", "fence"),
    *("lease_until", "due_at", "created_at", "result_ref", "reason", "seq", "last_event"),
)
_VALUES = 14  # of an event, beside its link
_NAMES = [name.encode() for name in EVENT_FIELDS[:_VALUES]]
_ROOM = 1_000  # bytes for the event that tells of the pruning
_OUTCOMES = ("completed", "failed")


@dataclass(frozen=True, slots=True)
class Keeping:
    """What a profile has, and what its settings let it keep; a setting that is None bounds nothing.

    ``ended`` jobs have an outcome, and their payloads ``ended_bytes``. ``seq`` is the number of the newest event,
    ``checkpoint`` that of the newest trimmed one; ``history_bytes`` is how long the facts of those between are.
    ``broken`` says why nothing can be pruned: one of these numbers was edited.
    """

    seq: int
    pruned: int
    checkpoint: int
    checkpoint_link: str
    ended: int
    ended_bytes: int
    history_bytes: int
    settings: dict[str, int | None]
    broken: str = ""


@dataclass(frozen=True, slots=True)
class WalkedJob:
    """One job where its last event stands; with ``facts`` and ``payload`` where these were asked for.

    ``carried`` is what the checkpoint says of a job with an outcome whose last event was trimmed, as it is stored.
    """

    job_id: str
    event: int
    carried: str
    state: str
    changed_at: int
    bytes: int
    facts: dict[str, str]
    payload: str


@dataclass(frozen=True, slots=True)
class JobsPage:
    """Jobs that are kept no longer: all that ended with an event above ``after`` and not above ``upto``.

    ``left`` jobs with ``left_bytes`` will have an outcome when these are gone. ``broken`` says why none can be pruned.
    """

    jobs: tuple[WalkedJob, ...]
    after: int
    upto: int
    more: bool
    left: int
    left_bytes: int
    broken: str = ""


@dataclass(frozen=True, slots=True)
class Carried:
    """What history has told of an entity up to its event ``number``."""

    member: str
    number: str
    facts: Fields


@dataclass(frozen=True, slots=True)
class EventsPage:
    """Events that are kept no longer, those above ``after`` and not above ``upto``, and what is to be carried of them.

    A run, the events of one script under one link, goes as a whole. ``link`` is the head of the chain at ``upto``.
    ``broken`` says why they cannot be trimmed: the history does not hold, and `verify` should say more.
    """

    events: tuple[StoredEvent, ...]
    after: int
    upto: int
    link: str
    bytes: int
    carried: tuple[Carried, ...]
    more: bool
    left: int
    left_bytes: int
    broken: str


@dataclass(frozen=True, slots=True)
class Gone:
    """How many jobs one batch has deleted, and the bytes of their payloads."""

    jobs: int
    bytes: int


class PruneOperations(Operating):
    """Delete what is kept no longer, in short runs. Nothing live is ever deleted."""

    def keeping(self) -> Operation[Keeping]:
        """Tell what the profile has, and what its settings let it keep."""
        names = (*_COUNTS, "checkpoint_link", *_KEEPS)
        reply = yield Command(("HMGET", keys.build_key(self._profile, "profile"), *names))
        found = dict(zip(names, reply, strict=True))
        newest = decode_int(decode_text(found["seq"] or b"0"))
        wrong = [bound_error(name, found[name], newest) for name in ("seq", "pruned", "checkpoint")]
        return Keeping(
            **{name: decode_int(decode_text(found[name] or b"0")) for name in _COUNTS},
            checkpoint_link=decode_text(found["checkpoint_link"] or b""),
            settings={name: _value(SETTINGS[name], found[name]).value for name in _KEEPS},
            broken=next((f"{why}: shampoo doctor --repair" for why in wrong if why), ""),
        )

    def jobs_to_prune(self, last: JobsPage | None = None, *, whole: bool = False) -> Operation[JobsPage]:
        """Read the next jobs that are kept no longer: at most 200, and with their payloads about a megabyte.

        ``last`` is a page that was read but not pruned, to look behind it. ``whole`` asks for facts and payloads too.
        """
        state = yield from self.keeping()
        after = last.upto if last else state.pruned
        left, size = (last.left, last.left_bytes) if last else (state.ended, state.ended_bytes)
        if state.broken:
            return JobsPage((), after, after, False, left, size, state.broken)
        now, upto, more, jobs = yield from walk_jobs(self._operator.operator, "ended", after, whole=whole)
        due = list[WalkedJob]()
        for job in filter(_is_told_ended, jobs):
            if not _is_due(job, state.settings, now, left, size):
                upto, more = job.event - 1, False
                break
            due.append(job)
            left, size = max(0, left - 1), max(0, size - job.bytes)
        return JobsPage(tuple(due), after, upto, more, left, size)

    def prune_jobs(self, page: JobsPage) -> Operation[Gone | None]:
        """Delete the jobs of a page. One that has moved since stays; None when somebody else has pruned meanwhile."""
        named = (part for job in page.jobs for part in (job.job_id, str(job.event), job.carried))
        gone, size = yield from self._operator.run_script("job_prune", str(page.after), str(page.upto), *named)
        return None if gone < 0 else Gone(gone, size)

    def events_to_trim(self, last: EventsPage | None = None) -> Operation[EventsPage]:
        """Read the oldest events if they are kept no longer, at most 200; the newest event is always kept.

        ``last`` is a page that was read but not trimmed, to look behind it.
        """
        due = yield from self._due_events(last)
        return due.page((yield from self._carry(due)))

    def trim_history(self, page: EventsPage) -> Operation[bool]:
        """Trim the events of a page; give whether that was done, for somebody else may have trimmed meanwhile."""
        if not page.events or page.broken:
            return False
        pruned = (yield from self.keeping()).pruned
        named = (part for carried in page.carried for part in _spelled(carried, page.upto, pruned))
        bounds = (page.after, page.events[0]["number"], page.upto, page.link, page.bytes)
        return bool((yield from self._operator.run_script("history_trim", *map(str, bounds), *named)))

    def take_maintenance(self, name: str, seconds: float) -> Operation[bool]:
        """Take the lease under which one at a time prunes, or keep it for longer; give whether it is ``name``'s."""
        return bool((yield from self._operator.run_script("maintenance_take", name, str(round(seconds * 1000)))))

    def end_maintenance(self, name: str, jobs: int, events: int) -> Operation[bool]:
        """Give that lease up, and tell in history how many jobs and events are gone, if any are."""
        return bool((yield from self._operator.run_script("maintenance_end", name, str(jobs), str(events))))

    def _due_events(self, last: EventsPage | None) -> Operation[_DueEvents]:
        """Read the oldest events. They are judged when nobody has trimmed between that and what is said of them."""
        state = yield from self.keeping()
        now, *_ = yield from walk_jobs(self._operator.operator, "ended", state.seq, most=0)
        while True:
            ahead = last if last and last.upto >= state.checkpoint else None
            due = _DueEvents(state, now, ahead)
            if state.broken:
                due.breaks(state.broken)
                return due
            begin = f"({ahead.upto}-0" if ahead else "-"
            key = keys.build_key(self._profile, "history")
            due.read((yield Command(("XRANGE", key, begin, "+", "COUNT", str(EVENTS_TOGETHER + 1)))))
            before, state = state, (yield from self.keeping()) if due.broken else state
            if state.checkpoint == before.checkpoint:
                return due

    def _carry(self, due: _DueEvents) -> Operation[tuple[Carried, ...]]:
        """Fold events onto what the checkpoint carries of their entities."""
        members = list(dict.fromkeys(map(_member, due.events)))
        if not members:
            return ()
        stored = yield Command(("HMGET", keys.build_key(self._profile, "checkpoint"), *members))
        try:
            known = {member: _facts(facts) for member, facts in zip(members, stored, strict=True)}
        except (ValueError, AttributeError):
            due.breaks("what the checkpoint carries cannot be read")
            return ()
        for event in due.events:
            known[_member(event)] = fold(known[_member(event)], event)
        return tuple(Carried(member, facts["last_event"], facts) for member, facts in known.items() if facts)


# Jobs -----------------------------------------------------------------------------------------------------------


def walk_jobs(
    operator: str, which: str, after: int, *, whole: bool = False, most: int = JOBS_TOGETHER
) -> Operation[tuple[int, int, bool, list[WalkedJob]]]:
    """Walk the jobs by their last event; give the server's time, how far the walk has come, whether it goes on, and
    the jobs. ``which`` is ``ended`` for those with an outcome, '' for all.
    """
    caller = (operator, "", "", "", "", "")
    request = (which, "whole" if whole else "", str(after), str(most))
    now, upto, more, rows = yield ScriptCall("job_walk", (*caller, *request))
    return int(now), decode_int(decode_text(upto)), bool(more), [_walked(row, whole) for row in rows]


def _walked(row: Iterable[Any], whole: bool) -> WalkedJob:
    event, job_id, carried, *facts = map(decode_text, row)
    state, changed_at, size = facts[:3]
    named = {name: fact for name, fact in zip(_WHOLE, facts, strict=False) if fact} if whole else {}
    payload = facts[-1] if whole else ""
    return WalkedJob(
        job_id, decode_int(event), carried, state, decode_int(changed_at), decode_int(size), named, payload
    )


def _is_told_ended(job: WalkedJob) -> bool:
    """Tell whether history says so too; the event itself was looked at where it stands."""
    if not job.carried:
        return True
    facts = parse_checkpoint(job.carried) or {}
    return facts.get("state") in _OUTCOMES and facts["last_event"] == str(job.event)


def _is_due(job: WalkedJob, keep: dict[str, int | None], now: int, left: int, size: int) -> bool:
    """Tell whether a job is kept no longer when ``left`` jobs with so many bytes have an outcome."""
    seconds, most, largest = keep["keep_jobs_seconds"], keep["keep_jobs"], keep["keep_jobs_bytes"]
    aged = seconds is not None and job.changed_at + seconds * 1000 <= now
    return aged or (most is not None and left > most) or (largest is not None and size > largest)


# Events ---------------------------------------------------------------------------------------------------------


class _DueEvents:
    """The oldest events: which are kept no longer, and whether their links hold."""

    def __init__(self, state: Keeping, now: int, last: EventsPage | None) -> None:
        self._after = last.upto if last else state.checkpoint
        self._link = last.link if last else state.checkpoint_link
        self._left = last.left if last else state.seq - state.checkpoint
        self._left_bytes = last.left_bytes if last else state.history_bytes
        self.events = list[StoredEvent]()
        self._bytes, self.more, self.broken = 0, False, ""
        keep = state.settings
        seconds, most, largest = keep["keep_history_seconds"], keep["keep_history"], keep["keep_history_bytes"]
        # The pruning itself is told by an event: room is made for it, lest each pass make work for the next.
        self._most = most - 1 if most is not None and self._left > most else None
        self._largest = largest - _ROOM if largest is not None and self._left_bytes > largest else None
        self._until = None if seconds is None else now - seconds * 1000

    def read(self, entries: Sequence[Any]) -> None:
        """Read entries. The last is only looked at: it is the newest, or the next page begins with it."""
        chain, goes_on, whole = Chain(self._link), True, self._come()
        for n, entry in enumerate(entries):
            event, values = _read(entry)
            if goes_on and event.get("link") != "":
                self._link = chain.head or ""
                whole = self._come()
            held = event["event"] in FIELDS_BY_EVENT and _follows(chain, event, values)
            if not held or int(event["number"]) <= self._after:
                self.breaks(f"event {event['number']} or one before it was altered or taken out")
                return
            goes_on = goes_on and self._is_due(event)
            self.more = goes_on and n == EVENTS_TOGETHER
            goes_on = goes_on and n < len(entries) - 1
            if goes_on:
                self._take(event, _length(values))
        self._go_back(*whole)
        # Events that tell of earlier pruning are no reason to prune, which would be told of again.
        told = {event["event"] for event in self.events} != {"profile.pruned"}
        if not told and len(self.events) < EVENTS_TOGETHER and self._most is None and self._largest is None:
            self.events.clear()

    def _is_due(self, event: StoredEvent) -> bool:
        aged = self._until is not None and decode_int(event["at"] or "0") <= self._until
        many = self._most is not None and self._left > self._most
        return aged or many or (self._largest is not None and self._left_bytes > self._largest)

    def _take(self, event: StoredEvent, length: int) -> None:
        self.events.append(event)
        self._left, self._bytes = self._left - 1, self._bytes + length
        self._left_bytes = max(0, self._left_bytes - length)

    def _come(self) -> tuple[int, int, int, int]:
        """Tell how far the taking has come: how many events with how many bytes, and what is left of both."""
        return len(self.events), self._bytes, self._left, self._left_bytes

    def _go_back(self, taken: int, size: int, left: int, left_bytes: int) -> None:
        """Take no more than that, for behind it stands a part of a run."""
        del self.events[taken:]
        self._bytes, self._left, self._left_bytes = size, left, left_bytes

    def breaks(self, why: str) -> None:
        """Take nothing, and say why."""
        self.events.clear()
        self.broken = why

    def page(self, carried: tuple[Carried, ...]) -> EventsPage:
        upto = int(self.events[-1]["number"]) if self.events else self._after
        more, size = self.more and bool(self.events), self._bytes if self.events else 0
        found = tuple(self.events)
        return EventsPage(
            found, self._after, upto, self._link, size, carried, more, self._left, self._left_bytes, self.broken
        )


def _read(entry: Any) -> tuple[StoredEvent, list[bytes]]:
    """Read an event, and its facts as they are stored, without its link; of a foreign entry only the number."""
    entry_id, fields = entry
    found = [part if isinstance(part, bytes) else str(part).encode() for part in fields]
    stored: StoredEvent = {"number": decode_text(entry_id).partition("-")[0], "event": ""}
    if found[: 2 * _VALUES : 2] != _NAMES:
        return stored, []
    return stored | dict(zip(EVENT_FIELDS, map(decode_text, found[1::2]), strict=False)), found[1 : 2 * _VALUES : 2]


def _length(values: Iterable[bytes]) -> int:
    """Give the length of an event's facts, each with its own length before it, as the profile counts it."""
    return sum(len(value) + len(str(len(value))) + 2 for value in values)


def _follows(chain: Chain, event: StoredEvent, values: Sequence[bytes]) -> bool:
    """Tell whether an event stands where its link says. One without any, of a version that made none, may anywhere.

    What is cut out of the chain, altered within a run, or robbed of its link shows at the next link.
    """
    return "link" not in event or chain.follow(event["number"], event["link"], values)


def _member(event: StoredEvent) -> str:
    return f"{family_of(event)}:{event['entity_id']}"


def _facts(stored: Any) -> Fields | None:
    """Read what the checkpoint carries of one entity; raise an error when that cannot be read."""
    if stored is None:
        return None
    facts = json.loads(decode_text(stored))
    return {str(name): str(fact) for name, fact in facts.items()}


def _spelled(carried: Carried, upto: int, pruned: int) -> Iterator[str]:
    """Spell what one entity is carried with; the last word tells whether its hash may be missing by right."""
    ended = carried.facts.get("state") in _OUTCOMES or pruned > upto
    gone = carried.member.startswith("job:") and ended and int(carried.number) <= pruned
    facts = json.dumps(carried.facts, ensure_ascii=False, separators=(",", ":"))
    yield from (carried.member, carried.number, facts, "ended" if gone else "")
