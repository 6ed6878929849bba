"""Claiming: batches, concurrency limits and long polling."""

import random
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack
from datetime import UTC, datetime
from itertools import pairwise
from queue import SimpleQueue
from statistics import median
from typing import Any

import pytest

from shampoo_queue.worker import Job, Worker, WorkerFailed
from shampoo_queue.worker.runtime.queue_calls import QueueCalls
from tests.support.servers import wait_until
from tests.worker.handlers import Gate, handle
from tests.worker.helpers import TIMEOUT, Harness, WorkerClock, make_worker


@pytest.mark.parametrize(
    "engine, count",
    [
        ("embedded", 400),
        ("redis7", 400),
        pytest.param("embedded", 10_000, marks=pytest.mark.slow),
    ],
    indirect=["engine"],
)
def test_every_job_runs_exactly_once(harness: Harness, count: int) -> None:
    worker = Worker()
    calls = []

    @worker.handles("thread", concurrency=20)
    def record(job: Job) -> None:
        calls.append((job.job_id, job.attempts))

    @worker.handles("async", concurrency=100)
    async def record_async(job: Job) -> None:
        record(job)

    jobs = harness.create_many(count // 2, kind="async") + harness.create_many(count // 2, kind="thread")
    assert harness.burst(worker).completed == count
    assert sorted(calls) == [(job_id, 1) for job_id in sorted(jobs)]


def test_result_and_next_claim_share_one_script_call(harness: Harness) -> None:
    harness.create_many(40)
    assert harness.script_calls_per_job(concurrency=1) == 1


def test_kind_and_worker_concurrency_limits_leave_other_jobs_unclaimed(harness: Harness, gate: Gate) -> None:
    worker = Worker(concurrency=3)
    jobs = []
    for kind in "ab":
        worker.handles(kind, concurrency=2)(handle)
        jobs += harness.create_many(5, "wait", gate.path, kind=kind)
    with harness.run(worker, burst=True) as run:
        gate.await_arrival(3)
        claimed = Counter(job.kind for job in map(harness.job, jobs) if job.attempts)
        assert sorted(claimed.values()) == [1, 2]
        gate.open()
        assert run.join().completed == 10


@pytest.mark.parametrize("kinds", ["ab", "abc"])
def test_kinds_alternate_in_a_single_slot(harness: Harness, kinds: str) -> None:
    worker = Worker(concurrency=1)
    order = []
    for kind in kinds:
        worker.handles(kind)(lambda job: order.append(job.kind))
        harness.create_many(5, kind=kind)
    harness.burst(worker)
    assert "".join(order) == kinds * 5


def test_full_worker_notices_a_kind_that_was_empty(harness: Harness) -> None:
    worker = Worker(concurrency=1)
    worker.handles("rare")(handle)
    worker.handles("endless")(lambda job: harness.create(kind="endless"))
    first = harness.create(kind="endless")
    with harness.run(worker):
        harness.wait(first)
        for _ in range(2):
            assert harness.wait(harness.create(kind="rare")).state == "completed"


def test_full_worker_leaves_new_jobs_to_another(harness: Harness, gate: Gate) -> None:
    harness.create("wait", gate.path)
    with harness.run(make_worker(concurrency=1)):
        gate.await_arrival()
        with harness.run(make_worker()):
            assert harness.wait(harness.create()).attempts == 1


@pytest.mark.costly
def test_workers_do_not_spin_on_a_kind_at_its_server_side_limit(harness: Harness, gate: Gate) -> None:
    harness.queue.shampoo.ops.limit_kind("k", 2)
    jobs = harness.create_many(6, "wait", gate.path)
    with harness.run(make_worker()), harness.run(make_worker()):
        gate.await_arrival(2)
        before = harness.script_calls()
        time.sleep(0.3)
        assert harness.script_calls() - before < 50
        assert len(gate.await_arrival()) == 2
        gate.open()
        assert {harness.wait(job_id).state for job_id in jobs} == {"completed"}


@pytest.mark.costly
def test_idle_worker_does_not_poll(harness: Harness) -> None:
    with harness.run(make_worker()):
        harness.await_idle()
        before = harness.script_calls()
        time.sleep(0.5)
        assert harness.script_calls() - before <= 2


@pytest.mark.costly
@pytest.mark.parametrize("args", [["kind", "k"], ["principal", "w"], ["project", "p"]])
def test_idle_worker_respects_a_pause_and_resumes(harness: Harness, args: list[Any]) -> None:
    with harness.run(make_worker()):
        harness.await_idle()
        harness.queue.shampoo.ops.pause(*args)
        job_id = harness.create()
        time.sleep(0.1)  # no event marks a claim that does not happen
        assert harness.job(job_id).attempts == 0
        harness.queue.shampoo.ops.resume(*args)
        assert harness.wait(job_id).state == "completed"


@pytest.mark.direct_only
def test_worker_waits_out_a_paused_profile(harness: Harness) -> None:
    job_id = harness.create()
    harness.queue.shampoo.ops.pause_profile()
    with harness.queue.connect(retry_seconds=0) as harness.shampoo, harness.run(make_worker()) as run:
        wait_until(lambda: run.worker.stats().state == "reconnecting", "the claim is rejected")
        harness.queue.shampoo.ops.resume_profile()
        assert harness.wait(job_id).state == "completed"


def test_running_jobs_block_neither_the_next_job_nor_another_kind(harness: Harness, gate: Gate) -> None:
    worker = make_worker(concurrency=3)
    worker.handles("other")(handle)
    with harness.run(worker):
        for count, kind in enumerate(["k", "k", "other", "k", "other"], start=1):
            harness.await_idle()
            harness.create("wait", gate.path, kind=kind)
            gate.await_arrival(count)
        gate.open()


@pytest.mark.costly
@pytest.mark.parametrize("concurrency", [1, None])
def test_worker_never_claims_without_a_free_slot(harness: Harness, concurrency: int | None) -> None:
    worker = Worker(concurrency=concurrency)
    slots = threading.Semaphore(concurrency or 3)

    def occupy_slot(job: Job) -> None:
        assert slots.acquire(blocking=False)
        time.sleep(0.001)
        slots.release()

    for kind in "abc":
        worker.handles(kind, concurrency=1)(occupy_slot)
    rng = random.Random(7)
    jobs = []
    with harness.run(worker):
        for _ in range(100):
            jobs.append(harness.create(kind=rng.choice("abc")))
            time.sleep(rng.choice([0, 0, 0.002, 0.005]))
        assert {harness.wait(job_id).attempts for job_id in jobs} == {1}


def test_failure_to_start_a_handler_thread_ends_the_run(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    start = threading.Thread.start

    def start_or_fail(thread: threading.Thread) -> None:
        if thread.name == "handler-0":
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_or_fail)
    job_id = harness.create()
    with pytest.raises(WorkerFailed, match="can't start new thread"):
        harness.burst(make_worker())
    assert harness.events(job_id) == ["created", "claimed", "deferred"]


@pytest.mark.costly
@pytest.mark.parametrize("kinds", [1, 40, 200])
def test_job_for_an_idle_worker_costs_at_most_five_script_calls(harness: Harness, kinds: int) -> None:
    worker = Worker()
    done: SimpleQueue[Job] = SimpleQueue()
    worker.on_done(lambda job, _result: done.put(job))
    for number in range(kinds):
        worker.handles(f"k{number}")(handle)
    with harness.run(worker):
        harness.wait(harness.create(kind="k0"))  # loads the scripts
        done.get(timeout=TIMEOUT)
        totals = []
        for number in range(21):
            harness.await_idle()
            totals.append(harness.script_calls())
            harness.create(kind=f"k{number % kinds}")
            done.get(timeout=TIMEOUT)
        # Heartbeats and polls add calls at times of their own, which the median ignores.
        assert median(after - before for before, after in pairwise(totals)) <= 5


@pytest.mark.parametrize("idle", [False, True])
def test_each_job_gets_the_lease_of_its_kind(harness: Harness, gate: Gate, idle: bool) -> None:
    now_ms = harness.queue.stop_clock().now
    worker, leases = Worker(), {"short": 60, "long": 3_000}
    for kind, seconds in leases.items():
        worker.handles(kind, lease_seconds=seconds)(handle)
    with ExitStack() as stack:
        if idle:
            stack.enter_context(harness.run(worker))
            harness.await_idle()
        job_ids = {kind: harness.create("wait", gate.path, kind=kind) for kind in leases}
        if not idle:
            stack.enter_context(harness.run(worker))
        gate.await_arrival(2)
        for kind, job_id in job_ids.items():
            assert harness.job(job_id).lease_until == datetime.fromtimestamp(now_ms / 1000 + leases[kind], UTC)


@pytest.mark.costly
def test_kinds_share_one_pool_of_threads(harness: Harness, gate: Gate) -> None:
    worker, threads = Worker(), set()

    def record_thread(job: Job) -> None:
        threads.add(threading.get_ident())
        handle(job)

    for number in range(40):
        worker.handles(f"k{number}")(record_thread)
        harness.create_many(2, "wait", gate.path, kind=f"k{number}")
    with harness.run(worker, burst=True) as run:
        gate.await_arrival(16)
        gate.open()
        assert run.join().completed == 80
    assert len(threads) == 16


def test_worker_runs_only_its_projects(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    harness.queue.shampoo.registry.grant("w", "q")
    other = harness.queue.principal("other", "q", conductor=True)
    foreign, own = other.enqueue(kind="k", project="q", payload=[]).job_id, harness.create()
    with harness.run(make_worker(), projects=["p", "typo"], burst=True) as run:
        run.join()
    assert (harness.job(own).state, other.job(foreign).state) == ("completed", "queued")
    assert "no grant for project typo" in caplog.text


def test_worker_claims_while_its_wait_for_notifications_hangs(
    harness: Harness, worker_clock: WorkerClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    waiting = threading.Event()
    monkeypatch.setattr(QueueCalls, "_wait_for_work", lambda *_: waiting.set())
    with harness.run(make_worker()):
        assert waiting.wait(TIMEOUT)
        job_id = harness.create()
        worker_clock.advance(8)
        assert harness.wait(job_id).state == "completed"


def test_embedded_worker_leaves_the_switch_interval_alone(harness: Harness) -> None:
    worker, job_id = Worker(), harness.create()
    worker.handles("k")(lambda _job: [sys.getswitchinterval()])
    harness.burst(worker)
    assert harness.conductor.result(job_id) == [sys.getswitchinterval()]
