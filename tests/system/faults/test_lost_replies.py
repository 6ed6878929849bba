"""Each write is applied exactly once when its request or reply is lost, truncated, delayed or duplicated."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from shampoo_queue import AsyncShampoo, Client
from shampoo_queue.contract.errors import Unauthenticated, Unavailable
from tests.support.proxy import Kind, Proxy
from tests.support.queue import Queue
from tests.support.writes import JOB, TOOL_WRITES, Scenario, Session, Write, call_every_tool
from tests.system.faults.helpers import Connect, both_modes, each_fault, each_write, every_write, unchanged

pytestmark = pytest.mark.integration


def check_applied_once(write: Write, scenario: Scenario, session: Session, *, replayed: bool) -> None:
    last_event = scenario.last_event_id()
    check_result(write, scenario, write.run(session, scenario), replayed=replayed)
    assert scenario.events_after(last_event) == write.events


def check_result(write: Write, scenario: Scenario, result: Any, *, replayed: bool) -> None:
    expected = write.expected(scenario)
    if replayed and write.method == "job_complete":
        expected |= {"idempotent": True}
    assert result == expected
    if write in TOOL_WRITES:
        assert result.meta.replayed is replayed


@every_write
def test_write_takes_one_round_trip(write: Write, scenario: Scenario, proxy: Proxy, session: Session) -> None:
    write.prepare(scenario)
    session.conductor.lane_list()  # Opens the connection.
    before = proxy.requests
    session.conductor.lane_list()
    check_applied_once(write, scenario, session, replayed=False)
    assert proxy.requests == before + 2


@every_write
def test_lost_reply_is_replayed(write: Write, scenario: Scenario, proxy: Proxy, session: Session) -> None:
    write.prepare(scenario)
    fault = proxy.plan(Kind.LOSE_REPLY)
    check_applied_once(write, scenario, session, replayed=True)
    assert fault.triggered.is_set()


@both_modes
@each_fault(Kind.LOSE_REQUEST, Kind.CUT_REQUEST, Kind.CUT_REPLY, Kind.DOUBLE)
@each_write("job_create", "job_claim", "job_complete", "enqueue", "defer")
def test_truncated_or_duplicated_write_is_applied_once(
    write: Write, kind: Kind, scenario: Scenario, proxy: Proxy, session: Session
) -> None:
    write.prepare(scenario)
    fault = proxy.plan(kind)
    check_applied_once(write, scenario, session, replayed=kind in (Kind.CUT_REPLY, Kind.DOUBLE))
    assert fault.triggered.is_set()


@both_modes
@each_fault(Kind.HOLD_REPLY, Kind.SWALLOW)
def test_timed_out_claim_is_retried(kind: Kind, scenario: Scenario, proxy: Proxy, connect: Connect) -> None:
    scenario.create_jobs()
    session = connect(scenario, f"{proxy.url}?socket_timeout=1")
    fault = proxy.plan(kind)
    assert session.worker.job_claim().job_id == scenario.job
    assert fault.triggered.is_set()
    fault.release()
    assert session.worker.job_claim().job_id == scenario.other_job


@both_modes
def test_every_tool_reloads_the_library_after_a_flush(scenario: Scenario, session: Session) -> None:
    call_every_tool(session, scenario, lambda: scenario.queue.command("FUNCTION", "FLUSH"))


@both_modes
@each_write("job_claim")
@pytest.mark.parametrize(("command", "nth"), [("FCALL", 1), ("FUNCTION", 1), ("FUNCTION", 2), ("FCALL", 2)])
def test_reply_lost_while_reloading_the_library(
    write: Write, command: str, nth: int, scenario: Scenario, proxy: Proxy, session: Session
) -> None:
    write.prepare(scenario)
    last_event = scenario.last_event_id()  # Reading it after the flush would load the library.
    scenario.queue.command("FUNCTION", "FLUSH")
    fault = proxy.plan(Kind.LOSE_REPLY, nth=nth, command=command)
    check_result(write, scenario, write.run(session, scenario), replayed=(command, nth) == ("FCALL", 2))
    assert scenario.events_after(last_event) == write.events
    assert fault.triggered.is_set()


@pytest.mark.parametrize("write", TOOL_WRITES, ids=str)
def test_unknown_outcome_is_resolved_by_request_id(
    write: Write, scenario: Scenario, proxy: Proxy, connect: Connect
) -> None:
    write.prepare(scenario)
    session = connect(scenario, proxy.url, retry_seconds=0)
    last_event = scenario.last_event_id()
    proxy.plan(Kind.LOSE_REPLY)
    with pytest.raises(Unavailable) as raised:
        write.run(session, scenario)
    assert (raised.value.retryable, raised.value.outcome_unknown) == (True, True)
    session.request_id = raised.value.request_id
    result = write.run(session, scenario)
    check_result(write, scenario, result, replayed=True)
    assert result.meta.request_id == raised.value.request_id
    assert scenario.events_after(last_event) == write.events


def test_later_calls_do_not_overwrite_an_unknown_outcome(scenario: Scenario, proxy: Proxy, connect: Connect) -> None:
    conductor = connect(scenario, proxy.url, retry_seconds=0).conductor
    proxy.plan(Kind.LOSE_REPLY)
    with pytest.raises(Unavailable) as raised:
        conductor.job_create(**JOB)
    later_jobs = scenario.queue.create(conductor, 3, project="p")
    result = conductor.job_create(**JOB, request_id=raised.value.request_id)
    assert result.replayed
    assert result.job_id not in later_jobs


def test_retried_call_can_still_be_replayed(proxy: Proxy, session: Session) -> None:
    proxy.plan(Kind.LOSE_REPLY)
    job = session.conductor.job_create(**JOB)
    assert session.conductor.job_create(**JOB, request_id=job.meta.request_id).job_id == job.job_id
    assert session.conductor.job_create(**JOB).job_id != job.job_id


@pytest.mark.parametrize("claim", [Client.job_claim, lambda client: client.claim_many(5)], ids=["single", "batch"])
def test_retry_by_an_unknown_principal_writes_nothing(
    claim: Callable[[Client], object], queue: Queue, proxy: Proxy, session: Session
) -> None:
    fault = proxy.plan(Kind.LOSE_REPLY)
    with unchanged(queue), pytest.raises(Unauthenticated):
        claim(session.shampoo.client("unknown"))
    assert fault.triggered.is_set()


@each_fault(Kind.HOLD_REPLY, Kind.SWALLOW)
def test_cancelled_create_can_be_retried_by_request_id(kind: Kind, scenario: Scenario, proxy: Proxy) -> None:
    async def cancel_and_retry() -> str:
        async with AsyncShampoo.connect(proxy.url, profile=scenario.queue.profile) as shampoo:
            conductor = shampoo.client("c")
            fault = proxy.plan(kind)
            task = asyncio.create_task(conductor.job_create(**JOB, request_id="mine"))
            await asyncio.to_thread(fault.wait_triggered)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            job = await conductor.job_create(**JOB, request_id="mine")
            assert job.replayed is (kind is Kind.HOLD_REPLY)
            fault.deliver()
            fault.release()
            assert (await conductor.lane_list()).count == 0, "the late reply must not reach the next call"
            return job.job_id

    job_id = asyncio.run(cancel_and_retry())
    assert [claim.job_id for claim in scenario.worker.claim_many(2)] == [job_id]
