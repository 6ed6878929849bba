"""Log lines, hooks, statistics, spans and systemd notifications."""

import json
import logging
import socket
import sys
import threading
from collections.abc import Iterator
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import StatusCode

from shampoo_queue.util import systemd
from shampoo_queue.worker import Job, JobResult, Worker
from tests.worker.handlers import Gate
from tests.worker.helpers import Harness, make_worker

SECRET = "payload-marker"


def test_each_attempt_logs_one_line_without_the_payload(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, "shampoo_queue")
    done = harness.create("return", None, SECRET)
    failed = harness.create("fail", "for a reason", SECRET)
    raised = harness.create("raise", "empty", SECRET)
    harness.burst(make_worker("thread", backoff=[60]))
    records = [record for record in caplog.records if record.getMessage().startswith("job ended")]
    extras = {record.__dict__["job_id"]: record.__dict__ for record in records}
    for job_id, outcome in [(done, "completed"), (failed, "failed"), (raised, "released")]:
        extra = extras[job_id]
        assert (extra["kind"], extra["attempt"], extra["outcome"]) == ("k", 1, outcome)
        line = f"job ended id={job_id} kind=k attempt=1 seconds={extra['seconds']} outcome={outcome}"
        if outcome == "released":
            assert extra["delay_seconds"] == pytest.approx(harness.delay_seconds(job_id), abs=0.06)
            line += f" delay_seconds={extra['delay_seconds']}"
        assert line in [record.getMessage() for record in records]
    assert [record.levelno for record in records] == [logging.INFO] * 3
    assert not any(record.exc_info for record in records)
    assert SECRET not in caplog.text
    errors = [record for record in caplog.records if record.levelno == logging.WARNING and record.exc_info]
    assert [raised in record.getMessage() for record in errors] == [True]


def test_log_values_are_quoted(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "shampoo_queue.worker")
    worker = Worker()
    worker.handles('odd "kind"=1')(lambda job: None)
    harness.create(kind='odd "kind"=1')
    harness.burst(worker)
    assert r'kind="odd \"kind\"=1" attempt=1' in caplog.text


def test_hooks_run_in_order_and_their_errors_are_contained(harness: Harness) -> None:
    calls: list[tuple[Any, ...]] = []
    worker = make_worker("thread")

    @worker.on_claim
    def claimed(job: Job) -> None:
        calls.append(("claimed", job.job_id))
        raise ValueError("bug in a hook")

    @worker.on_done
    def done(job: Job, result: JobResult) -> None:
        calls.append((result.outcome, job.job_id, result.result_ref, result.reason))
        raise SystemExit

    first, second = harness.create("return", "r"), harness.create("fail", "why")
    assert harness.burst(worker).ended == 2
    assert sorted(calls) == sorted(
        [
            ("claimed", first),
            ("completed", first, "r", ""),
            ("claimed", second),
            ("failed", second, None, "why"),
        ]
    )
    assert calls.index(("claimed", first)) < calls.index(("completed", first, "r", ""))


def test_slow_hook_does_not_block_jobs(harness: Harness) -> None:
    worker, unblock = make_worker("thread"), threading.Event()
    worker.on_claim(lambda job: unblock.wait())
    with harness.run(worker):
        for job_id in [harness.create("return", None) for _ in range(5)]:
            harness.wait(job_id)
        unblock.set()


def test_stats_report_state_slots_and_running_jobs(harness: Harness, gate: Gate) -> None:
    worker = make_worker(concurrency=3, lease_seconds=600)
    assert worker.stats().state == "not running"
    job_id = harness.create("wait", gate.path)
    with harness.run(worker) as run:
        gate.await_arrival()
        stats = worker.stats()
        (job,) = stats.running
        assert (stats.state, stats.slots) == ("working", {"k": 3})
        assert (job.job_id, job.kind, job.attempt, job.lease_seconds) == (job_id, "k", 1, 600)
        assert 500 < job.lease_seconds_left < 600
        worker.stop()
        assert worker.stats().state == "stopping"
        gate.open()
        assert run.join().state == "stopped"


