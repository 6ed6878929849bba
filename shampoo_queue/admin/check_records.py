"""Replay an entity's events and compare the result with its stored record."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from shampoo_queue.admin.findings import RESTORE, Finding, quote
from shampoo_queue.admin.reads import Check, Entity, Reading, event_read, to_int
from shampoo_queue.admin.scan import Scanner
from shampoo_queue.admin.state import HistoryState, ScanState
from shampoo_queue.operations.replay import (
    FINISHED_STATES,
    Fields,
    StoredEvent,
    compare,
    contradictions,
    fold,
    parse_checkpoint,
    parse_event,
)
from shampoo_queue.storage.codec import decode_hash

CACHED_PER_FAMILY = 2_000


class Replayed(NamedTuple):
    """An entity's replayed fields, or the number of the missing event that made the replay impossible."""

    fields: Fields | None
    missing_event: str = ""


@dataclass(frozen=True, slots=True)
class _Snapshot:
    """An entity's hash (empty if missing), read atomically with the last trimmed and pruned event numbers."""

    record: dict[str, str]
    trimmed_to: int
    pruned_to: int | None  # None if corrupt

    def may_be_pruned(self, entity: Entity, state: str | None, number: int) -> bool:
        finished = entity.family == "job" and state in FINISHED_STATES
        return finished and (self.pruned_to is None or number <= self.pruned_to)


class RecordChecker:
    """Builds and runs the record checks for one page of events or checkpoint entries."""

    def __init__(self, scanner: Scanner) -> None:
        self._scanner = scanner
        self._state = scanner.state
        self._history = scanner.state.history

    def run(self, checks: Iterable[Check]) -> None:
        """Run the checks, then shrink the cache of replayed entities."""
        self._scanner.run(checks)
        for cache in self._scanner.replayed.values():
            for entity_id in list(cache)[:-CACHED_PER_FAMILY]:
                del cache[entity_id]

    def check_events(self, entity: Entity, events: list[StoredEvent]) -> Check:
        """Replay an entity's events from this page, report contradictions, and compare the result with its record."""
        cache = self._scanner.replayed[entity.family]
        fields, missing_event = cache.pop(entity.id, None), ""
        if fields is None:
            fields, missing_event = yield from replay_entity(entity, events[0]["prev"], int(events[0]["number"]))
        findings: list[Finding] = []
        if not missing_event:
            fields, findings = self._apply(entity, fields, events)
        if fields:
            cache[entity.id] = fields

        number = int(events[-1]["number"])
        snapshot = yield from _read_record(entity, self._history)
        if snapshot.record:
            findings += yield from self._check_record(entity, number, fields, snapshot)
        elif not snapshot.may_be_pruned(entity, events[-1]["to"], number):
            self._history.without_record.add(number)  # a later event may show that it finished and was pruned

        # Pruning a job also deletes the summary of its trimmed events.
        pruned = entity.family == "job" and not snapshot.record and 0 < to_int(missing_event) <= snapshot.trimmed_to
        if missing_event and not pruned and not self._history.in_gap(to_int(missing_event)):
            message = f"its events refer to event {quote(missing_event)}, which is not one of its earlier events"
            findings.append(Finding("previous_event_missing", entity.key, message, advice=RESTORE))
        return findings

    def _apply(
        self, entity: Entity, fields: Fields | None, events: list[StoredEvent]
    ) -> tuple[Fields | None, list[Finding]]:
        """Fold events into ``fields`` and collect contradictions. The fields are None after a gap in the history."""
        findings: list[Finding] = []
        for event in events:
            if fields and int(fields["last_event"]) >= int(event["number"]):
                continue  # trimmed after the page was read, so the checkpoint already includes it
            if self._history.in_gap(to_int(event["prev"])):
                return None, findings
            for problem in contradictions(fields, event):
                message = f"event {event['number']} ({event['event']}) {problem}"
                findings.append(Finding("event_contradiction", entity.key, message, advice=RESTORE))
            fields = fold(fields, event)
        return fields, findings

    def check_absent(self, number: int) -> Check:
        """Report the entity of event ``number`` as lost, unless its record exists now or may have been pruned."""
        (entries,) = yield [event_read(number)]
        event = parse_event(entries[0]) if entries else None
        if event is None:
            return []  # trimmed in the meantime
        entity = Entity.of(event)
        snapshot = yield from _read_record(entity, self._history)
        finished_during_scan = entity.family == "job" and (snapshot.pruned_to or 0) > self._history.end
        return [] if snapshot.record or finished_during_scan else [_lost(entity)]

    def check_trimmed(self, entity: Entity) -> Check:
        """Check a record against the summary of its trimmed events."""
        (raw,) = yield [entity.checkpoint_read]
        fields = parse_checkpoint(raw)
        if fields is None or entity.key in self._state.untrusted_records:
            return []
        number = int(fields["last_event"])
        snapshot = yield from _read_record(entity, self._history)
        if snapshot.record:
            already_checked = self._history.trimmed_to < number <= snapshot.trimmed_to
            return [] if already_checked else (yield from self._check_record(entity, number, fields, snapshot))
        (current,) = yield [entity.checkpoint_read]
        return [] if current != raw or snapshot.may_be_pruned(entity, fields.get("state"), number) else [_lost(entity)]

    def _check_record(self, entity: Entity, number: int, fields: Fields | None, snapshot: _Snapshot) -> Check:
        """Compare a record with ``fields``, replayed up to event ``number``. Skip it if it has changed since."""
        last_event = snapshot.record.get("last_event")
        if last_event != str(number):
            if to_int(last_event) > number and (yield from _has_event(entity, last_event, self._state)):
                return []
            message = f"last_event is {quote(last_event)}, which is not its latest event"
            return [Finding("record_altered", entity.key, message, advice=RESTORE)]
        if fields is None or fields["last_event"] != last_event:
            return []
        self._state.entities += 1
        return list(_compare_record(entity, fields, snapshot))


