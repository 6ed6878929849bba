"""Jobs that replace or close the standard streams, and logging that raises."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue.client.periodic import PeriodicTask
from shampoo_queue.contract.errors import log_internal_error
from shampoo_queue.operations.jobs.batches import worker_finish_and_claim
from shampoo_queue.worker.runtime import queue_calls, reporter
from tests.support.servers import wait_until
from tests.worker.helpers import Harness, make_worker

pytestmark = pytest.mark.direct_only


@pytest.fixture
def closed_log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """A handler that raises, as a `StreamHandler` does if its stream and `sys.stderr` are closed."""
    with open(tmp_path / "log", "w") as file:
        handler = logging.StreamHandler(file)
    monkeypatch.setattr(handler, "handleError", lambda _record: file.write("logging error"))
    logging.root.addHandler(handler)
    yield
    logging.root.removeHandler(handler)


@pytest.mark.usefixtures("closed_log")
def test_lines_that_cannot_be_logged_do_not_stop_claims(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(reporter, "MAX_PENDING_CALLS", 2)
    harness.create_many(10, "fail", "no such picture")
    assert harness.burst(make_worker(concurrency=1)).failed == 10
    assert "I/O operation on closed file" in capsys.readouterr().err


@pytest.mark.usefixtures("closed_log")
def test_worker_outlasts_an_outage_that_cannot_be_logged(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    errors = ["script error"]

    def fail_once(*arguments: Any) -> Any:
        if errors:
            raise log_internal_error("claim", errors.pop(), None)
        return worker_finish_and_claim(*arguments)

    monkeypatch.setattr(queue_calls, "worker_finish_and_claim", fail_once)
    harness.create()
    with monkeypatch.context() as patch:
        patch.setattr("sys.stderr", object())  # so that the error cannot be reported either
        assert harness.burst(make_worker()).completed == 1


@pytest.mark.usefixtures("closed_log")
def test_periodic_task_outlasts_a_problem_that_cannot_be_logged(harness: Harness) -> None:
    passes: list[None] = []

    class Failing(PeriodicTask):
        def once(self) -> Any:
            passes.append(None)
            raise OSError

    task = Failing("work", 0.01, start_now=True)
    task.start(harness.shampoo.execute)
    try:
        wait_until(lambda: len(passes) > 1, "the second pass")
    finally:
        task.stop()


def test_record_names_the_function_that_logs(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    harness.create("fail", "no such picture")
    harness.burst(make_worker())
    assert "log_failure" in {record.funcName for record in caplog.records}
