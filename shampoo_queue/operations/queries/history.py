"""Queries for the event history.

Each profile has one event stream. An entity (a job, lane, principal and so on) stores the ID of its latest event, and
each event stores the ID of that entity's previous one, so per-entity history needs no second copy.
"""

import json
import math
import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from shampoo_queue import contract
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.events import INTERNAL_FIELDS
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.calls.arguments import is_unicode
from shampoo_queue.operations.calls.caller import Operator
from shampoo_queue.operations.queries import paging
from shampoo_queue.operations.queries.paging import Page, clamp, encode_cursor
from shampoo_queue.operations.queries.scope import Scope, check_filters, run_query
from shampoo_queue.storage.codec import decode_hash, decode_int, decode_text, decode_timestamp, to_text
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.util import clock
from shampoo_queue.util.durations import parse_duration

_MAX_PAGE_SIZE = contract.limit("history_page")
_REQUIRED_FIELDS = ("event", "entity_id", "actor", "at")
_INTEGER_FIELDS = ("attempts", "fence", "delay_ms", "group_delay_ms")
# A job's state before and after each type of event. These apply where the event stores no `from` or `to` field.
_IMPLIED_STATES = {
    "job.created": ("", "queued"),
    "job.claimed": ("queued", "claimed"),
    "job.completed": ("claimed", "completed"),
    "job.failed": ("claimed", "failed"),
    "job.released": ("claimed", "queued"),
    "job.deferred": ("claimed", "queued"),
    "job.expedited": ("queued", "queued"),
    "job.requeued": ("claimed", "queued"),
}


class Event(dict[str, Any]):
    """One recorded change. Read fields as ``event["actor"]`` or ``event.actor`` (``from`` is ``event.from_``).

    ``id`` is the event's sequence number in the profile. Fields that do not apply are missing from the dict and are
    None as attributes. ``missed`` marks a gap in the profile's history: it is the number of events just before this
    one that retention has deleted.
    """

    id: int
    event: str
    entity_id: str
    actor: str
    at: str
    project: str | None
    holder: str | None
    from_: str | None
    to: str | None
    attempts: int | None
    fence: int | None
    request_id: str | None
    reason: str | None
    delay_ms: int | None
    group: str | None
    group_delay_ms: int | None
    cancelled: bool | None
    missed: int | None

    # Hide `__getattr__` from type checkers, which would otherwise accept any attribute name.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            if name not in Event.__annotations__:
                raise AttributeError(name)
            return self.get(name.removesuffix("_"))


def decode_event(entry: Any) -> dict[str, str]:
    """Unpack a raw stream entry into all of `contract.EVENT_FIELDS`. Unset fields are empty strings."""
    _, fields = entry
    stored = decode_hash(fields)
    event = {name: stored.get(name, "") for name in contract.EVENT_FIELDS}
    event["entity_id"] = stored.get("entity", "")
    event["actor"], _, call = stored.get("caller", "").partition("\t")
    event["request_id"], _, event["holder"] = call.partition("\t")
    event["attempts"], _, event["fence"] = stored.get("claim", "").partition(" ")
    before, after = _IMPLIED_STATES.get(event["event"], ("", ""))
    return event | {"from": stored.get("from", before), "to": stored.get("to", after)}


def event_id(entry: Any) -> int:
    """Return the event ID of a stream entry, which is raw or, in the doctor, decoded."""
    stream_id, _ = entry
    return decode_int(to_text(stream_id).partition("-")[2])


def read_event(entry: Any) -> Event:
    """Parse a raw stream entry, dropping empty fields that are optional for its event type."""
    stored = decode_event(entry)
    required = (*_REQUIRED_FIELDS, *contract.FIELDS_BY_EVENT.get(stored["event"], ()))
    event = Event(id=event_id(entry))
    for name, value in stored.items():
        if name not in INTERNAL_FIELDS and (value or name in required):
            event[name] = decode_int(value) if name in _INTEGER_FIELDS else value
    if "cancelled" in event:
        event["cancelled"] = True
    event["at"] = decode_timestamp(event["at"])
    return event


def list_events(
    scope: Scope,
    *,
    cursor: str | None = None,
    limit: int = 100,
    event: str | None = None,
    project: str | None = None,
    actor: str | None = None,
) -> Operation[Page[Event]]:
    """Return one page of the profile's events, newest first. Registry events need a scope of all projects.

    ``event`` matches the start of the event name, such as ``job.``. ``limit`` is clamped to 1..1,000.
    """
    filters = json.dumps(check_filters(event=event, project=project, actor=actor))
    limit = clamp("limit", limit, _MAX_PAGE_SIZE)
    cursor = encode_cursor(cursor)
    return _read_events(scope, "event_list", cursor, limit, "back", filters, seconds=paging.PAGE_SECONDS)


def job_history(scope: Scope, job_id: str, *, cursor: str | None = None, limit: int = 100) -> Operation[Page[Event]]:
    """Return one page of a job's events, newest first. ``limit`` is clamped to 1..1,000.

    Raises:
        JobNotFound: The job is missing or outside the scope.
    """
    limit = clamp("limit", limit, _MAX_PAGE_SIZE)
    return _read_events(scope, "event_chain", encode_cursor(cursor), limit, "job", encode_id(job_id), "")


