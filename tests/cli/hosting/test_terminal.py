"""What a developer sees who runs ``shampoo work`` in a terminal."""

import signal
import sys
from contextlib import AbstractContextManager
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.support.cli import PROGRAM, Cli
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


@pytest.mark.costly
def test_output_of_a_job_stays_on_the_screen(harness: Harness) -> None:
    harness.create()
    with work(harness, "logging.basicConfig(); worker.handles('k', attempts=1)(speak)", "--burst") as terminal:
        assert terminal.wait_for_exit() == 0
        lines = set(terminal.read().splitlines())
    assert {"from print", "from stderr", "from a subprocess"} <= lines
    assert {"WARNING:shop:from logging", "ValueError: from an error"} <= lines


@pytest.mark.costly
def test_job_can_be_debugged_and_gets_a_log_line(harness: Harness) -> None:
    job_id = harness.create()
    with work(harness, "worker.handles('k')(debug)", "--burst") as terminal:
        terminal.wait_for("(Pdb)")
        terminal.type("p answer\n")
        terminal.wait_for("(Pdb) p answer\n42\n(Pdb)")
        terminal.type("continue\n")
        assert terminal.wait_for_exit() == 0
        assert f"INFO job ended id={job_id}" in terminal.read()


@pytest.mark.costly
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
        terminal.wait_for_exit(repeat_signal=signal.SIGINT)
        assert not terminal.has_changed_modes()


@pytest.mark.costly
def test_worker_that_a_script_runs_restores_the_terminal_too(harness: Harness) -> None:
    harness.create()
    script = TASKS + "worker.handles('k')(debug)\n"
    script += "from shampoo_queue import Shampoo; worker.run(Shampoo.connect(), 'w', grace_seconds=0)"
    with run_in_terminal([sys.executable, "-c", script], Cli(harness.queue).environment()) as terminal:
        terminal.wait_for("(Pdb)")
        terminal.process.terminate()
        terminal.wait_for_exit()
        assert not terminal.has_changed_modes()


NEIGHBOR = """
import signal, subprocess, sys, termios

def set_echo(is_on):
    modes = termios.tcgetattr(0)
    modes[3] = modes[3] | termios.ECHO if is_on else modes[3] & ~termios.ECHO
    termios.tcsetattr(0, termios.TCSANOW, modes)
    return modes

set_echo({has_echo})
signal.signal(signal.SIGTTOU, signal.SIG_IGN)  # so that a background worker could change the modes
worker = subprocess.Popen(sys.argv[1:], {option}, stderr=subprocess.PIPE)
assert b"started" in worker.stderr.readline()
modes = set_echo(not {has_echo})
worker.terminate()
worker.communicate()
assert termios.tcgetattr(0) == modes
"""


@pytest.mark.integration
@pytest.mark.parametrize(
    "has_echo, option, module",
    [
        (True, "stdin=None", "os"),
        (True, "stdin=subprocess.DEVNULL", "readline"),
        (False, "stdin=None", "readline"),
        (True, "process_group=0", "readline"),
    ],
    ids=["password prompt", "password prompt of a shell script", "REPL", "background job"],
)
def test_exit_leaves_the_modes_of_another_program_alone(
    harness: Harness, has_echo: bool, option: str, module: str
) -> None:
    Path("tasks.py").write_text(f"{TASKS}import {module}; worker.handles('k')(bool)")
    neighbor = [sys.executable, "-c", NEIGHBOR.format(has_echo=has_echo, option=option)]
    with run_in_terminal(
        [*neighbor, *PROGRAM, "work", "tasks", "--as", "w"], Cli(harness.queue).environment()
    ) as terminal:
        assert terminal.wait_for_exit() == 0
