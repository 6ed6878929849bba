"""A table of write operations, for tests that apply one fault or restriction to each of them."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any
from unittest.mock import ANY

from shampoo_queue import Shampoo
from shampoo_queue.contract import JobClaimResult, ToolResult
from tests.support.load import full_history
from tests.support.queue import Queue

JOB: dict[str, Any] = {"kind": "k", "project": "p"}


class Scenario:
    """A profile with conductor ``c`` and workers ``w`` and ``w2``, and methods that set up jobs and lanes."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self.ops = queue.shampoo.ops
        self.conductor = queue.principal("c", "p", conductor=True)
        self.worker = queue.principal("w", "p")
        queue.principal("w2", "p")
        self.quorum = queue.shampoo.registry.quorum_open("p", ["w"])
        self.task = queue.shampoo.registry.add_task("t")
        self.job = self.other_job = self.batch = self.lane = ""
        self.claim = JobClaimResult(claimed=False)

    def create_jobs(self) -> None:
        self.job, self.other_job = self.queue.create(self.conductor, 2, project="p")

    def claim_job(self) -> None:
        self.create_jobs()
        self.claim = self.worker.job_claim(lease_seconds=60)

    def fail_job(self) -> None:
        self.claim_job()
        self.worker.job_complete(job_id=self.job, outcome="failed")

    def create_lane(self) -> None:
        self.lane = self.conductor.lane_create(quorum_id=self.quorum, assignee_client_id="w").lane_id

    def start_lane(self) -> None:
        self.create_lane()
        self.conductor.lane_set_state(lane_id=self.lane, state="in_progress")

    def submit_lane(self) -> None:
        self.start_lane()
        self.worker.lane_review(lane_id=self.lane, decision="submit")

    def approve_lane(self) -> None:
        self.submit_lane()
        self.conductor.lane_review(lane_id=self.lane, decision="approve")
        self.conductor.lane_set_state(lane_id=self.lane, state="done")

    def cancel_jobs(self) -> None:
        """Cancel leftover jobs, so that the next write sees only its own."""
        for job_id in {self.job, self.other_job} - {""}:
            if self.conductor.job(job_id).state in ("queued", "claimed"):
                self.ops.cancel(job_id, "cleanup")
        while claim := self.worker.job_claim():
            self.ops.cancel(claim.job_id, "cleanup")
        self.job = self.other_job = ""

    def last_event_id(self) -> int:
        return int(full_history(self.queue)[-1].id)

    def events_after(self, event_id: int) -> list[str]:
        return [event.event for event in self.queue.shampoo.history(after=event_id, limit=1000)]

    def load_scripts(self) -> None:
        """Load the function library by using it, so that a planned fault does not hit a "not found" reply."""
        self.queue.shampoo.registry.tasks()


class Session:
    """The connection under test, with one long-lived client per principal. `tool` sends ``request_id``, if set."""

    def __init__(self, shampoo: Shampoo) -> None:
        self.shampoo, self.ops, self.registry = shampoo, shampoo.ops, shampoo.registry
        self.conductor = shampoo.client("c", holder="h")
        self.worker = shampoo.client("w", holder="h")
        self.request_id: str | None = None

    def tool(self, client_id: str, name: str, fence: int | None = None, **arguments: Any) -> ToolResult:
        """Call a tool as ``c`` or ``w``."""
        client = {"c": self.conductor, "w": self.worker}[client_id]
        return client.call(name, arguments, request_id=self.request_id, fence=fence)


Action = Callable[[Session, Scenario], Any]


def noop(*_: Any) -> None:
    """Do nothing."""


@dataclass(frozen=True)
class Write:
    """One write operation.

    Attributes:
        name: The tool or method, optionally followed by a dash and a variant.
        prepare: Sets up the state that the write needs.
        run: Performs the write and returns its result.
        expected: Returns the correct result.
        events: The events that the write records.
        follow_up: Makes later calls, after which applying a duplicate of the request would change something.
    """

    name: str
    prepare: Callable[[Scenario], None]
    run: Action
    expected: Callable[[Scenario], Any]
    events: list[str]
    follow_up: Action = noop

    def __str__(self) -> str:
        return self.name

    @property
    def method(self) -> str:
        return self.name.partition("-")[0]


def _claim(session: Session, _: Scenario) -> ToolResult:
    return session.tool("w", "job_claim", lease_seconds=60)


def _fail(session: Session, scenario: Scenario, fence: int | None = None) -> ToolResult:
    return session.tool("w", "job_complete", fence, job_id=scenario.job, outcome="failed", result_ref="r")


def _fail_with_fence(session: Session, scenario: Scenario) -> ToolResult:
    return _fail(session, scenario, scenario.claim.fence)


def _release(session: Session, scenario: Scenario) -> ToolResult:
    return session.tool("w", "job_release", job_id=scenario.job)


def _cancel(session: Session, scenario: Scenario) -> None:
    session.ops.cancel(scenario.job, "not needed")


def _requeue(session: Session, scenario: Scenario) -> None:
    session.ops.retry(scenario.job)


