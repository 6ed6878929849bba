"""Replay events to derive each entity's record, and follow the history's hash chain. No I/O.

An entity's replayed `Fields` are those of its Redis hash, plus ``first`` (the number of its first event) and ``digest``
(of its immutable content). The checkpoint stores them as JSON when events are trimmed.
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
# The stored fields of an event as strings, plus its ``number``.
StoredEvent = dict[str, str]

FAMILIES = ("job", "lane", "principal", "quorum", "task", "token", "kind", "project", "holder", "profile")
"""Entity types. Each is both the prefix of its event names and the key family of its record."""

CREATION_EVENTS = {
    "job": "created",
    "lane": "created",
    "principal": "added",
    "quorum": "opened",
    "task": "added",
    "token": "issued",
}
"""The first event of each entity. The other families exist implicitly."""

SETTINGS = (
    *("payload_max", "replay_seconds", "max_jobs", "max_bytes", "keep_jobs_seconds", "keep_jobs", "keep_jobs_bytes"),
    *("keep_history_seconds", "keep_history", "keep_history_bytes"),
)
"""The fields that a ``profile.set`` event can change."""

# The hash fields that events determine. Grants and participants add one prefixed field each.
_REPLAYED_FIELDS = {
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
    "profile": ("paused", "last_event", *SETTINGS),
}
_FIELD_PREFIXES = {"principal": "grant:", "quorum": "participant:"}
_NUMBERED = ("job", "lane")  # these store their first event's number as `seq`

LANE_LINKS = ("quorum_id", "assignee", "task_id", "depends_on", "repo", "branch", "base_ref", "worktree")
"""The immutable lane fields covered by its creation digest."""


# The hash chain

MAX_RUN_EVENTS = 200
"""The maximum length of a run. Must match lua/_event.lua and lua/_inspect.lua."""


def read_entry(entry: Any) -> StoredEvent:
    """Decode a raw stream entry, including its ``prev`` and ``link`` fields."""
    entry_id, fields = entry
    flat = [decode_text(field) for field in fields]
    return dict(zip(flat[::2], flat[1::2], strict=True)) | {"number": decode_text(entry_id).partition("-")[0]}


_LINK_FORMAT = b"%b\n%b\n" + b"%d:%b," * 14
_RUN_EVENT_FORMAT = b"%b\n" + b"%d:%b," * 14 + b"\n"


def link_of(previous: str, number: int | str, values: Sequence[bytes]) -> str:
    """Return an event's link: the hex SHA-1 of the previous head, its number and its values.

    Args:
        previous: The `Chain.head` before the event; "" for the first event.
        number: The event's number.
        values: The stored bytes in `EVENT_FIELDS` order, without the link itself.
    """
    linked = _LINK_FORMAT % (previous.encode(), str(number).encode(), *_with_lengths(values))
    return hashlib.sha1(linked, usedforsecurity=False).hexdigest()


def _with_lengths(values: Sequence[bytes]) -> list[int | bytes]:
    return [part for value in values for part in (len(value), value)]


class Chain:
    """Follows the hash chain from event to event.

    A batch script writes its events as one *run*. Only the first has a link; the rest are hashed together into the
    head, which the next link or the profile hash then covers. ``unlinked`` counts them for the current run.
    """

    def __init__(self, head: str | None) -> None:
        self._digest = hashlib.sha1(usedforsecurity=False)
        self.restart(head)

    def restart(self, head: str | None) -> None:
        """Continue from ``head``. Pass None if it is unknown, such as after missing events."""
        self._link, self.unlinked = head, 0

    @property
    def head(self) -> str | None:
        """The digest of the chain so far, or None if it is unknown."""
        return self._digest.hexdigest() if self.unlinked and self._link is not None else self._link

    def follow(self, number: int | str, link: str, values: Sequence[bytes]) -> bool:
        """Advance by one event. Return False if its link is wrong or its run is too long."""
        if link:
            head, self._link, self.unlinked = self.head, link, 0
            return head is None or link_of(head, number, values) == link
        if not self.unlinked and self._link is not None:
            self._digest = hashlib.sha1(f"{self._link}\n".encode(), usedforsecurity=False)
        self._digest.update(_RUN_EVENT_FORMAT % (str(number).encode(), *_with_lengths(values)))
        self.unlinked += 1
        return self.unlinked < MAX_RUN_EVENTS


def head_at(entries: Iterable[Any]) -> str | None:
    """Return the head after raw entries given newest first, or None unless they contain a valid, complete run."""
    run: list[tuple[str, str, list[bytes]]] = []
    for entry in entries:
        event = read_entry(entry)
        if tuple(event)[:-1] != EVENT_FIELDS:
            return None
        run.append((event["number"], event["link"], entry[1][1:-2:2]))
        if event["link"]:
            chain = Chain(None)
            for number, link, values in reversed(run):
                chain.follow(number, link, values)
            return chain.head
    return None


def family_of(event: StoredEvent) -> str:
    """Return the family of an event's entity, such as "job"."""
    return event["event"].partition(".")[0]


