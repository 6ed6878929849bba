"""Hold what the profile's hash says of the whole feed against the feed: its newest event, its first, what is gone."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from shampoo_queue.admin.doctor.entities import kept_facts
from shampoo_queue.admin.doctor.looking import (
    ANOTHER_TYPE,
    Check,
    Drift,
    Look,
    Shown,
    Write,
    as_bytes,
    look_at,
    readable,
)
from shampoo_queue.admin.doctor.names import is_link, is_number, key
from shampoo_queue.contract import EVENT_FIELDS
from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.replay import StoredEvent, head_at, link_of, read_entry
from shampoo_queue.storage import keys
from shampoo_queue.storage.commands import Command, Operation

KEEP = "keep the history and a backup or an export beside it; no entry is judged by it"
_TOGETHER = 1_000


# The newest event -------------------------------------------------------------------------------------------------


def find_last(operator: Operator, profile: str) -> Operation[str]:
    """Find the number of the newest event of the profile itself, where its hash does not tell and mends must go on from
    it; '' where it tells, or there is none. Walks the whole feed back at worst."""
    (shown,) = yield from look_at(operator, [("HMGET", key("profile"), "last_event", "seq")])
    if shown == ANOTHER_TYPE or is_number(shown[0]):
        return ""
    event = yield from _newest(profile, lambda event: event.get("event", "").startswith("profile."))
    if event is not None:
        return event["number"]
    (kept,) = yield from look_at(operator, [("HMGET", key("checkpoint"), f"profile:{profile}")])
    return kept_facts(kept).get("last_event", "")


def _newest(profile: str, wanted: Callable[[StoredEvent], bool]) -> Operation[StoredEvent | None]:
    """Walk the feed back to the first event that is wanted."""
    before, history = "+", keys.build_key(profile, "history")
    while True:
        entries = yield Command(("XREVRANGE", history, before, "-", "COUNT", str(_TOGETHER)))
        event = next((event for event in map(read_entry, entries) if wanted(event)), None)
        if event is not None or len(entries) < _TOGETHER:
            return event
        before = f"({readable(entries[-1][0])}"


def check_profile(last_event: str) -> Check:
    """Hold the number of the newest event and the head of the chain against the feed.

    ``last_event`` is the number of the newest event of the profile itself, where its hash does not tell it.
    """
    name, history = key("profile"), key("history")
    looks: list[Look] = [("HMGET", name, "seq", "head", "schema"), ("RUN", history, "+")]
    shown, newest = yield looks
    if ANOTHER_TYPE in (shown, newest):
        return []
    if is_number(shown[0]):
        shown, newest, at_seq = yield [*looks, ("RUN", history, shown[0])]
    else:
        at_seq = []
    seq, head, _ = shown
    if not newest:
        if seq is None or seq == "0":
            return []
        says = f"is gone, {seq} events were written"
        return [Drift("history_lost", history, says, beyond="restore it from a backup; the queue goes on without")]
    number, link = newest[0][0].partition("-")[0], _head_at(newest)
    if is_number(seq) and int(seq) > int(number) and head != link:
        says = f"ends at event {number}, {seq} were written"
        return [Drift("events_missing", history, says, beyond=KEEP)]
    drifts = []
    # Where head still is that of the event at seq, what stands beyond it was put there by hand: it is not believed.
    beside = seq != number and _stands(at_seq, seq) and bool(head) and _head_at(at_seq) == head != link
    if last_event:
        writes = (("HSET", name, "last_event", last_event),)
        says = f"does not name event {last_event}, the newest of its own"
        drifts.append(Drift("off_its_events", name, says, "last_event set", writes=writes))
    if seq != number:
        writes = (("HSET", name, "seq", number),)
        says = f"its seq is {seq}, the newest event {number}"
        says += "; no move has written what is beyond it" if beside else ""
        says += "; until it is set no move can be written" if is_number(seq) and int(seq) < int(number) else ""
        drifts.append(Drift("seq_differs", name, says, "seq set", writes=writes))
    if link and head != link and not beside:
        says = "its head is not that of the newest event"
        if newest[0][1][-1] or not is_link(head) or seq != number:
            writes = (("HSET", name, "head", link),)
            drifts.append(Drift("head_differs", name, says, "head set", writes=writes))
        else:  # only the head vouches for the newest run: which of the two was altered, nothing tells
            drifts.append(Drift("head_differs", name, f"{says}, or one of its run was altered", beyond=KEEP))
    return drifts


def _stands(run: Shown, seq: Shown) -> bool:
    return bool(run) and run[0][0] == f"{seq}-0"


def _head_at(run: Shown) -> str:
    """Give the head at the newest of the events of a look, newest first; '' where they do not tell it."""
    return head_at([(entry[0], [as_bytes(part) for part in entry[1]]) for entry in run]) or ""


# The first event --------------------------------------------------------------------------------------------------


def where_it_begins(checkpoint: Shown, link: Shown, edges: Shown) -> tuple[int, bool]:
    """Give the number of the newest trimmed event, and whether what the profile says of it holds.

    ``edges`` are the first and the newest event that stand. The first one's link is reckoned over `checkpoint_link`, so
    that proves which event was trimmed last, whatever `checkpoint` says.
    """
    said = int(checkpoint) if is_number(checkpoint) else 0
    readable_ = checkpoint is None or is_number(checkpoint)
    if not edges or not edges[0]:
        return said, readable_
    first = int(edges[0][0][0].partition("-")[0])
    if said == first - 1 and readable_:
        return said, True
    if _proves(link, edges[0][0]):
        return first - 1, False
    # Events after it may be missing; none before it can be there.
    return (said, True) if readable_ and said < first - 1 else (first - 1, False)


def check_checkpoint() -> Check:
    """Hold the number of the newest trimmed event against the first event that stands."""
    name = key("profile")
    shown, edges = yield [("HMGET", name, "checkpoint", "checkpoint_link"), ("EDGES", key("history"))]
    if ANOTHER_TYPE in (shown, edges):
        return []
    checkpoint, link = shown
    due, holds = where_it_begins(checkpoint, link, edges)
    if holds:
        return []
    says = f"its checkpoint is {str(checkpoint)[:20]!r}, the feed begins at event {due + 1}"
    write: Write = ("HSET", name, "checkpoint", str(due)) if due else ("HDEL", name, "checkpoint")
    if edges[0] and _proves(link, edges[0][0]):
        return [Drift("checkpoint_differs", name, says, "set to what checkpoint_link proves", writes=(write,))]
    beyond = "checkpoint_link does not prove it: set both by hand, from a backup or from what shampoo prune archived"
    return [Drift("checkpoint_differs", name, says, beyond=beyond)]


def _proves(link: Shown, first: Any) -> bool:
    values = [as_bytes(value) for value in first[1][1::2]]
    number = first[0].partition("-")[0]
    return len(values) == len(EVENT_FIELDS) and link_of(link or "", number, values[:-1]) == values[-1].decode(
        "utf-8", "replace"
    )


# What is gone -----------------------------------------------------------------------------------------------------


def find_pruned(operator: Operator, profile: str) -> Operation[str]:
    """Find up to where jobs were pruned, as the newest event tells that says so, where the profile's hash says what
    cannot be; '' where it does not. Walks the whole feed back at worst."""
    (shown,) = yield from look_at(operator, [("HMGET", key("profile"), "pruned", "seq")])
    if shown == ANOTHER_TYPE or not _cannot_be(*shown):
        return ""
    event = yield from _newest(profile, _tells_of_jobs)
    return "0" if event is None else event["to"]


def _tells_of_jobs(event: StoredEvent) -> bool:
    reason = event.get("reason", "")
    told = event.get("event") == "profile.pruned" and is_number(event.get("to"))
    return told and reason.startswith("jobs ") and not reason.startswith("jobs 0,")


def _cannot_be(pruned: Shown, seq: Shown) -> bool:
    return pruned is not None and (not is_number(pruned) or (is_number(seq) and int(pruned) > int(seq)))


def check_pruned(told: str) -> Check:
    """Find a number up to which jobs are said to be gone that cannot be; ``told`` is what events tell of it."""
    name = key("profile")
    (shown,) = yield [("HMGET", name, "pruned", "seq")]
    if shown == ANOTHER_TYPE or not told or not _cannot_be(*shown):
        return []
    writes = (("HSET", name, "pruned", told),)
    says = f"says that jobs up to event {str(shown[0])[:20]!r} are gone, of {shown[1]} events"
    return [Drift("pruned_differs", name, says, f"pruned set to {told}, as its events tell", writes=writes)]
