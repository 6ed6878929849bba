"""Pruning finished jobs and trimming the history."""

import json
import re
from dataclasses import replace
from typing import Any

import pytest

from shampoo_queue import admin
from shampoo_queue.client.background import Maintenance
from shampoo_queue.contract.errors import JobNotFound
from shampoo_queue.operations.caller import Caller
from shampoo_queue.operations.rates import read_rates
from shampoo_queue.operations.retention import Batch, CannotPrune, Retention, Totals
from shampoo_queue.operations.stats import measure_history
from tests.operations.helpers import after_each_step, all_jobs
from tests.support.queue import Clock, Queue
from tests.support.retention import (
    JobFactory,
    Pruner,
    prune_jobs,
    set_retention,
    stored_job_ids,
    trim_history,
)
from tests.support.sample_jobs import (
    create_sample_jobs,
    stored_jobs,
)

DAY = 86_400


def stream(queue: Queue) -> dict[int, dict[bytes, bytes]]:
    entries = queue.command("XRANGE", queue.key("history"), "-", "+")
    return {
        int(entry_id.split(b"-")[1]): dict(zip(fields[::2], fields[1::2], strict=True)) for entry_id, fields in entries
    }


def checkpoint(queue: Queue) -> dict[str, Any]:
    _, snapshots, _ = queue.snapshot()[queue.key("checkpoint")]
    return {entity: json.loads(snapshot) for entity, snapshot in snapshots.items()}


# Jobs


def test_keep_jobs_seconds(queue: Queue, clock: Clock) -> None:
    jobs = JobFactory(queue)
    set_retention(queue, keep_jobs_seconds=DAY)
    jobs.finish(3, payload="x")
    clock.advance(DAY - 1)
    recent = jobs.finish(2)
    assert prune_jobs(queue) == 0
    clock.advance(1)
    assert prune_jobs(queue) == 3
    assert stored_job_ids(queue) == set(recent)


@pytest.mark.parametrize(("setting", "value"), [("keep_jobs", 2), ("keep_jobs_bytes", 2_500)])
def test_size_limits_prune_the_oldest_jobs(queue: Queue, setting: str, value: int) -> None:
    finished = JobFactory(queue).finish(5, payload="x" * 1_000)
    set_retention(queue, **{setting: value})
    assert [prune_jobs(queue), prune_jobs(queue)] == [3, 0]
    assert stored_job_ids(queue) == set(finished[3:])
    assert not queue.command("EXISTS", queue.key("payload", finished[0]))
    assert Pruner(queue.shampoo).count_finished() == (2, 2_000)


