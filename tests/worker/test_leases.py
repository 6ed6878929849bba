"""A running handler keeps its lease. A handler that loses it is stopped and its result is discarded."""

import asyncio
import signal
from contextlib import nullcontext
from queue import SimpleQueue
from typing import Any

import pytest

from shampoo_queue import Client
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.worker import Job, Lost, Worker
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.state.leases import Lease
from tests.support.servers import wait_until
from tests.worker import handlers
from tests.worker.handlers import Gate
from tests.worker.helpers import POOLS, TIMEOUT, Harness, WorkerClock, each_pool, make_worker


def await_renewal(worker: Worker) -> None:
    """Wait until the default 300-second lease of the running job is fresh again."""
    wait_until(lambda: worker.stats().running[0].lease_seconds_left > 250, "the lease is renewed")


def test_lease_is_renewed_repeatedly_while_the_event_loop_is_blocked(
    harness: Harness, gate: Gate, worker_clock: WorkerClock
) -> None:
    server_clock = harness.queue.stop_clock()
    job_id = harness.create("block", gate.path)
    with harness.run(make_worker("async"), burst=True) as run:
        try:
            gate.await_arrival()
            for _ in range(4):
                server_clock.advance(100)
                worker_clock.advance(100)
                await_renewal(run.worker)
        finally:
            gate.open()
        run.join()
    assert harness.events(job_id) == ["created", "claimed", "completed"]


@pytest.mark.costly
@pytest.mark.direct_only
def test_renewal_counts_without_replica_confirmation(
    harness: Harness, gate: Gate, worker_clock: WorkerClock, caplog: pytest.LogCaptureFixture
) -> None:
    harness.create("wait", gate.path)
    harness.create("check")
    harness.shampoo = harness.queue.connect(durability="replicated:1", durability_seconds=0.01)
    with harness.shampoo, harness.run(make_worker(concurrency=1), burst=True) as run:
        gate.await_arrival()
        assert caplog.text.count("may run again") == 1
        worker_clock.advance(100)
        await_renewal(run.worker)
        wait_until(lambda: caplog.text.count("may run again") == 2, "the renewal is warned of")
        gate.open()
        assert run.join().completed == 2
    assert caplog.text.count("may run again") == 2


@each_pool
def test_cancelled_job_is_interrupted_at_the_next_renewal(
    harness: Harness, gate: Gate, worker_clock: WorkerClock, pool: str
) -> None:
    lost = []
    worker = make_worker(pool)
    worker.on_lost(lambda job: lost.append((job.job_id, job.lost)))
    job_id = harness.create("wait", gate.path)
    with harness.run(worker, burst=True) as run:
        gate.await_arrival()
        harness.queue.shampoo.ops.cancel(job_id, "not needed")
        worker_clock.advance(100)
        stats = run.join()
    assert (stats.lost, stats.ended) == (1, 1)
    assert lost == [(job_id, True)]
    assert harness.job(job_id).reason == "not needed"


@pytest.mark.parametrize("noticed_by", ["renewal", "outcome"])
def test_lease_that_an_operator_ended_is_not_logged_as_expired(
    harness: Harness, gate: Gate, worker_clock: WorkerClock, caplog: pytest.LogCaptureFixture, noticed_by: str
) -> None:
    job_id = harness.create("wait", gate.path)
    successor = harness.queue.principal("successor", "*", conductor=True)
    worker = make_worker()
    with harness.run(worker, burst=True) as run:
        gate.await_arrival()
        harness.queue.shampoo.ops.pause("principal", harness.job(job_id).owner or "")
        successor.job_release(job_id=job_id)
        assert successor.job_claim()
        if noticed_by == "renewal":
            worker_clock.advance(100)
        else:
            gate.open()
        assert run.join().lost == 1
    assert "ended early" in caplog.text and "lease expired" not in caplog.text
    assert "failover" in caplog.text  # the server's reply is the same if it has lost the claim


@pytest.fixture
def stalled_renewals(gate: Gate, monkeypatch: pytest.MonkeyPatch) -> Gate:
    """A second gate, at which background renewals wait before they are sent."""
    renewals = Gate(f"{gate.path}-renewals")
    renew_many = Client.renew_many

    def stall(*args: Any) -> Any:
        renewals.arrive()
        wait_until(renewals.is_open, "the renewal may continue")
        return renew_many(*args)

    monkeypatch.setattr(Client, "renew_many", stall)
    return renewals


def test_lease_expires_locally_while_its_renewal_hangs(
    harness: Harness, gate: Gate, worker_clock: WorkerClock, stalled_renewals: Gate, caplog: pytest.LogCaptureFixture
) -> None:
    job_id = harness.create("block", gate.path)
    with harness.run(make_worker(), burst=True) as run:
        gate.await_arrival()
        worker_clock.advance(100)
        stalled_renewals.await_arrival()
        worker_clock.advance(200)
        wait_until(lambda: run.worker.stats().lost == 1, "the job is lost")
        stalled_renewals.open()
        wait_until(lambda: "lease renewals are" in caplog.text, "the late renewal is logged")
        gate.open()
        assert run.join().ended == 1
    assert "the lease expired before it could be renewed" in caplog.text
    assert "Redis was slow or unreachable" in caplog.text
    assert harness.events(job_id) == ["created", "claimed"]


