"""``shampoo work``: loading a worker, exit statuses and logging."""

import re
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from shampoo_queue.cli.hosting import main_loop
from tests.support.cli import Cli
from tests.worker.helpers import TIMEOUT, WORK_COMMAND, Harness


@pytest.fixture
def cli(harness: Harness, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Cli:
    """The command line, in an empty working directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", sys.path.copy())
    cli = Cli(harness.queue)
    cli.env.update(harness.env)
    return cli


def test_log_has_one_line_per_job_and_escaped_tracebacks(harness: Harness) -> None:
    completed = harness.create(kind="async")
    harness.create("raise", "ansi", kind="thread")
    with harness.spawn("--burst") as process:
        _, log = process.communicate(timeout=TIMEOUT)
    assert (process.returncode, log.count(completed)) == (0, 1)
    assert re.search(rf"INFO job ended id={completed} .*outcome=completed", log)
    assert re.search(r"WARNING job.*  Traceback.*handlers\.py", log, re.DOTALL)
    assert "\x1b" not in log


@pytest.mark.parametrize(
    "target, message",
    [
        ("no_such_module:worker", "no_such_module"),
        ("tests.worker.handlers:missing", "'missing'"),
        ("tests.worker.handlers:handle", "'handle'"),
        ("tests.worker.handlers:empty_worker", "no handlers"),
        ("", "import"),
        ("broken_worker", "SystemExit: no (broken_worker.py:2)"),
    ],
)
def test_invalid_target_is_a_configuration_error(cli: Cli, target: str, message: str) -> None:
    Path("broken_worker.py").write_text("\nraise SystemExit('no')\n")
    result = cli.run("work", target, "--as", "w")
    assert result.error == "2 configuration"
    assert message in result.err


def test_command_lowers_the_switch_interval_while_it_works(harness: Harness, cli: Cli) -> None:
    source = "import sys, shampoo_queue.worker as w\nworker = w.Worker()\n"
    Path("interval_worker.py").write_text(source + "worker.handles('k')(lambda job: [sys.getswitchinterval()])\n")
    job_id, before = harness.create(), sys.getswitchinterval()
    assert cli.run("work", "interval_worker", "--as", "w", "--burst").status == 0
    assert harness.conductor.result(job_id) == [pytest.approx(0.0005)]
    assert sys.getswitchinterval() == before


def test_module_is_found_in_the_working_directory(harness: Harness, cli: Cli) -> None:
    Path("local_worker.py").write_text("from tests.worker.handlers import worker\n")
    job_id = harness.create(kind="thread")
    assert cli.run("work", "local_worker", "--as", "w", "--burst").status == 0
    assert harness.job(job_id).state == "completed"


def test_unrelated_thread_does_not_force_an_exit(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    exits: list[int] = []
    monkeypatch.setattr("os._exit", exits.append)
    monkeypatch.setattr("shampoo_queue.cli.hosting.runner._limit_exit", exits.append)
    with ThreadPoolExecutor(1) as executor:
        executor.submit(lambda: None)  # leaves an idle non-daemon thread
        assert cli.run(*WORK_COMMAND, "--burst").status == 0
    assert exits == []


@pytest.mark.direct_only
def test_unreachable_queue_and_unknown_principal_have_distinct_statuses(cli: Cli) -> None:
    assert cli.run(*WORK_COMMAND, env={"SHAMPOO_URL": "redis://127.0.0.1:1"}).status == 3
    assert cli.run(*WORK_COMMAND, "--as", "nobody").error == "1 unauthenticated"


def test_concurrency_option_limits_all_kinds_together(harness: Harness, cli: Cli) -> None:
    for kind in ("thread", "thread", "async"):
        harness.create(kind=kind)
    assert cli.run(*WORK_COMMAND, "--burst", "--concurrency", "1").status == 0
    assert harness.queue.events()[-6:] == ["job.claimed", "job.completed"] * 3


@pytest.mark.costly
@pytest.mark.direct_only
@pytest.mark.parametrize("second_ends", [True, False])
def test_exit_waits_for_a_thread_that_another_starts(monkeypatch: pytest.MonkeyPatch, second_ends: bool) -> None:
    monkeypatch.setattr(main_loop, "THREAD_JOIN_SECONDS", 60 if second_ends else 0.3)
    existing = set(threading.enumerate())
    second = threading.Timer(0.05 if second_ends else 600, lambda: None)
    first = threading.Timer(0.05, second.start)
    first.daemon = second.daemon = False
    first.start()
    try:
        assert main_loop.join_new_threads(existing) == second_ends
        first.join()
        assert second.is_alive() != second_ends
    finally:
        second.cancel()
        second.join()