# Records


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


def is_replayed_field(family: str, name: str) -> bool:
    """Return whether events determine this field of a record."""
    return name in _REPLAYED_FIELDS[family] or (family in _FIELD_PREFIXES and name.startswith(_FIELD_PREFIXES[family]))


def _expected_record(family: str, fields: Fields) -> dict[str, str]:
    """Return the non-empty hash fields that the replayed fields imply."""
    record = {name: value for name, value in fields.items() if value and name not in ("first", "digest")}
    if family in _NUMBERED:
        record["seq"] = fields.get("first", "")
    return record


def compare(family: str, fields: Fields, stored: Mapping[str, str]) -> list[tuple[str, str, str]]:
    """Return (name, stored value, expected value) for each replayed field that differs. Unset equals ""."""
    expected = _expected_record(family, fields)
    names = list(_REPLAYED_FIELDS[family])
    if prefix := _FIELD_PREFIXES.get(family):
        names += sorted(name for name in expected.keys() | stored.keys() if name.startswith(prefix))
    return [
        (name, stored.get(name, ""), expected.get(name, ""))
        for name in names
        if stored.get(name, "") != expected.get(name, "")
    ]


# Applying events


def fold(fields: Fields | None, event: StoredEvent) -> Fields:
    """Return an entity's fields after an event, without validating it. Pass None before the first event."""
    family, _, action = event["event"].partition(".")
    after = dict(fields) if fields else {"first": event["number"]}
    _FOLDS[family](after, action, event)
    after["last_event"] = event["number"]
    return after


def _fold_job(job: Fields, action: str, event: StoredEvent) -> None:
    if action == "reclaimed":  # informational; the claim event that follows changes the job
        return
    job["state"], job["changed_at"] = event["to"], event["at"]
    if action == "created":
        job |= {"project": event["project"], "attempts": "0", "created_at": event["at"], "digest": event["digest"]}
        return
    job["attempts"] = event["attempts"]
    if action == "claimed":
        job |= {"owner": event["actor"], "holder": event["holder"], "fence": event["fence"]}
    elif action == "failed":
        job["reason"] = event["reason"]
    elif action in ("released", "requeued"):
        for name in ("owner", "holder", "reason"):
            job.pop(name, None)


_LANE_FIELD_BY_ACTION = {"reviewed": "review_state", "merged": "merge_state"}


def _fold_lane(lane: Fields, action: str, event: StoredEvent) -> None:
    lane[_LANE_FIELD_BY_ACTION.get(action, "state")], lane["changed_at"] = event["to"], event["at"]
    if action == "created":
        lane |= {"project": event["project"], "created_at": event["at"], "digest": event["digest"]}


def _fold_principal(principal: Fields, action: str, event: StoredEvent) -> None:
    if action == "added":
        conductor = "1" if event["to"] == "conductor" else "0"
        principal |= {"state": "live", "conductor": conductor, "created_at": event["at"]}
    elif action == "granted":
        principal[f"grant:{event['project']}"] = "1"
    elif action == "revoked":
        principal.pop(f"grant:{event['project']}", None)
    elif action == "conductor_set":
        principal["conductor"] = event["to"]
    elif action in ("enabled", "disabled"):
        principal["state"] = event["to"]
    else:
        _fold_control(principal, action, event)


def _fold_control(entity: Fields, action: str, event: StoredEvent) -> None:
    if action == "drained":
        entity["drained"] = "1"
    elif action == "resumed":
        entity.pop("drained", None)
    elif action == "limited":  # a project quota
        _set_or_remove(entity, event["reason"], event["to"])


