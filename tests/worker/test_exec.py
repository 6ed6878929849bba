"""``shampoo work --exec``. Most tests run a command that executes the first line of its payload as Python."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psutil
import pytest

from shampoo_queue import ToolError
from tests.project.docs.pages import find_commands
from tests.support.cli import PROGRAM, Cli
from tests.support.servers import wait_until
from tests.worker.helpers import TIMEOUT, Harness, is_alive

PYTHON = shlex.join(["exec", sys.executable, "-ISc", "import os, signal, sys, time; exec(input())"])
WORK = ("work", "--as", "w", "--kind", "k", "--exec", PYTHON)
MIB = 2**20


@pytest.fixture(autouse=True)
def _use_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def enqueue(harness: Harness, code: str, **options: Any) -> str:
    return harness.conductor.enqueue(kind="k", project="p", payload=code, **options).job_id


def burst(harness: Harness, *options: str) -> None:
    result = Cli(harness.queue).run(*WORK, "--burst", *options, env=harness.env)
    assert result.status == 0, result.err


def test_stdout_becomes_the_result(harness: Harness) -> None:
    expected = {
        "pass": "",
        "print('12e34')": "12e34",
        "print([1, 2])": [1, 2],
        "print(input())\n$(exit 1) '; é": "$(exit 1) '; é",
        r"os.write(1, b'a\xff\0')": "a\ufffd\0",
        "print('unread' * 50_000)\n".ljust(MIB): "unread" * 50_000,
        "print(sys.stdin.read().count('x'))\n" + "x" * 1_000_000: "1000000",
        "print('x' * 5_000_000 + 'end')": "[truncated] " + "end".rjust(100_000, "x"),
        r"print('\0' * 500_000)": "[truncated] " + "\0" * 100_000,
    }
    jobs = [enqueue(harness, code) for code in expected]
    burst(harness)
    assert [harness.conductor.result(job_id, timeout=0) for job_id in jobs] == list(expected.values())


def test_failure_is_retried_with_stderr_stored_and_logged(harness: Harness) -> None:
    job_id = enqueue(harness, r"os.write(2, b'first\n' + b'\xff.\n' * 50_000 + b'no disk\n'); sys.exit(127)")
    log = Cli(harness.queue).process(*WORK, "--burst", "--log-format", "json", env=harness.env).err
    error = harness.job(job_id).errors[0]
    assert (error.message, error.status) == ("the command exited with status 127: no disk", 127)
    assert error.detail.endswith("\ufffd.\nno disk")
    assert harness.events(job_id)[:3] == ["created", "claimed", "released"]
    assert f'"message": "job {job_id}: first' in log


@pytest.mark.direct_only
def test_command_gets_its_job_and_lane_but_no_credentials(harness: Harness) -> None:
    quorum_id = harness.shampoo.registry.quorum_open("p", ["c"])
    lane = harness.conductor.lane_create(quorum_id=quorum_id, branch="$(é) x")
    with pytest.raises(ToolError, match="control characters"):  # no environment variable could hold it
        harness.conductor.lane_create(quorum_id=quorum_id, worktree="a\0")
    show = "import json; print(json.dumps(dict(os.environ)))"
    with_lane, plain = (enqueue(harness, show, lane_id=id_) for id_ in (lane.lane_id, None))
    descriptors = enqueue(harness, "print([fd for fd in range(256) if os.path.exists(f'/dev/fd/{fd}')])")
    private = ("SHAMPOO_TOKEN", "SHAMPOO_PUMP_PROXY", "SHAMPOO_PUMP_SECRETS", "CREDENTIALS_DIRECTORY", "TOKEN_COPY")
    env = dict.fromkeys(private, "hunter2") | {"MODEL_KEY": "kept", "SHAMPOO_LANE_ID": "stale"}
    env |= {"SHAMPOO_TOKEN": "hunter2\n", "AUTH_HEADER": "Bearer hunter2"}
    assert Cli(harness.queue).run(*WORK, "--burst", "--url", harness.queue.engine.url, env=env).status == 0

    seen = harness.conductor.result(plain, timeout=0)
    assert (seen["MODEL_KEY"], seen.keys() & private) == ("kept", set())
    assert "AUTH_HEADER" not in seen
    assert int(seen.pop("SHAMPOO_JOB_FENCE")) > 0
    ours = {name.removeprefix("SHAMPOO_JOB_"): value for name, value in seen.items() if "SHAMPOO_" in name}
    assert ours == {"ID": plain, "KIND": "k", "PROJECT": "p", "ATTEMPT": "1", "SHAMPOO_PROFILE": harness.queue.profile}
    seen = harness.conductor.result(with_lane, timeout=0)
    assert [seen[f"SHAMPOO_LANE_{name}"] for name in ("ID", "BRANCH", "REPO")] == [lane.lane_id, "$(é) x", ""]
    assert harness.conductor.result(descriptors, timeout=0) == [0, 1, 2]


def test_background_process_that_holds_the_pipes_is_killed_before_the_next_job(harness: Harness) -> None:
    job_id = enqueue(harness, "print(os.fork() or time.sleep(300))\n".ljust(MIB))
    with spawn(harness):
        pid = int(harness.conductor.result(job_id, timeout=TIMEOUT))
        wait_until(lambda: not is_alive(pid), "the background process is dead")


@pytest.mark.direct_only
@pytest.mark.parametrize(
    "arguments, message",
    [
        ("--kind k --exec 'no-such-program --flag'", "no-such-program was not found"),
        ("--kind k --exec 'A=1 ./plain'", "./plain was not found or is not executable"),
        ("--kind k --exec 'if true'", "valid shell command"),
        ("--kind k --exec ''", "it is empty"),
        ("--kind k --exec true --attempts 0", "attempts must be"),
        ("--exec true", "--kind KIND"),
        ("module --kind k --exec true", "either"),
        ("module --time-limit 1", "need --exec"),
        ("", "either"),
    ],
)
def test_invalid_command_line_claims_nothing(harness: Harness, arguments: str, message: str) -> None:
    Path("plain").touch()
    job_id = harness.create()
    result = Cli(harness.queue).run("work", "--as", "w", "--burst", *shlex.split(arguments))
    assert (result.status, harness.events(job_id)) == (2, ["created"])
    assert message in result.err


def test_program_that_disappears_costs_no_attempt(harness: Harness) -> None:
    Path("agent.sh").write_text(f"#!/bin/sh\n{PYTHON}")
    Path("agent.sh").chmod(0o700)
    first, second = (enqueue(harness, "os.remove('agent.sh')") for _ in range(2))
    (documented_options,) = (
        options for name, *options in find_commands("docs/how-to/agents.md", "shampoo") if name == "work"
    )
    burst(harness, *documented_options)
    assert harness.job(first).state == "completed"
    assert (harness.events(second)[-1], harness.job(second).attempts) == ("deferred", 0)


def test_reason_names_an_attempt_limit_below_that_of_the_job(harness: Harness) -> None:
    job_id = enqueue(harness, "raise SystemExit(3)")
    burst(harness, "--attempts", "1")
    assert str(harness.job(job_id).reason).startswith("no attempts left (the handler allows 1): the command exited")


def test_time_limit_and_attempts_apply(harness: Harness) -> None:
    job_id = enqueue(harness, "time.sleep(300)")
    burst(harness, "--time-limit", "0.2", "--attempts", "1")
    assert (harness.job(job_id).state, harness.last_reason(job_id)) == ("failed", "time limit of 0.2 s exceeded")


@contextmanager
def spawn(harness: Harness, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    env = Cli(harness.queue).environment(harness.env)
    with subprocess.Popen([*PROGRAM, *WORK, *options], env=env, start_new_session=True) as worker:
        try:
            yield worker
        finally:
            worker.kill()


def await_pids(count: int) -> list[int]:
    wait_until(lambda: len(list(Path().glob("*.pid"))) == count, "the commands have started")
    return [int(path.stem) for path in Path().glob("*.pid")]


@pytest.mark.parametrize(
    "event", ["SIGKILL", *(pytest.param(name, marks=pytest.mark.slow) for name in ("cancel", "SIGTERM", "SIGSTOP"))]
)
def test_command_and_its_children_die_when_the_job_is_lost(harness: Harness, event: str) -> None:
    job_id = enqueue(harness, "os.fork(); os.fork() or os.setsid(); open(f'{os.getpid()}.pid', 'w'); time.sleep(300)")
    with spawn(harness, "--grace-seconds", "0", "--lease-seconds", "5" if event == "SIGSTOP" else "300") as worker:
        pids = await_pids(4)
        if event == "cancel":
            harness.conductor.cancel(job_id)
        else:
            worker.send_signal(signal.Signals[event])
        wait_until(lambda: not any(map(is_alive, pids)), "all processes are dead")
        if event == "SIGTERM":
            assert (worker.wait(TIMEOUT), harness.job(job_id).attempts) == (0, 0)


@pytest.mark.slow
def test_stop_signal_to_the_process_group_lets_concurrent_commands_finish(harness: Harness) -> None:
    code = "open(f'{os.getpid()}.pid', 'w'); [time.sleep(0.05) for _ in iter(lambda: os.path.exists('go'), True)]"
    jobs = [enqueue(harness, code) for _ in range(2)]
    with spawn(harness, "--concurrency", "2") as worker:
        await_pids(2)
        os.killpg(worker.pid, signal.SIGTERM)
        Path("go").touch()
        assert worker.wait(TIMEOUT) == 0
    assert [harness.job(job_id).state for job_id in jobs] == ["completed"] * 2


@pytest.mark.slow
@pytest.mark.direct_only
def test_memory_does_not_grow_with_the_output(harness: Harness) -> None:
    flood = f"[os.write(fd, b'x' * {MIB}) for fd in (1, 2) * 500]"
    enqueue(harness, f"{flood}; open(f'{{os.getppid()}}.pid', 'w'); time.sleep(300)")
    with spawn(harness, "--log-level", "warning"):
        (handler_pid,) = await_pids(1)
        assert psutil.Process(handler_pid).memory_info().rss < 250 * MIB
