"""A connection breaks in the middle of a bulk call. No item is lost or applied twice."""

from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from shampoo_queue import ToolError
from shampoo_queue.contract.errors import NotDurable, QuotaExceeded, Unavailable
from shampoo_queue.operations.jobs.outcomes import JobOutcome
from tests.support.bulk import collect_results
from tests.support.proxy import Kind, Proxy
from tests.support.queue import Clock, Queue
from tests.support.writes import JOB, Scenario, Session
from tests.system.faults import layout
from tests.system.faults.helpers import Connect, both_modes, each_fault

pytestmark = pytest.mark.integration

COUNT = 40
JOBS: list[dict[str, Any]] = [JOB | {"payload": str(n)} for n in range(COUNT)]

# A fault, and which of the bulk call's four script calls it hits.
interruptions = pytest.mark.parametrize(
    ("kind", "nth"),
    [(Kind.LOSE_REPLY, 1), (Kind.LOSE_REPLY, 2), (Kind.CUT_REPLY, 4), (Kind.LOSE_REQUEST, 1), (Kind.CUT_REQUEST, 2)],
    ids=lambda value: getattr(value, "name", None),
)


@pytest.fixture(autouse=True)
def _four_script_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    layout.set_batch_size(monkeypatch, COUNT // 4)


def successes(results: Sequence[Any]) -> Sequence[Any]:
    """Return the results of a bulk call, after asserting that none is an error."""
    assert [result for result in results if isinstance(result, ToolError)] == []
    return results


@both_modes
@interruptions
def test_create_many(kind: Kind, nth: int, queue: Queue, proxy: Proxy, session: Session) -> None:
    fault = proxy.plan(kind, nth=nth)
    created = successes(session.conductor.create_many(JOBS))
    assert fault.triggered.is_set()
    assert queue.events().count("job.created") == COUNT
    assert [queue.shampoo.ops.job(job.job_id, payload=True).payload for job in created] == [
        job["payload"] for job in JOBS
    ]


@both_modes
@each_fault(Kind.LOSE_REPLY, Kind.CUT_REQUEST)
def test_create_many_with_many_calls_in_flight(
    kind: Kind, queue: Queue, proxy: Proxy, session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    layout.set_batch_size(monkeypatch, 1)
    fault = proxy.plan(kind, nth=13)
    created = successes(session.conductor.create_many(JOBS * 5))
    assert fault.triggered.is_set()
    assert queue.events().count("job.created") == COUNT * 5
    assert [queue.shampoo.ops.job(job.job_id, payload=True).payload for job in created] == [
        job["payload"] for job in JOBS * 5
    ]


@both_modes
@each_fault(Kind.LOSE_REPLY, Kind.CUT_REQUEST)
def test_create_many_with_a_durability_check(kind: Kind, scenario: Scenario, proxy: Proxy, connect: Connect) -> None:
    session = connect(scenario, proxy.url, durability="replicated:1", durability_seconds=0.01)
    fault = proxy.plan(kind, nth=2)
    assert [type(result) for result in collect_results(session.conductor.create_many, JOBS)] == [NotDurable] * COUNT
    assert fault.triggered.is_set()
    assert scenario.queue.events().count("job.created") == COUNT


@both_modes
@interruptions
def test_claim_many(kind: Kind, nth: int, scenario: Scenario, proxy: Proxy, session: Session) -> None:
    scenario.conductor.create_many(JOBS)
    fault = proxy.plan(kind, nth=nth)
    claims = session.worker.claim_many(COUNT)
    assert fault.triggered.is_set()
    assert len({claim.job_id for claim in claims}) == scenario.queue.events().count("job.claimed") == COUNT
    assert {claim.attempts for claim in claims} == {1}
    successes(scenario.worker.finish_many(JobOutcome(claim, "completed") for claim in claims))


@interruptions
def test_finish_many(kind: Kind, nth: int, scenario: Scenario, proxy: Proxy, session: Session) -> None:
    scenario.conductor.create_many(JOBS)
    claims = iter(scenario.worker.claim_many(COUNT))
    outcomes = []
    for _ in range(10):
        outcomes += [
            JobOutcome(next(claims), "completed", result_ref="r"),
            JobOutcome(next(claims), "failed", reason="broken"),
            JobOutcome(next(claims), "released"),
            JobOutcome(next(claims), "deferred", delay_seconds=60),
        ]
    last_event = scenario.last_event_id()
    fault = proxy.plan(kind, nth=nth)
    results = successes(session.worker.finish_many(outcomes))
    assert fault.triggered.is_set()
    assert [result.state for result in results] == ["completed", "failed", "queued", "queued"] * 10
    assert Counter(scenario.events_after(last_event)) == {
        "job.completed": 10,
        "job.failed": 10,
        "job.released": 10,
        "job.deferred": 10,
    }
    assert len(scenario.worker.claim_many(COUNT)) == 10


@each_fault(Kind.LOSE_REPLY, Kind.LOSE_REQUEST)
def test_finish_and_claim(kind: Kind, scenario: Scenario, proxy: Proxy, session: Session) -> None:
    scenario.conductor.create_many(JOBS)
    claims = scenario.worker.claim_many(5)
    last_event = scenario.last_event_id()
    fault = proxy.plan(kind)
    results, new_claims = session.worker.finish_and_claim([JobOutcome(claim, "completed") for claim in claims], 5)
    assert fault.triggered.is_set()
    assert [result.state for result in successes(results)] == ["completed"] * 5
    assert len({claim.job_id for claim in claims + new_claims}) == 10
    assert Counter(scenario.events_after(last_event)) == {"job.completed": 5, "job.claimed": 5}


@each_fault(Kind.LOSE_REPLY, Kind.LOSE_REQUEST)
def test_renew_many(kind: Kind, scenario: Scenario, clock: Clock, proxy: Proxy, session: Session) -> None:
    scenario.conductor.create_many(JOBS)
    claims = scenario.worker.claim_many(COUNT, lease_seconds=10)
    clock.advance(9)
    fault = proxy.plan(kind, nth=2)
    assert len(successes(session.worker.renew_many(claims, lease_seconds=10))) == COUNT
    assert fault.triggered.is_set()
    clock.advance(9)
    assert not scenario.worker.job_claim()


@both_modes
def test_unknown_outcomes_can_be_resumed(scenario: Scenario, proxy: Proxy, connect: Connect) -> None:
    conductor = connect(scenario, proxy.url, retry_seconds=0).conductor
    proxy.plan(Kind.LOSE_REPLY, nth=4)
    results = collect_results(conductor.create_many, JOBS)
    successes(results[:30])
    error = results[-1]
    assert isinstance(error, Unavailable)
    assert error.outcome_unknown
    assert results[30:] == [error] * 10
    assert [job.replayed for job in conductor.resend(error)] == [False] * 30 + [True] * 10
    assert scenario.queue.events().count("job.created") == COUNT


def test_lost_claims_can_be_recovered(scenario: Scenario, proxy: Proxy, connect: Connect) -> None:
    scenario.create_jobs()
    worker = connect(scenario, proxy.url, retry_seconds=0).worker
    proxy.plan(Kind.LOSE_REPLY)
    with pytest.raises(Unavailable) as raised:
        worker.claim_many(10)
    assert raised.value.outcome_unknown
    assert [claim.job_id for claim in worker.resend(raised.value)] == [scenario.job, scenario.other_job]
    assert scenario.queue.events().count("job.claimed") == 2


def test_retry_replays_the_rejections_of_a_partly_applied_bulk_call(
    scenario: Scenario, proxy: Proxy, session: Session
) -> None:
    jobs = [JOB | {"payload": "long"}, JOB]
    scenario.ops.change_setting("payload_max", 3)
    fault = proxy.plan(Kind.HOLD_REPLY)
    with ThreadPoolExecutor(1) as pool:
        call = pool.submit(collect_results, session.conductor.create_many, jobs)
        fault.wait_triggered()
        scenario.ops.reset_setting("payload_max")
        proxy.cut()
    too_large, created = call.result()
    assert isinstance(too_large, QuotaExceeded)
    assert successes([created])[0].replayed
    assert scenario.queue.events().count("job.created") == 1
