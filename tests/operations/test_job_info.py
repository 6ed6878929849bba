"""`Client.job` and `Client.wait`: read a job within the caller's grants."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from shampoo_queue.storage.codec import format_timestamp
from tests.contract.helpers import (
    MISSING,
    PROJECT,
    add_roles,
    create_lane,
    error_fingerprint,
    expected_by_role,
    rejected,
    result_code,
    unknown_ids,
)
from tests.support.queue import Clock, Queue


def test_job_info_follows_the_lifecycle(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    start = clock.now
    job_id = conductor.job_create(kind="k", project=PROJECT, payload="x", delay_seconds=2).job_id
    info = conductor.job(job_id)
    assert info.model_dump() == {
        "owner": "",
        "fence": 0,
        "lease_until": "",
        "lane": None,
        "job_id": job_id,
        "kind": "k",
        "project": PROJECT,
        "lane_id": "",
        "state": "queued",
        "status": "delayed",
        "attempts": 0,
        "max_attempts": 5,
        "result": "",
        "result_ref": "",
        "reason": "",
        "created_at": format_timestamp(start),
        "changed_at": format_timestamp(start),
        "due_at": format_timestamp(start + 2_000),
        "errors": [],
        "progress": None,
    }
    assert not info.ended
    clock.advance(2)
    claim = worker.job_claim()
    info = conductor.job(job_id)
    assert (info.state, info.attempts, info.due_at, info.changed_at) == ("claimed", 1, "", format_timestamp(clock.now))
    clock.advance(1)
    worker.fail(claim, reason="no disk", result_ref="log:1")
    info = conductor.job(job_id)
    assert (info.state, info.reason, info.result_ref, info.ended) == ("failed", "no disk", "log:1", True)
    assert (info.created_at, info.changed_at) == (format_timestamp(start), format_timestamp(start + 3_000))
    queue.shampoo.ops.retry(job_id)
    info = conductor.job(job_id)
    assert (info.state, info.attempts, info.reason, info.result_ref, info.ended) == ("queued", 0, "", "", False)
    worker.complete(worker.job_claim(), result_ref="log:2")
    info = conductor.job(job_id)
    assert (info.state, info.result_ref, info.reason, info.ended) == ("completed", "log:2", "", True)


def test_job_info_includes_the_lane(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    lane_id = create_lane(queue, conductor)
    info = conductor.job(conductor.job_create(kind="k", lane_id=lane_id).job_id)
    assert (info.lane_id, info.project) == (lane_id, PROJECT)


def test_access_by_role(queue: Queue, clock: Clock) -> None:
    callers = add_roles(queue)
    (job_id,) = queue.create(callers["conductor"], project=PROJECT)
    results = {role: result_code(caller.job, job_id) for role, caller in callers.items()}
    assert results == expected_by_role("done", outsider="job_not_found", bare_conductor="job_not_found")


def test_missing_and_hidden_jobs_are_indistinguishable(queue: Queue, clock: Clock) -> None:
    conductor, outsider = queue.principal("c", PROJECT, conductor=True), queue.principal("o", "q")
    (job_id,) = queue.create(conductor, project=PROJECT)
    names = [job_id, MISSING, *unknown_ids(job_id)]
    assert len({error_fingerprint(rejected(queue, "job_not_found", outsider.job, name)) for name in names}) == 1
    for name in names[1:]:
        rejected(queue, "job_not_found", conductor.job, name)
    odd: list[Any] = [5, None, [job_id]]
    for name in odd:
        rejected(queue, "job_not_found", conductor.job, name)


def test_revocation_hides_the_job(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    conductor.job(job_id)
    queue.shampoo.registry.revoke("c", PROJECT)
    rejected(queue, "job_not_found", conductor.job, job_id)


def test_wait_returns_the_finished_job(queue: Queue) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    (job_id,) = queue.create(conductor, project=PROJECT)
    claim = worker.job_claim()
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(conductor.wait, job_id, timeout=60)
        worker.complete(claim, result_ref="r")
        info = waiting.result(60)
    assert (info.state, info.result_ref) == ("completed", "r")
    assert conductor.wait(job_id, timeout=0).ended
    assert conductor.wait(job_id).ended


@pytest.mark.parametrize("attempts", [1, 5])
@pytest.mark.parametrize("cause", ["release", "expiry"])
def test_wait_returns_at_exhaustion(queue: Queue, clock: Clock, cause: str, attempts: int) -> None:
    client = queue.principal("c", PROJECT, conductor=True)
    job_id = client.enqueue(kind="k", project=PROJECT, max_attempts=attempts).job_id
    for _ in range(attempts):
        assert not client.job(job_id).ended
        claim = client.job_claim(lease_seconds=1)
        assert not client.job(job_id).ended
        if cause == "release":
            client.release(claim, delay_seconds=60 if claim.attempts == attempts else 0)
        else:
            clock.advance(1)
    assert client.wait(job_id, timeout=0).status == "exhausted"


def test_wait_returns_a_damaged_job(queue: Queue) -> None:
    client = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(client, project=PROJECT)
    queue.command("HSET", queue.key("job", job_id), "attempts", "x")
    assert client.wait(job_id, timeout=0).status == "damaged"
    queue.command("HDEL", queue.key("job", job_id), "attempts")


def test_wait_times_out_and_validates_its_arguments(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    started = time.monotonic()
    with pytest.raises(TimeoutError):
        conductor.wait(job_id, timeout=0.2)
    assert time.monotonic() - started >= 0.2
    rejected(queue, "job_not_found", conductor.wait, MISSING, timeout=0)
    wrong: list[Any] = ["5", True, float("nan")]
    for timeout in wrong:
        rejected(queue, "invalid_argument", conductor.wait, job_id, timeout=timeout)
