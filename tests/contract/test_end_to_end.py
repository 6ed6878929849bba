"""One workflow through all nine tools on every backend."""

import asyncio
import gc
import warnings
from typing import Any

import pytest

from shampoo_queue import AsyncShampoo
from tests.conftest import ENGINES
from tests.contract.helpers import rejected
from tests.support.queue import Clock, Queue

# Listing the backends keeps Cluster and Sentinel in the integration tier, instead of the slow one.
pytestmark = pytest.mark.parametrize("engine", ENGINES, indirect=True)


def test_all_nine_tools_from_lane_creation_to_merge(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", "shared-ops", conductor=True), queue.principal("w", "shared-ops")
    quorum_id = queue.shampoo.registry.quorum_open("shared-ops", ["w"])
    lane_id = conductor.lane_create(quorum_id=quorum_id, assignee_client_id="w", branch="feat-x", repo="r").lane_id
    conductor.lane_set_state(lane_id=lane_id, state="in_progress")
    job_id = conductor.job_create(kind="build", lane_id=lane_id, payload='{"step": 1}').job_id

    lost = worker.job_claim(lease_seconds=30)
    clock.advance(30)
    rejected(queue, "lease_expired", worker.job_complete, job_id=job_id, outcome="completed", fence=lost.fence)
    again = worker.job_claim(lease_seconds=30)
    assert (again.job_id, again.attempts) == (job_id, 2)
    worker.job_release(job_id=job_id, fence=again.fence)
    third = worker.job_claim()
    worker.job_complete(job_id=job_id, outcome="completed", result_ref="verdict:1", fence=third.fence)
    assert conductor.lane_list(state="in_progress").lanes[0].review_state == ""

    worker.lane_review(lane_id=lane_id, decision="submit")
    conductor.lane_review(lane_id=lane_id, decision="request-changes")
    worker.lane_review(lane_id=lane_id, decision="submit")
    conductor.lane_review(lane_id=lane_id, decision="approve")
    rejected(queue, "lane_not_mergeable", conductor.lane_merge, lane_id=lane_id, outcome="merged", result_commit="abc")
    conductor.lane_set_state(lane_id=lane_id, state="done")
    conductor.lane_merge(lane_id=lane_id, outcome="merged", result_commit="abc")

    (entry,) = worker.lane_list(quorum_id=quorum_id).lanes
    assert (entry.state, entry.review_state, entry.merge_state, entry.result_commit) == (
        "done",
        "approved",
        "merged",
        "abc",
    )
    assert queue.events(job_id)[1:] == [
        "job.claimed",
        "job.reclaimed",
        "job.claimed",
        "job.released",
        "job.claimed",
        "job.completed",
    ]
    assert queue.events(lane_id) == [
        "lane.created",
        "lane.state_changed",
        *["lane.reviewed"] * 4,
        "lane.state_changed",
        "lane.merged",
    ]


def test_async_client_returns_the_same_results(queue: Queue, clock: Clock) -> None:
    queue.principal("c", "p", conductor=True)
    quorum_id = queue.shampoo.registry.quorum_open("p")

    async def scenario() -> list[dict[str, Any]]:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile, operator="operator") as opened:
            c = opened.client("c", holder="h")
            lane_id = (await c.lane_create(quorum_id=quorum_id)).lane_id
            job_id = (await c.job_create(kind="k", lane_id=lane_id)).job_id
            claim = await c.job_claim(lease_seconds=60)
            assert (claim.job_id, claim.fence) == (job_id, clock.now)
            return [
                await c.call("job_release", {"job_id": job_id}, fence=claim.fence),
                await c.call("job_claim", {"kind": "other"}),
                await c.call("lane_set_state", {"lane_id": lane_id, "state": "in_progress"}),
                await c.call("lane_review", {"lane_id": lane_id, "decision": "submit"}),
                await c.call("lane_merge", {"lane_id": lane_id, "outcome": "conflicted"}),
                await c.call("job_complete", {"job_id": (await c.job_claim()).job_id, "outcome": "failed"}),
                await c.call("lane_list"),
            ]

    results = asyncio.run(scenario())
    client = queue.shampoo.client("c")
    assert results[-1] == client.call("lane_list")
    assert results[1] == {"claimed": False}
    assert [
        next(value for name, value in result.items() if "state" in name) for result in (results[0], *results[2:6])
    ] == [
        "queued",
        "in_progress",
        "pending",
        "conflicted",
        "failed",
    ]
    repeated = client.call("job_complete", {"job_id": results[0]["job_id"], "outcome": "failed"})
    assert repeated == results[5] | {"idempotent": True}


def test_closing_the_async_client_leaks_no_connection(queue: Queue) -> None:
    async def connect_and_close() -> None:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as opened:
            assert await opened.registry.principals() == []

    gc.collect()
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        asyncio.run(connect_and_close())
        gc.collect()
    assert [str(warning.message) for warning in caught if issubclass(warning.category, ResourceWarning)] == []
