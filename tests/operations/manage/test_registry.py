"""The registry of principals, quorums and tasks."""

from functools import partial
from typing import Any

import pytest

from shampoo_queue.client import Principal, Quorum, Task
from shampoo_queue.contract import limit
from tests.contract.helpers import PROJECT, last_event, quorum_with, rejected, unknown_ids
from tests.support.queue import Clock, Queue

NOW = "2027-01-15T08:00:00.000Z"
WIDE = "\U0001f600"


def assert_no_op(queue: Queue, call: Any, *args: Any, **kwargs: Any) -> None:
    """Assert that a call returns false and writes nothing."""
    before = queue.contents()
    assert call(*args, **kwargs) is False
    assert queue.contents() == before


def test_principals_are_listed_in_creation_order(queue: Queue, clock: Clock) -> None:
    registry = queue.shampoo.registry
    assert registry.add_principal("z", conductor=True, grants=["b", "", "*", "a"]) is True
    clock.advance(1)
    assert registry.add_principal("a") is True
    registry.disable_principal("a")
    assert registry.principals() == [
        Principal("z", live=True, conductor=True, grants=("", "*", "a", "b"), created_at=NOW),
        Principal("a", live=False, conductor=False, grants=(), created_at="2027-01-15T08:00:01.000Z"),
    ]


def test_adding_a_principal_again_requires_identical_settings(queue: Queue) -> None:
    registry = queue.shampoo.registry
    registry.add_principal("w", conductor=True, grants=["a", "b"])
    assert_no_op(queue, registry.add_principal, "w", conductor=True, grants=["b", "a", "a"])
    for conductor, grants in (
        (False, ["a", "b"]),
        (True, ["a"]),
        (True, []),
        (True, ["a", "c"]),
        (True, ["a", "b", "c"]),
    ):
        rejected(queue, "principal_exists", registry.add_principal, "w", conductor=conductor, grants=grants)


def test_disabled_principal_cannot_be_added_again(queue: Queue) -> None:
    registry = queue.shampoo.registry
    registry.add_principal("w", grants=["a"])
    registry.disable_principal("w")
    rejected(queue, "principal_exists", registry.add_principal, "w", grants=["a"])


def test_principal_changes_are_recorded_once(queue: Queue) -> None:
    registry = queue.shampoo.registry
    registry.add_principal("w", grants=["a"])
    assert queue.events("w") == ["principal.added", "principal.granted"]
    steps: list[tuple[Any, tuple[Any, ...], dict[str, str]]] = [
        (registry.grant, ("w", "b"), {"event": "principal.granted", "project": "b"}),
        (registry.grant, ("w", ""), {"event": "principal.granted", "project": ""}),
        (registry.revoke, ("w", "b"), {"event": "principal.revoked", "project": "b"}),
        (registry.revoke, ("w", ""), {"event": "principal.revoked", "project": ""}),
        (registry.set_conductor, ("w",), {"event": "principal.conductor_set", "from": "0", "to": "1"}),
        (registry.set_conductor, ("w", False), {"event": "principal.conductor_set", "from": "1", "to": "0"}),
        (registry.disable_principal, ("w",), {"event": "principal.disabled", "from": "live", "to": "disabled"}),
        (registry.enable_principal, ("w",), {"event": "principal.enabled", "from": "disabled", "to": "live"}),
    ]
    for change, arguments, fields in steps:
        assert change(*arguments) is True
        event = last_event(queue, "w")
        assert event.pop("holder")
        assert event == {"entity_id": "w", "actor": "operator", **fields}
        assert_no_op(queue, change, *arguments)


def test_unknown_principal_is_rejected(queue: Queue) -> None:
    registry = queue.shampoo.registry
    registry.add_principal("w")
    for name in ("nobody", "W", "w ", "*", "w:x"):
        rejected(queue, "unknown_principal", registry.grant, name, "a")
        rejected(queue, "unknown_principal", registry.revoke, name, "a")
        rejected(queue, "unknown_principal", registry.set_conductor, name)
        rejected(queue, "unknown_principal", registry.disable_principal, name)
        rejected(queue, "unknown_principal", registry.enable_principal, name)


