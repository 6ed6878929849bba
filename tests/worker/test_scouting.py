"""An idle worker's claim lies at the queue: the first job that comes is claimed with its sign, within every bound."""

from __future__ import annotations

import random
import re
import threading
import time

import pytest

from shampoo_queue.worker import Job, Worker
from tests.worker.bench import RUNS_IN, Bench, wait_for, worker_in


def waiters(bench: Bench) -> list[str]:
    """The names of those who stand registered."""
    start = bench.queue.key("waiter", "")
    return [key.removeprefix(start) for key in bench.queue.contents() if key.startswith(start)]


def until_idle(bench: Bench, scouts: bool = True) -> None:
    """Wait until the worker sleeps, and goes on to: it may just have been told to wait for something else."""

    def sleeps() -> bool:
        names = waiters(bench)
        time.sleep(0.05)
        blocked = re.search(rb" flags=\S*b", bench.queue.command("CLIENT", "LIST"))
        return any(name.startswith("+") is scouts for name in names) and names == waiters(bench) and blocked is not None

    wait_for(sleeps, "it sleeps")


@pytest.mark.parametrize("runs_in", RUNS_IN)
def test_an_idle_worker_has_claimed_a_job_before_its_creation_is_answered(bench: Bench, runs_in: str) -> None:
    with bench.run(worker_in(runs_in)) as running:
        bench.ended(bench.create("return", None))
        for _ in range(3):
            until_idle(bench)
            job_id = bench.create("return", "done")
            claimed = bench.events(job_id)[:2] == ["created", "claimed"]
            found = bench.ended(job_id)
            assert (claimed, found.state, found.result_ref, found.attempts) == (True, "completed", "done", 1)
        assert running.stop().completed == 4
    assert bench.held() == []


def test_under_a_short_lease_the_worker_asks_first_since_the_claim_must_not_lie_long(bench: Bench) -> None:
    with bench.run(worker_in("thread", lease_seconds=29)):
        until_idle(bench, scouts=False)
        assert bench.ended(bench.create("return", None)).attempts == 1


def test_what_the_scout_claims_keeps_to_every_bound(bench: Bench) -> None:
    """Two kinds with one place in all: never two handlers at once, and every job gets its turn."""
    worker, lock, at_work, most = Worker(concurrency=1), threading.Lock(), 0, 0

    def busy(job: Job) -> None:
        nonlocal at_work, most
        with lock:
            at_work += 1
            most = max(most, at_work)
        time.sleep(0.003)
        with lock:
            at_work -= 1

    for kind in ("k", "l"):
        worker.handles(kind, concurrency=2)(busy)
    chance = random.Random(3)
    with bench.run(worker):
        jobs = []
        for n in range(40):
            jobs.append(bench.create(kind="kl"[n % 2]))
            time.sleep(chance.choice([0, 0, 0.005, 0.02]))
        for job_id in jobs:
            assert bench.ended(job_id).attempts == 1
    assert most == 1


def test_no_attempt_is_exhausted_on_a_job_that_never_ran(bench: Bench) -> None:
    """Several kinds of few places, whose work comes and goes: the scout claims for the places of the moment alone."""
    worker = Worker()
    for kind in "klm":
        worker.handles(kind, concurrency=1)(lambda _job: None)
    chance, jobs = random.Random(7), []
    with bench.run(worker):
        for _ in range(1_500):
            jobs.append(bench.create(kind=chance.choice("klm")))
            time.sleep(chance.choice([0, 0, 0, 0.002]))
        assert {bench.ended(job_id).attempts for job_id in jobs} == {1}


@pytest.mark.parametrize("runs_in", ["thread", "async"])
def test_a_stop_in_the_moment_of_a_sign_leaves_no_job_claimed(bench: Bench, runs_in: str) -> None:
    chance = random.Random(5)
    for n in range(20):
        with bench.run(worker_in(runs_in)) as running:
            until_idle(bench)
            stopping = threading.Timer(chance.uniform(0, 0.004), running.worker.stop)
            stopping.start()
            job_id = bench.create("return", None)
            running.end()
            stopping.join()
        assert bench.held() == []
        assert bench.job(job_id).state in ("completed", "queued")
        if n % 2:  # let the next begin with nothing there
            bench.burst(worker_in("thread"))
    bench.burst(worker_in("thread"))
    assert {bench.job(job_id).state for job_id in bench.job_ids()} == {"completed"}
