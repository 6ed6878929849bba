"""Hold lanes, the registry, and what operators set against their indexes, both ways."""

from __future__ import annotations

import json
import re
from collections.abc import Generator

from shampoo_queue.admin.doctor.looking import ANOTHER_TYPE, Check, Drift, Look, Shown, Write
from shampoo_queue.admin.doctor.names import facts, is_number, key, score
from shampoo_queue.contract import LANE_STATES
from shampoo_queue.contract.tokens import SCOPES
from shampoo_queue.operations.replay import CREATION_EVENTS, FAMILIES

INDEXES = {"principal": "principals", "quorum": "quorums", "task": "tasks", "token": "tokens"}
FAMILY_OF = {index: family for family, index in INDEXES.items()}
HELD = ("principal", "holder", "project")  # whose drain the hash `drained` repeats
_STEPS = 2_000


# Lanes ----------------------------------------------------------------------------------------------------------

_LANE = ("state", "project", "quorum_id", "seq")


def _scopes(state: str, project: str, quorum_id: str) -> list[str]:
    scopes = (("all", ""), ("project", project), ("quorum", quorum_id))
    return [key("lanes", state, scope, name) for scope, name in scopes]


def check_lane(lane_id: str) -> Check:
    """Hold one lane against the indexes of every state in its three scopes."""
    look = ("HMGET", key("lane", lane_id), *_LANE)
    (stored,) = yield [look]
    for _ in range(8):
        if not isinstance(stored, list) or all(value is None for value in stored):
            return []
        indexes = [index for state in LANE_STATES for index in _scopes(state, stored[1] or "", stored[2] or "")]
        shown = yield [look, *(("ZSCORE", index, lane_id) for index in indexes)]
        if ANOTHER_TYPE in shown:
            return []
        if shown[0] == stored:
            return _judge_lane(lane_id, stored, indexes, shown[1:])
        stored = shown[0]
    return []


def _judge_lane(lane_id: str, stored: list[str], indexes: list[str], shown: list[Shown]) -> list[Drift]:
    state, project, quorum_id, seq = stored
    if state not in LANE_STATES or not is_number(seq):
        beyond = "set its state or seq by hand to what its events tell (shampoo history)"
        return [Drift("lane_damaged", key("lane", lane_id), "its state or seq cannot be read", beyond=beyond)]
    proper, drifts = _scopes(state, project or "", quorum_id or ""), []
    for index, has in zip(indexes, map(score, shown), strict=True):
        if index in proper and has != float(seq):
            writes: tuple[Write, ...] = (("ZADD", index, seq, lane_id),)
            drifts.append(Drift("lane_without_index", index, f"{lane_id} is not there", "put back", writes=writes))
        elif index not in proper and has is not None:
            writes = (("ZREM", index, lane_id),)
            drifts.append(Drift("index_without_lane", index, f"{lane_id} is {state}", "taken out", writes=writes))
    return drifts


def check_lanes_entry(parts: list[str], lane_id: str) -> Check:
    """Hold one entry of the index of lanes against the lane."""
    index, (state, scope, name) = key("lanes", *parts), parts
    stands, lane = yield [("ZSCORE", index, lane_id), ("HMGET", key("lane", lane_id), *_LANE)]
    if stands is None or ANOTHER_TYPE in (stands, lane):
        return []
    there = isinstance(lane, list) and any(value is not None for value in lane)
    of = {"all": "", "project": (lane[1] or "") if there else "", "quorum": (lane[2] or "") if there else ""}.get(scope)
    if there and of == name and state in LANE_STATES:
        return []  # whether it stands in the right state is judged from the lane
    writes = (("ZREM", index, lane_id),)
    return [Drift("index_without_lane", index, f"{lane_id[:60]} does not belong there", "taken out", writes=writes)]


# The registry -----------------------------------------------------------------------------------------------------


def check_registered(family: str, name: str) -> Check:
    """Hold one principal, quorum, task or token against the list of them, which has the number of its first event."""
    index, hash_key = key(INDEXES[family]), key(family, name)
    looks: list[Look] = [("HMGET", hash_key, "state", "last_event"), ("ZSCORE", index, name)]
    hash_, at = yield looks
    if ANOTHER_TYPE in (hash_, at) or hash_[1] is None:
        return []
    birth = f"{family}.{CREATION_EVENTS[family]}"
    if is_number(at):
        looks += [("EVENT", key("history"), at), ("HMGET", key("checkpoint"), f"{family}:{name}")]
        hash_, at, event, kept = yield looks
        if kept_facts(kept).get("first") == at or _is_event(event, birth, name) or hash_[1] is None:
            return []
    first = yield from _first(family, name, hash_[1])
    looks = [("HMGET", hash_key, "last_event"), ("ZSCORE", index, name)]
    shown = yield looks
    if shown[0] == ANOTHER_TYPE or shown[0][0] is None or shown[1] != at:
        return []
    says = f"{name} is not where its first event says"
    if not first:
        return [Drift("unlisted", index, says, beyond="its first event is not in the history; ZADD it by hand")]
    return [Drift("unlisted", index, says, "put back", writes=(("ZADD", index, first, name),))]


