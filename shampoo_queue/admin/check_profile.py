"""Check the profile hash against both ends of the history, and the name, type and TTL of every key."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from shampoo_queue.admin.findings import RESTORE, Finding, mismatch
from shampoo_queue.admin.reads import (
    WRONG_TYPE,
    Check,
    Entity,
    Read,
    decode,
    encode,
    entry_number,
    is_number,
    parse_event,
    split_key,
    to_int,
)
from shampoo_queue.admin.scan import Scanner, expected_type
from shampoo_queue.operations.replay import StoredEvent, bound_error, family_of, head_at, link_of, parse_checkpoint
from shampoo_queue.storage import keys

# Losing one of these changes no job or lane, so their contents are not checked.
_TEMPORARY_FAMILIES = ("replay", "waiting", "waiter", "wake", "watched", "maintenance")
_REPAIR_TTL_MS = 600_000
_EVENTS_PER_READ = 1_000

START_READS: tuple[Read, ...] = (("HMGET", "profile", "checkpoint", "checkpoint_link"), ("OLDEST", "history"))


class HistoryStart(NamedTuple):
    """The last trimmed event, the chain head there (None if unknown), and whether the profile hash agrees."""

    number: int
    head: str | None
    consistent: bool


def scan_profile(scanner: Scanner) -> bool:
    """Check the bookkeeping that every write depends on, including the writes of later repairs."""
    if scanner.state.command == "doctor":
        scanner.state.server_id = scanner.server_id()
    usable = [_check_essential_key(scanner, name) for name in ("profile", "history")]
    if all(usable):
        scanner.run([_check_newest_event(_find_lost_last_event(scanner) if scanner.repair else "")])
        scanner.run([_check_oldest_event(), _check_pruned(scanner), _check_schema()])
    scanner.run(_check_key(name, check_ttl=False) for name in ("checkpoint", "carried"))
    return False


def scan_keys(scanner: Scanner) -> bool:
    """Check the names, types and TTLs of a page of keys."""
    scanner.run(map(_check_key, scanner.next_keys()))
    return scanner.has_more_keys


def _check_key(name: str, *, check_ttl: bool = True) -> Check:
    key_type, expires = yield [("TYPE", name), ("EXPIRES", name)]
    family, _ = split_key(name)
    if key_type == "none":
        return []
    if not family:
        advice = "rename it out of the profile's prefix, or UNLINK it"
        return [Finding("unknown_key", name, f"this {key_type} is not part of the storage layout", advice=advice)]
    if key_type != expected_type(name):
        return [Finding("wrong_type", name, f"is a {key_type}, not a {expected_type(name)}", ("UNLINK",))]
    if check_ttl and expires == "no" and family in _TEMPORARY_FAMILIES:
        return [Finding("wrong_ttl", name, "is temporary but has no TTL", ("PEXPIRE", str(_REPAIR_TTL_MS)))]
    if check_ttl and expires == "yes" and family not in _TEMPORARY_FAMILIES:
        return [Finding("wrong_ttl", name, "is permanent but has a TTL", ("PERSIST",))]
    return []


def _check_essential_key(scanner: Scanner, name: str) -> bool:
    """Check the type of a key that the repair script itself needs. Return whether the key is usable afterwards."""
    queue, expected = scanner.queue, expected_type(name)
    (key_type,) = scanner.read(("TYPE", name))
    if key_type in ("none", expected):
        return True
    removed = scanner.repair and bool(queue.execute(queue.operator.run_script("doctor_clear", name, expected)))
    message = f"is a {key_type}, not a {expected}, so every write fails"
    scanner.report(Finding("wrong_type", name, message, ("UNLINK",), repaired=removed))
    return scanner.repair


def _check_newest_event(lost_last_event: str) -> Check:
    """Compare the event counter and the chain head with the newest event."""
    reads: list[Read] = [("HMGET", "profile", "seq", "head", "last_event"), ("RUN", "history", "+")]
    (seq, _, _), _ = yield reads
    other_keys = [("TYPE", name) for name in ("backlog", "carried", "checkpoint", "projects", "exhausted")]
    (seq, head, last_event), newest, at_seq, *types = yield [*reads, ("RUN", "history", seq or ""), *other_keys]
    if not newest:
        unused = seq in (None, "0") and set(types) == {"none"}
        return [] if unused else [Finding("events_missing", "history", "all events are missing", advice=RESTORE)]
    number, actual_head = entry_number(newest[0]), _head_of(newest)
    if to_int(seq) > number and head != actual_head:
        return [Finding("events_missing", "history", f"events {number + 1} to {seq} are missing", advice=RESTORE)]

    findings = []
    if lost_last_event and not is_number(last_event):
        findings.append(_wrong_field("last_event", last_event, lost_last_event))
    if seq != str(number):
        findings.append(_wrong_field("seq", seq, str(number)))
        if head and _head_of(at_seq) == head:
            # No script wrote the events after `seq`. Keeping the head leaves them outside the chain, and visible.
            return findings
    if actual_head and head != actual_head:
        newest_event = parse_event(newest[0]) or {}
        if newest_event.get("link") or seq != str(number) or not re.fullmatch("[0-9a-f]{40}", head or ""):
            findings.append(_wrong_field("head", head, actual_head))
        else:
            # The head is the only digest of the newest run, so overwriting it would hide an altered event.
            message = f"event {number}, another event of its batch, or the profile's head was altered"
            findings.append(Finding("event_altered", "history", message, advice=RESTORE))
    return findings


def _head_of(entries: list[Any]) -> str | None:
    return head_at((entry_id, [encode(part) for part in fields]) for entry_id, fields in entries)


def _find_lost_last_event(scanner: Scanner) -> str:
    """Find the profile's own last event if its hash has lost it, because a repair event must refer to it."""
    entity = Entity("profile", scanner.queue.profile)
    last_event, checkpoint = scanner.read(("HGET", "profile", "last_event"), entity.checkpoint_read)
    if is_number(last_event):
        return ""
    for event in _events_newest_first(scanner):
        if family_of(event) == "profile":
            return event["number"]
    fields = None if checkpoint == WRONG_TYPE else parse_checkpoint(checkpoint)
    return fields["last_event"] if fields else ""


