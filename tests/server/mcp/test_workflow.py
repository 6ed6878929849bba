"""Agents with only tokens and tool arguments take lanes from a new quorum to a recorded merge."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from shampoo_queue.contract import ALL_TOOLS
from tests.server.helpers import issue_token
from tests.server.mcp.helpers import connect, parse
from tests.support.http_server import RunningServer
from tests.support.queue import Clock, Queue


@pytest.mark.anyio
@pytest.mark.parametrize("mode", ["auto", pytest.param("legacy", marks=pytest.mark.slow)])
async def test_official_client_uses_every_tool_without_meta(queue: Queue, clock: Clock, mode: str) -> None:
    succeeded: set[str] = set()

    @asynccontextmanager
    async def agent(name: str) -> AsyncIterator[Any]:
        async def call(tool: str, expect: str = "ok", **arguments: Any) -> Any:
            result = await client.call_tool(tool, arguments)  # raises if the result violates the output schema
            document = parse(result)
            assert (document["error"]["code"] if result.is_error else "ok") == expect, document
            if expect == "ok":
                succeeded.add(tool)
            return document

        async with connect(server, issue_token(queue, name, conductor=name == "boss"), mode) as client:
            yield call

    with RunningServer(queue.engine.url, extensions=True) as server:
        async with agent("boss") as boss, agent("ada") as ada, agent("bob") as bob:
            quorum_id = (await boss("quorum_open", project="p", participants=["ada"]))["quorum_id"]
            await boss("quorum_set_participant", quorum_id=quorum_id, principal="bob")
            for name, executor, work in (("ada", ada, outlive_the_lease), ("bob", bob, crash_and_restart)):
                git = {"repo": "shop", "branch": name, "worktree": f"trees/{name}"}
                lane_id = (await boss("lane_create", quorum_id=quorum_id, assignee_client_id=name, **git))["lane_id"]
                await boss("lane_set_state", lane_id=lane_id, state="in_progress")
                await boss(
                    "job_enqueue", kind="edit", lane_id=lane_id, payload={"file": name}, ttl_seconds=300, priority=5
                )

                job_id = (await executor("job_claim", kind="edit", lease_seconds=60))["job_id"]
                job = await executor("job_get", job_id=job_id)
                assert git.items() <= job["lane"].items()
                assert job["start_by"] > job["created_at"]
                await work(executor, job, clock)
                assert (await boss("job_log", job_id=job_id))["entries"] == []
                await executor("job_finish", job_id=job_id, outcome="completed", result={"commit": f"by-{name}"})
                await executor("lane_review", lane_id=job["lane"]["lane_id"], decision="submit")
                await review_and_merge(boss, lane_id, job_id)
                await boss("lane_note", lane_id=lane_id, text="Merged.")
                lane = await executor("lane_get", lane_id=lane_id)
                assert (lane["result_commit"], lane["notes"][0]["text"]) == (f"by-{name}", "Merged.")
            await boss("quorum_close", quorum_id=quorum_id)
            assert [lane["merge_state"] for lane in (await boss("lane_list"))["lanes"]] == ["merged"] * 2
            await troubleshoot(boss, ada)
            await run_a_batch(boss, ada)
            await fan_out_twice(boss)
            await wait_for_approval(boss, ada)
    assert succeeded == {tool.name for tool in ALL_TOOLS}


async def wait_for_approval(boss: Any, executor: Any) -> None:
    job_id = (await boss("job_enqueue", kind="refund", project="p"))["job_id"]
    await executor("job_claim", kind="refund")
    fence = (await executor("job_get", job_id=job_id))["fence"]
    await executor("job_save", expect="invalid_argument", job_id=job_id, name="quote", value=[120])
    await executor("job_save", job_id=job_id, fence=fence, name="quote", value=[120])
    await executor("job_defer", job_id=job_id, fence=fence, delay_seconds=86_400)
    await boss("job_send", job_id=job_id, name="approval", value={"by": "boss"})
    assert (await executor("job_claim", kind="refund"))["job_id"] == job_id
    stored = await executor("job_load", job_id=job_id)
    assert (stored["values"], stored["messages"]) == ({"quote": [120]}, {"approval": {"by": "boss"}})


async def run_a_batch(boss: Any, executor: Any) -> None:
    batch_id = (await boss("batch_create", name="reindex", project="p"))["batch_id"]
    await boss("job_enqueue", kind="index", batch_id=batch_id)
    assert (await boss("batch_close", batch_id=batch_id))["status"] == "running"
    await executor("job_complete", job_id=(await executor("job_claim", kind="index"))["job_id"], outcome="completed")
    batch = await executor("batch_get", batch_id=batch_id, wait_seconds=5)
    assert (batch["status"], batch["completed"]) == ("completed", 1)
    assert (await executor("batch_list"))["batches"] == [batch]
    await boss("job_enqueue", expect="batch_closed", kind="index", batch_id=batch_id)


async def fan_out_twice(agent: Any) -> None:
    job_id = (await agent("job_enqueue", kind="split", project="p"))["job_id"]
    for is_repeat in (False, True):
        await agent("job_claim", kind="split")
        claim = {"from_job": job_id, "fence": (await agent("job_get", job_id=job_id))["fence"]}
        batch_id = (await agent("batch_create", name="pages", **claim))["batch_id"]
        page = await agent("job_enqueue", kind="page", batch_id=batch_id, key="1", **claim)
        assert page["duplicate"] == is_repeat
        await agent("job_release", job_id=job_id)
    assert (await agent("job_get", job_id=job_id))["batches"] == [
        {"batch_id": batch_id, "name": "pages", "status": "open"}
    ]
    await agent("job_claim", kind="page")
    await agent("job_finish", job_id=page["job_id"], outcome="completed", result=None)
    await agent("batch_results", expect="invalid_argument", batch_id=batch_id)
    assert len((await agent("batch_results", batch_id=batch_id, partial=True))["results"]) == 1
    await agent("batch_close", expect="lease_expired", batch_id=batch_id, **claim)
    assert (await agent("batch_close", batch_id=batch_id))["status"] == "completed"
    assert [each["result"] for each in (await agent("batch_results", batch_id=batch_id))["results"]] == ["null"]


async def outlive_the_lease(executor: Any, job: Any, clock: Clock) -> None:
    for fence in ({}, {"fence": job["fence"]}):
        clock.advance(45)
        await executor("job_renew", job_id=job["job_id"], lease_seconds=60, **fence)


async def crash_and_restart(executor: Any, job: Any, clock: Clock) -> None:
    clock.advance(61)
    await executor("job_renew", "lease_expired", job_id=job["job_id"])
    assert (await executor("job_claim", kind="edit"))["attempts"] == 2
    await executor("job_finish", "lease_expired", job_id=job["job_id"], outcome="failed", fence=job["fence"])


async def review_and_merge(boss: Any, lane_id: str, job_id: str) -> None:
    commit = json.loads((await boss("job_get", job_id=job_id, wait_seconds=5))["result"])["commit"]
    await boss("lane_set_state", lane_id=lane_id, state="done")
    await boss("lane_merge", "lane_not_mergeable", lane_id=lane_id, outcome="merged", result_commit=commit)
    await boss("lane_review", lane_id=lane_id, decision="approve")
    await boss("lane_merge", lane_id=lane_id, outcome="merged", result_commit=commit)


async def troubleshoot(boss: Any, executor: Any) -> None:
    job_id = (await boss("job_create", kind="deploy", project="p"))["job_id"]
    for tool, arguments in (("job_defer", {}), ("job_release", {}), ("job_complete", {"outcome": "failed"})):
        await executor("job_claim")
        await executor(tool, job_id=job_id, **arguments)
    assert [job["job_id"] for job in (await boss("job_list", status="failed"))["jobs"]] == [job_id]
    for tool in ("job_history", "job_log", "job_retry", "job_explain", "job_cancel"):
        await boss(tool, job_id=job_id)
    await boss("queue_status")
