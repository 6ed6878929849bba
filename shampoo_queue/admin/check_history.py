"""Read the history in pages, report gaps, and pass each entity's events to the record checks."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from shampoo_queue.admin.check_records import check_absent, check_events, check_trimmed
from shampoo_queue.admin.reads import NEWEST_EVENT, Entity, decode, first_number
from shampoo_queue.admin.scan import IndexCheck, Scanner
from shampoo_queue.operations.history import event_id
from shampoo_queue.operations.replay import FAMILIES, StoredEvent, parse_event
from shampoo_queue.operations.retention import bound_error
from shampoo_queue.storage.codec import decode_int

EVENTS_PER_PAGE = 1_000
CACHED_PER_FAMILY = 2_000
_MAX_GAPS = 1_000
_OLDEST_EVENT = ("XRANGE", "history", "-", "+", "COUNT", "1")


def find_bounds(scanner: Scanner) -> bool:
    """Choose the range of events to scan, and check that the profile's `pruned` and `checkpoint` agree with it."""
    history = scanner.state.history
    oldest, newest, (checkpoint, pruned), *in_use = scanner.read(
        _OLDEST_EVENT,
        NEWEST_EVENT,
        ("HMGET", "profile", "checkpoint", "pruned"),
        ("HGET", "profile", "schema"),
        ("EXISTS", "principals"),
    )
    if not oldest:
        if any(in_use):
            scanner.report_damage("events_missing", "history", "all events are missing")
        return False
    before_oldest, history.end = first_number(oldest) - 1, first_number(newest)
    if problem := bound_error("pruned", pruned, history.end):
        history.pruned_is_valid = False
        advice = "set it to `to` of the latest profile.pruned event that deleted jobs, or to 0"
        scanner.report_damage("profile_mismatch", "profile", problem, advice=advice)
    if problem := bound_error("checkpoint", checkpoint, before_oldest):
        scanner.report_damage("profile_mismatch", "profile", problem, advice=f"set it to {before_oldest}")
    history.start = history.position = history.trimmed_to = before_oldest if problem else decode_int(checkpoint)
    if not (newest_id := decode(newest[0][0])).startswith("0-"):
        message = f"entry {newest_id} does not have an event ID, so every write fails"
        scanner.report_damage("event_malformed", "history", message)
        scanner.repair = False
    return False


def scan_events(scanner: Scanner) -> bool:
    """Check a page of events and the records that they belong to."""
    history = scanner.state.history
    if history.position >= history.end:
        return False
    start, end = f"0-{history.position + 1}", f"0-{history.end}"
    entries = scanner.command("XRANGE", "history", start, end, "COUNT", EVENTS_PER_PAGE)
    if first_number(entries) != history.position + 1:
        oldest, checkpoint = scanner.read(_OLDEST_EVENT, ("HGET", "profile", "checkpoint"))
        if history.position < decode_int(checkpoint) < first_number(oldest):
            # Trimmed in the meantime. The checkpoint stage covers these entities.
            history.position = history.trimmed_to = int(checkpoint)
            scanner.replayed.clear()
            return True
    by_entity: dict[Entity, list[StoredEvent]] = defaultdict(list)
    for entry in entries:
        if event := _check_entry(scanner, entry):
            by_entity[Entity.of(event)].append(event)
            history.without_record.discard(decode_int(event["prev"]))
    scanner.state.scanned += len(entries)
    scanner.run(check_events(scanner, entity, events) for entity, events in by_entity.items())
    for cache in scanner.replayed.values():
        for entity_id in list(cache)[:-CACHED_PER_FAMILY]:
            del cache[entity_id]
    return bool(entries)


def _check_entry(scanner: Scanner, entry: Any) -> StoredEvent | None:
    """Advance past one stream entry. Return its event, or None if it is malformed."""
    history = scanner.state.history
    expected, number, event = history.position + 1, event_id(entry), parse_event(entry)
    if number > expected:
        subject = f"event {expected} is" if number == expected + 1 else f"events {expected} to {number - 1} are"
        scanner.report_damage("events_missing", "history", f"{subject} missing")
    if event is None:
        scanner.report_damage("event_malformed", "history", f"event {number} has an unknown name or no actor")
    last_missing = number - 1 if event else number
    if last_missing >= expected and len(history.gaps) < _MAX_GAPS:
        history.gaps.append((expected, last_missing))
    history.position = number
    return event


def scan_absent_records(scanner: Scanner) -> bool:
    """Recheck a page of the entities whose record was missing during `scan_events`, and report the lost ones."""
    pending = scanner.state.history.without_record
    numbers = [pending.pop() for _ in range(min(len(pending), EVENTS_PER_PAGE))]
    scanner.run(check_absent(scanner, number) for number in numbers)
    return bool(pending)


def scan_checkpoint(scanner: Scanner) -> bool:
    """Check a page of the checkpoint, which summarizes the trimmed events of each entity."""
    state = scanner.state
    state.member_cursors = state.member_cursors or {"checkpoint": "0", "carried": "0"}
    members = scanner.next_members()
    scanner.check_indexes(IndexCheck(("snapshot", member)) for _, member in members)
    entities = (Entity(*member.partition(":")[::2]) for name, member in members if name == "checkpoint")
    scanner.run(check_trimmed(scanner, entity) for entity in entities if entity.family in FAMILIES)
    return bool(state.member_cursors)
