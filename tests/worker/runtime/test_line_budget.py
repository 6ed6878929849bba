"""A busy worker counts completed jobs instead of logging each."""

import logging

import pytest

from shampoo_queue import Fail, Job, Worker
from shampoo_queue.worker.runtime import line_budget
from tests.support.servers import wait_until
from tests.worker.helpers import Harness

pytestmark = pytest.mark.direct_only


def fail(job: Job) -> None:
    raise Fail("broken")


@pytest.fixture
def worker(harness: Harness) -> Worker:
    """A worker for 150 jobs that complete, and 110 that fail."""
    harness.create_many(150, kind="quick")
    harness.create_many(110, kind="broken")
    worker = Worker()
    worker.handles("quick")(lambda job: None)
    worker.handles("broken")(fail)
    return worker


def count_lines(caplog: pytest.LogCaptureFixture, outcome: str) -> int:
    return sum(getattr(record, "outcome", "") == outcome for record in caplog.records)


def list_counts(caplog: pytest.LogCaptureFixture) -> list[tuple[str, int]]:
    return [(vars(record)["kind"], record.count) for record in caplog.records if hasattr(record, "count")]


@pytest.mark.parametrize("level, lines, counts", [(logging.INFO, 100, [("quick", 50)]), (logging.DEBUG, 150, [])])
def test_only_completed_jobs_are_counted_and_a_stop_logs_the_count(
    harness: Harness,
    worker: Worker,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    level: int,
    lines: int,
    counts: list[tuple[str, int]],
) -> None:
    monkeypatch.setattr(line_budget, "PERIOD_SECONDS", 3600)
    caplog.set_level(level, "shampoo_queue")
    done = []
    worker.on_done(lambda job, result: done.append(job))
    worker.run(harness.shampoo, "w", burst=True)
    assert (count_lines(caplog, "completed"), list_counts(caplog)) == (lines, counts)
    assert (count_lines(caplog, "failed"), len(done)) == (110, 260)


@pytest.mark.costly
def test_running_worker_logs_its_counts_and_renews_the_budget(
    harness: Harness, worker: Worker, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(line_budget, "PERIOD_SECONDS", 0.05)
    monkeypatch.setattr(line_budget, "LINES_PER_PERIOD", 1)
    caplog.set_level(logging.INFO, "shampoo_queue")

    def count_jobs() -> int:
        return count_lines(caplog, "completed") + sum(count for _, count in list_counts(caplog))

    def has_logged_another_job() -> bool:
        harness.create(kind="quick")
        return count_lines(caplog, "completed") > 1

    with harness.run(worker):
        wait_until(lambda: count_jobs() == 150, "every job is accounted for")
        assert list_counts(caplog)
        wait_until(has_logged_another_job, "the budget is renewed")