def test_names_are_stored_verbatim(queue: Queue) -> None:
    names = ["w", "W", " w", "w:", "w%3A", "{w}", "*", "a" * 128, WIDE * 128, "é", "e\u0301", "-", "__proto__"]
    for name in names:
        queue.principal(name, name, name.upper())
    assert [principal.name for principal in queue.shampoo.registry.principals()] == names
    assert [set(p.grants) for p in queue.shampoo.registry.principals()] == [{n, n.upper()} for n in names]


def test_quorums_are_listed_in_creation_order(queue: Queue, clock: Clock) -> None:
    registry = queue.shampoo.registry
    for name in ("w", "v"):
        registry.add_principal(name)
    first = registry.quorum_open(PROJECT, ["w", "v", "w"])
    second = registry.quorum_open("")
    registry.quorum_close(first)
    assert registry.quorums() == [
        Quorum(first, PROJECT, open=False, participants=("v", "w"), created_at=NOW),
        Quorum(second, "", open=True, participants=(), created_at=NOW),
    ]


def test_quorum_changes_are_recorded_once(queue: Queue) -> None:
    registry = queue.shampoo.registry
    registry.add_principal("w")
    quorum_id = registry.quorum_open(PROJECT, ["w"])
    assert queue.events(quorum_id) == ["quorum.opened", "quorum.participant_added"]
    closed = {"from": "open", "to": "closed"}
    steps: list[tuple[Any, tuple[str, ...], dict[str, str]]] = [
        (
            partial(registry.quorum_set_participant, participant=False),
            (quorum_id, "w"),
            {"event": "quorum.participant_removed", "reason": "w"},
        ),
        (registry.quorum_set_participant, (quorum_id, "w"), {"event": "quorum.participant_added", "reason": "w"}),
        (registry.quorum_close, (quorum_id,), {"event": "quorum.closed", **closed}),
    ]
    for change, arguments, fields in steps:
        assert change(*arguments) is True
        event = last_event(queue, quorum_id)
        assert event.pop("holder")
        assert event == {"entity_id": quorum_id, "actor": "operator", "project": PROJECT, **fields}
        assert_no_op(queue, change, *arguments)


def test_participants_of_a_closed_quorum_can_change(queue: Queue) -> None:
    registry = queue.shampoo.registry
    registry.add_principal("w")
    quorum_id = registry.quorum_open(PROJECT)
    registry.quorum_close(quorum_id)
    assert registry.quorum_set_participant(quorum_id, "w") is True
    assert registry.quorum_set_participant(quorum_id, "w", participant=False) is True


def test_unknown_quorum_is_rejected(queue: Queue) -> None:
    registry = queue.shampoo.registry
    registry.add_principal("w")
    for quorum_id in (*unknown_ids(registry.quorum_open(PROJECT)), 7, None):
        name: Any = quorum_id
        rejected(queue, "unknown_quorum", registry.quorum_close, name)
        rejected(queue, "unknown_quorum", registry.quorum_set_participant, name, "nobody")
        rejected(queue, "unknown_quorum", partial(registry.quorum_set_participant, participant=False), name, "nobody")


def test_participant_must_be_a_principal(queue: Queue) -> None:
    registry = queue.shampoo.registry
    registry.add_principal("w")
    registry.add_principal("d")
    registry.disable_principal("d")
    rejected(queue, "unknown_principal", registry.quorum_open, PROJECT, ["w", "nobody"])
    quorum_id = registry.quorum_open(PROJECT, ["w"])
    rejected(queue, "unknown_principal", registry.quorum_set_participant, quorum_id, "nobody")
    assert registry.quorum_set_participant(quorum_id, "d") is True
    assert_no_op(queue, partial(registry.quorum_set_participant, participant=False), quorum_id, "nobody")


@pytest.mark.costly
def test_participants_are_limited(queue: Queue) -> None:
    registry, maximum = queue.shampoo.registry, limit("participants")
    names = [f"w{n}" for n in range(maximum + 1)]
    for name in names:
        registry.add_principal(name)
    rejected(queue, "invalid_argument", registry.quorum_open, PROJECT, names)
    quorum_id = registry.quorum_open(PROJECT, names[1:])
    rejected(queue, "limit_reached", registry.quorum_set_participant, quorum_id, names[0])
    assert registry.quorum_set_participant(quorum_id, names[1]) is False
    registry.quorum_set_participant(quorum_id, names[1], participant=False)
    assert registry.quorum_set_participant(quorum_id, names[0]) is True
    assert len(registry.quorums()[0].participants) == maximum == 1_000


