"""Read the history in pages, report gaps, and compare each entity's replayed events with its stored record."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from shampoo_queue.admin.reads import NEWEST_EVENT, Check, Entity, Reading, decode, event_read, first_number
from shampoo_queue.admin.scan import IndexCheck, Scanner
from shampoo_queue.admin.state import HistoryState, ScanState, quote
from shampoo_queue.contract.states import FINISHED_STATES
from shampoo_queue.operations import replay
from shampoo_queue.operations.history import event_id
from shampoo_queue.operations.replay import FAMILIES, Fields, StoredEvent, fold, parse_checkpoint, parse_event
from shampoo_queue.operations.retention import bound_error
from shampoo_queue.storage.codec import decode_hash, decode_int

EVENTS_PER_PAGE = 1_000
CACHED_PER_FAMILY = 2_000
_MAX_GAPS = 1_000
_OLDEST_EVENT = ("XRANGE", "history", "-", "+", "COUNT", "1")

_LOST = "the record is missing and was not pruned"
_EXTENDED_FIELDS = ("priority", "max_attempts", "group", "unique_key", "after", "has_dependents", "watchers")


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


@dataclass(frozen=True, slots=True)
class _Snapshot:
    """An entity's hash (empty if missing), read atomically with the last trimmed and pruned event numbers."""

    record: dict[str, str]
    trimmed_to: int
    pruned_to: int | None  # None if corrupt

    def may_be_pruned(self, entity: Entity, state: str | None, number: int) -> bool:
        finished = entity.family == "job" and state in FINISHED_STATES
        return finished and (self.pruned_to is None or number <= self.pruned_to)


def check_events(scanner: Scanner, entity: Entity, events: list[StoredEvent]) -> Check:
    """Replay an entity's events from one page, report contradictions, and compare the result with its record."""
    history, cache = scanner.state.history, scanner.replayed[entity.family]
    fields, missing_event = cache.pop(entity.id, None), ""
    if fields is None:
        fields, missing_event = yield from _replay_entity(entity, events[0]["prev"], int(events[0]["number"]))
    if not missing_event and (fields := _apply(scanner, entity, fields, events)):
        cache[entity.id] = fields

    number = int(events[-1]["number"])
    snapshot = yield from _read_record(entity, history)
    if snapshot.record:
        yield from _check_record(scanner, entity, number, fields, snapshot)
    elif not snapshot.may_be_pruned(entity, events[-1]["to"], number):
        history.without_record.add(number)  # a later event may show that it finished and was pruned

    # Pruning a job also deletes the summary of its trimmed events.
    pruned = entity.family == "job" and not snapshot.record and 0 < decode_int(missing_event) <= snapshot.trimmed_to
    if missing_event and not pruned and not history.in_gap(decode_int(missing_event)):
        message = f"its events refer to event {quote(missing_event)}, which is not one of its earlier events"
        scanner.report_damage("previous_event_missing", entity.key, message)


def check_absent(scanner: Scanner, number: int) -> Check:
    """Report the entity of event ``number`` as lost, unless its record exists now or may have been pruned."""
    (entries,) = yield [event_read(number)]
    if not entries or not (event := parse_event(entries[0])):
        return  # trimmed in the meantime
    entity, history = Entity.of(event), scanner.state.history
    snapshot = yield from _read_record(entity, history)
    finished_during_scan = entity.family == "job" and (snapshot.pruned_to or 0) > history.end
    if not snapshot.record and not finished_during_scan:
        scanner.report_damage("record_lost", entity.key, _LOST)


def check_trimmed(scanner: Scanner, entity: Entity) -> Check:
    """Check a record against the summary of its trimmed events."""
    (raw,) = yield [entity.checkpoint_read]
    fields = parse_checkpoint(raw)
    if fields is None or entity.key in scanner.state.untrusted_records:
        return
    number, history = int(fields["last_event"]), scanner.state.history
    snapshot = yield from _read_record(entity, history)
    if not snapshot.record:
        (current,) = yield [entity.checkpoint_read]
        if current == raw and not snapshot.may_be_pruned(entity, fields.get("state"), number):
            scanner.report_damage("record_lost", entity.key, _LOST)
    elif not history.trimmed_to < number <= snapshot.trimmed_to:  # `check_events` has covered that range
        yield from _check_record(scanner, entity, number, fields, snapshot)


def check_has_history(scanner: Scanner, entity: Entity) -> Check:
    """Report a record that has no events, which a scan of the history would never reach."""
    state = scanner.state
    last_event, exists = yield [("HGET", entity.key, "last_event"), ("EXISTS", entity.key)]
    if exists and entity.key not in state.untrusted_records and not (yield from _has_event(entity, last_event, state)):
        message = f"last_event is {quote(last_event)}, which is not one of its events"
        scanner.report_damage("record_without_history", entity.key, message, "compare it with a backup or an export")