def _events_newest_first(scanner: Scanner) -> Iterator[StoredEvent]:
    before = "+"
    while entries := scanner.command("XREVRANGE", "history", before, "-", "COUNT", _EVENTS_PER_READ):
        yield from filter(None, map(parse_event, entries))
        before = f"({decode(entries[-1][0])}"


def find_history_start(stored: list[str | None], oldest: list[Any]) -> HistoryStart:
    """Work out where the history starts from the values of `START_READS`."""
    checkpoint, head = stored[0], stored[1] or ""
    valid = checkpoint is None or is_number(checkpoint)
    if not oldest:
        return HistoryStart(to_int(checkpoint), head if valid else None, valid)
    before_oldest = entry_number(oldest[0]) - 1
    event = parse_event(oldest[0])
    values = [encode(value) for value in oldest[0][1][1:-2:2]]
    # The oldest event's link covers the head before it, which proves that no event in between is missing.
    if event and link_of(head, event["number"], values) == event["link"]:
        return HistoryStart(before_oldest, head, valid and to_int(checkpoint) == before_oldest)
    if valid and to_int(checkpoint) <= before_oldest:
        return HistoryStart(to_int(checkpoint), head, True)
    return HistoryStart(before_oldest, None, False)


def _check_oldest_event() -> Check:
    stored, oldest = yield list(START_READS)
    start = find_history_start(stored, oldest)
    if start.consistent:
        return []
    message = mismatch("checkpoint", stored[0], str(start.number))
    if start.head is None:
        advice = "restore checkpoint and checkpoint_link from a backup or a prune archive"
        return [Finding("profile_mismatch", "profile", message, advice=advice)]
    fix = ("HSET", "checkpoint", str(start.number)) if start.number else ("HDEL", "checkpoint")
    return [Finding("profile_mismatch", "profile", message, fix)]


def _check_pruned(scanner: Scanner) -> Check:
    """Check the event number up to which finished jobs are pruned. If it is invalid, search the history for it."""
    ((pruned, seq),) = yield [("HMGET", "profile", "pruned", "seq")]
    if not bound_error("pruned", pruned, to_int(seq if is_number(seq) else pruned)):
        return []
    for event in _events_newest_first(scanner):
        if event["event"] == "profile.pruned" and re.match("jobs [1-9]", event["reason"]) and is_number(event["to"]):
            return [] if event["to"] == pruned else [_wrong_field("pruned", pruned, event["to"])]
    return [_wrong_field("pruned", pruned, "0")]


def _check_schema() -> Check:
    schema, oldest = yield [("HGET", "profile", "schema"), ("OLDEST", "history")]
    if not oldest or schema == str(keys.SCHEMA):
        return []
    if to_int(schema):
        message = mismatch("schema", schema, str(keys.SCHEMA))
        return [Finding("profile_mismatch", "profile", message, advice="use the version that wrote this profile")]
    return [_wrong_field("schema", schema, str(keys.SCHEMA))]


def _wrong_field(field: str, actual: str | None, expected: str) -> Finding:
    return Finding("profile_mismatch", "profile", mismatch(field, actual, expected), ("HSET", field, expected))