def _is_event(shown: Shown, event: str, entity_id: str) -> bool:
    return bool(isinstance(shown, list) and shown and shown[0][1][1] == event and shown[0][1][3] == entity_id)


def _first(family: str, name: str, number: Shown) -> Generator[list[Look], list[Shown], str]:
    """Walk an entity's events back to its first; give that one's number, or what the checkpoint keeps of it."""
    for _ in range(_STEPS):
        if not is_number(number):
            return ""
        event, kept = yield [("EVENT", key("history"), number), ("HMGET", key("checkpoint"), f"{family}:{name}")]
        if not isinstance(event, list) or not event or event[0][1][3] != name:
            return kept_facts(kept).get("first", "")
        told = facts(event[0][1])
        if told["event"] == f"{family}.{CREATION_EVENTS[family]}":
            return str(number)
        number = told.get("prev")
    return ""


def kept_facts(shown: Shown) -> dict[str, str]:
    """Read what the checkpoint keeps of one entity; nothing when it keeps none or cannot be read."""
    if not isinstance(shown, list) or not shown or shown[0] is None:
        return {}
    try:
        kept = json.loads(shown[0])
    except ValueError:
        return {}
    return kept if isinstance(kept, dict) and all(isinstance(value, str) for value in kept.values()) else {}


def check_listed(index: str, name: str) -> Check:
    """Find an entry of a list whose principal, quorum, task or token is gone."""
    stands, hash_ = yield [("ZSCORE", key(index), name), ("HMGET", key(FAMILY_OF[index], name), "last_event")]
    if stands is None or ANOTHER_TYPE in (stands, hash_) or hash_[0] is not None:
        return []
    writes = (("ZREM", key(index), name),)
    return [Drift("listed_without_entry", key(index), f"{name[:60]} is not there", "taken out", writes=writes)]


def check_quorum(quorum_id: str) -> Check:
    """Hold a quorum's participants against what each has joined."""
    look = ("HGETALL", key("quorum", quorum_id))
    quorum = facts((yield [look])[0])
    names = sorted(field.removeprefix("participant:") for field in quorum if field.startswith("participant:"))
    drifts: list[Drift] = []
    shown = yield [look, *(("HMGET", key("joined", name), quorum_id) for name in names[:900])]
    quorum = facts(shown[0])
    for name, joined in zip(names, shown[1:], strict=False):
        due = quorum.get("project", "")
        if f"participant:{name}" in quorum and joined not in (ANOTHER_TYPE, [due]):
            index, writes = key("joined", name), (("HSET", key("joined", name), quorum_id, due),)
            says = f"{name} takes part in {quorum_id} and its list does not say so"
            drifts.append(Drift("participant_not_joined", index, says, "put back", writes=writes))
    return drifts


def check_joined(client_id: str, quorum_id: str) -> Check:
    """Hold one quorum that a principal has joined against the quorum's participants."""
    index = key("joined", client_id)
    joined, quorum = yield [
        ("HMGET", index, quorum_id),
        ("HMGET", key("quorum", quorum_id), f"participant:{client_id}", "project"),
    ]
    if ANOTHER_TYPE in (joined, quorum) or joined == [None] or quorum[0] is not None:
        return []  # whether it says the right project is judged from the quorum
    says, writes = f"{client_id} takes no part in {quorum_id[:60]}", (("HDEL", index, quorum_id),)
    return [Drift("joined_without_quorum", index, says, "taken out", writes=writes)]


def check_token(token_id: str) -> Check:
    """Read what no event tells of a token: whether it at least can be what it is."""
    name = key("token", token_id)
    (shown,) = yield [("HMGET", name, "scope", "digest", "expires_at", "last_event")]
    if shown == ANOTHER_TYPE or shown[3] is None:
        return []
    scope, digest, ends, _ = shown
    if scope in SCOPES and re.fullmatch("[0-9a-f]{64}", digest or "") and (ends == "" or is_number(ends)):
        return []
    beyond = f"no event tells them: shampoo token revoke {token_id}, and issue another"
    return [Drift("token_damaged", name, "its scope, digest or end cannot be read", beyond=beyond)]


# What operators set -----------------------------------------------------------------------------------------------


def check_kind(kind: str) -> Check:
    """Hold the limit that claims look at against the kind's own hash, which may be absent."""
    index = key("limits")
    hash_, has = yield [("HMGET", key("kind", kind), "limit", "paused"), ("HMGET", index, kind)]
    if ANOTHER_TYPE in (hash_, has):
        return []
    due = "0" if hash_[1] else hash_[0] or None
    if has == [due]:
        return []
    write: Write = ("HDEL", index, kind) if due is None else ("HSET", index, kind, due)
    says = f"the limit of {kind!r} is {has[0]}, the operators set {due}"
    return [Drift("limit_differs", index, says, "set to what the kind's hash says", writes=(write,))]