def _set_or_remove(entity: Fields, name: str, value: str) -> None:
    """Set a field, or remove it if the value is empty."""
    if value:
        entity[name] = value
    else:
        entity.pop(name, None)


def _fold_quorum(quorum: Fields, action: str, event: StoredEvent) -> None:
    participant = f"participant:{event['reason']}"
    if action == "opened":
        quorum |= {"project": event["project"], "state": "open", "created_at": event["at"]}
        quorum["digest"] = event["digest"]
    elif action == "closed":
        quorum["state"] = "closed"
    elif action == "participant_added":
        quorum[participant] = "1"
    elif action == "participant_removed":
        quorum.pop(participant, None)


def _fold_task(task: Fields, action: str, event: StoredEvent) -> None:
    task["state"] = event["to"]
    if action == "added":
        task["created_at"] = event["at"]


def _fold_token(token: Fields, action: str, event: StoredEvent) -> None:
    token["state"] = event["to"]
    if action == "issued":
        token |= {"client_id": event["reason"], "created_at": event["at"]}


def _fold_kind(kind: Fields, action: str, event: StoredEvent) -> None:
    if action == "limited":
        _set_or_remove(kind, "limit", event["to"])
    elif action == "paused":
        kind["paused"] = "1"
    elif action == "resumed":
        kind.pop("paused", None)


def _fold_profile(profile: Fields, action: str, event: StoredEvent) -> None:
    if action == "set":
        _set_or_remove(profile, event["reason"], event["to"])
    elif action == "paused":
        profile["paused"] = event["reason"] or "1"
    elif action == "resumed":
        profile.pop("paused", None)


_FOLDS: dict[str, Callable[[Fields, str, StoredEvent], None]] = {
    "job": _fold_job,
    "lane": _fold_lane,
    "principal": _fold_principal,
    "quorum": _fold_quorum,
    "task": _fold_task,
    "token": _fold_token,
    "kind": _fold_kind,
    "project": _fold_control,
    "holder": _fold_control,
    "profile": _fold_profile,
}


# Validating events


def contradictions(fields: Fields | None, event: StoredEvent) -> list[str]:
    """Describe each way in which an event contradicts the entity's fields before it."""
    family, _, action = event["event"].partition(".")
    if event["event"] not in FIELDS_BY_EVENT:
        return ["has an unknown name"]
    creation = CREATION_EVENTS.get(family)
    if fields is None and creation and action != creation:
        return ["refers to an entity that was never created"]
    if fields is not None and action == creation:
        return ["creates an entity that already exists"]
    before = fields or {}
    expected = {
        "prev": before.get("last_event", ""),
        **_EXPECTATIONS.get(family, _expect_control)(before, action, event),
    }
    problems = [
        f"has {name} {event.get(name, '')!r}, expected {value!r}"
        for name, value in expected.items()
        if event.get(name, "") != value
    ]
    if family == "job":
        problems += _job_contradictions(before, action, event)
    elif action == "state_changed" and event["to"] not in LANE_TRANSITIONS.get(before.get("state", ""), ()):
        problems.append(f"cannot change a lane from {before.get('state', '')!r} to {event['to']!r}")
    elif not event["actor"]:
        problems.append("has no actor")
    return problems


def _expect_job(job: Fields, action: str, event: StoredEvent) -> Fields:
    if action == "created":
        return {"to": "queued"}
    if action == "reclaimed":
        return {"project": job.get("project", ""), "reason": job.get("owner", "")}
    attempts = job.get("attempts", "")
    if action == "requeued":
        attempts = "0"
    elif action == "claimed" and attempts.isdigit():
        attempts = str(int(attempts) + 1)
    expected = {"project": job.get("project", ""), "from": job.get("state", ""), "attempts": attempts}
    expected["to"] = {"released": "queued", "requeued": "queued"}.get(action, action)
    if action != "claimed":
        expected["fence"] = job.get("fence", "")
    return expected


# The states in which each job event is allowed. Operators can also cancel or requeue a queued job.
_JOB_SOURCE_STATES = {
    "reclaimed": ("claimed",),
    "claimed": ("queued", "claimed"),
    "completed": ("claimed",),
    "released": ("claimed",),
    "failed": ("queued", "claimed"),
    "requeued": ("queued", "claimed", "failed"),
}


