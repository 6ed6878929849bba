"""Fold events, oldest first, into what each entity must now be; pure, and the only place that knows what events mean.

It also knows how events are chained: `Chain`.

What history tells of an entity is its *facts*: a flat dict of texts, so that it can be kept as JSON. They are the
fields that its hash must have, and two that no hash has: ``first``, the number of the event that began the entity, and
``digest``, that of its immutable facts. `fold` takes every event as the truth; `contradictions` says in what an event
contradicts the facts that it met.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import orjson

from shampoo_queue.contract import EVENT_FIELDS, FIELDS_BY_EVENT, JOB_STATES, LANE_TRANSITIONS
from shampoo_queue.operations.arguments import creation_digest
from shampoo_queue.storage.codec import decode_int, decode_text

Fields = dict[str, str]
# An event as it is stored, every value as text, and its ``number``.
StoredEvent = dict[str, str]

FAMILIES = ("job", "lane", "principal", "quorum", "task", "token", "kind", "project", "holder", "profile")
"""The families that events tell of: the part of an event's name before the dot, and the name of the hash's key."""

CREATION_EVENTS = {
    "job": "created",
    "lane": "created",
    "principal": "added",
    "quorum": "opened",
    "task": "added",
    "token": "issued",
}
"""The event with which an entity begins. Those of other families have no beginning: operators set things of them."""

SETTINGS = (
    *("payload_max", "replay_seconds", "max_jobs", "max_bytes", "keep_jobs_seconds", "keep_jobs", "keep_jobs_bytes"),
    *("keep_history_seconds", "keep_history", "keep_history_bytes"),
)
"""What the event ``profile.set`` can set."""

# The fields of each hash that history tells, beside one field a grant or a participant.
_TOLD = {
    "job": (
        *("project", "state", "owner", "holder", "attempts", "fence", "reason", "created_at", "changed_at"),
        *("seq", "last_event"),
    ),
    "lane": ("project", "state", "review_state", "merge_state", "created_at", "changed_at", "seq", "last_event"),
    "principal": ("state", "conductor", "drained", "created_at", "last_event"),
    "quorum": ("project", "state", "created_at", "last_event"),
    "task": ("state", "created_at", "last_event"),
    "token": ("state", "client_id", "created_at", "last_event"),
    "kind": ("limit", "paused", "last_event"),
    "project": ("max_jobs", "max_bytes", "drained", "last_event"),
    "holder": ("drained", "last_event"),
    "profile": ("paused", "schema", "last_event", *SETTINGS),
}
_MANY = {"principal": "grant:", "quorum": "participant:"}
_NUMBERED = ("job", "lane")  # whose hashes keep the number of their first event, as `seq`

LANE_LINKS = ("quorum_id", "assignee", "task_id", "depends_on", "repo", "branch", "base_ref", "worktree")
"""The immutable fields of a lane that its digest is over, after its id."""


# The events as they are stored --------------------------------------------------------------------------------

MAX_RUN_EVENTS = 200
"""The most events of a run, as lua/_event.lua writes them: those of one script that makes many moves."""


def read_entry(entry: Any) -> StoredEvent:
    """Read one entry of the stream as it stands there, `prev` and `link` too."""
    entry_id, fields = entry
    flat = [decode_text(field) for field in fields]
    return dict(zip(flat[::2], flat[1::2], strict=True)) | {"number": decode_text(entry_id).partition("-")[0]}


_NETSTRINGS = b"%b\n%b\n" + b"%d:%b," * 14
_OF_A_RUN = b"%b\n" + b"%d:%b," * 14 + b"\n"


def link_of(previous: str, number: int | str, values: Sequence[bytes]) -> str:
    """Give the link of an event: SHA-1, in hex, over the head before it, its number and its 14 values.

    ``values`` are the event's stored bytes in the order of `EVENT_FIELDS`, without `link` itself; ``previous`` is the
    `Chain.head` of what stands before it in the profile, '' when nothing does.
    """
    linked = _NETSTRINGS % (previous.encode(), str(number).encode(), *_measured(values))
    return hashlib.sha1(linked, usedforsecurity=False).hexdigest()


def _measured(values: Sequence[bytes]) -> list[int | bytes]:
    return [part for value in values for part in (len(value), value)]


class Chain:
    """The links of the history, followed from event to event.

    A script that makes many moves writes their events as one *run*: the first has a link, the `others` an empty one.
    The head after an event with a link is that link; after another one of a run it is the digest of the run's link and
    of all that stands behind it. So every link vouches for the whole run before it, and the head that the profile
    keeps for the newest one. An event of a version before 0.4.0 has no link at all, and is no part of the chain.
    """

    def __init__(self, head: str | None) -> None:
        self._digest = hashlib.sha1(usedforsecurity=False)
        self.begin(head)

    def begin(self, head: str | None) -> None:
        """Begin at a head, once more; None when it is not known, as behind events that are missing."""
        self._link, self.others = head, 0

    @property
    def head(self) -> str | None:
        """What the link of an event is over that comes next, unless it is of the same run; None while not known."""
        return self._digest.hexdigest() if self.others and self._link is not None else self._link

    def follow(self, number: int | str, link: str, values: Sequence[bytes]) -> bool:
        """Go on to the next event; tell whether it may stand here: by its link, or as one more of a run."""
        if link:
            head, self._link, self.others = self.head, link, 0
            return head is None or link_of(head, number, values) == link
        if not self.others and self._link is not None:
            self._digest = hashlib.sha1(f"{self._link}\n".encode(), usedforsecurity=False)
        self._digest.update(_OF_A_RUN % (str(number).encode(), *_measured(values)))
        self.others += 1
        return self.others < MAX_RUN_EVENTS


def head_at(entries: Iterable[Any]) -> str | None:
    """Give the head at the newest of some raw entries, newest first and back to the first of its run at least.

    '' when that event has no link, as of a version before 0.4.0; None when the first of its run is not among them.
    """
    run: list[tuple[str, str, list[bytes]]] = []
    for entry in entries:
        event = read_entry(entry)
        if tuple(event)[:-1] != EVENT_FIELDS:
            return None if run else event.get("link", "")
        run.append((event["number"], event["link"], entry[1][1:-2:2]))
        if event["link"]:
            chain = Chain(None)
            for number, link, values in reversed(run):
                chain.follow(number, link, values)
            return chain.head
    return None


def family_of(event: StoredEvent) -> str:
    """Give the family of the entity that an event tells of."""
    return event["event"].partition(".")[0]


# Fields and the stored hash ------------------------------------------------------------------------------------


def parse_checkpoint(raw: bytes | str | None) -> Fields | None:
    """Parse an entity's checkpoint entry. Return None if it is missing or unreadable."""
    try:
        fields = orjson.loads(raw or b"")
    except orjson.JSONDecodeError:
        return None
    valid = isinstance(fields, dict) and all(isinstance(value, str) for value in fields.values())
    return fields if valid and decode_int(fields.get("last_event", "")) else None


