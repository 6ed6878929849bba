"""Hold entries against what their events tell, and say what a lost or edited entry must be again."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from shampoo_queue.admin.doctor.entities import kept_facts
from shampoo_queue.admin.doctor.jobs import ATTEMPTS, FIELDS, places
from shampoo_queue.admin.doctor.looking import ANOTHER_TYPE, Check, Drift, Look, Write, as_bytes, is_digest, look_at
from shampoo_queue.admin.doctor.names import facts as hash_facts
from shampoo_queue.admin.doctor.names import is_number, key
from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.replay import (
    Fields,
    StoredEvent,
    compare,
    contradictions,
    family_of,
    fold,
    read_entry,
    replayed_fields,
)
from shampoo_queue.storage.commands import Operation, ScriptCall

# The fields that no event tells, beside those that events tell.
UNTOLD = {
    "job": ("kind", "lane_id", "bytes", "lease_until", "due_at", "result_ref"),
    "lane": (
        *("quorum_id", "assignee", "task_id", "depends_on", "repo", "branch", "base_ref", "worktree", "result_commit"),
    ),
    "token": ("scope", "digest", "expires_at"),
    "profile": (
        *("seq", "head", "history_bytes", "ended", "ended_bytes", "schema", "drained", "quotas", "pruned"),
        *("checkpoint", "checkpoint_link"),
    ),
}
MANY = ("grant:", "participant:")
LINKS = ("quorum_id", "assignee", "task_id", "depends_on", "repo", "branch", "base_ref", "worktree")

Name = tuple[str, str]  # an entity's family and id


def hash_key(name: Name) -> str:
    return key("profile") if name[0] == "profile" else key(*name)


def read_chains(operator: Operator, heads: Iterable[str]) -> Operation[dict[Name, dict[int, StoredEvent]]]:
    """Walk back from events to the first ones, or to where the history was trimmed; give them by entity and number."""
    caller, found = (operator.operator, "", "", "", "", ""), defaultdict[Name, dict[int, StoredEvent]](dict)
    left = [head for head in heads if is_number(head)]
    while left:
        entries, more = yield ScriptCall("history_read", (*caller, "-", "", "250", "1", *left[:500]))
        for event in map(read_entry, entries):
            if "event" in event and "entity_id" in event:
                found[family_of(event), event["entity_id"]][int(event["number"])] = event
        left = [head.decode() for head in more] + left[500:]
    return found


def fold_chain(events: dict[int, StoredEvent], last: str, kept: Fields) -> Fields | None:
    """Fold an entity's events up to the one numbered ``last`` onto what the checkpoint keeps of it.

    None when an event between is not there, or what is there is not to be folded.
    """
    number, chain = last, list[StoredEvent]()
    while is_number(number) and int(number) in events and number != kept.get("last_event"):
        chain.append(events[int(number)])
        number = chain[-1].get("prev", "")
    told: Fields | None = dict(kept) if kept and number == kept.get("last_event") else None
    if not chain or (told is None and number):
        return told
    return fold_all(told, reversed(chain))


def fold_all(told: Fields | None, events: Iterable[StoredEvent]) -> Fields | None:
    """Fold events onto facts; None as soon as one cannot follow, for then history is no witness."""
    for event in events:
        if contradictions(told, event):
            return None
        told = fold(told, event)
    return told


@dataclass(frozen=True, slots=True)
class Told:
    """What one hash says of itself, and what history tells of it by the newest event that it names: None when its
    events do not lead there. ``kept`` says that the checkpoint alone tells it."""

    last: str
    size: int
    kind: str
    facts: Fields | None
    kept: bool = False


def told_of(operator: Operator, names: Sequence[Name], altered: set[int]) -> Operation[dict[Name, Told]]:
    """Give what history tells of each entity whose hash is there; an altered event is no witness."""
    looks: list[Look] = [("HMGET", hash_key(name), "last_event", "bytes", "kind") for name in names]
    shown = yield from look_at(operator, looks)
    heads = {
        name: head for name, head in zip(names, shown, strict=True) if head != ANOTHER_TYPE and head[0] is not None
    }
    chains = yield from read_chains(operator, [head[0] for head in heads.values()])
    # After the events: what was trimmed in between is kept by now.
    kept = yield from look_at(operator, [("HMGET", key("checkpoint"), ":".join(name)) for name in heads])
    found = {}
    for (name, (last, size, kind)), keeps in zip(heads.items(), kept, strict=True):
        chain = chains[name]
        facts = None if altered & chain.keys() else fold_chain(chain, last, kept_facts(keeps))
        alone = facts is not None and kept_facts(keeps).get("last_event") == last
        found[name] = Told(last, int(size) if is_number(size) else 0, kind or "", facts, alone)
    return found


# Checks -------------------------------------------------------------------------------------------------------


def check_told(name: Name, told: Fields) -> Check:
    """Hold the told fields of one hash against its history, as of the newest event that the hash itself names."""
    (shown,) = yield [("HGETALL", hash_key(name))]
    stored = hash_facts(shown)
    if stored.get("last_event") != told["last_event"]:
        return []  # it has moved on
    drifts = _differing(name, told, stored)
    known = (*replayed_fields(name[0]), *UNTOLD.get(name[0], ()))
    strange = sorted(field for field in stored if field not in known and not field.startswith(MANY))
    if strange:
        writes = (("HDEL", hash_key(name), *strange[:100]),)
        says = f"has fields of no meaning: {', '.join(strange)[:100]}"
        drifts.append(Drift("stray_field", hash_key(name), says, "taken out", writes=writes))
    return drifts


def _differing(name: Name, told: Fields, stored: dict[str, str]) -> list[Drift]:
    differing = compare(name[0], told, stored)
    if not differing:
        return []
    shown = ", ".join(f"{field} is {has[:40]!r}, not {due[:40]!r}" for field, has, due in differing[:4])
    more = f", and {len(differing) - 4} more" if len(differing) > 4 else ""
    gone = [field for field, _, due in differing if not due]
    due = [part for field, _, due in differing if due for part in (field, due)]
    writes: list[Write] = [("HSET", hash_key(name), *due)] if due else []
    writes += [("HDEL", hash_key(name), *gone)] if gone else []
    says, mend = f"differs from its events: {shown}{more}", "set to what its events tell"
    return [Drift("differs_from_history", hash_key(name), says, mend, writes=tuple(writes))]


def check_kept(job_id: str, told: Fields) -> Check:
    """Hold a job against what the checkpoint alone tells of it: where they differ in where it stands, one of them was
    edited, and the indexes tell which."""
    name = ("job", job_id)
    (shown,) = yield [("HGETALL", hash_key(name))]
    stored = hash_facts(shown)
    member = ":".join(name)
    looks: list[Look] = [("HGETALL", hash_key(name)), ("HMGET", key("checkpoint"), member)]
    shown, kept, *stands = yield [*looks, *places(job_id, {field: stored.get(field) for field in FIELDS})]
    if shown == ANOTHER_TYPE or kept == ANOTHER_TYPE or hash_facts(shown) != stored:
        return []
    if stored.get("last_event") != told["last_event"] or kept_facts(kept) != told:
        return []  # it has moved on
    drifts = _differing(name, told, stored)
    stands = [at not in (None, ANOTHER_TYPE) for at in stands]
    if not drifts or stands != _due(stored) or stands == _due(told):
        return []  # what remains is `check_told`'s
    says = f"{member} differs from the job, with which the indexes agree: {drifts[0].says}"[:400]
    beyond = "the job goes on as it stands: hold the entry against a backup or an export, and set it by hand"
    return [Drift("checkpoint_altered", key("checkpoint"), says, beyond=beyond)]


def _due(facts: dict[str, str]) -> list[bool]:
    """Tell whether a job must stand in ready, in exhausted, and in running."""
    state, attempts = facts.get("state"), facts.get("attempts")
    last = is_number(attempts) and int(attempts or 0) >= ATTEMPTS
    is_open = state in ("queued", "claimed")
    return [is_open and not last, is_open and last, state == "claimed"]


def check_lane_links(lane_id: str, told: Fields) -> Check:
    """Hold a lane's links, which no event tells, against the digest that its first event carries."""
    name = key("lane", lane_id)
    (shown,) = yield [("HMGET", name, *LINKS)]
    if shown == ANOTHER_TYPE or all(value is None for value in shown):
        return []
    if is_digest(told.get("digest"), lane_id, *(value or "" for value in shown)):
        return []
    beyond = "no event tells the links themselves: set them by hand until they fit, from whoever made the lane"
    return [Drift("links_altered", name, "its links are not those it was created with", beyond=beyond)]


