"""Read the history in pages, check its numbering and hash chain, and pass each entity's events to the record checks."""

from __future__ import annotations

from collections import defaultdict
from itertools import takewhile
from typing import Any

from shampoo_queue.admin.check_profile import START_READS, HistoryStart, find_history_start
from shampoo_queue.admin.check_records import RecordChecker
from shampoo_queue.admin.findings import RESTORE, Finding, compare_field, compare_score, mismatch, quote
from shampoo_queue.admin.reads import WRONG_TYPE, Check, Entity, decode, entry_number, parse_event, to_int
from shampoo_queue.admin.scan import COUNTER_GUARD, Scanner
from shampoo_queue.client import Shampoo
from shampoo_queue.operations.replay import FAMILIES, MAX_RUN_EVENTS, Chain, StoredEvent, head_at, parse_checkpoint
from shampoo_queue.storage import keys
from shampoo_queue.storage.commands import Command, run_step

EVENTS_PER_PAGE = 1_000
_MAX_GAPS = 1_000


def history_head(queue: Shampoo) -> tuple[int, str]:
    """Return the newest event's number and the hash chain's head, or ``(0, "")`` if there are no events.

    Store the result outside Redis and pass it to `verify` later as ``expect``.

    Raises:
        Unavailable: The server is unreachable.
    """
    history = keys.build_key(queue.profile, "history")
    entries = queue.execute(run_step(Command(("XREVRANGE", history, "+", "-", "COUNT", MAX_RUN_EVENTS))))
    return (entry_number(entries[0]), head_at(entries) or "") if entries else (0, "")


def find_bounds(scanner: Scanner) -> bool:
    """Fix the range of events that this pass reads."""
    history = scanner.state.history
    values = scanner.read(
        *START_READS, ("RUN", "history", "+"), ("HMGET", "profile", "seq", "history_bytes"), COUNTER_GUARD
    )
    if WRONG_TYPE in values:
        return False
    stored, oldest, newest, (seq, history.stored_bytes), guard = values
    start = find_history_start(stored, oldest)
    _skip_trimmed(scanner, start)
    history.start = start.number
    history.end = entry_number(newest[0]) if newest else start.number
    history.guard = guard if start.consistent else None
    if to_int(seq) > history.end:
        history.gaps.append((history.end + 1, to_int(seq)))  # reported by the profile stage
    return False


def scan_events(scanner: Scanner) -> bool:
    """Check a page of events and the records that they belong to."""
    history = scanner.state.history
    entries = _read_page(scanner) if history.end else []
    first = entry_number(entries[0]) if entries else history.end + 1
    if first > history.position + 1:
        start = find_history_start(*scanner.read(*START_READS))
        if start.number > history.position:
            _skip_trimmed(scanner, start)
            return True
    if not entries:
        _finish_events(scanner)
        return False

    chain = Chain(history.head)
    by_entity: dict[Entity, list[StoredEvent]] = defaultdict(list)
    for entry in entries:
        if event := _check_entry(scanner, chain, entry):
            by_entity[Entity.of(event)].append(event)
            history.without_record.discard(to_int(event["prev"]))
            if event["event"] == "job.claimed":
                history.last_claims[event["project"]] = event["number"]
    history.head = chain.head
    scanner.state.scanned += len(entries)
    records = RecordChecker(scanner)
    records.run(records.check_events(entity, events) for entity, events in by_entity.items())
    return True


def _read_page(scanner: Scanner) -> list[Any]:
    """Read the next entries, up to the end of a run, because the chain cannot be resumed inside one."""
    history = scanner.state.history
    count = EVENTS_PER_PAGE + MAX_RUN_EVENTS
    entries = scanner.command("XRANGE", "history", f"({history.entry_id}", history.end, "COUNT", count)
    rest_of_run = takewhile(lambda entry: entry[1][-2:] == [b"link", b""], entries[EVENTS_PER_PAGE:])
    return [*entries[:EVENTS_PER_PAGE], *rest_of_run]


def _skip_trimmed(scanner: Scanner, start: HistoryStart) -> None:
    """Continue after the trimmed events. The checkpoint stage covers their entities."""
    history = scanner.state.history
    history.position = history.trimmed_to = start.number
    history.entry_id = f"{start.number}-0"
    history.head = start.head
    history.end = max(history.end, start.number)
    history.guard = None
    scanner.replayed.clear()
    _check_expected_head(scanner, start.head)