def bound_error(name: str, stored: bytes | str | None, newest: int) -> str:
    """Describe why an event number in the profile hash is invalid. Return "" if it is valid or unset."""
    value = decode_int(decode_text(stored or b""))
    if stored is not None and decode_text(stored) != str(value):
        return f"the profile's `{name}` is not a number"
    return f"the profile's `{name}` is beyond its newest event" if value > newest else ""


def replayed_fields(family: str) -> tuple[str, ...]:
    """Give the fields of a family's hash that history tells, grants and participants apart."""
    return _TOLD[family]


def expected_fields(family: str, facts: Fields) -> dict[str, str]:
    """Give what the stored hash must say, without empty fields: what history does not tell is not among it.

    Untold are a job's kind, lane_id, payload and its length (its digest tells these), lease, due_at and result_ref; a
    lane's links (its digest) and result_commit; a token's scope, digest and end.
    """
    fields = {name: value for name, value in facts.items() if value and name not in ("first", "digest")}
    if family in _NUMBERED:
        fields["seq"] = facts.get("first", "")
    return fields


def compare(family: str, facts: Fields, stored: Mapping[str, str]) -> list[tuple[str, str, str]]:
    """Give each told field in which a stored hash differs: its name, what is stored, what history tells."""
    due = expected_fields(family, facts)
    # A profile that was never migrated was born with its schema, and no event tells that.
    names = [name for name in _TOLD[family] if name != "schema" or name in due]
    if many := _MANY.get(family):
        names += sorted(name for name in due.keys() | stored.keys() if name.startswith(many))
    return [
        (name, stored.get(name, ""), due.get(name, "")) for name in names if stored.get(name, "") != due.get(name, "")
    ]


