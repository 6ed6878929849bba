"""Keys are deleted or edited by hand. A damaged job blocks no other job, and the doctor restores the indexes."""

import itertools
import re

import pytest

from shampoo_queue import admin
from shampoo_queue.contract.errors import Internal, LeaseExpired, ShampooError
from tests.support.queue import Clock, Queue
from tests.support.servers import Server
from tests.support.writes import ALL_WRITES, JOB, Scenario, Session, Write
from tests.system.faults import layout
from tests.system.faults.helpers import OpenScenario, unchanged

pytestmark = pytest.mark.integration


def repair(queue: Queue) -> None:
    admin.doctor(queue.shampoo, repair=True)


@pytest.fixture
def claimed_job(scenario: Scenario) -> str:
    """The ID of the only job, claimed for ten seconds."""
    scenario.conductor.job_create(**JOB)
    return scenario.worker.job_claim(lease_seconds=10).job_id


def test_reindexing_a_claim_keeps_its_lease(claimed_job: str, scenario: Scenario, clock: Clock) -> None:
    layout.delete_index(scenario.queue, layout.LEASE_INDEX)
    repair(scenario.queue)
    assert not scenario.worker.job_claim()
    clock.advance(10)
    assert scenario.ops.expire() == 1
    assert scenario.worker.job_claim().attempts == 2


def test_claim_without_a_stored_lease_is_not_taken_over_early(
    claimed_job: str, scenario: Scenario, clock: Clock
) -> None:
    layout.delete_lease(scenario.queue, claimed_job)
    with pytest.raises(LeaseExpired):
        scenario.worker.job_complete(job_id=claimed_job, outcome="completed")
    assert not scenario.worker.job_claim()
    clock.advance(10)
    assert scenario.worker.job_claim().attempts == 2


def test_claim_without_lease_or_index_entry_counts_as_expired(claimed_job: str, scenario: Scenario) -> None:
    layout.delete_lease(scenario.queue, claimed_job)
    layout.delete_index(scenario.queue, layout.LEASE_INDEX)
    repair(scenario.queue)
    assert scenario.worker.job_claim().attempts == 2


@pytest.mark.parametrize("index", layout.CLAIM_INDEXES, ids="-".join)
def test_deleted_index_is_rebuilt(index: tuple[str, ...], scenario: Scenario, queue: Queue) -> None:
    for client, kind in itertools.product([scenario.worker, queue.principal("wildcard", "*")], [None, "k"]):
        scenario.create_jobs()
        layout.delete_index(queue, index)
        repair(queue)
        assert [client.job_claim(kind=kind).job_id for _ in range(2)] == [scenario.job, scenario.other_job]


def test_exhausted_job_is_reindexed(claimed_job: str, scenario: Scenario, clock: Clock) -> None:
    for _ in range(5):
        clock.advance(10)
        scenario.worker.job_claim(lease_seconds=10)
    layout.delete_index(scenario.queue, layout.EXHAUSTED_INDEX)
    repair(scenario.queue)
    assert scenario.queue.problems() == []
    scenario.ops.retry(claimed_job)
    assert scenario.worker.job_claim().attempts == 1


@pytest.mark.parametrize("corruption", layout.JOB_CORRUPTIONS)
def test_corrupt_job_is_reported_and_skipped(
    corruption: str, scenario: Scenario, queue: Queue, caplog: pytest.LogCaptureFixture
) -> None:
    damaged, intact = queue.create(scenario.conductor, 2, project="p", payload="payload")
    with layout.corrupt_job(queue, damaged, corruption):
        claim = scenario.worker.job_claim()
        assert claim.job_id == intact
        assert f"job {damaged} is corrupt" in caplog.text
    repair(queue)
    claim = scenario.worker.job_claim()
    assert (claim.job_id, claim.payload, claim.attempts) == (damaged, "payload", 1)


def test_repair_continues_past_a_corrupt_job(scenario: Scenario, queue: Queue) -> None:
    scenario.create_jobs()
    layout.delete_index(queue, layout.CLAIM_INDEXES[0])
    with layout.corrupt_job(queue, scenario.job, "unknown_state"):
        repair(queue)
        assert scenario.worker.job_claim().job_id == scenario.other_job
    repair(queue)


@pytest.mark.parametrize("engine", ["embedded", "redis7"], indirect=True)
def test_script_error_is_logged_with_its_lua_location(
    scenario: Scenario, queue: Queue, caplog: pytest.LogCaptureFixture
) -> None:
    scenario.claim_job()
    with layout.corrupt_profile(queue), unchanged(queue), pytest.raises(Internal) as raised:
        scenario.worker.complete(scenario.claim)
    log_id = raised.value.message.removeprefix("internal error: see the log for ")
    (message,) = (message for message in caplog.messages if log_id in message)
    assert re.search(r"\w+\.lua:\d+.*WRONGTYPE", message)


def test_script_stops_if_its_first_write_is_denied(server: Server, open_scenario: OpenScenario) -> None:
    for write in ALL_WRITES:
        scenario = open_scenario(server.url)
        write.prepare(scenario)
        server.call("ACL", "SETUSER", "default", "-xadd", "-zadd", "-rpush")  # Each script starts with one of these.
        with unchanged(scenario.queue), pytest.raises(ShampooError):
            write.run(Session(scenario.queue.shampoo), scenario)
        server.call("ACL", "SETUSER", "default", "+@all")


@pytest.mark.parametrize("write", [write for write in ALL_WRITES if write.events], ids=str)
def test_nothing_changes_if_the_event_cannot_be_recorded(write: Write, scenario: Scenario, queue: Queue) -> None:
    write.prepare(scenario)
    before = queue.contents()
    with layout.unwritable_history(queue), pytest.raises(Internal):
        write.run(Session(queue.shampoo), scenario)
    assert queue.contents() == before