def _claim_and_release_other(session: Session, _: Scenario) -> None:
    session.worker.release(session.worker.job_claim())


def _reclaim(session: Session, scenario: Scenario) -> None:
    session.ops.cancel(scenario.other_job, "not needed")
    assert session.worker.job_claim().job_id == scenario.job


def _chain(*actions: Action) -> Action:
    return lambda session, scenario: [action(session, scenario) for action in actions]


def _lane_tool(client_id: str, tool: str, **arguments: str) -> Action:
    return lambda session, scenario: session.tool(client_id, tool, None, lane_id=scenario.lane, **arguments)


def _job_result(**fields: Any) -> Callable[[Scenario], dict[str, Any]]:
    return lambda scenario: {"job_id": scenario.job, **fields}


def _lane_result(**fields: str) -> Callable[[Scenario], dict[str, Any]]:
    return lambda scenario: {"lane_id": scenario.lane, **fields}


_CLAIMED = _job_result(claimed=True, kind="k", payload="", lease_until=ANY, attempts=1)
_FAILED = _job_result(state="failed")
_requeue_and_reclaim = _chain(_requeue, _reclaim)
_submit = _lane_tool("w", "lane_review", decision="submit")
_request_changes = _lane_tool("c", "lane_review", decision="request-changes")

TOOL_WRITES = [
    Write(
        "job_create",
        noop,
        lambda session, _: session.tool("c", "job_create", **JOB, payload="x"),
        lambda _: {"job_id": ANY, "state": "queued"},
        ["job.created"],
        _claim,
    ),
    Write("job_claim", Scenario.create_jobs, _claim, _CLAIMED, ["job.claimed"], _fail),
    Write("job_claim-then_another", Scenario.create_jobs, _claim, _CLAIMED, ["job.claimed"], _claim_and_release_other),
    Write("job_complete", Scenario.claim_job, _fail, _FAILED, ["job.failed"], _requeue_and_reclaim),
    Write("job_complete-fenced", Scenario.claim_job, _fail_with_fence, _FAILED, ["job.failed"], _requeue_and_reclaim),
    Write("job_release", Scenario.claim_job, _release, _job_result(state="queued"), ["job.released"], _reclaim),
    Write(
        "lane_create",
        noop,
        lambda session, scenario: session.tool("c", "lane_create", quorum_id=scenario.quorum, task_id=scenario.task),
        lambda _: {"lane_id": ANY, "project": "p", "state": "open"},
        ["lane.created"],
    ),
    Write(
        "lane_set_state",
        Scenario.create_lane,
        _lane_tool("c", "lane_set_state", state="in_progress"),
        _lane_result(state="in_progress"),
        ["lane.state_changed"],
        _lane_tool("c", "lane_set_state", state="done"),
    ),
    Write(
        "lane_review-submit",
        Scenario.start_lane,
        _submit,
        _lane_result(review_state="pending"),
        ["lane.reviewed"],
        _request_changes,
    ),
    Write(
        "lane_review-request_changes",
        Scenario.submit_lane,
        _request_changes,
        _lane_result(review_state="changes_requested"),
        ["lane.reviewed"],
        _submit,
    ),
    Write(
        "lane_merge-merged",
        Scenario.approve_lane,
        _lane_tool("c", "lane_merge", outcome="merged", result_commit="c0ffee"),
        _lane_result(merge_state="merged"),
        ["lane.merged"],
    ),
    Write(
        "lane_merge-conflicted",
        Scenario.start_lane,
        _lane_tool("c", "lane_merge", outcome="conflicted"),
        _lane_result(merge_state="conflicted"),
        ["lane.merged"],
        _lane_tool("c", "lane_merge", outcome="skipped"),
    ),
]


def _claim_write(name: str, event: str | None, follow_up: Action = noop, **options: Any) -> Write:
    """Describe a `Client` method that takes the current claim."""
    states = {"job.released": "queued", "job.deferred": "queued", "job.failed": "failed", "job.completed": "completed"}
    expected = _job_result(state=states[event]) if event else _job_result(lease_until=ANY)

    def run(session: Session, scenario: Scenario) -> dict[str, Any]:
        result = getattr(session.worker, name.partition("-")[0])(scenario.claim, **options)
        return {field: getattr(result, field) for field in expected(scenario)}

    return Write(name, Scenario.claim_job, run, expected, [event] if event else [], follow_up)


def _save(value: str) -> Action:
    def run(session: Session, scenario: Scenario) -> str:
        arguments = {"job_id": scenario.job, "fence": scenario.claim.fence, "name": "cursor", "value": value}
        return str(session.worker.call("job_save", arguments)["name"])

    return run


