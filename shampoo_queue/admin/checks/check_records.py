"""Compare each entity's replayed events with its stored record.

The retained events of an entity must be a suffix of its history that ends in its record. Jobs and events can be
deleted during a scan, so whatever is absent is read in one snapshot with the mark of how far deletion has come.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from shampoo_queue.admin.checks import replay
from shampoo_queue.admin.checks.reads import (
    OLDEST_EVENT,
    OLDEST_IN_JOURNAL,
    PRUNED_FIELDS,
    Check,
    Entity,
    Reading,
    event_read,
    first_event,
    first_number,
)
from shampoo_queue.admin.checks.replay import Fields, StoredEvent, fold
from shampoo_queue.admin.checks.scan import Scanner
from shampoo_queue.admin.checks.scan_state import ScanState, quote
from shampoo_queue.contract.options import JOB_OPTIONS
from shampoo_queue.storage.codec import decode_hash, decode_int
from shampoo_queue.storage.keys import FINISHED_INDEXES

ENTITIES_PER_PAGE = 1_000

_LOST = "the record is missing and was not pruned"
# The stored job options, except those that are only valid with another option, as `group_limit` is with `group`.
_STANDALONE_OPTIONS = [option.script_name for option in JOB_OPTIONS.values() if option.stored and not option.requires]
_EXTENDED_FIELDS = (*_STANDALONE_OPTIONS, "has_dependents", "start_by", "value_bytes", "watchers")
_UNCLAIMED_FAILURES = ("cancelled", "after", "start_by")  # the fields that explain a failure without a claim


def scan_absent_records(scanner: Scanner) -> bool:
    """Recheck a page of the entities whose record was missing during `scan_events`, and report the lost ones."""
    pending = scanner.state.history.without_record
    numbers = [pending.pop() for _ in range(min(len(pending), ENTITIES_PER_PAGE))]
    scanner.run(check_absent(scanner, number) for number in numbers)
    return bool(pending)


def check_paused_holders(scanner: Scanner) -> bool:
    """Compare the paused holders in the profile hash with those that the events say are paused.

    The comparison is skipped if the scan may have missed a pause or resume event.
    """
    history = scanner.state.history
    if history.gaps or history.skipped_events or "journal" in scanner.state.wrong_type_keys:
        return False
    newest_in_journal = ("XREVRANGE", "journal", "+", "-", "COUNT", "1")
    profile, oldest, newest = scanner.read(("HGETALL", "profile"), OLDEST_IN_JOURNAL, newest_in_journal)
    if first_number(oldest) != 1 or first_number(newest) > history.end:
        return False
    stored = {name.removeprefix("holder:") for name in decode_hash(profile) if name.startswith("holder:")}
    for holder in sorted(stored ^ history.paused_holders):
        message = f"holder {quote(holder)} is {'' if holder in stored else 'not '}paused, contrary to its events"
        scanner.report_damage("record_altered", "profile", message, "pause or resume it again")
    return False


@dataclass(frozen=True, slots=True)
class _Snapshot:
    """An entity's hash (empty if missing), read atomically with the last pruned event of each finished index."""

    record: dict[str, str]
    pruned_to: dict[str, int]

    def may_be_pruned(self, entity: Entity, event: StoredEvent) -> bool:
        """Return whether retention may have deleted an entity whose last event is ``event``."""
        if entity.family != "job":
            return False
        pruned_to = self.pruned_to.get(event["to"], 0)
        # A job that failed with 0 attempts can be in a `never_ran` index. It can also be in `failed`, because a
        # requeue resets the attempts. So allow for pruning from any of them.
        if event["to"] == "failed" and event["attempts"] == "0":
            pruned_to = max(pruned_to, self.pruned_to["never_ran"], self.pruned_to["batch_never_ran"])
        return int(event["number"]) <= pruned_to


def check_events(scanner: Scanner, entity: Entity, events: list[StoredEvent]) -> Check:
    """Replay an entity's events from one page, report contradictions, and compare the result with its record."""
    history = scanner.state.history
    cache = scanner.replayed[entity.family]
    fields = cache.pop(entity.id, None)
    missing_event = ""
    if fields is None:
        fields, missing_event = yield from _replay_entity(entity, events[0]["prev"], int(events[0]["number"]))
    if not missing_event:
        fields = _apply(scanner, entity, fields, events)
        if fields:
            cache[entity.id] = fields

    number = int(events[-1]["number"])
    snapshot = yield from _read_if_current(entity, number)
    if snapshot.record:
        yield from _check_record(scanner, entity, number, fields, snapshot)
    elif not snapshot.may_be_pruned(entity, events[-1]):
        # Do not report the missing record yet. A later event may show that the job finished and was pruned.
        history.without_record.add(number)

    if missing_event and not history.in_gap(decode_int(missing_event)):
        message = f"its events refer to event {quote(missing_event)}, which is not one of its earlier events"
        scanner.report_damage("previous_event_missing", entity.key, message)