def _job_contradictions(job: Fields, action: str, event: StoredEvent) -> Iterator[str]:
    if not event["actor"]:
        yield "has no actor"
    state = job.get("state", "")
    if action in _JOB_SOURCE_STATES and state in JOB_STATES and state not in _JOB_SOURCE_STATES[action]:
        yield f"is not allowed for a job that is {state}"
    if action == "claimed":
        last, fence = job.get("fence", ""), event["fence"]
        if not fence.isdigit() or int(fence) <= (int(last) if last.isdigit() else 0):
            yield f"has fence {fence!r}, which is not above {last or '0'!r}"


def _expect_lane(lane: Fields, action: str, event: StoredEvent) -> Fields:
    if action == "created":
        return {"to": "open"}
    return {"project": lane.get("project", ""), "from": lane.get(_LANE_FIELD_BY_ACTION.get(action, "state"), "")}


def _expect_principal(principal: Fields, action: str, event: StoredEvent) -> Fields:
    if action == "conductor_set":
        return {"from": principal.get("conductor", "")}
    if action in ("enabled", "disabled"):
        return {"from": principal.get("state", ""), "to": "live" if action == "enabled" else "disabled"}
    return {}


def _expect_quorum(quorum: Fields, action: str, event: StoredEvent) -> Fields:
    if action == "opened":
        return {"to": "open", "digest": creation_digest(event["entity_id"], event["project"])}
    expected = {"project": quorum.get("project", "")}
    return expected | {"from": quorum.get("state", ""), "to": "closed"} if action == "closed" else expected


def _expect_task(task: Fields, action: str, event: StoredEvent) -> Fields:
    return {"to": "live"} if action == "added" else {"from": task.get("state", ""), "to": "closed"}


def _expect_token(token: Fields, action: str, event: StoredEvent) -> Fields:
    if action == "issued":
        return {"to": "live"}
    expected = {"from": token.get("state", ""), "reason": token.get("client_id", "")}
    return expected | {"to": "revoked" if action == "revoked" else "live"}


def _expect_control(entity: Fields, action: str, event: StoredEvent) -> Fields:
    """Return the expected values for an event of a kind, project, holder or profile."""
    if event["event"] == "kind.limited":
        return {"from": entity.get("limit", "")}
    if action in ("limited", "set"):
        return {"from": entity.get(event["reason"], "")}
    return {}


_EXPECTATIONS: dict[str, Callable[[Fields, str, StoredEvent], Fields]] = {
    "job": _expect_job,
    "lane": _expect_lane,
    "principal": _expect_principal,
    "quorum": _expect_quorum,
    "task": _expect_task,
    "token": _expect_token,
}


# Public API


def replay(
    events: Iterable[Mapping[str, Any]], entities: dict[str, dict[str, Any]] | None = None
) -> dict[str, dict[str, Any]]:
    """Derive the current state of jobs and lanes from their events.

    Args:
        events: Events from `Shampoo.history`, oldest first.
        entities: An earlier result to continue from. It is updated in place.

    Returns:
        By ID, each job's ``state``, ``owner``, ``attempts`` and ``fence``, and each lane's ``state``,
        ``review_state`` and ``merge_state``.
    """
    known = {} if entities is None else entities
    for event in events:
        family, entity_id = event["event"].partition(".")[0], event["entity_id"]
        before = known.setdefault(entity_id, {})
        if family not in ("job", "lane"):
            continue
        stored = dict.fromkeys(("project", "to", "attempts", "holder", "fence", "reason", "digest"), "")
        stored |= {name: str(value) for name, value in event.items()} | {"number": str(event["id"])}
        fields = fold({name: str(value) for name, value in before.items()}, stored)
        before |= _summarize_job(fields) if family == "job" else _summarize_lane(fields)
    return {name: fields for name, fields in known.items() if fields} if entities is None else known


def _summarize_job(fields: Fields) -> dict[str, Any]:
    numbers = {name: int(fields.get(name) or 0) for name in ("attempts", "fence")}
    return {"state": fields.get("state", ""), "owner": fields.get("owner", ""), **numbers}


def _summarize_lane(fields: Fields) -> dict[str, Any]:
    return {name: fields.get(name, "") for name in ("state", "review_state", "merge_state")}