CLIENT_WRITES = [
    Write("job_save", Scenario.claim_job, _save("old"), lambda _: "cursor", ["job.saved"], _save("new")),
    Write(
        "send",
        Scenario.claim_job,
        lambda session, scenario: session.conductor.send(scenario.job, "approval").duplicate,
        lambda _: False,
        ["job.message_sent"],
    ),
    Write(
        "lane_note",
        Scenario.start_lane,
        lambda session, scenario: session.conductor.lane_note(lane_id=scenario.lane, text="x").number,
        lambda _: 1,
        [],
    ),
    Write(
        "job_create-delayed",
        noop,
        lambda session, _: session.conductor.job_create(**JOB, payload="x", delay_seconds=5).state,
        lambda _: "queued",
        ["job.created"],
    ),
    Write(
        "enqueue",
        noop,
        lambda session, _: session.conductor.enqueue(**JOB, priority=5, max_attempts=2, group="g").state,
        lambda _: "queued",
        ["job.created"],
        _claim,
    ),
    _claim_write("defer", "job.deferred", _reclaim),
    _claim_write("defer-regrouped", "job.deferred", _cancel, delay_seconds=5, group="g", group_limit=2),
    _claim_write("renew", None, _chain(_release, _reclaim), lease_seconds=90),
    _claim_write("renew-then_fail", None, _fail),
    _claim_write("release", "job.released", _reclaim, reason="disk full"),
    _claim_write("release-delayed", "job.released", _cancel, delay_seconds=5, reason="disk full"),
    _claim_write("fail", "job.failed", _requeue_and_reclaim, reason="disk full"),
    _claim_write("complete", "job.completed", result_ref="r"),
]

OPERATOR_WRITES = [
    Write("requeue", Scenario.fail_job, _requeue, noop, ["job.requeued"], _chain(_reclaim, _fail)),
    Write("cancel", Scenario.create_jobs, _cancel, noop, ["job.failed"], _requeue),
    Write(
        "limit_kind",
        noop,
        lambda session, _: session.ops.limit_kind("k", 4),
        lambda _: True,
        ["kind.limited"],
        lambda session, _: session.ops.limit_kind("k", 9),
    ),
]

_QUORUM = "<the scenario's quorum>"


def _registry_write(
    name: str, arguments: list[str], *events: str, setup: str = "", undo: str = "", result: Any = True, **options: Any
) -> Write:
    """Describe a `Registry` method. ``setup`` and ``undo`` name methods that take the same arguments."""

    def call(shampoo: Shampoo, method: str, scenario: Scenario, **keywords: Any) -> Any:
        values = [scenario.quorum if value == _QUORUM else value for value in arguments]
        return getattr(shampoo.registry, method)(*values, **keywords) if method else None

    return Write(
        name,
        lambda scenario: call(scenario.queue.shampoo, setup, scenario),
        lambda session, scenario: call(session.shampoo, name, scenario, **options),
        lambda _: result,
        list(events),
        lambda session, scenario: call(session.shampoo, undo, scenario),
    )


def _participant_write(name: str, principal: str, event: str, *, participant: bool) -> Write:
    def change(session: Session, scenario: Scenario, participant: bool) -> bool:
        return session.registry.quorum_set_participant(scenario.quorum, principal, participant=participant)

    undo = partial(change, participant=not participant)
    return Write(name, noop, partial(change, participant=participant), lambda _: True, [event], undo)


REGISTRY_WRITES = [
    _registry_write("add_principal", ["new"], "principal.added", "principal.granted", grants=["p"]),
    _registry_write("grant", ["w", "p2"], "principal.granted", undo="revoke"),
    _registry_write("revoke", ["w", "p"], "principal.revoked", undo="grant"),
    Write(
        "set_conductor",
        noop,
        lambda session, _: session.registry.set_conductor("w", True),
        lambda _: True,
        ["principal.conductor_set"],
        lambda session, _: session.registry.set_conductor("w", False),
    ),
    _registry_write("disable_principal", ["w"], "principal.disabled", undo="enable_principal"),
    _registry_write(
        "enable_principal", ["w"], "principal.enabled", setup="disable_principal", undo="disable_principal"
    ),
    _registry_write("quorum_open", ["p"], "quorum.opened", "quorum.participant_added", result=ANY, participants=["w"]),
    _registry_write("quorum_close", [_QUORUM], "quorum.closed"),
    _participant_write("add_participant", "w2", "quorum.participant_added", participant=True),
    _participant_write("remove_participant", "w", "quorum.participant_removed", participant=False),
    _registry_write("add_task", ["t2"], "task.added", undo="close_task", result="t2"),
    _registry_write("close_task", ["t"], "task.closed"),
]

ALL_WRITES = [*TOOL_WRITES, *CLIENT_WRITES, *OPERATOR_WRITES, *REGISTRY_WRITES]


def select_writes(*names: str) -> list[Write]:
    """Return the writes with these names."""
    by_name = {write.name: write for write in ALL_WRITES}
    return [by_name[name] for name in names]


def call_every_tool(session: Session, scenario: Scenario, before_call: Callable[[], Any] = noop) -> None:
    """Call each of the nine tools, and check its result and events."""
    for write in TOOL_WRITES:
        write.prepare(scenario)
        last_event = scenario.last_event_id()
        before_call()
        assert write.run(session, scenario) == write.expected(scenario), write.name
        assert scenario.events_after(last_event) == write.events, write.name
        scenario.cancel_jobs()
    lanes = scenario.conductor.lane_list(limit=100).count
    before_call()
    assert session.conductor.lane_list(limit=100).count == lanes