def check_absent(scanner: Scanner, number: int) -> Check:
    """Report the entity of event ``number`` as lost, unless its record exists now or may have been pruned."""
    entries, copies = yield [event_read(number), event_read(number, "journal")]
    event = first_event(entries or copies)
    if event is None:
        return  # trimmed in the meantime
    entity = Entity.of(event)
    history = scanner.state.history
    snapshot = yield from _read_record(entity)
    finished_during_scan = entity.family == "job" and max(snapshot.pruned_to.values()) > history.end
    if not snapshot.record and not finished_during_scan:
        scanner.report_damage("record_lost", entity.key, _LOST)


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


def _impossible_values(job: Fields, replayed: Fields) -> Iterator[str]:
    """Yield a message for each impossible value among the job fields that replaying events cannot check."""
    if "cancelled" in job and (job["cancelled"], replayed.get("state")) != ("1", "failed"):
        yield f"cancelled is {quote(job['cancelled'])}, but can only be 1, on a failed job"
    if replayed.get("state") == "failed" and "owner" not in replayed and job.keys().isdisjoint(_UNCLAIMED_FAILURES):
        yield "cancelled is unset, but it failed without a claim, a dependency or a deadline"
    if "extended" in job and job.keys().isdisjoint(_EXTENDED_FIELDS):
        yield f"it is marked as extended, but has none of {', '.join(_EXTENDED_FIELDS)}"
    if job.get("lane_id") == "":
        yield "lane_id is empty"


def _replay_entity(entity: Entity, number: str, before: int) -> Reading[tuple[Fields | None, str]]:
    """Replay an entity's events up to event ``number``, which must be lower than ``before``.

    Return the replayed fields and "", or None and the number of an event that is missing from the `prev` chain.
    """
    events = []
    fields = None
    while number:
        if not 0 < decode_int(number) < before:  # a corrupt reference could form a cycle
            return None, number
        event, is_trimmed = yield from _find_event(entity, int(number))
        if is_trimmed:
            fields = replay.unknown(entity.family, number)
            break
        if event is None:
            return None, number
        events.append(event)
        before = int(number)
        number = event["prev"]
    for event in reversed(events):
        fields = fold(fields, event)
    return fields, ""


def _has_event(entity: Entity, last_event: str | None, state: ScanState) -> Reading[bool]:
    """Return whether the event ``last_event`` belongs to this entity.

    Also true if that cannot be decided, because the record has changed or the event was already reported as missing.
    """
    number = decode_int(last_event)
    event, is_trimmed = yield from _find_event(entity, number)
    if event or is_trimmed or state.history.in_gap(number):
        return True
    (current,) = yield [("HGET", entity.key, "last_event")]
    return bool(current != last_event)


def _find_event(entity: Entity, number: int) -> Reading[tuple[StoredEvent | None, bool]]:
    """Look up event ``number`` of this entity, and report whether it has been trimmed.

    Events of entities other than jobs are also copied to the journal, so look there if the history was trimmed.
    """
    entries, oldest = yield [event_read(number), OLDEST_EVENT]
    if entity.family != "job" and number < first_number(oldest):
        entries, oldest_copy = yield [event_read(number, "journal"), OLDEST_IN_JOURNAL]
        oldest = oldest_copy or oldest
    is_trimmed = 0 < number < first_number(oldest)
    return entity.parse_event(entries), is_trimmed


def _read_if_current(entity: Entity, number: int) -> Reading[_Snapshot]:
    """Like `_read_record`, but read only the `last_event` of a principal that has events after ``number``.

    A principal's grants can fill 100 pages of events, and only the last of those is compared with its record.
    """
    if entity.family == "principal":
        (last_event,) = yield [("HGET", entity.key, "last_event")]
        if decode_int(last_event) > number:
            return _Snapshot({"last_event": last_event}, {})
    return (yield from _read_record(entity))


def _read_record(entity: Entity) -> Reading[_Snapshot]:
    record, pruned = yield [("HGETALL", entity.key), ("HMGET", "profile", *PRUNED_FIELDS)]
    return _Snapshot(decode_hash(record), dict(zip(FINISHED_INDEXES, map(decode_int, pruned), strict=True)))