# The fold -----------------------------------------------------------------------------------------------------


def fold(facts: Fields | None, event: StoredEvent) -> Fields:
    """Give what history tells of an entity after one more event of it; the facts given are left as they are.

    ``facts`` is None before its first event.
    """
    family, _, what = event["event"].partition(".")
    after = dict(facts) if facts else {"first": event["number"]}
    _FOLDS[family](after, what, event)
    after["last_event"] = event["number"]
    return after


def _fold_job(job: Fields, what: str, event: StoredEvent) -> None:
    if what == "reclaimed":  # tells only that the claim behind it is a takeover
        return
    job["state"], job["changed_at"] = event["to"], event["at"]
    if what == "created":
        job |= {"project": event["project"], "attempts": "0", "created_at": event["at"], "digest": event["digest"]}
        return
    job["attempts"] = event["attempts"]
    if what == "claimed":
        job |= {"owner": event["actor"], "holder": event["holder"], "fence": event["fence"]}
    elif what == "failed":
        job["reason"] = event["reason"]
    elif what in ("released", "requeued"):
        for name in ("owner", "holder", "reason"):
            job.pop(name, None)


_AXES = {"reviewed": "review_state", "merged": "merge_state"}


def _fold_lane(lane: Fields, what: str, event: StoredEvent) -> None:
    lane[_AXES.get(what, "state")], lane["changed_at"] = event["to"], event["at"]
    if what == "created":
        lane |= {"project": event["project"], "created_at": event["at"], "digest": event["digest"]}


def _fold_principal(principal: Fields, what: str, event: StoredEvent) -> None:
    if what == "added":
        conductor = "1" if event["to"] == "conductor" else "0"
        principal |= {"state": "live", "conductor": conductor, "created_at": event["at"]}
    elif what == "granted":
        principal[f"grant:{event['project']}"] = "1"
    elif what == "revoked":
        principal.pop(f"grant:{event['project']}", None)
    elif what == "conductor_set":
        principal["conductor"] = event["to"]
    elif what in ("enabled", "disabled"):
        principal["state"] = event["to"]
    else:
        _fold_drained(principal, what, event)


def _fold_drained(entity: Fields, what: str, event: StoredEvent) -> None:
    if what == "drained":
        entity["drained"] = "1"
    elif what == "resumed":
        entity.pop("drained", None)
    elif what == "limited":  # a project's
        _put(entity, event["reason"], event["to"])


def _put(entity: Fields, name: str, value: str) -> None:
    """Set what operators set; an empty value takes it back."""
    if value:
        entity[name] = value
    else:
        entity.pop(name, None)


def _fold_quorum(quorum: Fields, what: str, event: StoredEvent) -> None:
    participant = f"participant:{event['reason']}"
    if what == "opened":
        quorum |= {"project": event["project"], "state": "open", "created_at": event["at"]}
        quorum["digest"] = event["digest"]
    elif what == "closed":
        quorum["state"] = "closed"
    elif what == "participant_added":
        quorum[participant] = "1"
    elif what == "participant_removed":
        quorum.pop(participant, None)


