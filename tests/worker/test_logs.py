"""`Job.log`, and how a worker sends it."""

import os
import threading
from typing import Any

import pytest

from shampoo_queue.client import Client
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.contract.errors import RequestRejected, Unavailable
from shampoo_queue.worker import Job, Worker
from shampoo_queue.worker.runtime.helper_threads import SerialThread
from tests.support.servers import wait_until
from tests.worker import handlers
from tests.worker.handlers import Gate
from tests.worker.helpers import TIMEOUT, Harness, WorkerClock, each_pool

KIB = 1024


def log_around_action(job: Job) -> Any:
    job.log("before")
    try:
        return handlers.handle(job)
    finally:
        job.log("after \udcff", newline=False)


async def log_around_async_action(job: Job) -> Any:
    job.log("before\n")
    try:
        return await handlers.handle_async(job)
    finally:
        job.log("after \udcff", newline=False)


def log_and_crash(job: Job) -> None:
    job.log("last words")
    os._exit(1)


def make_logging_worker(function: Any = log_around_action, **options: Any) -> Worker:
    worker = Worker()
    worker.handles("k", **options)(function)
    return worker


@each_pool
def test_log_is_stored_while_the_job_runs_and_complete_when_it_ends(harness: Harness, gate: Gate, pool: Any) -> None:
    job_id = harness.create("wait", gate.path)
    worker = make_logging_worker(log_around_async_action if pool == "async" else log_around_action, runs_in=pool)
    with harness.run(worker):
        wait_until(lambda: harness.log(job_id) == "before\n", "the first line is stored")
        gate.open()
        assert harness.wait(job_id).state == "completed"
        assert harness.log(job_id) == "before\nafter ?"


@pytest.mark.slow
def test_log_survives_the_crash_of_a_handler_process(harness: Harness) -> None:
    job_id = harness.create()
    harness.burst(make_logging_worker(log_and_crash, runs_in="process", attempts=1))
    assert (harness.job(job_id).errors[0].type, harness.log(job_id)) == ("ProcessDied", "last words\n")


@pytest.mark.costly
def test_log_is_sent_before_a_time_limit_or_a_shutdown_ends_the_attempt(
    harness: Harness, gate: Gate, worker_clock: WorkerClock
) -> None:
    timed_out = harness.create("block", gate.path)
    with harness.run(make_logging_worker(time_limit=20, attempts=1)):
        gate.await_arrival()
        worker_clock.advance(21)
        assert harness.wait(timed_out).state == "failed"
        gate.open()
    assert harness.log(timed_out) == "before\n"

    other = Gate(f"{gate.path}2")
    interrupted = harness.create("wait", other.path)
    with harness.run(make_logging_worker(log_around_async_action)):
        other.await_arrival()
    assert (harness.events(interrupted)[-1], harness.log(interrupted)) == ("deferred", "before\nafter ?")


@pytest.mark.costly
def test_every_short_job_keeps_its_log(harness: Harness) -> None:
    jobs = harness.create_many(40)
    assert harness.burst(make_logging_worker(concurrency=20)).completed == 40
    assert {harness.log(job_id) for job_id in jobs} == {"before\nafter ?"}


