"""A delayed copy of an operator's call never applies the change a second time."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from shampoo_queue.operations.calls.caller import CallHeader, Operator
from shampoo_queue.operations.manage.controls import Controls
from shampoo_queue.operations.manage.registry import RegistryOperations
from shampoo_queue.storage.protocol import Effect, Operation, ScriptCall, run_step
from shampoo_queue.transport import scripts
from tests.contract.helpers import PROJECT, rejected
from tests.support.queue import Clock, Queue


def assert_applied_once(queue: Queue, operation: Operation[Any], undo: Callable[[], object] | None) -> ScriptCall:
    """Send an operation's script call, undo its effect, and assert that resending it writes nothing."""
    call = next(operation)
    assert isinstance(call, ScriptCall)
    events = queue.events()
    queue.shampoo.execute(run_step(call))
    assert queue.events() != events
    if undo:
        undo()
    before = queue.contents()
    assert Effect(queue.shampoo.execute(run_step(call))[0]) is Effect.REPLAYED
    assert queue.contents() == before

    arguments = list(call.arguments)
    arguments[CallHeader._fields.index("digest")] = "f" * 24
    rejected(queue, "request_id_reused", queue.shampoo.execute, run_step(replace(call, arguments=tuple(arguments))))
    return call


def test_registry_changes(queue: Queue, clock: Clock) -> None:
    retried, registry = RegistryOperations(Operator("other"), queue.profile), queue.shampoo.registry
    first = assert_applied_once(queue, retried.add_first_principal("v", []), None)
    registry.add_task("old")
    quorum_id = registry.quorum_open(PROJECT, ["v"])
    changes: list[tuple[Operation[Any], Callable[[], object] | None]] = [
        (retried.add_principal("w", conductor=True, grants=["a"]), lambda: registry.set_conductor("w", False)),
        (retried.grant("w", "b"), lambda: registry.revoke("w", "b")),
        (retried.revoke("w", "a"), lambda: registry.grant("w", "a")),
        (retried.set_conductor("w"), lambda: registry.set_conductor("w", False)),
        (retried.disable_principal("w"), lambda: registry.enable_principal("w")),
        (retried.quorum_open(PROJECT), lambda: registry.quorum_close(registry.quorums()[-1].quorum_id)),
        (
            retried.quorum_set_participant(quorum_id, "w"),
            lambda: registry.quorum_set_participant(quorum_id, "w", participant=False),
        ),
        (
            retried.quorum_set_participant(quorum_id, "v", participant=False),
            lambda: registry.quorum_set_participant(quorum_id, "v"),
        ),
        (retried.quorum_close(quorum_id), None),
        (retried.add_task("new"), lambda: registry.close_task("new")),
        (retried.close_task("old"), None),
    ]
    tested = {assert_applied_once(queue, change, undo).script for change, undo in changes}
    assert {first.script, *tested} == {
        name
        for name in scripts.library().scripts
        if name.startswith(("principal_", "quorum_", "task_", "grant_add", "grant_remove", "registry_set"))
    }


def test_controls(queue: Queue, clock: Clock) -> None:
    retried, ops = Controls(Operator("other"), queue.profile), queue.shampoo.ops
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    assert_applied_once(queue, retried.cancel(job_id, "why"), lambda: ops.retry(job_id))
    ops.cancel(job_id, "why")
    assert_applied_once(queue, retried.retry(job_id), conductor.job_claim)
    assert_applied_once(queue, retried.limit_kind("k", 4), lambda: ops.limit_kind("k", 9))


def test_quorum_is_not_reopened_after_the_idempotency_window(queue: Queue, clock: Clock) -> None:
    call = assert_applied_once(queue, RegistryOperations(Operator("other"), queue.profile).quorum_open(PROJECT), None)
    queue.command("DEL", *queue.command("KEYS", queue.key("replay", "*", "other")))
    queue.shampoo.execute(run_step(call))
    assert queue.events() == ["quorum.opened"]
