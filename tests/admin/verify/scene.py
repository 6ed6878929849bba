"""A profile in which something of everything has happened, and the hands that tamper with it."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from shampoo_queue import Client
from shampoo_queue.admin.verify import Difference, Verified, VerifyOperations
from shampoo_queue.contract import FIELDS_BY_EVENT
from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.replay import StoredEvent, fold, link_of, read_entry
from shampoo_queue.operations.retention import Retention
from shampoo_queue.storage.commands import Operation, T
from tests.support.queue import Queue

# What only repairs, pruning and migrations write.
RARE = {"profile.pruned", "profile.repaired"}


@dataclass
class Scene:
    """The ids of what happened in `everything`."""

    jobs: dict[str, str]
    lanes: dict[str, str]
    quorum: str
    tasks: list[str]
    tokens: list[str]


def everything(queue: Queue) -> Scene:
    """Let every event happen that clients and operators write."""
    registry = queue.shampoo.registry
    boss = queue.principal("boss", "p", "", conductor=True)
    worker = queue.principal("worker", "*")
    registry.add_principal("gone", grants=["p", "q"])
    registry.revoke("gone", "q")
    registry.set_conductor("gone", True)
    registry.set_conductor("gone", False)
    registry.disable_principal("gone")
    registry.add_principal("back")
    registry.grant("back", "a:b%")
    registry.disable_principal("back")
    registry.enable_principal("back")
    quorum = registry.open_quorum("p", participants=["worker", "gone"])
    registry.remove_participant(quorum, "gone")
    registry.add_participant(quorum, "back")
    registry.close_quorum(registry.open_quorum(""))
    tasks = [registry.add_task(), registry.add_task()]
    registry.close_task(tasks[1])
    first = registry.issue_token("worker")
    second = registry.rotate_token(first.token_id)
    registry.revoke_token(second.token_id)
    held(queue)
    lanes = lanes_of(boss, worker, quorum, tasks[0])
    return Scene(jobs_of(queue, boss, worker, lanes["open"]), lanes, quorum, tasks, [first.token_id, second.token_id])


def held(queue: Queue) -> None:
    """Pause, drain, limit and set things, and take some of it back."""
    ops = queue.shampoo.ops
    ops.limit_kind("render", 3)
    ops.pause_kind("render")
    ops.resume_kind("render")
    ops.pause_kind("idle")
    for what, name in (("principal", "back"), ("project", "q"), ("holder", "h9")):
        ops.drain(what, name)
    for what, name in (("principal", "gone"), ("project", "r"), ("holder", "h8")):
        ops.drain(what, name)
        ops.resume(what, name)
    ops.change_project_setting("q", "max_jobs", 100)
    ops.change_setting("keep_jobs", 1000)
    ops.change_setting("max_jobs", 5000)
    ops.reset_setting("max_jobs")
    ops.pause_profile("moving")
    ops.resume_profile()


def lanes_of(boss: Client, worker: Client, quorum: str, task: str) -> dict[str, str]:
    lanes = {name: boss.lane_create(quorum_id=quorum).lane_id for name in ("open", "done", "failed")}
    lanes["linked"] = boss.lane_create(
        quorum_id=quorum, assignee_client_id="worker", task_id=task, depends_on=lanes["done"], repo="r", branch="b"
    ).lane_id
    for name, states in {"done": ("in_progress", "done"), "failed": ("in_progress", "failed")}.items():
        for state in states:
            boss.lane_set_state(lane_id=lanes[name], state=state)
    for decision in ("submit", "request-changes", "submit", "approve"):
        boss.lane_review(lane_id=lanes["done"], decision=decision)
    boss.lane_merge(lane_id=lanes["done"], outcome="merged", result_commit="abc")
    worker.lane_review(lane_id=lanes["linked"], decision="submit")
    return lanes


def jobs_of(queue: Queue, boss: Client, worker: Client, lane_id: str) -> dict[str, str]:
    """Bring jobs to every state; each is of a kind of its own, so that a claim takes the one meant."""
    names = ("queued", "claimed", "completed", "failed", "released", "requeued", "cancelled", "expired", "untagged")
    jobs = {}
    for name in names:
        jobs[name] = boss.job_create(kind=name, project="p" if name != "untagged" else "", payload="über\n").job_id
    jobs["in_lane"] = boss.job_create(kind="in_lane", lane_id=lane_id).job_id
    for name in ("claimed", "completed", "failed", "released", "requeued", "untagged"):
        assert worker.job_claim(kind=name).job_id == jobs[name]
    for name, outcome in {"completed": "completed", "failed": "failed", "requeued": "failed"}.items():
        worker.job_complete(job_id=jobs[name], outcome=outcome, result_ref="r")
    worker.job_release(job_id=jobs["released"])
    queue.shampoo.ops.requeue(jobs["requeued"])
    queue.shampoo.ops.cancel(jobs["cancelled"], "not needed")
    worker.job_claim(kind="expired", lease_seconds=1)
    expire(queue, jobs["expired"], "expired", "p")
    assert boss.job_claim(kind="expired").job_id == jobs["expired"]
    return jobs


def expire(queue: Queue, job_id: str, kind: str, project: str) -> None:
    """End a lease before its time, everywhere it is written."""
    seq = queue.command("HGET", queue.key("job", job_id), "seq").decode()
    queue.command("HSET", queue.key("job", job_id), "lease_until", "1")
    queue.command("ZADD", queue.key("running", kind), 1, job_id)
    for index, member in (
        (queue.key("ready", project, kind), job_id),
        (queue.key("kinds", project), kind),
        (queue.key("projects_of", kind), project),
    ):
        queue.command("ZADD", index, 1, f"{int(seq):012d}:{member}")


def run(queue: Queue, operation: Operation[T]) -> T:
    return queue.shampoo.execute(operation)


def operations(queue: Queue) -> VerifyOperations:
    return VerifyOperations(Operator("operator"), queue.profile)


def walked(
    queue: Queue, events: int = 20_000, *, cold: bool = False, **facts: Any
) -> tuple[list[Difference], Verified]:
    """Verify a queue to the end; give what was found, and the last page. ``cold`` goes on with nothing but cursors."""
    found: list[Difference] = []
    page = run(queue, operations(queue).verify_page(events=events, **facts))
    while True:
        found += page.differences
        if page.cursor is None:
            assert len(found) == page.found
            return found, page
        after = json.loads(json.dumps(page.cursor)) if cold else page
        page = run(queue, operations(queue).verify_page(after, events=events))


def codes(queue: Queue, **facts: Any) -> set[tuple[str, str]]:
    """What is found, as entity and code."""
    return {(difference.entity, difference.code) for difference in walked(queue, **facts)[0]}


def stored_events(queue: Queue) -> list[StoredEvent]:
    return [read_entry(entry) for entry in queue.command("XRANGE", queue.key("history"), "-", "+")]


def rewrite(
    queue: Queue, change: Callable[[list[StoredEvent]], list[StoredEvent] | None], *, relink: bool = False
) -> None:
    """Write the feed anew, changed; linked again from end to end, too, as somebody thorough would."""
    events = stored_events(queue)
    events = change(events) or events
    queue.command("DEL", queue.key("history"))
    link = ""
    for event in events:
        number = event.pop("number")
        if relink:
            values = [value.encode() for name, value in event.items() if name != "link"]
            event["link"] = link = link_of(link, number, values)
        flat = [part for pair in event.items() for part in pair]
        queue.command("XADD", queue.key("history"), f"{number}-0", *flat)
    if relink:
        queue.command("HSET", queue.key("profile"), "head", link)


def prune(queue: Queue, *, jobs: bool = True, events: bool = True) -> tuple[int, int]:
    """Prune as far as the settings say; give how many jobs and events are gone."""
    ops = Retention(Operator("operator"), queue.profile)
    gone, trimmed, more = 0, 0, True
    while jobs and more:
        page = run(queue, ops.jobs_to_prune())
        batch = run(queue, ops.prune_jobs(page))
        gone, more = gone + (batch.jobs if batch else 0), page.more
    more = events
    while more:
        due = run(queue, ops.events_to_trim())
        assert not due.broken, due.broken
        trimmed, more = trimmed + len(due.events), due.more
        run(queue, ops.trim_history(due))
    return gone, trimmed


def facts_by(events: list[StoredEvent]) -> dict[tuple[str, str], dict[str, str]]:
    """Fold events by entity."""
    known: dict[tuple[str, str], dict[str, str]] = {}
    for event in events:
        key = (event["event"].partition(".")[0], event["entity_id"])
        known[key] = fold(known.get(key), event)
    return known


assert set(FIELDS_BY_EVENT) > RARE
