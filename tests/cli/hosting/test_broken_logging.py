"""Jobs that replace or close the standard streams, and logging that raises."""

import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue.client.periodic import PeriodicTask
from shampoo_queue.contract.errors import log_internal_error
from shampoo_queue.operations.jobs.bulk import worker_finish_and_claim
from shampoo_queue.worker.runtime import queue_calls, reporter
from tests.cli.hosting.helpers import COMMAND, run_jobs
from tests.support.cli import PROGRAM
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


REPLACE_STREAMS = """
import io, logging, os, sys
{at_import}

@worker.on_startup
def start():
    {at_startup}

@worker.handles("thread", attempts=1)
@worker.handles("process", attempts=1, runs_in="process")
def replace(job):
    {in_job}
    logging.getLogger("library").warning("careful")
    raise ValueError("no such picture")
"""
CAPTURE = "sys.stderr = io.StringIO()"
CLOSE = "sys.stdout = sys.stderr = open(os.devnull, 'w'); sys.stderr.close()"
SILENCE = "sys.stdout = sys.stderr = None"
REWRAP = "sys.stderr = io.TextIOWrapper(sys.stderr.detach())"
ENCODE = "import codecs; sys.stderr = codecs.getwriter('utf-8')(sys.stderr.detach())"
REOPEN = "sys.stderr.close(); sys.stderr = open(2, 'w', closefd=False)"
MOVE = "sys.stderr = open('moved', 'w')"


@pytest.mark.costly
@pytest.mark.parametrize(
    ("kind", "in_job", "log_format"),
    [
        ("thread", CLOSE, "text"),
        pytest.param("thread", CAPTURE, "json", marks=pytest.mark.integration),
        pytest.param("process", CAPTURE, "text", marks=pytest.mark.integration),
        pytest.param("thread", SILENCE, "text", marks=pytest.mark.integration),
        pytest.param("thread", REWRAP, "text", marks=pytest.mark.integration),
        pytest.param("thread", ENCODE, "text", marks=pytest.mark.integration),
        pytest.param("thread", REOPEN, "text", marks=pytest.mark.integration),
    ],
)
def test_log_goes_on_after_a_job_has_replaced_stderr(
    harness: Harness, tmp_path: Path, kind: str, in_job: str, log_format: str
) -> None:
    harness.create(kind=kind)
    source = REPLACE_STREAMS.format(at_import="", at_startup="pass", in_job=in_job)
    done = run_jobs(harness, tmp_path, source, (*COMMAND, "--log-format", log_format))
    assert "careful" in done.stderr and "no such picture" in done.stderr
    assert done.returncode == 0


@pytest.mark.integration
@pytest.mark.parametrize(("at_import", "at_startup"), [(MOVE, "pass"), ("", MOVE)])
def test_log_follows_an_application_that_replaces_stderr_as_it_starts(
    harness: Harness, tmp_path: Path, at_import: str, at_startup: str
) -> None:
    harness.create(kind="thread")
    run_jobs(harness, tmp_path, REPLACE_STREAMS.format(at_import=at_import, at_startup=at_startup, in_job=""))
    assert "no such picture" in (tmp_path / "moved").read_text()


STAND_IN = """
class StandIn:
    {attributes}
    def write(self, text):
        logging.getLogger("stderr").error("through the stand-in: %s", text)
    def flush(self): ...

sys.stderr = StandIn()
"""


@pytest.mark.costly
@pytest.mark.parametrize(
    ("kind", "attributes"),
    [
        ("thread", ""),
        pytest.param("process", "", marks=pytest.mark.integration),
        pytest.param("thread", "buffer, encoding = [], 'utf-8'", marks=pytest.mark.integration),
        pytest.param("thread", "buffer, encoding = io.StringIO(), 'utf-8'", marks=pytest.mark.integration),
        pytest.param("thread", "buffer = sys.stderr.buffer", marks=pytest.mark.integration),
    ],
)
def test_log_passes_over_a_stderr_that_is_no_file(harness: Harness, tmp_path: Path, kind: str, attributes: str) -> None:
    harness.create(kind=kind)
    source = REPLACE_STREAMS.format(at_import=STAND_IN.format(attributes=attributes), at_startup="pass", in_job="")
    done = run_jobs(harness, tmp_path, source)
    assert "careful" in done.stderr and "job ended" in done.stderr
    assert "through the stand-in" not in done.stderr
    assert done.returncode == 0


@pytest.mark.integration
def test_pump_starts_with_a_stderr_that_is_no_file(harness: Harness, tmp_path: Path) -> None:
    source = "import logging, sys\ndef find(job): ...\n" + STAND_IN.format(attributes="")
    done = run_jobs(harness, tmp_path, source, (*PROGRAM, "pump", "--as", "w", "--burst", "--secrets-from", "app:find"))
    assert done.returncode == 0, done.stderr