def check_held(family: str, name: str) -> Check:
    """Hold one name in `drained` against the principal, holder or project."""
    index, member = key("drained"), f"{family}:{name}"
    hash_, has = yield [("HMGET", key(family, name), "drained"), ("HMGET", index, member)]
    if ANOTHER_TYPE in (hash_, has) or bool(hash_[0]) == (has == ["1"]):
        return []
    write: Write = ("HSET", index, member, "1") if hash_[0] else ("HDEL", index, member)
    says = f"{family} {name} is {'drained' if hash_[0] else 'not drained'}, and it says otherwise"
    return [Drift("drained_differs", index, says, "made to say so", writes=(write,))]


def check_drained_field(member: str) -> Check:
    """Hold one field of `drained` against what it names."""
    family, _, name = member.partition(":")
    if family in HELD:
        return (yield from check_held(family, name))
    (has,) = yield [("HMGET", key("drained"), member)]
    if has in (ANOTHER_TYPE, [None]):
        return []
    writes = (("HDEL", key("drained"), member),)
    return [Drift("drained_differs", key("drained"), f"names {member[:60]!r}", "taken out", writes=writes)]


def check_flags() -> Check:
    """Hold the flag that makes claims look at `drained` against how many there are."""
    name = key("profile")
    many, flags = yield [("HLEN", key("drained")), ("HMGET", name, "drained", "seq")]
    if ANOTHER_TYPE in (many, flags) or flags[0] == (None if many == "0" else many):
        return []
    if flags[1] is None:
        return []
    write: Write = ("HDEL", name, "drained") if many == "0" else ("HSET", name, "drained", many)
    says = f"the profile says {flags[0]} are drained, there are {many}"
    return [Drift("flag_differs", name, says, "drained set to how many there are", writes=(write,))]


def check_quotas(project: str | None) -> Check:
    """Find a limit of jobs, bytes or payloads that creations do not look at, because the profile's flag is missing."""
    name = key("profile")
    limits: Look = ("HMGET", name, "max_jobs", "max_bytes", "payload_max")
    if project is not None:
        limits = ("HMGET", key("project", project), "max_jobs", "max_bytes")
    found, flag = yield [limits, ("HMGET", name, "quotas")]
    if ANOTHER_TYPE in (found, flag) or not any(found) or flag == ["1"]:
        return []
    writes = (("HSET", name, "quotas", "1"),)
    return [Drift("flag_differs", name, "limits are set and creations do not look", "quotas set", writes=writes)]


def check_turn(project: str) -> Check:
    """Hold the number of the event that last served a project against that event."""
    index = key("turns")
    (has,) = yield [("HMGET", index, project)]
    if has in (ANOTHER_TYPE, [None]):
        return []
    number = has[0] if is_number(has[0]) else "0"
    again, event, profile = yield [
        ("HMGET", index, project),
        ("EVENT", key("history"), number),
        ("HMGET", key("profile"), "checkpoint"),
    ]
    if again != has or ANOTHER_TYPE in (event, profile):
        return []
    trimmed = is_number(profile[0]) and is_number(has[0]) and 0 < int(has[0]) <= int(profile[0])
    if trimmed or (event and event[0][1][1] == "job.claimed" and event[0][1][5] == project):
        return []
    says = f"{project!r} was not served by event {str(has[0])[:20]}"
    return [Drift("turn_differs", index, says, "taken out", writes=(("HDEL", index, project),))]


# The checkpoint -----------------------------------------------------------------------------------------------------


def check_carried(member: str) -> Check:
    """Hold what the checkpoint keeps of one entity against the list of the numbers it was trimmed at."""
    hash_, index = key("checkpoint"), key("carried")
    shown = yield [("HMGET", hash_, member), ("ZSCORE", index, member), ("HMGET", key("profile"), "checkpoint")]
    if ANOTHER_TYPE in shown or (shown[0] == [None] and shown[1] is None):
        return []
    if member.partition(":")[0] not in FAMILIES:
        writes: tuple[Write, ...] = (("HDEL", hash_, member), ("ZREM", index, member))
        return [Drift("checkpoint_with_stranger", hash_, f"keeps {member[:60]!r}", "taken out", writes=writes)]
    kept, at = kept_facts(shown[0]), score(shown[1])
    number = kept.get("last_event", "")
    if not is_number(number):
        beyond = "what the trimmed history told of it is lost: restore the checkpoint from a backup or an archive"
        return [Drift("checkpoint_lost", hash_, f"cannot be read for {member[:80]!r}", beyond=beyond)]
    if at == float(number):
        return []
    writes = (("ZADD", index, number, member),)
    return [Drift("carried_differs", index, f"{member} stands at {at}, not {number}", "put back", writes=writes)]
