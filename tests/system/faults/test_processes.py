"""Worker processes compete for jobs or are killed. Each job has one owner at a time and completes once."""

import itertools
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome
from tests.support.load import check_ownership, full_history
from tests.support.queue import Clock, Queue
from tests.support.writes import JOB, Scenario
from tests.system.faults.processes import WorkerProcess, work_until_idle

pytestmark = pytest.mark.slow


@pytest.fixture
def workers(scenario: Scenario) -> Iterator[list[WorkerProcess]]:
    workers = [WorkerProcess(scenario.queue) for _ in range(16)]
    yield workers
    for worker in workers:
        worker.kill()


def race(workers: list[WorkerProcess], function: Callable[[Client], object] = Client.job_claim) -> list[Any]:
    """Call a function in all processes at once, and return the truthy results."""
    for worker in workers:
        worker.submit(function)
    return [result for worker in workers if (result := worker.result())]


def test_each_job_has_one_winner(scenario: Scenario, workers: list[WorkerProcess]) -> None:
    for count in [1] * 100 + [10] * 10:
        job_ids = scenario.queue.create(scenario.conductor, count, project="p")
        assert sorted(claim.job_id for claim in race(workers)) == sorted(job_ids)
    assert scenario.queue.events().count("job.claimed") == 200


def test_each_expired_lease_has_one_winner(scenario: Scenario, clock: Clock, workers: list[WorkerProcess]) -> None:
    job = scenario.conductor.job_create(**JOB)
    for attempt in range(1, 6):
        assert [claim.attempts for claim in race(workers)] == [attempt]
        clock.advance(300)
    assert race(workers) == []
    assert scenario.queue.events(job.job_id).count("job.reclaimed") == 4


def test_one_of_many_concurrent_completions_is_applied(scenario: Scenario, workers: list[WorkerProcess]) -> None:
    scenario.claim_job()
    results = race(workers, partial(Client.job_complete, job_id=scenario.job, outcome="completed"))
    assert [result.idempotent for result in results].count(False) == 1
    assert scenario.queue.events(scenario.job) == ["job.created", "job.claimed", "job.completed"]


def test_kind_limit_is_never_exceeded(scenario: Scenario, workers: list[WorkerProcess]) -> None:
    scenario.ops.limit_kind("k", 4)
    for _ in range(10):
        scenario.conductor.create_many([JOB] * 12)
        claims = race(workers)
        assert len(claims) == 4
        scenario.worker.finish_many(JobOutcome(claim, "completed") for claim in claims)
        race(workers, work_until_idle)
    changes = [{"job.claimed": 1, "job.completed": -1}.get(event, 0) for event in scenario.queue.events()]
    assert max(itertools.accumulate(changes)) == 4
    assert changes.count(-1) == 120


def test_jobs_of_killed_workers_are_completed_once(
    scenario: Scenario, queue: Queue, clock: Clock, workers: list[WorkerProcess]
) -> None:
    job_ids = []
    for _ in range(3):
        job_ids += queue.create(scenario.conductor, 300, project="p")
        # One claim is certain to be abandoned. The other kills land at arbitrary points.
        assert race(workers[:1])
        for worker in workers:
            worker.submit(work_until_idle)
        for index, worker in enumerate(workers):
            worker.kill()
            workers[index] = WorkerProcess(queue)
        clock.advance(300)
    race(workers, work_until_idle)
    history = full_history(queue)
    check_ownership(history)
    assert sorted(event.entity_id for event in history if event.event == "job.completed") == sorted(job_ids)
    counts = Counter(event.event for event in history)
    assert counts["job.claimed"] - len(job_ids) == counts["job.reclaimed"] >= 3
