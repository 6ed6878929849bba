"""A swallowed decision decides the outcome in every mode. `test_except_clauses` has the ways to catch one."""

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from threading import Barrier
from typing import Any

import pytest

from shampoo_queue import App, Defer, Job, Release, Worker
from tests.worker import swallowing
from tests.worker.helpers import Harness, each_pool


@each_pool
def test_swallowed_decision_decides(harness: Harness, pool: Any) -> None:
    worker = Worker()
    worker.handles("k", runs_in=pool, concurrency=1)(swallowing.handle_async if pool == "async" else swallowing.handle)
    job_ids = {action: harness.create(action) for action in swallowing.OUTCOMES}
    harness.burst(worker)
    jobs = {action: harness.job(job_id) for action, job_id in job_ids.items()}
    assert {action: (job.status, job.attempts) for action, job in jobs.items()} == swallowing.OUTCOMES
    assert jobs["fail"].reason == "not paid"


@pytest.mark.costly
def test_swallowed_decision_decides_in_a_test() -> None:
    app = App()
    ship = app.job(swallowing.ship)
    with app.testing() as inline:
        handles = {action: ship.enqueue(action) for action in swallowing.OUTCOMES}
        inline.drain(1)
        jobs = {action: handle.info() for action, handle in handles.items()}
    assert {action: (job.status, job.attempts) for action, job in jobs.items()} == swallowing.OUTCOMES


@pytest.mark.parametrize("has_middleware", [False, True])
def test_decision_from_a_thread_pool_decides_the_job_that_swallows_it(harness: Harness, has_middleware: bool) -> None:
    worker = Worker()
    caught = {"broadly": Exception, "by name": Release, "never": Exception}
    all_have_caught = Barrier(len(caught), timeout=10)

    def fetch() -> None:
        raise Release("busy", delay_seconds=600)

    def pass_through(_job: Job) -> Iterator[None]:
        yield

    def collect(future: Future[None], caught_class: type[Exception]) -> None:
        with suppress(caught_class):
            future.result()

    @worker.handles("k")
    def handle(job: Job) -> None:
        (how,) = job.json()
        if how != "never":
            collect(pool.submit(fetch), caught[how])
        all_have_caught.wait()

    if has_middleware:
        worker.middleware(pass_through)
    job_ids = [harness.create(how) for how in caught]
    with ThreadPoolExecutor() as pool:
        harness.burst(worker)
    assert [harness.job(job_id).status for job_id in job_ids] == ["retrying", "completed", "completed"]


def test_swallowed_defer_without_a_delay_pauses(harness: Harness) -> None:
    worker = Worker()

    @worker.handles("k")
    def handle(_job: Job) -> None:
        worker.stop()
        with suppress(Exception):
            raise Defer

    job_id = harness.create()
    assert harness.burst(worker).deferred == 1
    assert harness.delay_seconds(job_id) == 1
