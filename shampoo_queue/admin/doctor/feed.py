"""Walk the feed once: is it whole, which entries are lost or off their events, and what does it tell of the whole."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from shampoo_queue.admin.doctor.entities import kept_facts
from shampoo_queue.admin.doctor.head import KEEP, where_it_begins
from shampoo_queue.admin.doctor.holding import STILL
from shampoo_queue.admin.doctor.looking import ANOTHER_TYPE, Check, Drift, Look, look_at
from shampoo_queue.admin.doctor.names import is_link, is_number, key
from shampoo_queue.admin.doctor.told import Name, fold_all, hash_key
from shampoo_queue.contract import EVENT_FIELDS
from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.replay import MAX_RUN_EVENTS, Chain, Fields, StoredEvent, family_of, link_of, read_entry
from shampoo_queue.storage.commands import Operation, ScriptCall
from shampoo_queue.storage.keys import SCHEMA

PAGE = 300
MOST_LOST = 10_000
RECENT = MAX_RUN_EVENTS + 20
ENDS = ("job.completed", "job.failed")

# What one walk remembers, as a plain dict: see `begin`.
Walk = dict[str, Any]


def begin(operator: Operator) -> Operation[Walk]:
    """Begin a walk where the history begins."""
    name = key("profile")
    fields = ("seq", "head", "checkpoint", "checkpoint_link", "history_bytes")
    shown, still, edges = yield from look_at(operator, [("HMGET", name, *fields), STILL, ("EDGES", key("history"))])
    seq, head, checkpoint, link, history_bytes = [None] * 5 if shown == ANOTHER_TYPE else shown
    trimmed, proven = where_it_begins(checkpoint, link, None if edges == ANOTHER_TYPE else edges)
    return {
        "after": trimmed,
        "link": link or "",
        "strict": bool(link),
        "in_runs": False,
        "recent": [],
        "bytes": 0,
        "until": int(seq or 0) if is_number(seq) else 0,
        "head": head if is_link(head) else "",
        "checkpoint": trimmed,
        "history_bytes": history_bytes,
        "still": [None] * 3 if still == ANOTHER_TYPE else still,
        "proven": proven,
        "altered": [],
        "lost": {},
        "turns": {},
    }


def read_feed(operator: Operator, after: int) -> Operation[list[Any]]:
    """Read the next raw events of the feed."""
    caller = (operator.operator, "", "", "", "", "")
    page: list[Any] = yield ScriptCall("history_read", (*caller, "", str(after) if after else "", str(PAGE), ""))
    return page


def walk_page(operator: Operator, walk: Walk) -> Operation[tuple[list[Drift], int]]:
    """Walk one page; give what is wrong with it and how many events it had, none at the end."""
    entries = _whole_runs((yield from read_feed(operator, walk["after"])))
    drifts: list[Drift] = []
    newest: dict[Name, StoredEvent] = {}
    chain = Chain(walk["link"])
    for entry in entries:
        event = read_entry(entry)
        drifts += _whole(walk, chain, entry, event)
        if "event" in event and "entity_id" in event:
            newest[family_of(event), event["entity_id"]] = event
            if event["event"] == "job.claimed" and event.get("project") is not None:
                walk["turns"][event["project"]] = event["number"]
    drifts += yield from _find_lost(operator, walk, newest)
    return drifts, len(entries)


def _whole_runs(entries: list[Any]) -> list[Any]:
    """Leave the last run of a full page to the next page, for this one may have only a part of it."""
    begins = [n for n, (_, fields) in enumerate(entries) if fields[-2:] != [b"link", b""]]
    return entries[: begins[-1]] if len(entries) == PAGE and begins and begins[-1] else entries


def _whole(walk: Walk, chain: Chain, entry: Any, event: StoredEvent) -> list[Drift]:
    """Hold one event against what stands before it."""
    number, before = int(event["number"]), walk["after"]
    walk["after"] = number
    values = entry[1][1::2][: len(EVENT_FIELDS) - 1]
    if number <= walk["until"]:
        walk["bytes"] += weight(values)
    found: list[Drift] = []
    if number != before + 1:
        says = f"has no events from {before + 1} to {number - 1}"
        found.append(Drift("events_missing", key("history"), says, beyond=KEEP))
    link = event.get("link")
    altered = _altered(walk, chain, event, values, follows=number == before + 1)
    if link is not None:
        walk["recent"] = [*walk["recent"], [number, walk["link"]]][-RECENT:]
        walk["link"] = chain.head
    if number == walk["until"] and chain.others and walk["head"] not in ("", chain.head):
        altered += _others(chain, number)
    walk["in_runs"] = walk["in_runs"] or link == ""
    if event.get("event") == "profile.migrated" or (link and not before):
        walk["strict"] = True  # from here on every event has a link
    for one in altered:
        walk["altered"] = [*walk["altered"], one][:MOST_LOST]
        found.append(Drift("event_altered", key("history"), f"event {one} is not what was written", beyond=KEEP))
    return found


def _altered(walk: Walk, chain: Chain, event: StoredEvent, values: list[bytes], *, follows: bool) -> list[int]:
    """Follow the chain to an event; give the events that turn out to be altered.

    Where its link is over an earlier head, those between stand beside the chain: they were put there, and it is sound.
    """
    number, link = int(event["number"]), event.get("link")
    proper = tuple(event)[:-1] == (EVENT_FIELDS[:-1] if link is None else EVENT_FIELDS)
    if link is None:
        return [number] if walk["strict"] or not proper else []
    if not proper:
        chain.begin(link or None)
        return [number]
    if not follows:
        chain.begin(None)
    run = _others(chain, number - 1)
    if chain.follow(number, link, values):
        return []
    recent = walk["recent"] if link else []
    for n in range(len(recent) - 1, -1, -1):
        if recent[n][1] is not None and link_of(recent[n][1], number, values) == link:
            return [beside for beside, _ in recent[n:] if beside not in walk["altered"]]
    return [*run, number] if link else [number]


def _others(chain: Chain, last: int) -> list[int]:
    """Give the events without a link in the run that ends with an event: only what follows vouches for them."""
    return list(range(last - chain.others + 1, last + 1))


def weight(values: Iterable[bytes]) -> int:
    """Give how many bytes an event counts, as `record` reckons them: its values as netstrings."""
    return sum(len(str(len(value))) + len(value) + 2 for value in values)


def _find_lost(operator: Operator, walk: Walk, newest: dict[Name, StoredEvent]) -> Operation[list[Drift]]:
    """Remember which entities of a page are gone, or name an older event as their newest."""
    names = list(newest)
    looks: list[Look] = [("HMGET", hash_key(name), "last_event") for name in names]
    shown = yield from look_at(operator, [("HMGET", key("profile"), "pruned"), *looks])
    pruned = int(shown[0][0]) if isinstance(shown[0], list) and is_number(shown[0][0]) else 0
    lost = walk["lost"]
    for name, head in zip(names, shown[1:], strict=True):
        event, member = newest[name], ":".join(name)
        number, last = int(event["number"]), "" if head == ANOTHER_TYPE else head[0]
        if is_number(last) and int(last) >= number:
            lost.pop(member, None)
        elif head != ANOTHER_TYPE and last is None and event["event"] in ENDS and number <= pruned:
            lost.pop(member, None)  # it was kept no longer
        elif len(lost) < MOST_LOST:
            lost[member] = ""
    return []


# The entries that are lost, once more from the start ------------------------------------------------------------


def begin_again(operator: Operator, walk: Walk) -> Operation[Walk]:
    """Begin to fold the events of what is lost, from what the checkpoint keeps of it."""
    told: dict[str, Fields | None] = {}
    members = list(walk["lost"])
    for n in range(0, len(members), 200):
        some = members[n : n + 200]
        kept = yield from look_at(operator, [("HMGET", key("checkpoint"), member) for member in some])
        told |= {member: kept_facts(shown) for member, shown in zip(some, kept, strict=True)}
    return {"after": walk["checkpoint"], "told": told, "until": walk["after"]}


def fold_page(operator: Operator, again: Walk, altered: set[int]) -> Operation[bool]:
    """Fold one page of events onto what is lost; tell whether there is more."""
    entries = yield from read_feed(operator, again["after"])
    told = again["told"]
    for event in map(read_entry, entries):
        again["after"] = int(event["number"])
        member = f"{event.get('event', '').partition('.')[0]}:{event.get('entity_id', '')}"
        if member not in told or told[member] is None:
            continue
        if told[member].get("last_event") and int(told[member]["last_event"]) >= again["after"]:
            continue
        sound = again["after"] not in altered
        told[member] = fold_all(told[member] or None, [event]) if sound else None
    return len(entries) == PAGE


# What the walk told of the whole ----------------------------------------------------------------------------------


def check_turn(project: str, number: str) -> Check:
    """Hold when a project was last served against the newest claim of it that the feed tells."""
    (has,) = yield [("HMGET", key("turns"), project)]
    if has == ANOTHER_TYPE or (is_number(has[0]) and int(has[0]) >= int(number)):
        return []
    says = f"{project!r} was served last by event {number}, it says {has[0]}"
    writes = (("HSET", key("turns"), project, number),)
    return [Drift("turn_differs", key("turns"), says, "set to that event", writes=writes)]


def check_schema(linked: bool, in_runs: bool) -> Check:
    """Find a profile whose events all have links, or are in runs, and that does not say so by its schema."""
    looks: list[Look] = [("HMGET", key("profile"), "schema", "checkpoint"), ("EDGES", key("history"))]
    shown, edges = yield looks
    due = SCHEMA
    if ANOTHER_TYPE in (shown, edges) or due == 1 or not edges[1]:
        return []
    if is_number(shown[0]) and int(shown[0]) >= due:
        return []
    writes = (("HSET", key("profile"), "schema", str(due)),)
    return [Drift("schema_differs", key("profile"), f"its schema is {shown[0]}", f"set to {due}", writes=writes)]
