"""Progress and cancellation of running jobs."""

import asyncio
import time
from decimal import Decimal
from fractions import Fraction
from typing import Any
from unittest.mock import Mock

import pytest

from shampoo_queue.contract import Progress
from shampoo_queue.contract.errors import Denied, InvalidArgument, JobAlreadyTerminal, JobNotFound, LeaseExpired
from shampoo_queue.worker import Job, Worker, current_job
from shampoo_queue.worker.lease_handle import LeaseHandle
from tests.support.cli import Cli
from tests.support.servers import wait_until
from tests.worker.helpers import Harness, WorkerClock, each_pool


def report_forever(_job: Job) -> None:
    for step in range(5_000):
        current_job().progress(step / 10_000)
    while True:
        current_job().progress(0.5, "half way")
        time.sleep(0.01)


async def report_and_hang(_job: Job) -> None:
    current_job().progress(0.5, "half way")
    await asyncio.Event().wait()


@each_pool
def test_handler_reports_progress_until_cancelled(
    harness: Harness, worker_clock: WorkerClock, pool: Any, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "shampoo_queue")
    worker, job_id = Worker(), harness.create()
    worker.handles("k", runs_in=pool, lease_seconds=300)(report_and_hang if pool == "async" else report_forever)
    with harness.run(worker, burst=True) as run:
        wait_until(lambda: harness.job(job_id).progress == Progress(0.5, "half way"), "the progress is stored")
        harness.conductor.cancel(job_id)
        worker_clock.advance(3)
        stats = run.join()
    assert (stats.lost, stats.abandoned) == (1, 0)
    assert "outcome=cancelled" in caplog.text and "outcome=lost" not in caplog.text
    assert harness.events(job_id) == ["created", "claimed", "failed"]


def test_current_job_raises_outside_a_handler() -> None:
    with pytest.raises(RuntimeError, match="only in a handler"):
        current_job()


@pytest.mark.parametrize("engine", ["embedded", "memory"], indirect=True)
def test_progress_belongs_to_one_attempt(harness: Harness) -> None:
    client, job_id = harness.client, harness.create()
    first = client.job_claim()
    client.progress(first, 0.25, "é" * 600)
    assert Cli(harness.queue).done("job", "show", job_id)["progress"] == {"fraction": 0.25, "message": "é" * 512}
    client.release(first)
    assert harness.job(job_id).progress is None
    second = client.job_claim()
    with pytest.raises(LeaseExpired):
        client.progress(first, 0.9)
    with pytest.raises(JobNotFound):
        harness.queue.principal("stranger", "q").progress(second, 0.9)
    assert harness.job(job_id).progress is None


@pytest.mark.parametrize("fraction", ["1", None, True, 1j])
def test_invalid_fraction_is_rejected(fraction: Any) -> None:
    with pytest.raises(InvalidArgument, match="from 0 to 1"):
        Job().progress(fraction)


@pytest.mark.parametrize(
    ("fraction", "reported"),
    [
        (1.0000000000000002, 1.0),
        (-0.1, 0.0),
        (10**400, 1.0),
        (float("-inf"), 0.0),
        (float("nan"), 0.0),
        (Fraction(1, 4), 0.25),
        (Decimal("0.25"), 0.25),
        (Decimal("NaN"), 0.0),
        (Decimal("sNaN"), 0.0),
    ],
    ids=lambda value: str(value)[:20],
)
def test_any_real_number_is_clamped(fraction: Any, reported: float) -> None:
    handle = Mock(LeaseHandle, is_lost=lambda: False)
    Job(_lease_handle=handle).progress(fraction)
    handle.report.assert_called_once_with(Progress(reported, ""))


def test_percentage_is_warned_of_once_for_each_kind(caplog: pytest.LogCaptureFixture) -> None:
    for kind, fraction in [("rounded", 1.99), ("percent", 2), ("percent", 40), ("counted", 300)]:
        Job(kind=kind).progress(fraction)
    assert [message.split("'")[1] for message in caplog.messages] == ["percent", "counted"]


def test_cancel_needs_the_right_to_create_the_job(harness: Harness) -> None:
    job_id = harness.create()
    for client in (harness.client, harness.queue.principal("star", "*", conductor=True)):
        with pytest.raises(Denied):
            client.cancel(job_id)
    with pytest.raises(JobNotFound):
        harness.queue.principal("stranger", "q", conductor=True).cancel(job_id)
    harness.conductor.cancel(job_id, reason="withdrawn")
    assert harness.job(job_id).reason == "withdrawn"
    with pytest.raises(JobAlreadyTerminal):
        harness.conductor.cancel(job_id)