def test_totals_span_projects_and_empty_queues_are_removed(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.operations.retention.BATCH_SIZE", 2)
    projects = ("", "a", "a:b", "a;", "ab")
    client = queue.principal("c", *projects, conductor=True)
    client.create_many([{"kind": kind, "project": project, "payload": "xy"} for project in projects for kind in "klm"])
    client.complete_many((claim, None) for claim in client.claim_many(15))
    assert Pruner(queue.shampoo).count_finished() == (15, 30)
    set_retention(queue, keep_jobs=0)
    assert prune_jobs(queue) == 15
    assert not {key.split(":")[2] for key in queue.contents()} & {"counts", "queues", "timers"}


def test_unfinished_jobs_are_never_pruned(queue: Queue, clock: Clock) -> None:
    create_sample_jobs(queue, clock)
    queue.shampoo.ops.requeue(queue.shampoo.ops.jobs(status="failed").entries[0]["job_id"])
    unfinished = {job_id for job_id, job in stored_jobs(queue).items() if job["state"] in ("queued", "claimed")}
    set_retention(queue, keep_jobs_seconds=0, keep_jobs=0, keep_jobs_bytes=0)
    assert prune_jobs(queue) == 11
    assert stored_job_ids(queue) == unfinished


@pytest.mark.parametrize("new_state", ["queued", "failed"])
def test_job_changed_after_selection_is_kept(queue: Queue, new_state: str) -> None:
    jobs, pruner = JobFactory(queue), Pruner(queue.shampoo)
    changed, _ = jobs.finish(2, "failed")
    set_retention(queue, keep_jobs=0)
    batch = pruner.jobs_to_prune()
    assert len(batch.jobs) == 2
    queue.shampoo.ops.requeue(changed)
    if new_state == "failed":
        jobs.worker.fail(jobs.worker.job_claim())
    assert pruner.prune_jobs(batch) == Totals(jobs=1, job_bytes=0)
    assert stored_job_ids(queue) == {changed}


def test_stale_batches_are_rejected(queue: Queue) -> None:
    JobFactory(queue).finish(3)
    set_retention(queue, keep_jobs=1, keep_history=1)
    pruner = Pruner(queue.shampoo)
    jobs, events = pruner.jobs_to_prune(), pruner.events_to_trim()
    assert pruner.trim_history(events)
    assert not pruner.trim_history(events)
    assert pruner.prune_jobs(jobs) == Totals(jobs=2, job_bytes=0)
    assert not pruner.prune_jobs(jobs)


def test_pruned_job_is_not_found_and_leaves_its_lane(queue: Queue) -> None:
    jobs = JobFactory(queue)
    lane_id = jobs.conductor.lane_create(quorum_id=queue.shampoo.registry.open_quorum("p")).lane_id
    pruned, kept = queue.create(jobs.conductor, 2, lane_id=lane_id)
    jobs.worker.complete(jobs.worker.job_claim())
    set_retention(queue, keep_jobs=0)
    assert prune_jobs(queue) == 1
    assert queue.command("ZRANGE", queue.key("jobs_of", lane_id), 0, -1) == [kept.encode()]
    with pytest.raises(JobNotFound):
        jobs.worker.job_complete(job_id=pruned, outcome="completed")


def test_job_scan_is_batched_and_does_not_start_over(queue: Queue) -> None:
    jobs, pruner = JobFactory(queue), Pruner(queue.shampoo)
    jobs.conductor.create_many([{"kind": "k", "project": "p"}] * 600)
    jobs.worker.complete_many((claim, None) for claim in jobs.worker.claim_many(450))
    set_retention(queue, keep_jobs=10)
    dry_run = [pruner.jobs_to_prune()]
    while dry_run[-1].more:
        dry_run.append(pruner.jobs_to_prune(dry_run[-1]))
    sizes = [len(batch.jobs) for batch in dry_run]
    assert sizes[0] == 0 and max(sizes) <= 200
    assert prune_jobs(queue) == sum(sizes) == 440
    batch = pruner.jobs_to_prune()
    assert (batch.after, batch.jobs, batch.more) == (dry_run[-1].upto, (), False)


def test_jobs_with_trimmed_events_are_pruned_in_order(queue: Queue) -> None:
    jobs = JobFactory(queue)
    finished = [jobs.finish()[0] for _ in range(6)]
    set_retention(queue, keep_history=4)  # Cuts through the last job's events.
    trim_history(queue)
    set_retention(queue, keep_jobs=2)
    assert prune_jobs(queue) == 4
    assert stored_job_ids(queue) == set(finished[4:])
    set_retention(queue, keep_jobs=0)
    assert prune_jobs(queue) == 2
    assert not queue.problems()
    jobs.finish(2)
    trim_history(queue)
    assert not checkpoint(queue).keys() & {f"job:{job_id}" for job_id in finished}


# Events


@pytest.mark.parametrize("engine", ["memory", "embedded", "redis7"], indirect=True)
def test_keep_history_seconds_replaces_events_with_snapshots(queue: Queue, clock: Clock) -> None:
    jobs = JobFactory(queue)
    (job_id,) = jobs.finish()
    set_retention(queue, keep_history_seconds=DAY)
    clock.advance(DAY)
    jobs.create(2)
    before = list(stream(queue))
    assert trim_history(queue) == len(before) - 2
    assert list(stream(queue)) == before[-2:]
    snapshots = checkpoint(queue)
    assert snapshots.keys() == {f"job:{job_id}", "principal:c", "principal:w", f"profile:{queue.profile}"}
    assert snapshots[f"job:{job_id}"].items() >= {"state": "completed", "owner": "w", "attempts": "1"}.items()


def test_keep_history_leaves_room_and_keeps_the_newest_event(queue: Queue) -> None:
    JobFactory(queue).finish(4)
    set_retention(queue, keep_history=6)
    before = list(stream(queue))
    trim_history(queue)
    assert list(stream(queue)) == before[-5:]
    set_retention(queue, keep_history_seconds=0, keep_history=1)
    trim_history(queue)
    assert list(stream(queue)) == [before[-1] + 2]


def test_keep_history_bytes(queue: Queue) -> None:
    JobFactory(queue).finish(20)
    max_bytes = queue.shampoo.execute(measure_history(queue.profile))["bytes"] // 2
    set_retention(queue, keep_history_bytes=max_bytes)
    trim_history(queue)
    assert max_bytes - 500 < queue.shampoo.execute(measure_history(queue.profile))["bytes"] <= max_bytes


def test_queries_work_after_trimming(queue: Queue, clock: Clock) -> None:
    jobs = JobFactory(queue)
    job_ids = jobs.finish(4) + jobs.create(3, kind="other")
    clock.advance(60)
    job_ids += jobs.finish(2)
    set_retention(queue, keep_history=3)
    trim_history(queue)
    for size in (1, 3, 100):
        assert [job["job_id"] for job in all_jobs(queue, Caller("w"), limit=size)] == job_ids[::-1]
    assert (queue.events(job_ids[0]), queue.events(job_ids[-1])) == ([], ["job.completed"])
    rates = queue.shampoo.execute(read_rates(queue.shampoo.operator, minutes=2))
    assert [(minute["events"], minute["completed"]) for minute in rates] == [(0, 0), (2, 1)]
    queue.principal("stranger", "elsewhere")
    assert all_jobs(queue, Caller("stranger")) == []


def test_idle_profile_stops_pruning(queue: Queue, clock: Clock) -> None:
    JobFactory(queue).finish(8)
    set_retention(queue, keep_history=10, keep_jobs=3, keep_history_seconds=DAY)

    def run_pass() -> int:
        jobs, events = prune_jobs(queue), trim_history(queue)
        Pruner(queue.shampoo).release_lock("test", jobs, events)
        return jobs + events

    for _ in range(2):
        assert run_pass() > 0
        assert run_pass() == 0
        clock.advance(2 * DAY)
    assert run_pass() == 0


def test_many_events_are_trimmed_in_batches_up_to_the_newest(queue: Queue) -> None:
    set_retention(queue, keep_history=1)
    JobFactory(queue).conductor.create_many([{"kind": "k", "project": "p"}] * 505)
    assert trim_history(queue) > 500
    assert len(stream(queue)) == 1


def test_script_keeps_the_newest_event(queue: Queue) -> None:
    JobFactory(queue).finish()
    set_retention(queue, keep_history=2)
    pruner = Pruner(queue.shampoo)
    batch = pruner.events_to_trim()
    assert not pruner.trim_history(replace(batch, upto=max(stream(queue))))
    assert pruner.trim_history(batch)


@pytest.mark.parametrize("step", range(8))
def test_concurrent_trim_is_not_reported_as_corruption(
    queue: Queue, step: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shampoo_queue.operations.retention.BATCH_SIZE", 20)
    JobFactory(queue).create(60)
    set_retention(queue, keep_history=10)
    pruner, steps = Pruner(queue.shampoo), iter(range(100))

    def trim_once(_: int) -> None:
        if next(steps) == step:
            assert pruner.trim_history(pruner.events_to_trim())

    batch: Batch | None = None
    while batch is None or batch.more:
        operation = Retention(queue.shampoo.operator, queue.profile).events_to_trim(batch)
        batch = queue.shampoo.execute(after_each_step(operation, trim_once))
    assert batch.upto == max(stream(queue)) - 9


@pytest.mark.parametrize("keep_history", [1, 60])
def test_verify_and_doctor_pass_after_each_step(queue: Queue, clock: Clock, keep_history: int) -> None:
    create_sample_jobs(queue, clock)
    for settings in ({"keep_history": keep_history}, {"keep_jobs": 4}, {"keep_jobs": 0, "keep_history_seconds": 0}):
        set_retention(queue, **settings)
        Pruner(queue.shampoo).release_lock("test", prune_jobs(queue), trim_history(queue))
        findings = admin.verify(queue.shampoo) + admin.doctor(queue.shampoo)
        assert [finding for finding in findings if finding.key != "test-clock"] == []


# Corrupt data


@pytest.mark.parametrize("damage", ["XDEL 0-1", "XDEL 0-3", "XADD 0-* event unknown"])
def test_damaged_history_is_not_trimmed(unaudited: Queue, damage: str) -> None:
    JobFactory(unaudited).finish()
    set_retention(unaudited, keep_history=2)
    command, *arguments = damage.split()
    unaudited.command(command, unaudited.key("history"), *arguments)
    events = stream(unaudited)
    pruner = Pruner(unaudited.shampoo)
    with pytest.raises(CannotPrune, match="missing or malformed"):
        pruner.events_to_trim()
    assert stream(unaudited) == events


def test_unreadable_snapshot_stops_trimming(unaudited: Queue) -> None:
    JobFactory(unaudited).finish()
    set_retention(unaudited, keep_history=1)
    unaudited.command("HSET", unaudited.key("checkpoint"), "principal:w", "{")
    with pytest.raises(CannotPrune, match="unreadable"):
        Pruner(unaudited.shampoo).events_to_trim()


def test_checkpoint_keeps_a_lost_job_but_not_a_pruned_one(unaudited: Queue) -> None:
    jobs = JobFactory(unaudited)
    set_retention(unaudited, keep_jobs=0, keep_history=2)
    jobs.finish()
    prune_jobs(unaudited)
    lost, _ = jobs.create(2)
    unaudited.command("DEL", unaudited.key("job", lost))
    trim_history(unaudited)
    assert [entity for entity in checkpoint(unaudited) if entity.startswith("job:")] == [f"job:{lost}"]


@pytest.mark.parametrize("trimmed", [False, True])
@pytest.mark.parametrize("state", ["completed", "failed"])
def test_live_job_edited_to_look_finished_is_kept(unaudited: Queue, trimmed: bool, state: str) -> None:
    jobs = JobFactory(unaudited)
    finished, requeued = jobs.finish(2, "failed")
    claimed, queued, impostor = jobs.create(3)
    jobs.worker.job_claim()
    unaudited.shampoo.ops.requeue(requeued)
    set_retention(unaudited, keep_jobs=0, keep_history=1)
    if trimmed:
        trim_history(unaudited)
    live = {requeued, claimed, queued, impostor}
    for job_id in live:
        unaudited.command("HSET", unaudited.key("job", job_id), "state", state)
    last_event = stored_jobs(unaudited)[finished]["last_event"]
    unaudited.command("HSET", unaudited.key("job", impostor), "last_event", last_event)
    assert prune_jobs(unaudited) == 1
    assert stored_job_ids(unaudited) == live


def test_prune_script_checks_the_history_itself(unaudited: Queue) -> None:
    jobs, pruner = JobFactory(unaudited), Pruner(unaudited.shampoo)
    jobs.finish()
    (live,) = jobs.create()
    unaudited.command("HSET", unaudited.key("job", live), "state", "completed")
    set_retention(unaudited, keep_jobs=0)
    batch = pruner.jobs_to_prune()
    forged = replace(batch.jobs[0], job_id=live, event=int(stored_jobs(unaudited)[live]["last_event"]))
    assert pruner.prune_jobs(replace(batch, jobs=(forged,))) == Totals(jobs=0, job_bytes=0)
    assert live in stored_job_ids(unaudited)


@pytest.mark.parametrize("edit", [{"state": "claimed"}, {"last_event": "1"}, "{", "[]", None], ids=str)
def test_job_is_kept_unless_its_snapshot_confirms_it_finished(
    unaudited: Queue, edit: dict[str, str] | str | None
) -> None:
    job_id, _ = JobFactory(unaudited).finish(2)
    set_retention(unaudited, keep_jobs=0, keep_history=1)
    trim_history(unaudited)
    pruner = Pruner(unaudited.shampoo)
    selected_earlier = pruner.jobs_to_prune()
    key, entity = unaudited.key("checkpoint"), f"job:{job_id}"
    if edit is None:
        unaudited.command("HDEL", key, entity)
    else:
        snapshot = edit if isinstance(edit, str) else json.dumps(checkpoint(unaudited)[entity] | edit)
        unaudited.command("HSET", key, entity, snapshot)
    assert pruner.prune_jobs(selected_earlier) == Totals(jobs=1, job_bytes=0)
    assert stored_job_ids(unaudited) == {job_id}


@pytest.mark.parametrize(
    ("field", "value"),
    [("pruned", ""), ("pruned", "07"), ("pruned", "9999"), ("checkpoint", "1e3"), ("checkpoint", "9999")],
)
def test_corrupt_counter_stops_all_deletion(
    unaudited: Queue, field: str, value: str, caplog: pytest.LogCaptureFixture
) -> None:
    finished = JobFactory(unaudited).finish(3)
    set_retention(unaudited, keep_jobs=0, keep_history=2)
    unaudited.command("HSET", unaudited.key("profile"), field, value)
    events = stream(unaudited)
    Maintenance(unaudited.profile).poll(unaudited.shampoo.execute)
    assert re.search(f"{field}.*run shampoo doctor", caplog.messages[-1])
    assert (stored_job_ids(unaudited), stream(unaudited)) == (set(finished), events)