@dataclass(frozen=True, slots=True)
class Known:
    """What an entry may have been linked to; the digest of its creation proves which it was."""

    kinds: tuple[str, ...] = ()
    lanes: tuple[str, ...] = ()
    quorums: tuple[str, ...] = ()
    principals: tuple[str, ...] = ()
    tasks: tuple[str, ...] = ()

    def find(self, job_id: str, payload: str, digest: str) -> tuple[str, str] | None:
        """Give the kind and the lane that a digest was reckoned over; None when neither is known."""
        pairs = itertools.product(self.kinds, ("", *self.lanes))
        return next((pair for pair in pairs if is_digest(digest, job_id, *pair, payload)), None)


def check_content(job_id: str, told: Fields, known: Known, counted: bool) -> Check:
    """Hold a job's kind, lane and payload against the digest of its creation, and its `bytes` against its payload.

    ``counted`` says that the profile's jobs have `bytes`.
    """
    name = key("job", job_id)
    fields, payload = yield [
        ("HMGET", name, "kind", "lane_id", "bytes", "state", "last_event"),
        ("GET", key("payload", job_id)),
    ]
    if ANOTHER_TYPE in (fields, payload) or fields[3] is None:
        return []
    kind, lane_id, bytes_, _, _ = (value or "" for value in fields)
    payload = payload or ""
    proper = known.find(job_id, payload, told.get("digest", ""))
    if not told.get("digest") or is_digest(told["digest"], job_id, kind, lane_id, payload):
        proper = (kind, lane_id)
    if proper is None:
        return [_content_lost(job_id, bytes_, payload)]
    drifts = []
    if proper != (kind, lane_id):
        writes: list[Write] = [("HSET", name, "kind", proper[0])]
        writes.append(("HSET", name, "lane_id", proper[1]) if proper[1] else ("HDEL", name, "lane_id"))
        says, mend = "is not of the kind or lane it was created with", "set to what the digest of its creation proves"
        drifts.append(Drift("kind_or_lane_altered", name, says, mend, writes=tuple(writes)))
    size = len(as_bytes(payload))
    if counted and bytes_ != (str(size) if size else ""):
        write: Write = ("HSET", name, "bytes", str(size)) if size else ("HDEL", name, "bytes")
        says = f"says {bytes_[:20] or 0} bytes, its payload has {size}"
        drifts.append(Drift("bytes_differ", name, says, "bytes set to the payload's length", writes=(write,)))
    return drifts


def _content_lost(job_id: str, bytes_: str, payload: str) -> Drift:
    """Name a job of which payload, kind or lane is no more what it was created with, and nothing tells that."""
    beyond = f"no event tells it: create the job again, and shampoo job cancel {job_id}"
    name = key("payload", job_id)
    if is_number(bytes_) and int(bytes_) != len(as_bytes(payload)):
        return Drift("payload_altered", name, f"has {len(as_bytes(payload))} bytes, not {bytes_}", beyond=beyond)
    says = "payload, kind or lane is not what it was created with"
    return Drift("payload_altered", name, says, beyond=beyond)
