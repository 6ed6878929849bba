"""A lagging replica is promoted. The queue falls back to an earlier, consistent state, and clients notice."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import pytest

from shampoo_queue.contract.errors import JobNotClaimed, LeaseExpired, NotDurable
from tests.support.proxy import Kind, Proxy
from tests.support.servers import HOST, Server
from tests.support.writes import JOB, Scenario, Write
from tests.system.faults.helpers import Connect, OpenScenario, StartServer, both_modes, each_write, replicate, unchanged

pytestmark = pytest.mark.slow


class ReplicaPair:
    """A primary and its replica behind one address, as managed Redis services provide."""

    def __init__(self, primary: Server, replica: Server) -> None:
        self.primary, self.replica = primary, replica
        self.proxy = Proxy((HOST, primary.port))

    def stop_replication(self) -> None:
        """Bring the replica up to date and detach it, so that `fail_over` loses all later writes."""
        replicate(self.replica, self.primary)
        self.replica.call("REPLICAOF", "NO", "ONE")

    def fail_over(self) -> None:
        """Kill the primary, and point the address at the replica."""
        self.proxy.target = (HOST, self.replica.port)
        self.primary.kill()
        self.proxy.cut()


@pytest.fixture
def pair(start_server: StartServer, cleanup: ExitStack) -> ReplicaPair:
    pair = ReplicaPair(start_server(), start_server())
    cleanup.enter_context(pair.proxy)
    return pair


@pytest.fixture
def scenario(pair: ReplicaPair, open_scenario: OpenScenario) -> Scenario:
    return open_scenario(pair.proxy.url)


@each_write("job_create", "job_complete", "job_release", "lane_review-submit", "lane_merge-merged")
def test_lost_write_leaves_no_trace_and_can_be_repeated(
    write: Write, pair: ReplicaPair, scenario: Scenario, connect: Connect
) -> None:
    write.prepare(scenario)
    session, last_event = connect(scenario), scenario.last_event_id()
    pair.stop_replication()
    with unchanged(scenario.queue):
        write.run(session, scenario)
        pair.fail_over()
    assert write.run(session, scenario) == write.expected(scenario)
    assert scenario.events_after(last_event) == write.events


def test_owner_of_a_lost_claim_is_fenced_out(pair: ReplicaPair, scenario: Scenario) -> None:
    clock = scenario.queue.stop_clock()
    scenario.create_jobs()
    pair.stop_replication()
    lost = scenario.worker.job_claim()
    pair.fail_over()
    clock.advance(1)
    with pytest.raises(JobNotClaimed):
        scenario.worker.complete(lost)
    claim = scenario.queue.shampoo.client("w2").job_claim()
    assert (claim.job_id, claim.attempts) == (lost.job_id, 1)
    assert claim.fence and lost.fence and claim.fence > lost.fence
    for fence in (lost.fence, None):
        with pytest.raises((JobNotClaimed, LeaseExpired)):
            scenario.worker.job_complete(job_id=lost.job_id, outcome="completed", fence=fence)


@both_modes
@each_write("job_create", "job_claim", "job_release")
def test_call_in_flight_is_applied_once_on_the_new_primary(
    write: Write, pair: ReplicaPair, scenario: Scenario, connect: Connect
) -> None:
    write.prepare(scenario)
    scenario.load_scripts()
    session, last_event = connect(scenario), scenario.last_event_id()
    pair.stop_replication()
    fault = pair.proxy.plan(Kind.HOLD_REPLY)
    with ThreadPoolExecutor(1) as pool:
        call = pool.submit(write.run, session, scenario)
        fault.wait_triggered()
        pair.fail_over()
    assert call.result() == write.expected(scenario)
    assert scenario.events_after(last_event) == write.events


@both_modes
def test_only_writes_reported_as_not_durable_are_lost(pair: ReplicaPair, scenario: Scenario, connect: Connect) -> None:
    replicate(pair.replica, pair.primary)
    session = connect(scenario, durability="replicated:1", durability_seconds=30)
    session.conductor.create_many([JOB] * 3)
    session.worker.complete(session.worker.job_claim())
    session.worker.release(session.worker.job_claim())
    claim = session.worker.job_claim()
    pair.replica.call("REPLICAOF", "NO", "ONE")

    session = connect(scenario, durability="replicated:1", durability_seconds=0.05)
    with unchanged(scenario.queue):
        for call in (
            partial(session.conductor.job_create, **JOB),
            session.worker.job_claim,
            partial(session.worker.complete, claim),
        ):
            with pytest.raises(NotDurable, match="0 of 1 replicas"):
                call()
        pair.fail_over()
    assert not session.worker.job_claim(kind="other")  # Only writes check for a rollback.
    assert [rollback.lost for rollback in session.shampoo.rollbacks] == [3]


@both_modes
def test_rollback_is_reported_once(
    pair: ReplicaPair, scenario: Scenario, connect: Connect, caplog: pytest.LogCaptureFixture
) -> None:
    session, last_event = connect(scenario), scenario.last_event_id()
    pair.stop_replication()
    session.conductor.create_many([JOB] * 5)
    # Without durability checks, a client learns the history's position only on a connection's first write.
    pair.proxy.cut()
    assert not session.worker.job_claim(kind="other")
    assert not session.shampoo.rollbacks
    pair.fail_over()
    scenario.queue.create(session.conductor, 2, project="p")
    (rollback,) = session.shampoo.rollbacks
    assert (rollback.seen, rollback.found, rollback.lost) == (last_event + 5, last_event, 5)
    assert rollback.epoch_before
    assert rollback.epoch_after not in ("", rollback.epoch_before)
    assert caplog.text.count("rollback detected") == 1
