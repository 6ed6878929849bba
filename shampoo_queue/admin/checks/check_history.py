"""Read the history in pages, report its gaps and malformed events, and pass the others to `check_records`."""

from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from shampoo_queue.admin.checks import replay
from shampoo_queue.admin.checks.check_records import check_events
from shampoo_queue.admin.checks.reads import (
    NEWEST_EVENT,
    OLDEST_EVENT,
    OLDEST_IN_JOURNAL,
    PRUNED_FIELDS,
    Entity,
    decode,
    first_number,
)
from shampoo_queue.admin.checks.replay import StoredEvent, parse_event
from shampoo_queue.admin.checks.scan import Scanner
from shampoo_queue.admin.checks.scan_state import RESTORE, quote
from shampoo_queue.contract import FIELDS_BY_EVENT
from shampoo_queue.operations.queries.history import decode_event, event_id
from shampoo_queue.storage.codec import decode_int

EVENTS_PER_PAGE = 1_000
CACHED_PER_FAMILY = 2_000
_MAX_GAPS = 1_000

_TRY_NEWER_VERSION = f"a newer version may have written it, so check with that version first; otherwise {RESTORE}"


def find_bounds(scanner: Scanner) -> bool:
    """Choose the range of events to scan."""
    history = scanner.state.history
    oldest, newest, journal, pruned, *in_use = scanner.read(
        OLDEST_EVENT,
        NEWEST_EVENT,
        OLDEST_IN_JOURNAL,
        ("HMGET", "profile", *PRUNED_FIELDS),
        ("HGET", "profile", "schema"),
        ("EXISTS", "principals"),
    )
    if not oldest:
        if any(in_use):
            scanner.report_damage("events_missing", "history", "all events are missing")
        return False
    history.start = first_number(oldest) - 1
    history.position = history.start
    history.end = first_number(newest)
    if not journal:
        scanner.report_damage("events_missing", "journal", "all events are missing")
    newest_id = decode(newest[0][0])
    if not newest_id.startswith("0-"):
        message = f"entry {newest_id} does not have an event ID, so every write fails"
        scanner.report_damage("event_malformed", "history", message)
        scanner.repair = False
        return False
    for name, value in zip(PRUNED_FIELDS, pruned, strict=True):
        if decode_int(value) > history.end:
            message = f"{name} is {quote(value)}, which is after the newest event and would hide lost jobs"
            scanner.report_damage("profile_mismatch", "profile", message)
    return False


def _read_page(scanner: Scanner, stream: str, first: int, last: int) -> Any:
    return scanner.command("XRANGE", stream, f"0-{first}", f"0-{last}", "COUNT", EVENTS_PER_PAGE)


def scan_journal(scanner: Scanner) -> bool:
    """Check a page of the events that were trimmed from the history, but are still in the journal.

    The journal holds no job events, so gaps in its event numbers are normal.
    """
    history = scanner.state.history
    if not scanner.check_type("journal"):
        return False
    entries = _read_page(scanner, "journal", history.journal_position + 1, history.start)
    (oldest,) = scanner.read(OLDEST_IN_JOURNAL)
    # If the journal now starts after our position, events may have been trimmed since the last page. The cached results
    # of earlier replays would lack those events, so drop them.
    if first_number(oldest) > history.journal_position:
        scanner.replayed.clear()
    events = [_parse_or_report(scanner, "journal", entry) for entry in entries]
    _check_page(scanner, filter(None, events))
    if entries:
        history.journal_position = event_id(entries[-1])
    return bool(entries)


def scan_events(scanner: Scanner) -> bool:
    """Check a page of events and the records that they belong to."""
    history = scanner.state.history
    if history.position >= history.end:
        return False
    entries = _read_page(scanner, "history", history.position + 1, history.end)
    if first_number(entries) != history.position + 1:
        (oldest,) = scanner.read(OLDEST_EVENT)
        if history.position + 1 < first_number(oldest):  # trimmed in the meantime
            history.position = first_number(oldest) - 1
            history.skipped_events = True
            scanner.replayed.clear()
            return True
    events = []
    for entry in entries:
        event = _check_entry(scanner, entry)
        if event:
            events.append(event)
    scanner.state.scanned += len(entries)
    _check_copies(scanner, [event for event in events if replay.family_of(event) != "job"])
    _check_page(scanner, events)
    return bool(entries)


def _check_page(scanner: Scanner, events: Iterable[StoredEvent]) -> None:
    history = scanner.state.history
    by_entity: dict[Entity, list[StoredEvent]] = defaultdict(list)
    for event in events:
        if event["event"] == "holder.drained":
            history.paused_holders.add(event["entity_id"])
        elif replay.family_of(event) == "holder":
            history.paused_holders.discard(event["entity_id"])
        else:
            by_entity[Entity.of(event)].append(event)
            history.without_record.discard(decode_int(event["prev"]))
    scanner.run(check_events(scanner, entity, own_events) for entity, own_events in by_entity.items())
    for cache in scanner.replayed.values():
        for entity_id in list(cache)[:-CACHED_PER_FAMILY]:
            del cache[entity_id]


def _check_copies(scanner: Scanner, events: list[StoredEvent]) -> None:
    """Report the events that the journal should have a copy of, but does not."""
    if not events or "journal" in scanner.state.wrong_type_keys:
        return
    first = int(events[0]["number"])
    last = int(events[-1]["number"])
    entries = _read_page(scanner, "journal", first, last)
    copies = {event_id(entry): parse_event(entry) for entry in entries}
    (oldest,) = scanner.read(OLDEST_IN_JOURNAL)
    for event in events:
        number = int(event["number"])
        if oldest and number >= first_number(oldest) and copies.get(number) != event:
            scanner.report_damage("events_missing", "journal", f"event {number} is missing or differs from the history")


def _check_entry(scanner: Scanner, entry: Any) -> StoredEvent | None:
    """Advance past one stream entry. Return its event, or None if it is malformed."""
    history = scanner.state.history
    expected = history.position + 1
    number = event_id(entry)
    last_missing = number - 1
    if last_missing == expected:
        scanner.report_damage("events_missing", "history", f"event {expected} is missing")
    elif last_missing > expected:
        scanner.report_damage("events_missing", "history", f"events {expected} to {last_missing} are missing")
    if last_missing >= expected and len(history.gaps) < _MAX_GAPS:
        history.gaps.append((expected, last_missing))
    history.position = number
    return _parse_or_report(scanner, "history", entry)


def _parse_or_report(scanner: Scanner, stream: str, entry: Any) -> StoredEvent | None:
    """Return an entry's event. If it is malformed, report that, and treat it as a gap in the history."""
    event = parse_event(entry)
    if event:
        return event
    number = event_id(entry)
    if len(scanner.state.history.gaps) < _MAX_GAPS:
        scanner.state.history.gaps.append((number, number))
    name = decode_event(entry)["event"]
    if name and name not in FIELDS_BY_EVENT:
        message = f"event {number} has the unknown name {quote(name)}"
        scanner.report_damage("event_malformed", stream, message, _TRY_NEWER_VERSION)
    else:
        scanner.report_damage("event_malformed", stream, f"event {number} has no name or no actor")
    return None
