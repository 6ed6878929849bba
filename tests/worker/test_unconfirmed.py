"""What a worker does about answers that never came, and about those that say that a write stands and is not safe."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.contract import JobClaimResult, JobReleaseResult
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.operations.batches import JobOutcome
from shampoo_queue.worker import Job, Worker
from shampoo_queue.worker.endings import Endings
from shampoo_queue.worker.observe import Hooks, Spans, Teller
from shampoo_queue.worker.outage import Outage
from tests.support.proxy import Kind, Proxy
from tests.system.faults.conftest import address
from tests.worker.bench import Bench, worker_in
from tests.worker.test_scouting import until_idle


def test_claims_whose_answer_was_lost_are_asked_for_again(bench: Bench) -> None:
    jobs, ran = bench.create_many(5), []
    worker = Worker()

    @worker.handles("k", lease_seconds=300, concurrency=5)
    def handle(job: Job) -> None:
        ran.append((job.job_id, job.attempts))

    with (
        Proxy(address(bench.queue)) as proxy,
        Shampoo.connect(proxy.url, profile=bench.queue.profile, retry_seconds=0) as bench.shampoo,
    ):
        bench.shampoo.client("w").claim_many(1, kind="none")  # its script is loaded
        lost = proxy.plan(Kind.LOSE_REPLY)
        with bench.run(worker) as running:
            until = time.monotonic() + 10
            while len(ran) < 5 and time.monotonic() < until:
                time.sleep(0.01)
            running.stop()
    assert lost.met.is_set()
    assert sorted(ran) == sorted((job_id, 1) for job_id in jobs)


def test_claims_whose_answer_was_lost_are_given_back_by_a_worker_that_stops(bench: Bench) -> None:
    jobs = bench.create_many(5)
    with (
        Proxy(address(bench.queue)) as proxy,
        Shampoo.connect(proxy.url, profile=bench.queue.profile, retry_seconds=0) as bench.shampoo,
    ):
        bench.shampoo.client("w").claim_many(1, kind="none")  # its script is loaded
        lost = proxy.plan(Kind.LOSE_REPLY)
        with bench.run(worker_in("thread", concurrency=5)) as running:
            assert lost.met.wait(10)
            running.stop()
        assert bench.held() == []
        assert {bench.job(job_id).state for job_id in jobs} <= {"queued", "completed"}


def test_a_claim_behind_an_idle_sleep_whose_answer_was_lost_is_asked_for_again(bench: Bench) -> None:
    with (
        Proxy(address(bench.queue)) as proxy,
        Shampoo.connect(proxy.url, profile=bench.queue.profile, retry_seconds=0) as bench.shampoo,
        bench.run(worker_in("thread")),
    ):
        until_idle(bench)
        lost = proxy.plan(Kind.LOSE_REPLY)
        job_id = bench.create("return", None)
        assert bench.ended(job_id, seconds=10).attempts == 1
    assert lost.met.is_set()


@pytest.mark.parametrize("checks", [False, True], ids=["renewed", "checked"])
def test_a_lease_is_held_while_no_replica_confirms_its_renewals(bench: Bench, checks: bool) -> None:
    job_id, worker = bench.create(), Worker()

    @worker.handles("k", lease_seconds=2)
    async def handle(job: Job) -> None:
        for _ in range(6):
            await asyncio.sleep(0.5)
            if checks:
                await job.acheck()

    options: dict[str, Any] = {"durability": "replicated:1", "durability_seconds": 0.05}
    url, profile = bench.queue.engine.url, bench.queue.profile
    with Shampoo.connect(url, profile=profile, **options) as bench.shampoo, bench.run(worker):
        with suppress(TimeoutError):
            bench.ended(job_id, seconds=10)
        assert (bench.job(job_id).state, bench.job(job_id).attempts) == ("completed", 1)


def test_claims_behind_endings_without_an_answer_are_not_taken_for_none() -> None:
    """The endings before them, which went in a script of their own, have theirs."""
    released = JobReleaseResult(job_id="a", state="queued")
    lost = Unavailable("the request timed out", outcome_unknown=True)
    client: Any = SimpleNamespace(turn=lambda *_given, **_named: ([released, lost], []))
    endings = Endings(client, Outage(lambda: None), Spans(), Teller(Hooks()))
    for _ in range(2):
        held: Any = SimpleNamespace(job=None, unknown=False)
        endings.add(held, JobOutcome(JobClaimResult(claimed=False), "released"))
    handler: Any = SimpleNamespace(kind="k", lease_seconds=60)
    with pytest.raises(Unavailable) as unheard:
        endings.send_and_claim(1, handler)
    assert unheard.value is lost and len(endings) == 1
