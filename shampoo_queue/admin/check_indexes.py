"""Check every record against its indexes, and every index entry against its record."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from shampoo_queue.admin import check_job_indexes as jobs
from shampoo_queue.admin.check_counters import check_backlog_field
from shampoo_queue.admin.check_records import check_has_history, replay_entity
from shampoo_queue.admin.findings import RESTORE, Finding, compare_field, compare_score, mismatch, quote
from shampoo_queue.admin.reads import (
    Check,
    Entity,
    Read,
    Reading,
    is_number,
    key,
    parse_event,
    parse_hash,
    read_related,
    split_key,
    to_int,
)
from shampoo_queue.admin.scan import Scanner
from shampoo_queue.contract import LANE_STATES
from shampoo_queue.contract.tokens import SCOPES
from shampoo_queue.operations.replay import CREATION_EVENTS, FAMILIES, parse_checkpoint


def scan_indexes(scanner: Scanner) -> bool:
    """Check a page of keys, or a page of entries from the indexes among them."""
    state = scanner.state
    if state.member_cursors:
        scanner.run(_ENTRY_CHECKS[split_key(index)[0]](index, member) for index, member in scanner.next_members())
        return True
    if not scanner.has_more_keys:
        complete = scanner.server_id() == state.server_id
        state.inconclusive += not complete
        scanner.run([_check_lane_count(complete and not state.affected_families & {"newest", "lanes", "quorum"})])
        return False
    checks = []
    for name in scanner.next_keys():
        family, parts = split_key(name)
        if family in _KEY_CHECKS:
            checks += _KEY_CHECKS[family](*parts)
        if family in FAMILIES and family != "profile":
            checks.append(check_has_history(Entity(family, parts[0]), state))
        if family in _ENTRY_CHECKS:
            state.member_cursors[name] = "0"
    scanner.run(checks)
    return True


# Lanes


def _lane_read(lane_id: str) -> Read:
    return ("HMGET", key("lane", lane_id), "state", "seq", "project", "quorum_id")


def _lane_indexes(lane: list[str | None]) -> dict[str, str]:
    """Map every index that could list this lane to the state that the index is for."""
    _, _, project, quorum_id = lane
    scopes = (("all", ""), ("project", project or ""), ("quorum", quorum_id or ""))
    return {key("lanes", state, *scope): state for state in LANE_STATES for scope in scopes}


def _check_lane(lane_id: str) -> Check:
    lane, scores = yield from read_related(
        _lane_read(lane_id), lambda lane: [("ZSCORE", index, lane_id) for index in _lane_indexes(lane)]
    )
    state, seq, _, _ = lane
    if state not in LANE_STATES or not is_number(seq):
        return [Finding("record_invalid", key("lane", lane_id), "its state or seq is invalid", advice=RESTORE)]
    findings = []
    for (index, index_state), score in zip(_lane_indexes(lane).items(), scores, strict=True):
        findings += compare_score(index, lane_id, score, seq if index_state == state else None)
    return findings


def _check_lane_entry(index: str, lane_id: str) -> Check:
    score, lane = yield [("ZSCORE", index, lane_id), _lane_read(lane_id)]
    return [] if any(lane) and index in _lane_indexes(lane) else compare_score(index, lane_id, score, None)


def _check_newest_lane(quorum_id: str) -> Check:
    reads = [("LAST", key("lanes", state, "quorum", quorum_id)) for state in LANE_STATES]
    score, *last_entries = yield [("ZSCORE", "newest", quorum_id), *reads]
    newest = max((seq for _, seq in filter(None, last_entries)), key=float, default=None)
    return compare_score("newest", quorum_id, score, newest)


def _check_newest_entry(_index: str, quorum_id: str) -> Check:
    (quorum_fields,) = yield [("HLEN", key("quorum", quorum_id))]
    if quorum_fields or not quorum_id:
        return []  # checked from the quorum's side; the empty member holds the lane count
    return (yield from _check_newest_lane(quorum_id))


def _check_lane_count(entries_verified: bool) -> Check:
    """Check the lane count in `newest`. Listings trust that index once the count is right, so it is fixed last."""
    reads = [("ZCARD", key("lanes", state, "all", "")) for state in LANE_STATES]
    stored, *sizes = yield [("ZSCORE", "newest", ""), *reads]
    total = sum(sizes)
    if float(stored or 0) == total:
        return []
    message = mismatch("the lane count", stored, str(total))
    if not entries_verified:
        return [Finding("counter_mismatch", "newest", message, advice="repair the lane indexes and quorums first")]
    return [Finding("counter_mismatch", "newest", message, ("ZADD", str(total), "") if total else ("ZREM", ""))]


# The registry


def _check_registered(family: str, entity_id: str) -> Check:
    """Check that a principal, quorum, task or token is listed under the number of its first event."""
    entity, index = Entity(family, entity_id), f"{family}s"
    reads: list[Read] = [("HGET", entity.key, "last_event"), ("ZSCORE", index, entity_id)]
    last_event, score = yield reads
    if last_event is None or (score is not None and (yield from _is_first_event(entity, score))):
        return []
    fields, _ = yield from replay_entity(entity, last_event, to_int(last_event) + 1)
    _, score = yield reads
    if fields and is_number(fields.get("first")):
        return compare_score(index, entity_id, score, fields["first"])
    message = f"entry {quote(entity_id)} does not refer to its first event, which is missing from the history"
    return [Finding("index_mismatch", index, message, advice=RESTORE)]


def _is_first_event(entity: Entity, number: str) -> Reading[bool]:
    entries, checkpoint = yield [("EVENT", "history", number), entity.checkpoint_read]
    if event := entity.parse_event(entries):
        return event["event"] == f"{entity.family}.{CREATION_EVENTS[entity.family]}"
    return (parse_checkpoint(checkpoint) or {}).get("first") == number


def _check_registry_entry(index: str, entity_id: str) -> Check:
    record = key(index.removesuffix("s"), entity_id)
    score, last_event = yield [("ZSCORE", index, entity_id), ("HGET", record, "last_event")]
    return compare_score(index, entity_id, score, None) if last_event is None else []


def _check_participants(quorum_id: str) -> Check:
    def indexes(quorum: Any) -> list[str]:
        fields = sorted(field for field in parse_hash(quorum) if field.startswith("participant:"))
        return [key("joined", field.removeprefix("participant:")) for field in fields]

    quorum, values = yield from read_related(
        ("HGETALL", key("quorum", quorum_id)), lambda quorum: [("HGET", index, quorum_id) for index in indexes(quorum)]
    )
    project = parse_hash(quorum).get("project", "")
    findings = []
    for index, value in zip(indexes(quorum), values, strict=True):
        findings += compare_field(index, quorum_id, value, project)
    return findings


def _check_joined_entry(index: str, quorum_id: str) -> Check:
    _, (client_id,) = split_key(index)
    value, joined = yield [("HGET", index, quorum_id), ("HGET", key("quorum", quorum_id), f"participant:{client_id}")]
    return compare_field(index, quorum_id, value, None) if joined is None else []


def _check_token(token_id: str) -> Check:
    """Check the format of the token fields that no event records."""
    name = key("token", token_id)
    ((scope, digest, expires_at),) = yield [("HMGET", name, "scope", "digest", "expires_at")]
    if scope in SCOPES and re.fullmatch("[0-9a-f]{64}", digest or "") and (expires_at == "" or is_number(expires_at)):
        return []
    advice = "revoke the token and issue a new one"
    return [Finding("record_invalid", name, "its scope, digest or expiry is invalid", advice=advice)]


# Operator controls


def _check_limit(kind: str) -> Check:
    (limit, paused), value = yield [("HMGET", key("kind", kind), "limit", "paused"), ("HGET", "limits", kind)]
    return compare_field("limits", kind, value, "0" if paused else limit or None)


def _check_drained(member: str) -> Check:
    family, colon, name = member.partition(":")
    drainable = colon and family in ("principal", "holder", "project")
    flag_reads = [("HGET", key(family, name), "drained")] if drainable else []
    value, *flags = yield [("HGET", "drained", member), *flag_reads]
    return compare_field("drained", member, value, "1" if any(flags) else None)


def _check_drained_count() -> Check:
    size, stored = yield [("HLEN", "drained"), ("HGET", "profile", "drained")]
    return compare_field("profile", "drained", stored, str(size) if size else None)


def _check_quota_flag(record: str) -> Check:
    """Check the profile's `quotas` flag, without which job creation ignores every quota."""
    quotas, flag = yield [("HMGET", record, "max_jobs", "max_bytes", "payload_max"), ("HGET", "profile", "quotas")]
    return compare_field("profile", "quotas", flag, "1") if any(quotas) else []