def _check_entry(scanner: Scanner, chain: Chain, entry: Any) -> StoredEvent | None:
    """Advance past one stream entry. Return its event, or None if it is malformed."""
    history = scanner.state.history
    entry_id, fields = entry
    number, values = entry_number(entry), fields[1:-2:2]
    history.entry_id = decode(entry_id)
    if not history.entry_id.endswith("-0"):
        _report(scanner, "event_malformed", f"entry {history.entry_id} does not have an event ID")
        return None
    if number > history.position + 1:
        _report_missing(scanner, number - 1)
        chain.restart(None)
    history.position = number
    history.counted_bytes += sum(len(str(len(value))) + len(value) + 2 for value in values)  # as netstrings

    event = parse_event(entry)
    if event is None:
        _report(scanner, "event_malformed", f"event {number} has an unknown name or the wrong fields")
        _add_gap(scanner, number, number)
        chain.restart(None)
        return None
    unlinked = chain.unlinked
    if not chain.follow(number, event["link"], values):
        if event["link"]:
            batch = f", or one of the {unlinked} batched events before it," if unlinked else ""
            _report(scanner, "event_altered", f"event {number}{batch} does not match the hash chain")
        elif chain.unlinked == MAX_RUN_EVENTS:
            _report(scanner, "event_altered", f"event {number} and the {unlinked} events before it have no link")
    _check_expected_head(scanner, chain.head)
    return event


def _check_expected_head(scanner: Scanner, head: str | None) -> None:
    if scanner.state.expect is None:
        return
    number, expected = scanner.state.expect
    if number == scanner.state.history.position:
        scanner.state.history.expected_head_seen = True
        if head != expected:
            _report(scanner, "unexpected_head", mismatch(f"the head at event {number}", head, expected))


def _finish_events(scanner: Scanner) -> None:
    state, history = scanner.state, scanner.state.history
    if history.position < history.end:
        _report_missing(scanner, history.end)
    if state.expect and not history.expected_head_seen:
        message = f"event {state.expect[0]} was not found among events {history.start + 1} to {history.end}"
        _report(scanner, "unexpected_head", message)


def scan_absent_records(scanner: Scanner) -> bool:
    """Check a page of the entities that had no record after their latest event."""
    pending = scanner.state.history.without_record
    numbers = [pending.pop() for _ in range(min(len(pending), EVENTS_PER_PAGE))]
    scanner.run(map(RecordChecker(scanner).check_absent, numbers))
    return bool(pending)


def _report_missing(scanner: Scanner, last: int) -> None:
    first = scanner.state.history.position + 1
    message = f"event {first} is missing" if first == last else f"events {first} to {last} are missing"
    _report(scanner, "events_missing", message)
    _add_gap(scanner, first, last)


def _add_gap(scanner: Scanner, first: int, last: int) -> None:
    if len(scanner.state.history.gaps) < _MAX_GAPS:
        scanner.state.history.gaps.append((first, last))


def _report(scanner: Scanner, code: str, message: str) -> None:
    scanner.report(Finding(code, "history", message, advice=RESTORE))


def scan_checkpoint(scanner: Scanner) -> bool:
    """Check a page of the checkpoint, which summarizes the trimmed events of each entity."""
    state = scanner.state
    if not state.member_cursors:
        state.member_cursors = {"checkpoint": "0", "carried": "0"}
    records = RecordChecker(scanner)
    checks = []
    for name, member in scanner.next_members():
        checks.append(_check_checkpoint_entry(member) if name == "checkpoint" else _check_carried_entry(member))
        family, _, entity_id = member.partition(":")
        if name == "checkpoint" and family in FAMILIES:
            checks.append(records.check_trimmed(Entity(family, entity_id)))
    records.run(checks)
    return bool(state.member_cursors)


def _check_checkpoint_entry(member: str) -> Check:
    """Check that an entry is readable and that `carried` indexes it by its last event."""
    raw, score = yield [("HGET", "checkpoint", member), ("ZSCORE", "carried", member)]
    if raw is None or member.partition(":")[0] not in FAMILIES:
        return compare_field("checkpoint", member, raw, None)
    if fields := parse_checkpoint(raw):
        return compare_score("carried", member, score, fields["last_event"])
    return [Finding("checkpoint_invalid", "checkpoint", f"entry {quote(member)} is unreadable", advice=RESTORE)]


def _check_carried_entry(member: str) -> Check:
    raw, score = yield [("HGET", "checkpoint", member), ("ZSCORE", "carried", member)]
    if member.partition(":")[0] not in FAMILIES:
        return compare_score("carried", member, score, None)
    if raw is None and score is not None:
        return [Finding("checkpoint_invalid", "checkpoint", f"entry {quote(member)} is missing", advice=RESTORE)]
    return []