def test_renewal_rejected_after_completion_is_not_a_loss(
    harness: Harness, gate: Gate, worker_clock: WorkerClock, stalled_renewals: Gate
) -> None:
    job_id = harness.create("wait", gate.path)
    with harness.run(make_worker(concurrency=1)) as run:
        gate.await_arrival()
        worker_clock.advance(100)
        stalled_renewals.await_arrival()
        gate.open()
        harness.wait(job_id)
        # Renewals are sequential, so the next job's renewal proves that the rejected one has been handled.
        next_gate = Gate(f"{gate.path}-next")
        harness.create("wait", next_gate.path)
        next_gate.await_arrival()
        worker_clock.advance(100)
        stalled_renewals.open()
        stalled_renewals.await_arrival(2)
        assert run.stop(now=True).lost == 0


def test_result_of_a_cancelled_job_counts_as_lost(harness: Harness, gate: Gate) -> None:
    job_id = harness.create("wait", gate.path)
    with harness.run(make_worker(), burst=True) as run:
        gate.await_arrival()
        harness.queue.shampoo.ops.cancel(job_id, "not needed")
        gate.open()
        assert run.join().lost == 1


@pytest.mark.parametrize("seconds, expires_at, renew_at", [(3, 1002.7, 1001), (300, 1299.5, 1100)])
def test_local_expiry_counts_from_the_request_with_a_margin(seconds: int, expires_at: float, renew_at: float) -> None:
    handler = Handler("k", handlers.handle, "thread", 1, seconds, None, 5, ())
    lease = Lease(JobClaimResult(claimed=True), handler, 1000.0)
    assert (lease.expires_at, lease.renew_at) == pytest.approx((expires_at, renew_at))
    lease.extend(1010.0)
    assert lease.expires_at == pytest.approx(expires_at + 10)


@each_pool
def test_check_passes_while_the_job_is_owned(harness: Harness, pool: str) -> None:
    harness.create("acheck" if pool == "async" else "check")
    assert harness.burst(make_worker(pool)).completed == 1


def test_check_raises_lost_after_cancellation(harness: Harness) -> None:
    worker = Worker()
    lost_flags = []

    @worker.handles("k")
    def handle(job: Job) -> None:
        harness.queue.shampoo.ops.cancel(job.job_id, "not needed")
        lost_flags.append(job.lost)
        with pytest.raises(Lost, match="job already terminal"):
            job.check()
        lost_flags.append(job.lost)

    harness.create()
    assert harness.burst(worker).lost == 1
    assert lost_flags == [False, True]


def test_check_raises_lost_after_completion(harness: Harness) -> None:
    jobs: list[Job] = []
    worker = Worker()
    worker.handles("k")(jobs.append)
    harness.create()
    harness.burst(worker)
    with pytest.raises(Lost):
        jobs[0].check()


def test_rejected_check_raises_even_if_the_lease_was_settled_meanwhile(
    harness: Harness, gate: Gate, monkeypatch: pytest.MonkeyPatch
) -> None:
    jobs: SimpleQueue[Job] = SimpleQueue()
    worker = make_worker()
    worker.on_claim(jobs.put)
    job_id = harness.create("wait", gate.path)
    renew = Client.renew

    def renew_after_completion(*args: Any) -> Any:
        gate.open()
        harness.wait(job_id)
        return renew(*args)

    with harness.run(worker):
        job = jobs.get(timeout=TIMEOUT)
        monkeypatch.setattr(Client, "renew", renew_after_completion)
        with pytest.raises(Lost):
            job.check()


def test_plain_handler_may_check_beside_a_loop_of_its_own(harness: Harness) -> None:
    async def check(job: Job) -> None:
        job.check()

    worker = Worker()
    worker.handles("k", attempts=1)(lambda job: asyncio.run(check(job)))
    harness.create()
    assert harness.burst(worker).completed == 1


def test_check_on_the_event_loop_suggests_acheck(harness: Harness) -> None:
    job_id = harness.create("check")
    harness.burst(make_worker("async", attempts=1))
    assert "await job.acheck()" in (harness.job(job_id).reason or "")


@pytest.mark.parametrize(
    "pool, count, lease_seconds",
    [
        pytest.param("process", 1, 2, marks=pytest.mark.integration),
        # A renewal queues for the GIL many times, which takes several seconds on a busy machine.
        pytest.param("thread", 64, 18, marks=pytest.mark.slow),
    ],
)
def test_cpu_bound_handlers_keep_their_leases(harness: Harness, pool: str, count: int, lease_seconds: int) -> None:
    harness.create_many(count, "compute", 1.5 * lease_seconds)
    with harness.use_server_process() if harness.shampoo.remote else nullcontext():  # a server needs its own GIL
        stats = harness.burst(make_worker(pool, concurrency=count, lease_seconds=lease_seconds))
    assert stats.completed == stats.ended == count


@pytest.mark.integration
def test_worker_frozen_past_its_leases_writes_no_stale_results(harness: Harness, gate: Gate) -> None:
    jobs = [harness.create("wait", gate.path, kind=pool) for pool in POOLS]
    with harness.spawn("--burst", lease_seconds=2) as process:
        gate.await_arrival(3)
        process.send_signal(signal.SIGSTOP)
        for _ in jobs:
            wait_until(lambda: harness.client.job_claim().claimed, "an expired job is taken over")
        gate.open()
        process.send_signal(signal.SIGCONT)
        _, log = process.communicate(timeout=TIMEOUT)
    assert (process.returncode, log.count("outcome=lost")) == (0, 3), log
    for job_id in jobs:
        assert harness.events(job_id) == ["created", "claimed", "reclaimed", "claimed"]