def test_task_lifecycle(queue: Queue, clock: Clock) -> None:
    registry = queue.shampoo.registry
    assert registry.add_task("t") == "t"
    generated = registry.add_task()
    assert len(generated) == 36
    before = queue.contents()
    assert registry.add_task("t") == "t"
    assert queue.contents() == before
    assert registry.close_task("t") is True
    assert_no_op(queue, registry.close_task, "t")
    rejected(queue, "unknown_task", registry.add_task, "t")
    rejected(queue, "unknown_task", registry.close_task, "none")
    assert registry.tasks() == [Task("t", live=False, created_at=NOW), Task(generated, live=True, created_at=NOW)]
    event = last_event(queue, "t")
    assert event.pop("holder")
    assert event == {"event": "task.closed", "entity_id": "t", "actor": "operator", "from": "live", "to": "closed"}


@pytest.mark.costly
def test_listing_spans_pages(queue: Queue) -> None:
    names = [f"t{n * 7919 % 1_000}" for n in range(205)]
    for name in names:
        queue.shampoo.registry.add_task(name)
    assert [task.task_id for task in queue.shampoo.registry.tasks()] == names


def test_empty_registry(queue: Queue) -> None:
    registry = queue.shampoo.registry
    assert (registry.principals(), registry.quorums(), registry.tasks()) == ([], [], [])


@pytest.mark.costly
def test_invalid_names_are_rejected(queue: Queue) -> None:
    registry = queue.shampoo.registry
    registry.add_principal("w")
    quorum_id = registry.quorum_open(PROJECT)
    bad: list[Any] = ["a\n", "\0", "\x7f", "\x85", "x" * 129, WIDE * 129, "\ud800", 7, None, b"w", ["w"]]
    for name in ("", *bad):
        rejected(queue, "invalid_argument", registry.add_principal, name)
        rejected(queue, "invalid_argument", registry.disable_principal, name)
        rejected(queue, "invalid_argument", registry.grant, name, "a")
        rejected(queue, "invalid_argument", registry.quorum_set_participant, quorum_id, name)
        rejected(queue, "invalid_argument", registry.quorum_open, PROJECT, [name])
        rejected(queue, "invalid_argument", registry.close_task, name)
        if name is not None:
            rejected(queue, "invalid_argument", registry.add_task, name)
    for project in bad:
        rejected(queue, "invalid_argument", registry.grant, "w", project)
        rejected(queue, "invalid_argument", registry.revoke, "w", project)
        rejected(queue, "invalid_argument", registry.add_principal, "v", grants=[project])
        rejected(queue, "invalid_argument", registry.quorum_open, project)


def test_quorum_project_cannot_be_the_wildcard(queue: Queue) -> None:
    rejected(queue, "invalid_argument", queue.shampoo.registry.quorum_open, "*")


def test_string_is_not_accepted_as_a_list(queue: Queue) -> None:
    registry = queue.shampoo.registry
    rejected(queue, "invalid_argument", registry.add_principal, "w", grants="shared-ops")
    rejected(queue, "invalid_argument", registry.quorum_open, PROJECT, "w")


def test_changes_apply_to_open_connections(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    quorum_id = quorum_with(queue)
    with queue.connect() as other:
        old = other.client("c", holder="old")
        lane_id = old.lane_create(quorum_id=quorum_id).lane_id
        queue.shampoo.registry.quorum_close(quorum_id)
        rejected(queue, "quorum_not_open", old.lane_create, quorum_id=quorum_id)
        queue.shampoo.registry.revoke("c", PROJECT)
        rejected(queue, "denied", old.job_create, kind="k", project=PROJECT)
        queue.shampoo.registry.set_conductor("c", False)
        rejected(queue, "denied", old.lane_set_state, lane_id=lane_id, state="in_progress")
        queue.shampoo.registry.disable_principal("c")
        rejected(queue, "unauthenticated", old.lane_list)
        queue.shampoo.registry.enable_principal("c")
        assert old.lane_list().count == conductor.lane_list().count == 0
