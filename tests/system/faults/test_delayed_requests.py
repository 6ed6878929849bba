"""A request that the network delivers after its retry has returned must change nothing."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from shampoo_queue import JobOutcome
from shampoo_queue.contract.errors import QuotaExceeded, Unavailable
from tests.support.bulk import collect_results
from tests.support.proxy import Kind, Proxy
from tests.support.queue import Queue
from tests.support.writes import JOB, Scenario, Session, Write
from tests.system.faults import layout
from tests.system.faults.helpers import Connect, both_modes, each_write, every_write, unchanged

pytestmark = pytest.mark.integration


@contextmanager
def delayed_request(queue: Queue, proxy: Proxy, nth: int = 1) -> Iterator[None]:
    """Hold back the block's nth script call. Deliver it after the block, and assert that it has no effect."""
    fault = proxy.plan(Kind.HOLD_REQUEST, nth=nth)
    yield
    with unchanged(queue):
        assert b"Function not found" not in fault.deliver()


@every_write
def test_delayed_write_is_ignored(write: Write, scenario: Scenario, proxy: Proxy, session: Session) -> None:
    write.prepare(scenario)
    with delayed_request(scenario.queue, proxy):
        write.run(session, scenario)
        write.follow_up(session, scenario)


@each_write("job_create", "enqueue", "lane_create")
def test_delayed_create_is_ignored_after_its_request_id_expires(
    write: Write, scenario: Scenario, proxy: Proxy, session: Session
) -> None:
    with delayed_request(scenario.queue, proxy):
        write.run(session, scenario)
        write.follow_up(session, scenario)
        layout.expire_request_ids(scenario.queue)


def test_delayed_create_many_is_ignored_after_its_request_id_expires(
    queue: Queue, proxy: Proxy, session: Session
) -> None:
    fault = proxy.plan(Kind.HOLD_REQUEST)
    session.conductor.create_many([JOB] * 3)
    session.worker.claim_many(2)
    layout.expire_request_ids(queue)
    events = queue.events()
    fault.deliver()
    assert queue.events() == events


def test_delayed_create_many_is_ignored_after_it_is_resumed(scenario: Scenario, proxy: Proxy, connect: Connect) -> None:
    conductor = connect(scenario, proxy.url, retry_seconds=0).conductor
    fault = proxy.plan(Kind.HOLD_REQUEST)
    error = collect_results(conductor.create_many, [JOB] * 3)[0]
    assert isinstance(error, Unavailable)
    assert [job.state for job in conductor.resend(error)] == ["queued"] * 3
    fault.deliver()
    assert scenario.queue.events().count("job.created") == 3


def test_delayed_part_of_claim_many_is_ignored(
    scenario: Scenario, proxy: Proxy, session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    layout.set_batch_size(monkeypatch, 2)
    scenario.conductor.create_many([JOB] * 10)
    with delayed_request(scenario.queue, proxy, nth=2):
        claims = session.worker.claim_many(8)
        assert len(claims) == 8
        session.worker.finish_many(JobOutcome(claim, "completed") for claim in claims)


@both_modes
def test_empty_claim_stays_empty(scenario: Scenario, proxy: Proxy, session: Session) -> None:
    with delayed_request(scenario.queue, proxy):
        assert not session.worker.job_claim()
        scenario.create_jobs()


@pytest.mark.parametrize("earlier_claims", [0, 3])
def test_empty_claim_many_stays_empty(earlier_claims: int, scenario: Scenario, proxy: Proxy, session: Session) -> None:
    scenario.conductor.create_many([JOB] * earlier_claims)
    assert len(session.worker.claim_many(10)) == earlier_claims
    with delayed_request(scenario.queue, proxy):
        assert not session.worker.claim_many(10)
        scenario.create_jobs()


def test_rejected_create_stays_rejected(scenario: Scenario, proxy: Proxy, session: Session) -> None:
    scenario.ops.change_setting("max_jobs", 0)
    with delayed_request(scenario.queue, proxy):
        with pytest.raises(QuotaExceeded):
            session.conductor.job_create(**JOB)
        scenario.ops.reset_setting("max_jobs")


def test_rejected_job_of_a_batch_stays_rejected(scenario: Scenario, proxy: Proxy, session: Session) -> None:
    scenario.ops.change_setting("max_jobs", 1)
    with delayed_request(scenario.queue, proxy):
        assert isinstance(collect_results(session.conductor.create_many, [JOB] * 2)[1], QuotaExceeded)
        scenario.ops.reset_setting("max_jobs")


def test_redundant_grant_does_not_undo_a_later_revoke(queue: Queue, proxy: Proxy, session: Session) -> None:
    with delayed_request(queue, proxy):
        assert not session.registry.grant("w", "p")
        queue.shampoo.registry.revoke("w", "p")


def test_delayed_invalidation_keeps_the_record_of_a_later_call(
    scenario: Scenario, proxy: Proxy, session: Session
) -> None:
    """After a retry that changed nothing, the client invalidates the request ID. That call can be delayed too."""
    # The script calls are the claim, its retry, and the invalidation.
    with delayed_request(scenario.queue, proxy, nth=3):
        proxy.plan(Kind.LOSE_REPLY)
        assert not session.worker.job_claim()
        scenario.create_jobs()
        assert len(session.worker.claim_many(2)) == 2