def _check_round_robin_entry(index: str, project: str) -> Check:
    """Check that a project's round-robin position is the number of one of its claim events."""
    (number,) = yield [("HGET", index, project)]
    current, entries, checkpoint = yield [
        ("HGET", index, project),
        ("EVENT", "history", number or ""),
        ("HGET", "profile", "checkpoint"),
    ]
    event = parse_event(entries[0]) if entries else None
    is_claim = event and event["event"] == "job.claimed" and event["project"] == project
    if current != number or is_claim or 0 < to_int(number) <= to_int(checkpoint):
        return []
    return compare_field(index, project, number, None)


# The checks for a key, by key family. Each is called with the parts of the key.
_KEY_CHECKS: dict[str, Callable[..., list[Check]]] = {
    "profile": lambda: [_check_drained_count(), _check_quota_flag("profile")],
    "job": lambda job_id: [jobs.check_job(job_id)],
    "payload": lambda job_id: [jobs.check_payload(job_id)],
    "ready": lambda project, kind: [
        jobs.check_parent(key("ready", project, kind), key("kinds", project), kind),
        jobs.check_parent(key("ready", project, kind), key("projects_of", kind), project),
    ],
    "kinds": lambda project: [jobs.check_parent(key("kinds", project), "projects", project)],
    "lane": lambda lane_id: [_check_lane(lane_id)],
    "principal": lambda name: [_check_registered("principal", name), _check_drained(f"principal:{name}")],
    "quorum": lambda name: [_check_registered("quorum", name), _check_participants(name), _check_newest_lane(name)],
    "task": lambda name: [_check_registered("task", name)],
    "token": lambda name: [_check_registered("token", name), _check_token(name)],
    "kind": lambda kind: [_check_limit(kind)],
    "holder": lambda name: [_check_drained(f"holder:{name}")],
    "project": lambda name: [_check_drained(f"project:{name}"), _check_quota_flag(key("project", name))],
}

# The check for an index entry, by key family. Each is called with the key and the member.
_ENTRY_CHECKS: dict[str, Callable[[str, str], Check]] = {
    **dict.fromkeys(("ready", "exhausted", "running", "damaged", "jobs_of"), jobs.check_job_entry),
    **dict.fromkeys(("kinds", "projects_of", "projects"), jobs.check_parent_entry),
    **dict.fromkeys(("principals", "quorums", "tasks", "tokens"), _check_registry_entry),
    "lanes": _check_lane_entry,
    "newest": _check_newest_entry,
    "joined": _check_joined_entry,
    "turns": _check_round_robin_entry,
    "limits": lambda _, kind: _check_limit(kind),
    "drained": lambda _, member: _check_drained(member),
    "backlog": lambda _, field: check_backlog_field(field),
}