def test_flood_sends_four_entries_a_second_and_keeps_the_newest_output(
    harness: Harness, gate: Gate, worker_clock: WorkerClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent = []
    append_log = Client.append_log

    def record(client: Client, claim: JobClaimResult, sequence: int, text: str) -> None:
        sent.append(text)
        append_log(client, claim, sequence, text)

    def flood(job: Job) -> None:
        job.log("€" * 1_000_000 + "end")
        handlers.handle(job)

    monkeypatch.setattr(Client, "append_log", record)
    worker_clock.freeze()
    job_id = harness.create("block", gate.path)
    with harness.run(make_logging_worker(flood), burst=True) as run:
        gate.await_arrival()
        worker_clock.advance(0.3)
        wait_until(lambda: len(sent) >= 4, "the first entries are sent")
        worker_clock.advance(0.6)
        wait_until(lambda: len(harness.log_entries(job_id)) >= 4, "they are stored")
        assert len(sent) == 4
        gate.open()
        harness.wait(job_id)
        worker_clock.thaw()
        run.join()
    kept = (256 * KIB - len("end\n")) // 3
    assert "".join(sent) == f"\n[{(1_000_000 - kept) * 3:,} bytes skipped]\n" + "€" * kept + "end\n"
    assert max(len(text.encode()) for text in sent) <= 16 * KIB
    assert harness.log(job_id).endswith("€end\n")


@pytest.mark.costly
@pytest.mark.direct_only
@pytest.mark.parametrize(
    "error, expected", [(Unavailable(outcome_unknown=True), [1, 1, 2]), (RequestRejected("filtered"), [1, 2])]
)
def test_failed_append_is_repeated_only_if_that_can_help(
    harness: Harness,
    gate: Gate,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    error: Exception,
    expected: list[int],
) -> None:
    sequences = []
    append_log = Client.append_log

    def fail_once(client: Client, claim: JobClaimResult, sequence: int, text: str) -> None:
        append_log(client, claim, sequence, text)
        sequences.append(sequence)
        if len(sequences) == 1:
            raise error

    monkeypatch.setattr(Client, "append_log", fail_once)
    job_id = harness.create("block", gate.path)
    with harness.run(make_logging_worker(), burst=True) as run:
        wait_until(lambda: "cannot store the log" in caplog.text, "the first append has failed")
        gate.open()
        run.join()
    assert (sequences, harness.log(job_id)) == (expected, "before\nafter ?")


def test_full_server_does_not_change_the_outcome(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    harness.create()
    harness.burst(make_logging_worker())  # loads the scripts
    job_id = harness.create()
    harness.queue.command("CONFIG", "SET", "maxmemory", "1")
    try:
        assert harness.burst(make_logging_worker()).completed == 1
    finally:
        harness.queue.command("CONFIG", "SET", "maxmemory", "0")
    assert harness.log(job_id) == ""
    assert f"cannot store the log of job {job_id}" in caplog.text  # so the outcome left after a reply, not a timeout


@pytest.mark.costly
@pytest.mark.direct_only
def test_append_without_a_reply_holds_up_neither_renewals_nor_the_outcome(
    harness: Harness, gate: Gate, worker_clock: WorkerClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    called = threading.Event()
    reply = threading.Event()

    def hang(*_: object) -> None:
        called.set()
        reply.wait()

    monkeypatch.setattr(Client, "append_log", hang)
    job_id = harness.create("block", gate.path)
    with harness.run(make_logging_worker()):
        try:
            assert called.wait(TIMEOUT)
            first_deadline = harness.job(job_id).lease_until
            worker_clock.advance(101)
            wait_until(lambda: harness.job(job_id).lease_until != first_deadline, "the lease is renewed")
            worker_clock.freeze()
            gate.open()
            assert harness.wait(job_id).state == "completed"
        finally:
            worker_clock.thaw()
            reply.set()


def test_other_values_are_logged_as_text(harness: Harness) -> None:
    values: list[Any] = [OSError("disk full"), b"caf\xc3\xa9 \xff\n", bytearray(b"raw"), 7]
    worker = Worker()

    @worker.handles("k")
    def handle(job: Job) -> None:
        for value in values:
            job.log(value)

    job_id = harness.create()
    harness.burst(worker)
    assert harness.log(job_id) == "disk full\ncafé \ufffd\nraw\n7\n"


def test_log_is_stored_at_the_thread_limit(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    def log_without_threads(job: Job) -> None:
        monkeypatch.setattr(SerialThread, "start", refuse)
        job.log("halfway")

    job_id = harness.create()
    harness.burst(make_logging_worker(log_without_threads))
    assert (harness.job(job_id).state, harness.log(job_id)) == ("completed", "halfway\n")