def _fold_task(task: Fields, what: str, event: StoredEvent) -> None:
    task["state"] = event["to"]
    if what == "added":
        task["created_at"] = event["at"]


def _fold_token(token: Fields, what: str, event: StoredEvent) -> None:
    token["state"] = event["to"]
    if what == "issued":
        token |= {"client_id": event["reason"], "created_at": event["at"]}


def _fold_kind(kind: Fields, what: str, event: StoredEvent) -> None:
    if what == "limited":
        _put(kind, "limit", event["to"])
    elif what == "paused":
        kind["paused"] = "1"
    elif what == "resumed":
        kind.pop("paused", None)


def _fold_profile(profile: Fields, what: str, event: StoredEvent) -> None:
    if what == "set":
        _put(profile, event["reason"], event["to"])
    elif what == "paused":
        profile["paused"] = event["reason"] or "1"
    elif what == "resumed":
        profile.pop("paused", None)


_FOLDS: dict[str, Callable[[Fields, str, StoredEvent], None]] = {
    "job": _fold_job,
    "lane": _fold_lane,
    "principal": _fold_principal,
    "quorum": _fold_quorum,
    "task": _fold_task,
    "token": _fold_token,
    "kind": _fold_kind,
    "project": _fold_drained,
    "holder": _fold_drained,
    "profile": _fold_profile,
}


# What an event must say of the facts that it meets --------------------------------------------------------------


def contradictions(facts: Fields | None, event: StoredEvent) -> list[str]:
    """Say, a sentence each, in what an event contradicts the facts that it meets; nothing when it fits."""
    family, _, what = event["event"].partition(".")
    if event["event"] not in FIELDS_BY_EVENT:
        return ["is an event of no known name"]
    birth = CREATION_EVENTS.get(family)
    if facts is None and birth and what != birth:
        return ["tells of an entity that no event began"]
    if facts is not None and what == birth:
        return ["begins an entity that is there already"]
    met = facts or {}
    due = {"prev": met.get("last_event", ""), **_DUE.get(family, _due_elsewhere)(met, what, event)}
    wrong = [
        f"says {name} {event.get(name, '')!r} where {value!r} was due"
        for name, value in due.items()
        if event.get(name, "") != value
    ]
    if family == "job":
        wrong += _job_misfits(met, what, event)
    elif what == "state_changed" and event["to"] not in LANE_TRANSITIONS.get(met.get("state", ""), ()):
        wrong.append(f"moves a lane from {met.get('state', '')!r} to {event['to']!r}")
    elif not event["actor"]:
        wrong.append("names no actor")
    return wrong


def _due_job(job: Fields, what: str, event: StoredEvent) -> Fields:
    if what == "created":
        return {"to": "queued"}
    if what == "reclaimed":
        return {"project": job.get("project", ""), "reason": job.get("owner", "")}
    attempts = job.get("attempts", "")
    if what == "requeued":
        attempts = "0"
    elif what == "claimed" and attempts.isdigit():
        attempts = str(int(attempts) + 1)
    due = {"project": job.get("project", ""), "from": job.get("state", ""), "attempts": attempts}
    due["to"] = {"released": "queued", "requeued": "queued"}.get(what, what)
    if what != "claimed":
        due["fence"] = job.get("fence", "")
    return due


# From which states an event may move a job; an operator cancels and requeues what is queued too.
_JOB_MOVES = {
    "reclaimed": ("claimed",),
    "claimed": ("queued", "claimed"),
    "completed": ("claimed",),
    "released": ("claimed",),
    "failed": ("queued", "claimed"),
    "requeued": ("queued", "claimed", "failed"),
}