def _apply(scanner: Scanner, entity: Entity, fields: Fields | None, events: list[StoredEvent]) -> Fields | None:
    """Fold events into ``fields`` and report contradictions. Return None after a gap in the history."""
    for event in events:
        if fields and int(fields["last_event"]) >= int(event["number"]):
            continue  # trimmed after the page was read, so the checkpoint already includes it
        if scanner.state.history.in_gap(decode_int(event["prev"])):
            return None
        for problem in replay.contradictions(fields, event):
            message = f"event {event['number']} ({event['event']}) {problem}"
            scanner.report_damage("event_contradiction", entity.key, message)
        fields = fold(fields, event)
    return fields


def _check_record(scanner: Scanner, entity: Entity, number: int, fields: Fields | None, snapshot: _Snapshot) -> Check:
    """Compare a record with ``fields``, replayed up to event ``number``. Skip it if it has changed since."""
    last_event = snapshot.record.get("last_event")
    if last_event != str(number):
        if decode_int(last_event) <= number or not (yield from _has_event(entity, last_event, scanner.state)):
            message = f"last_event is {quote(last_event)}, which is not its latest event"
            scanner.report_damage("record_altered", entity.key, message)
        return
    if fields is None or fields["last_event"] != last_event:
        return
    scanner.state.entities += 1
    for name, actual, expected in replay.compare(entity.family, fields, snapshot.record):
        scanner.report_damage("record_altered", entity.key, f"{name} is {quote(actual)}, expected {quote(expected)}")
    if entity.family == "job":
        for message in _impossible_values(snapshot.record, fields):
            scanner.report_damage("record_altered", entity.key, message)
    if snapshot.pruned_to and snapshot.may_be_pruned(entity, fields.get("state"), number):
        message = f"finished at event {number}, but pruning has passed event {snapshot.pruned_to}"
        advice = "set the profile's `pruned` field to the value in the latest profile.pruned event, or delete the job"
        scanner.report_damage("not_pruned", entity.key, message, advice)


def _impossible_values(job: Fields, replayed: Fields) -> Iterator[str]:
    """Describe what no script would have written to the job's fields that events do not determine."""
    if "cancelled" in job and (job["cancelled"], replayed.get("state")) != ("1", "failed"):
        yield f"cancelled is {quote(job['cancelled'])}, but can only be 1, on a failed job"
    if replayed.get("state") == "failed" and "owner" not in replayed and job.keys().isdisjoint(("cancelled", "after")):
        yield "cancelled is unset, but it failed without a claim or a dependency"
    if "extended" in job and job.keys().isdisjoint(_EXTENDED_FIELDS):
        yield f"it is marked as extended, but has none of {', '.join(_EXTENDED_FIELDS)}"
    if job.get("lane_id") == "":
        yield "lane_id is empty"


def _replay_entity(entity: Entity, number: str, before: int) -> Reading[tuple[Fields | None, str]]:
    """Replay up to event ``number``, which must precede ``before``. Return the fields or a missing event's number."""
    events = []
    fields = None
    while number:
        if not 0 < decode_int(number) < before:  # a corrupt reference could form a cycle
            return None, number
        entries, checkpoint = yield [event_read(int(number)), entity.checkpoint_read]
        event = entity.parse_event(entries)
        if event is None:
            fields = parse_checkpoint(checkpoint)
            if fields is None or int(fields["last_event"]) < int(number):
                return None, number
            break
        events.append(event)
        before, number = int(number), event["prev"]
    for event in reversed(events):
        if fields is None or int(event["number"]) > int(fields["last_event"]):
            fields = fold(fields, event)
    return fields, ""


def _has_event(entity: Entity, last_event: str | None, state: ScanState) -> Reading[bool]:
    """Return whether the event ``last_event`` belongs to this entity.

    Also true if that cannot be decided, because the record has changed or the event was already reported as missing.
    """
    read_current = ("HGET", entity.key, "last_event")
    current, entries, checkpoint = yield [read_current, event_read(decode_int(last_event)), entity.checkpoint_read]
    if current != last_event or entity.parse_event(entries) or state.history.in_gap(decode_int(last_event)):
        return True
    fields = parse_checkpoint(checkpoint)
    return fields is not None and fields["last_event"] == last_event


def _read_record(entity: Entity, history: HistoryState) -> Reading[_Snapshot]:
    record, (checkpoint, pruned) = yield [("HGETALL", entity.key), ("HMGET", "profile", "checkpoint", "pruned")]
    return _Snapshot(
        decode_hash(record), decode_int(checkpoint), decode_int(pruned) if history.pruned_is_valid else None
    )