def replay_entity(entity: Entity, number: str, before: int) -> Reading[Replayed]:
    """Follow an entity's events back from ``number``, which must be less than ``before``, and replay them."""
    events = []
    fields = None
    while number:
        if not 0 < to_int(number) < before:  # a corrupt reference could form a cycle
            return Replayed(None, number)
        entries, checkpoint = yield [event_read(int(number)), entity.checkpoint_read]
        event = entity.parse_event(entries)
        if event is None:
            fields = parse_checkpoint(checkpoint)
            if fields is None or int(fields["last_event"]) < int(number):
                return Replayed(None, number)
            break
        events.append(event)
        before, number = int(number), event["prev"]
    for event in reversed(events):
        if fields is None or int(event["number"]) > int(fields["last_event"]):
            fields = fold(fields, event)
    return Replayed(fields)


def check_has_history(entity: Entity, state: ScanState) -> Check:
    """Report a record that has no events, which a scan of the history would never reach."""
    last_event, exists = yield [("HGET", entity.key, "last_event"), ("EXISTS", entity.key)]
    if not exists or entity.key in state.untrusted_records or (yield from _has_event(entity, last_event, state)):
        return []
    message = f"last_event is {quote(last_event)}, which is not one of its events"
    return [Finding("record_without_history", entity.key, message, advice="compare it with a backup or an export")]


def _has_event(entity: Entity, last_event: str | None, state: ScanState) -> Reading[bool]:
    """Return whether the event ``last_event`` belongs to this entity.

    Also true if that cannot be decided, because the record has changed or the event was already reported as missing.
    """
    current, entries, checkpoint = yield [
        ("HGET", entity.key, "last_event"),
        event_read(to_int(last_event)),
        entity.checkpoint_read,
    ]
    if current != last_event or entity.parse_event(entries) or state.history.in_gap(to_int(last_event)):
        return True
    fields = parse_checkpoint(checkpoint)
    return fields is not None and fields["last_event"] == last_event


def _read_record(entity: Entity, history: HistoryState) -> Reading[_Snapshot]:
    record, (checkpoint, pruned) = yield [("HGETALL", entity.key), ("HMGET", "profile", "checkpoint", "pruned")]
    return _Snapshot(decode_hash(record), to_int(checkpoint), to_int(pruned) if history.pruned_is_valid else None)


def _compare_record(entity: Entity, fields: Fields, snapshot: _Snapshot) -> Iterator[Finding]:
    for name, actual, expected in compare(entity.family, fields, snapshot.record):
        message = f"{name} is {quote(actual)}, expected {quote(expected)}"
        yield Finding("record_altered", entity.key, message, advice=RESTORE)
    if snapshot.pruned_to and snapshot.may_be_pruned(entity, fields.get("state"), int(fields["last_event"])):
        message = f"finished at event {fields['last_event']}, but pruning has passed event {snapshot.pruned_to}"
        advice = "set the profile's `pruned` field to the value in the latest profile.pruned event, or delete the job"
        yield Finding("not_pruned", entity.key, message, advice=advice)


def _lost(entity: Entity) -> Finding:
    return Finding("record_lost", entity.key, "the record is missing and was not pruned", advice=RESTORE)