# OpenTelemetry --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("runs_in", ["async", "thread"])
def test_each_job_has_a_span_that_parents_the_handlers_spans(
    harness: Harness, exporter: InMemorySpanExporter, runs_in: str
) -> None:
    exporter.clear()
    worker, tracer = Worker(), trace.get_tracer("test")

    def handle(job: Job) -> None:
        with tracer.start_as_current_span("inner"):
            json.loads(job.payload)

    async def handle_async(job: Job) -> None:
        handle(job)

    worker.handles("k", attempts=1)(handle if runs_in == "thread" else handle_async)
    done = harness.create("return", None, SECRET)
    failed = harness.conductor.job_create(kind="k", project="p", payload=f"{{{SECRET}").job_id
    harness.burst(worker)
    spans = exporter.get_finished_spans()
    jobs = {span.attributes["shampoo.job.id"]: span for span in spans if span.name == "shampoo.job k"}
    assert {job_id: dict(span.attributes or {}) for job_id, span in jobs.items()} == {
        done: {"shampoo.job.id": done, "shampoo.job.attempt": 1, "shampoo.job.outcome": "completed"},
        failed: {"shampoo.job.id": failed, "shampoo.job.attempt": 1, "shampoo.job.outcome": "failed"},
    }
    assert (jobs[done].status.status_code, jobs[failed].status.status_code) == (StatusCode.UNSET, StatusCode.ERROR)
    inner = [span.parent.span_id for span in spans if span.name == "inner" and span.parent]
    assert sorted(inner) == sorted(span.context.span_id for span in jobs.values() if span.context)
    exported = [span.to_json() for span in jobs.values()]
    assert not any(SECRET in text for text in exported)


def test_idle_worker_starts_no_traces(harness: Harness, exporter: InMemorySpanExporter) -> None:
    exporter.clear()
    with harness.run(make_worker()) as run:
        harness.await_idle()
        run.stop()
    assert [span.name for span in exporter.get_finished_spans()] == []


# systemd --------------------------------------------------------------------------------------------------------


@pytest.fixture(params=["path", "abstract"])
def notify_socket(request: pytest.FixtureRequest, socket_path: str) -> Iterator[tuple[str, socket.socket]]:
    """A listening socket and its ``NOTIFY_SOCKET`` value."""
    if request.param == "abstract" and sys.platform != "linux":
        pytest.skip("abstract sockets are specific to Linux")
    name = socket_path if request.param == "path" else f"@shampoo-{socket_path}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(name if name.startswith("/") else "\0" + name[1:])
        listener.settimeout(15)
        yield name, listener


@pytest.mark.costly
def test_systemd_receives_ready_watchdog_and_stopping(
    harness: Harness, notify_socket: tuple[str, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    name, listener = notify_socket
    monkeypatch.setenv("NOTIFY_SOCKET", name)
    monkeypatch.setenv("WATCHDOG_USEC", "200000")
    messages = (listener.recv(100) for _ in range(200))
    with harness.run(make_worker()) as run:
        for expected in (b"READY=1", b"WATCHDOG=1", b"WATCHDOG=1"):
            assert expected in messages
        run.worker.stop()
        assert b"STOPPING=1" in messages


def test_missing_or_invalid_systemd_variables_are_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"):
        monkeypatch.delenv(name, raising=False)
    assert systemd.notify("READY=1") is False
    assert systemd.watchdog_seconds() is None
    monkeypatch.setenv("NOTIFY_SOCKET", "/nowhere/at/all")
    assert systemd.notify("READY=1") is False
    for microseconds, seconds in [("2000000", 1.0), ("0", None), ("x", None), ("-5", None)]:
        monkeypatch.setenv("WATCHDOG_USEC", microseconds)
        assert systemd.watchdog_seconds() == seconds
    monkeypatch.setenv("WATCHDOG_USEC", "2000000")
    monkeypatch.setenv("WATCHDOG_PID", "1")
    assert systemd.watchdog_seconds() is None