def _job_misfits(job: Fields, what: str, event: StoredEvent) -> Iterator[str]:
    if not event["actor"]:
        yield "names no actor"
    state = job.get("state", "")
    if what in _JOB_MOVES and state in JOB_STATES and state not in _JOB_MOVES[what]:
        yield f"moves a job that is {state}"
    if what == "claimed":
        last, fence = job.get("fence", ""), event["fence"]
        if not fence.isdigit() or int(fence) <= (int(last) if last.isdigit() else 0):
            yield f"has fence {fence!r}, which is not above {last or '0'!r}"


def _due_lane(lane: Fields, what: str, event: StoredEvent) -> Fields:
    if what == "created":
        return {"to": "open"}
    return {"project": lane.get("project", ""), "from": lane.get(_AXES.get(what, "state"), "")}


def _due_principal(principal: Fields, what: str, event: StoredEvent) -> Fields:
    if what == "conductor_set":
        return {"from": principal.get("conductor", "")}
    if what in ("enabled", "disabled"):
        return {"from": principal.get("state", ""), "to": "live" if what == "enabled" else "disabled"}
    return {}


def _due_quorum(quorum: Fields, what: str, event: StoredEvent) -> Fields:
    if what == "opened":
        return {"to": "open", "digest": creation_digest(event["entity_id"], event["project"])}
    due = {"project": quorum.get("project", "")}
    return due | {"from": quorum.get("state", ""), "to": "closed"} if what == "closed" else due


def _due_task(task: Fields, what: str, event: StoredEvent) -> Fields:
    return {"to": "live"} if what == "added" else {"from": task.get("state", ""), "to": "closed"}


def _due_token(token: Fields, what: str, event: StoredEvent) -> Fields:
    if what == "issued":
        return {"to": "live"}
    due = {"from": token.get("state", ""), "reason": token.get("client_id", "")}
    return due | {"to": "revoked" if what == "revoked" else "live"}


def _due_elsewhere(entity: Fields, what: str, event: StoredEvent) -> Fields:
    """What operators set: of a kind, a project, a holder, the profile."""
    if event["event"] == "kind.limited":
        return {"from": entity.get("limit", "")}
    if what in ("limited", "set"):
        return {"from": entity.get(event["reason"], "")}
    return {}


_DUE: dict[str, Callable[[Fields, str, StoredEvent], Fields]] = {
    "job": _due_job,
    "lane": _due_lane,
    "principal": _due_principal,
    "quorum": _due_quorum,
    "task": _due_task,
    "token": _due_token,
}


# Replay for users of the library --------------------------------------------------------------------------------


def replay(
    events: Iterable[Mapping[str, Any]], entities: dict[str, dict[str, Any]] | None = None
) -> dict[str, dict[str, Any]]:
    """Apply events, oldest first, to ``entities`` (or to none) and give what jobs and lanes must now be.

    A job has state, owner, attempts and fence; a lane has state, review_state and merge_state.
    """
    known = {} if entities is None else entities
    for event in events:
        family, entity_id = event["event"].partition(".")[0], event["entity_id"]
        before = known.setdefault(entity_id, {})
        if family not in ("job", "lane"):
            continue
        stored = dict.fromkeys(("project", "to", "attempts", "holder", "fence", "reason", "digest"), "")
        stored |= {name: str(value) for name, value in event.items()} | {"number": str(event["id"])}
        facts = fold({name: str(value) for name, value in before.items()}, stored)
        before |= _shown_job(facts) if family == "job" else _shown_lane(facts)
    return {name: facts for name, facts in known.items() if facts} if entities is None else known


def _shown_job(facts: Fields) -> dict[str, Any]:
    numbers = {name: int(facts.get(name) or 0) for name in ("attempts", "fence")}
    return {"state": facts.get("state", ""), "owner": facts.get("owner", ""), **numbers}


def _shown_lane(facts: Fields) -> dict[str, Any]:
    return {name: facts.get(name, "") for name in ("state", "review_state", "merge_state")}
