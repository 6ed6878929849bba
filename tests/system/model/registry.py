"""The model of the registry, and the event log shared by all parts of the model."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

Fields = dict[str, Any]


class Rejected(Exception):
    """The model rejects the call. The message is the error code."""


def require(condition: object, code: str) -> None:
    """Raise `Rejected` unless the condition holds."""
    if not condition:
        raise Rejected(code)


def format_time(ms: int) -> str:
    """Format epoch milliseconds as the API does."""
    timestamp = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=ms)
    return timestamp.isoformat(timespec="milliseconds").replace("+00:00", "Z")


@dataclass
class Principal:
    grants: set[str]
    conductor: bool
    live: bool = True

    def covers(self, project: str) -> bool:
        return "*" in self.grants or project in self.grants


@dataclass
class Quorum:
    project: str
    participants: set[str]
    open: bool = True


class Registry:
    """Principals, quorums and tasks. Methods return whether they changed anything."""

    def __init__(self, now: int) -> None:
        self.now = now
        self.principals: dict[str, Principal] = {}
        self.quorums: dict[str, Quorum] = {}
        self.tasks: dict[str, bool] = {}
        self.events: list[dict[str, Any]] = []
        # Context of the current call.
        self.client_id, self.principal, self.new_id = "", Principal(set(), False), ""
        self.fence: int | None = None
        self.options: dict[str, Any] = {}

    def record_event(
        self, event: str, entity_id: str, project: str = "", actor: str = "operator", **fields: Any
    ) -> bool:
        """Append an expected event and return True."""
        common = {"event": event, "entity_id": entity_id, "project": project, "actor": actor, "at": self.now}
        self.events.append(common | fields | ({} if actor in ("operator", "system") else self.options))
        return True

    def add_principal(self, name: str, conductor: bool, grants: Iterable[str]) -> bool:
        existing, requested = self.principals.get(name), set(grants)
        if existing:
            require(
                (existing.grants, existing.conductor, existing.live) == (requested, conductor, True), "principal_exists"
            )
            return False
        self.principals[name] = Principal(requested, conductor)
        self.record_event("principal.added", name)
        return all(self.record_event("principal.granted", name, project) for project in sorted(requested))

    def grant(self, name: str, project: str) -> bool:
        grants = self._get_principal(name).grants
        new = project not in grants
        grants.add(project)
        return new and self.record_event("principal.granted", name, project)

    def revoke(self, name: str, project: str) -> bool:
        grants = self._get_principal(name).grants
        held = project in grants
        grants.discard(project)
        return held and self.record_event("principal.revoked", name, project)

    def set_conductor(self, name: str, conductor: bool) -> bool:
        principal = self._get_principal(name)
        changed = principal.conductor != conductor
        principal.conductor = conductor
        return changed and self.record_event("principal.conductor_set", name)

    def set_live(self, name: str, live: bool) -> bool:
        principal = self._get_principal(name)
        changed = principal.live != live
        principal.live = live
        return changed and self.record_event("principal.enabled" if live else "principal.disabled", name)

    def quorum_open(self, quorum_id: str, project: str, participants: Iterable[str]) -> None:
        requested = set(participants)
        require(requested <= self.principals.keys(), "unknown_principal")
        self.quorums[quorum_id] = Quorum(project, requested)
        self.record_event("quorum.opened", quorum_id, project)
        for name in sorted(requested):
            self.record_event("quorum.participant_added", quorum_id, project, reason=name)

    def quorum_close(self, quorum_id: str) -> bool:
        quorum = self._get_quorum(quorum_id)
        was_open, quorum.open = quorum.open, False
        return was_open and self.record_event("quorum.closed", quorum_id, quorum.project)

    def add_participant(self, quorum_id: str, name: str) -> bool:
        quorum = self._get_quorum(quorum_id)
        self._get_principal(name)
        new = name not in quorum.participants
        quorum.participants.add(name)
        return new and self.record_event("quorum.participant_added", quorum_id, quorum.project, reason=name)

    def remove_participant(self, quorum_id: str, name: str) -> bool:
        quorum = self._get_quorum(quorum_id)
        was_member = name in quorum.participants
        quorum.participants.discard(name)
        return was_member and self.record_event("quorum.participant_removed", quorum_id, quorum.project, reason=name)

    def add_task(self, task_id: str) -> None:
        require(self.tasks.get(task_id, True), "unknown_task")
        if task_id not in self.tasks:
            self.record_event("task.added", task_id)
        self.tasks[task_id] = True

    def close_task(self, task_id: str) -> bool:
        require(task_id in self.tasks, "unknown_task")
        was_live, self.tasks[task_id] = self.tasks[task_id], False
        return was_live and self.record_event("task.closed", task_id)

    def _get_principal(self, name: str) -> Principal:
        require(name in self.principals, "unknown_principal")
        return self.principals[name]

    def _get_quorum(self, quorum_id: str) -> Quorum:
        require(quorum_id in self.quorums, "unknown_quorum")
        return self.quorums[quorum_id]
