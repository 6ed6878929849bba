"""Write a lost entry anew from what its events tell, and from what indexes and the digest of its creation prove."""

from __future__ import annotations

import itertools
from collections.abc import Generator

from shampoo_queue.admin.doctor.looking import ANOTHER_TYPE, Check, Drift, Look, Shown, Write, as_bytes, is_digest
from shampoo_queue.admin.doctor.names import entry, facts, is_number, key, score
from shampoo_queue.admin.doctor.told import LINKS, MANY, Known, Name, hash_key
from shampoo_queue.operations.replay import Fields, expected_fields, replayed_fields

_TOLD = "written anew from its events"
_LOOKS = 400
_WAYS = 200_000


def check_lost(name: Name, told: Fields, known: Known) -> Check:
    """Find an entry that is gone, or names another newest event than it has; ``told`` is what its events lead to."""
    family, entity_id = name
    (shown,) = yield [("HGETALL", hash_key(name))]
    if shown == ANOTHER_TYPE:
        return []
    stored = facts(shown)
    if stored.get("last_event") == told["last_event"]:
        return []
    if is_number(stored.get("last_event")):
        looks: list[Look] = [("HGETALL", hash_key(name)), ("EVENT", key("history"), stored["last_event"])]
        shown, event = yield looks
        stored = facts(shown)
        newer = int(stored.get("last_event") or 0) > int(told["last_event"])
        if isinstance(event, list) and event and event[0][1][3] == entity_id and newer:
            return []  # it has moved on
    if stored.get("seq" if family in ("job", "lane") else "created_at"):
        return [_back_on_its_events(name, told, stored)]
    untold: dict[str, str] = {}
    beyond = ""
    if family == "job":
        untold, beyond = yield from _untold_of_job(entity_id, told, known)
    elif family == "lane":
        untold, beyond = yield from _untold_of_lane(entity_id, told, known)
    elif family == "token":
        beyond = f"its scope, digest and end are told by nothing: shampoo token revoke {entity_id}, and issue another"
    if family == "job" and not untold.get("kind"):
        return [Drift("entry_lost", hash_key(name), "is gone, its events are there", beyond=beyond)]
    fields = expected_fields(family, told) | untold
    write: Write = ("HSET", hash_key(name), *(part for field in fields.items() for part in field))
    return [Drift("entry_lost", hash_key(name), "is gone, its events are there", _TOLD, beyond, writes=(write,))]


def _back_on_its_events(name: Name, told: Fields, stored: dict[str, str]) -> Drift:
    due = expected_fields(name[0], told)
    gone = [
        field for field in stored if field not in due and (field in replayed_fields(name[0]) or field.startswith(MANY))
    ]
    writes: list[Write] = [("HSET", hash_key(name), *(part for field in due.items() for part in field))]
    writes += [("HDEL", hash_key(name), *gone)] if gone else []
    last = stored.get("last_event", "")[:20]
    says = f"names {last or 'no event'} as its newest event, not {told['last_event']}"
    return Drift("off_its_events", hash_key(name), says, "set to what its events tell", writes=tuple(writes))


# What no event tells --------------------------------------------------------------------------------------------

# The fields found, and what an operator can do about those that were not.
Untold = Generator[list[Look], list[Shown], tuple[dict[str, str], str]]


def _untold_of_job(job_id: str, told: Fields, known: Known) -> Untold:
    """Find a job's kind, lane, payload's length and deadline: in the indexes that still name it, and by its digest."""
    lost = "nothing names its kind any more: create the job again from where its payload is kept"
    kinds = known.kinds[:_LOOKS]
    member = entry(told["first"], job_id)
    looks: list[Look] = [
        ("HGETALL", key("job", job_id)),
        ("GET", key("payload", job_id)),
        ("ZSCORE", key("exhausted"), job_id),
    ]
    looks += [("ZSCORE", key("ready", told.get("project", ""), kind), member) for kind in kinds]
    looks += [("ZSCORE", key("running", kind), job_id) for kind in kinds]
    shown = yield looks
    shown = [None if value == ANOTHER_TYPE else value for value in shown]
    payload, exhausted = shown[1] or "", score(shown[2])
    ready = dict(zip(kinds, map(score, shown[3:]), strict=False))
    running = dict(zip(kinds, map(score, shown[3 + len(kinds) :]), strict=True))
    pair = known.find(job_id, payload, told.get("digest", ""))
    beyond = ""
    if pair is None:
        named = [kind for kind in kinds if ready[kind] is not None or running[kind] is not None]
        if not named:
            return {}, lost
        pair = (named[0], "")
        beyond = f"its payload or lane is lost, which no event tells: create it again, and shampoo job cancel {job_id}"
    kind, lane_id = pair
    untold = {"kind": kind} | ({"lane_id": lane_id} if lane_id else {})
    if payload:
        untold["bytes"] = str(len(as_bytes(payload)))
    at = next((found for found in (running[kind], ready[kind], exhausted) if found is not None), None)
    since = float(told["changed_at"]) if is_number(told.get("changed_at")) else 0.0
    if told["state"] == "claimed":
        untold["lease_until"] = f"{since if at is None else at:.0f}"
    elif told["state"] == "queued" and at is not None and at > since:
        untold["due_at"] = f"{at:.0f}"
    return untold, beyond


def _untold_of_lane(lane_id: str, told: Fields, known: Known) -> Untold:
    """Find a lane's quorum in the indexes that still name it, and its links by its digest where these are few."""
    quorums, state = known.quorums[:_LOOKS], told.get("state", "")
    looks: list[Look] = [("HGETALL", key("lane", lane_id))]
    looks += [("ZSCORE", key("lanes", state, "quorum", quorum), lane_id) for quorum in quorums]
    shown = yield looks
    named: list[str] = [quorum for quorum, at in zip(quorums, shown[1:], strict=True) if at not in (None, ANOTHER_TYPE)]
    ways = itertools.product(named or quorums, ("", *known.principals), ("", *known.tasks), ("", *known.lanes))
    for links in itertools.islice(ways, _WAYS):
        if is_digest(told.get("digest"), lane_id, *links, "", "", "", ""):
            return {field: value for field, value in zip(LINKS, links, strict=False) if value}, ""
    beyond = "its other links are told by nothing: set them by hand, from whoever made the lane"
    return ({"quorum_id": named[0]} if named else {}), beyond