def lane_history(scope: Scope, lane_id: str, *, cursor: str | None = None, limit: int = 100) -> Operation[Page[Event]]:
    """Return one page of a lane's events, like `job_history`. A missing or hidden lane raises `UnknownLane`."""
    limit = clamp("limit", limit, _MAX_PAGE_SIZE)
    return _read_events(scope, "event_chain", encode_cursor(cursor), limit, "lane", encode_id(lane_id), "")


def _read_events(
    scope: Scope, script: str, cursor: str, limit: int, *arguments: str, seconds: float = math.inf
) -> Operation[Page[Event]]:
    """Call a script until the page is full, the events end or the time is up."""
    deadline = clock.now() + seconds
    events: list[Event] = []
    while True:
        now, position, more, entries = yield from run_query(scope, script, cursor, str(limit - len(events)), *arguments)
        events += map(read_event, entries)
        cursor = decode_text(position)
        if not more:
            return Page(tuple(events), "", decode_timestamp(now))
        if len(events) == limit or clock.now() >= deadline:
            return Page(tuple(events), cursor, decode_timestamp(now))


def events_after(
    operator: Operator, entity_id: str | None = None, after: int | str | None = None, limit: int = 100
) -> Operation[list[Event]]:
    """Return the events that follow the event ID ``after``, oldest first, for the profile or one entity.

    A list shorter than ``limit`` means there are no more events. In the profile's history, ``limit`` is clamped to
    1..1,000, and the first event after a gap has ``missed``. One entity's history may lack its oldest events, without
    such a mark. It takes any ``limit``.
    """
    if after is not None and not re.fullmatch(r"[0-9]{1,18}", str(after)):
        raise InvalidArgument("after must be an event ID")
    if entity_id is not None and not (is_unicode(entity_id) and entity_id):
        raise InvalidArgument("entity_id must be a non-empty string")
    limit = clamp("limit", limit, _MAX_PAGE_SIZE if entity_id is None else sys.maxsize)
    start = str(after or "")
    if entity_id is None:
        page = yield from _read_events(operator, "event_list", encode_cursor(start), limit, "", "{}")
        mark_gaps(page.entries, int(after or 0))
        return list(page.entries)
    return (yield from _read_entity_events(operator, entity_id, start, limit))


def _read_entity_events(operator: Operator, entity_id: str, start: str, limit: int) -> Operation[list[Event]]:
    """Return an entity's first events after ``start``.

    Its events are linked only from newest to oldest, so that chain reaches a page through all later ones. A scan
    forward from ``start`` passes other entities' events instead. Either can be far shorter, so once the chain has
    exceeded a page, they take turns, and the first to finish gives the result.
    """
    filters = json.dumps({"entity": entity_id})
    linked: list[Event] = []
    scanned: list[Event] = []
    link, position = "", encode_cursor(start)
    while True:
        page = yield from _read_events(operator, "event_chain", link, _MAX_PAGE_SIZE, "", entity_id, start, seconds=0)
        linked += page.entries
        link = page.cursor
        if not link:
            return sorted(linked, key=lambda event: event["id"])[:limit]
        if len(linked) > limit:
            missing = limit - len(scanned)
            page = yield from _read_events(operator, "event_list", position, missing, "", filters, seconds=0)
            scanned += page.entries
            position = page.cursor
            if len(scanned) == limit or not position:
                return scanned


def mark_gaps(events: Iterable[dict[str, Any]], previous_id: int) -> None:
    """Set ``missed`` wherever the IDs jump. The newest event is never deleted, so an event follows every gap."""
    for event in events:
        missed = event["id"] - previous_id - 1
        if missed:
            event["missed"] = missed
        previous_id = event["id"]


def event_before(operator: Operator, since: str) -> Operation[str]:
    """Return the ID of the last retained event before a point in time, or "0", for `history(after=...)`.

    ``since`` is a duration before the server's current time (``90s``, ``15m``, ``2h``, ``7d``), an ISO 8601 timestamp
    (UTC by default), or ``0`` for the start of the history.
    """
    try:
        mode, seconds = _parse_since(since)
    except TypeError, ValueError, OverflowError:
        message = "since must be a duration such as 90s, 2h or 7d, or a timestamp such as 2027-01-31T09:00Z"
        raise InvalidArgument(message) from None
    return str((yield from run_query(operator, "event_before", mode, str(max(0, round(seconds * 1000))))))


def _parse_since(since: str) -> tuple[str, float]:
    """Return ``ago`` and a duration in seconds, or ``at`` and a Unix time."""
    text = str.strip(since)
    if text == "0":
        return "at", 0
    if text[-1:].isalpha():  # a bare number could be a year, a Unix time or an event's ID
        with suppress(ValueError):
            return "ago", parse_duration(text.removesuffix(" ago"))
    moment = datetime.fromisoformat(text.upper().removesuffix(" UTC"))
    return "at", moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
