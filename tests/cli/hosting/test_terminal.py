"""What a developer sees who runs ``shampoo work`` in a terminal."""

from __future__ import annotations

import signal
from contextlib import AbstractContextManager
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.support.cli import PROGRAM, Cli, signal_until_exit
from tests.support.terminal import Terminal, run_in_terminal
from tests.worker.helpers import Harness

pytestmark = pytest.mark.direct_only

TASKS = """
import logging, subprocess, sys, time
from shampoo_queue import Worker

worker = Worker()

def speak(job):
    time.sleep(0.5)  # a view that redraws would reach its full height meanwhile
    print("from print")
    print("from stderr", file=sys.stderr)
    logging.getLogger("shop").warning("from logging")
    subprocess.run([sys.executable, "-Sc", "print('from a subprocess')"])
    raise ValueError("from an error")

def debug(*arguments):
    answer = 6 * 7
    breakpoint()
    return None
"""


@pytest.fixture(autouse=True)
def _use_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def work(harness: Harness, setup: str, *options: str) -> AbstractContextManager[Terminal]:
    Path("tasks.py").write_text(TASKS + setup)
    env = Cli(harness.queue).environment({"PYTHONBREAKPOINT": ""})
    return run_in_terminal([*PROGRAM, "work", "tasks", "--as", "w", *options], env)


def test_output_of_a_job_stays_on_the_screen(harness: Harness) -> None:
    harness.create()
    with work(harness, "logging.basicConfig(); worker.handles('k', attempts=1)(speak)", "--burst") as terminal:
        assert terminal.wait_for_exit() == 0
        lines = set(terminal.read().splitlines())
    assert {"from print", "from stderr", "from a subprocess"} <= lines
    assert {"WARNING:shop:from logging", "ValueError: from an error"} <= lines


def test_job_can_be_debugged_and_gets_a_log_line(harness: Harness) -> None:
    job_id = harness.create()
    with work(harness, "worker.handles('k')(debug)", "--burst") as terminal:
        terminal.wait_for("(Pdb)")
        terminal.type("p answer\n")
        terminal.wait_for("(Pdb) p answer\n42\n(Pdb)")
        terminal.type("continue\n")
        assert terminal.wait_for_exit() == 0
        assert f"INFO job ended id={job_id}" in terminal.read()


@pytest.mark.parametrize(
    "setup, options",
    [
        ("worker.handles('k')(debug)", []),
        ("worker.handles('k')(bool); worker.on_startup(debug)", []),
        pytest.param("worker.handles('k')(bool); worker.on_done(debug)", [], marks=pytest.mark.integration),
        pytest.param("@worker.handles('k')\nasync def job(_): debug()", [], marks=pytest.mark.integration),
        pytest.param("worker.handles('k')(debug)", ["--reload"], marks=pytest.mark.integration),
    ],
    ids=["job", "startup hook", "job hook", "async job", "reload"],
)
def test_stop_at_a_breakpoint_leaves_the_terminal_as_it_was(harness: Harness, setup: str, options: list[str]) -> None:
    harness.create()
    with work(harness, setup, *options) as terminal:
        terminal.wait_for("(Pdb)")
        assert terminal.has_changed_modes() == bool(find_spec("readline"))  # which a Python may lack
        signal_until_exit(terminal.process, signal.SIGINT)
        assert not terminal.has_changed_modes()
