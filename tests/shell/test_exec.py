"""``shampoo work --exec``. Most tests run a command that executes the first line of its payload as Python."""

import os
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psutil
import pytest

from shampoo_queue import ToolError
from tests.support.cli import PROGRAM, Cli
from tests.support.servers import wait_until
from tests.worker.helpers import ROOT, TIMEOUT, Harness, is_alive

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
        "os.write(1, b'early'); os.closerange(0, 3); time.sleep(0.3); os._exit(0)": "early",
        "print([1, 2])": [1, 2],
        "print(); print(' {}')": {},
        "print('[1/2] done')": "[1/2] done",
        r"os.write(1, b'\xef\xbb\xbf[3]')": [3],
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


def test_loop_reads_the_last_line_of_the_payload(harness: Harness) -> None:
    job_id = enqueue(harness, "a\nb")
    burst(harness, "--exec", 'while read -r line; do echo "<$line>"; done')
    assert harness.conductor.result(job_id, timeout=0) == "<a>\n<b>"


@pytest.mark.costly
def test_failure_is_retried_with_stderr_stored_and_logged(harness: Harness) -> None:
    job_id = enqueue(harness, r"os.write(2, b'first\n' + b'\xff.\n' * 50_000 + b'no disk\n'); sys.exit(127)")
    log = Cli(harness.queue).process(*WORK, "--burst", "--log-format", "json", env=harness.env).err
    error = harness.job(job_id).errors[0]
    assert (error.message, error.status) == ("the command exited with status 127: no disk", 127)
    assert error.detail.endswith("\ufffd.\nno disk")
    assert harness.events(job_id)[:3] == ["created", "claimed", "released"]
    assert f'"message": "job {job_id}: first' in log


@pytest.mark.costly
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
    assert seen.pop("SHAMPOO_JOB_TICK") == ""
    ours = {name.removeprefix("SHAMPOO_JOB_"): value for name, value in seen.items() if "SHAMPOO_" in name}
    assert ours == {"ID": plain, "KIND": "k", "PROJECT": "p", "ATTEMPT": "1", "SHAMPOO_PROFILE": harness.queue.profile}
    seen = harness.conductor.result(with_lane, timeout=0)
    assert [seen[f"SHAMPOO_LANE_{name}"] for name in ("ID", "BRANCH", "REPO")] == [lane.lane_id, "$(é) x", ""]
    assert harness.conductor.result(descriptors, timeout=0) == [0, 1, 2]


@pytest.mark.costly
@pytest.mark.direct_only
def test_command_gets_no_copy_of_a_token_from_a_file(harness: Harness, tmp_path: Path) -> None:
    job_id = enqueue(harness, "import json; print(json.dumps(list(os.environ)))")
    (tmp_path / "token").write_text("hunter2\n")
    env = {"SHAMPOO_TOKEN_FILE": str(tmp_path / "token"), "AUTH_HEADER": "Bearer hunter2", "MODEL_KEY": "kept"}
    assert Cli(harness.queue).run(*WORK, "--burst", "--url", harness.queue.engine.url, env=env).status == 0
    assert env.keys() & harness.conductor.result(job_id, timeout=0) == {"MODEL_KEY"}


@pytest.mark.integration
@pytest.mark.direct_only
@pytest.mark.parametrize("program", ["sleep 300", "timeout 300 sleep 300"], ids=["same group", "own group"])
def test_background_process_of_a_quick_command_is_killed(harness: Harness, program: str) -> None:
    jobs = [enqueue(harness, "") for _ in range(3)]
    with spawn(harness, "--exec", f"{program} >/dev/null 2>&1 & echo $!"):
        pids = [int(harness.conductor.result(job_id, timeout=TIMEOUT)) for job_id in jobs]
        wait_until(lambda: not any(map(is_alive, pids)), "the background processes are dead")


@pytest.mark.integration
@pytest.mark.direct_only
def test_slots_are_forked_from_one_server_which_is_replaced_if_it_dies(harness: Harness) -> None:
    def find_slot() -> psutil.Process:
        return psutil.Process(int(harness.conductor.result(enqueue(harness, ""), timeout=TIMEOUT)))

    with spawn(harness, "--exec", "echo $PPID") as worker:
        first = find_slot()
        server = first.parent()
        assert server and server.ppid() == worker.pid
        assert "work" not in first.cmdline()  # `pkill -f 'shampoo work'` must leave it to stop its command

        first.kill()
        wait_until(lambda: not first.is_running(), "the server has reaped the slot")
        second = find_slot()
        assert second.parent() == server

        server.kill()
        wait_until(lambda: not is_alive(second.pid), "the slot has noticed")
        assert find_slot().parent() not in (None, server)


@pytest.mark.integration
def test_job_without_a_lane_is_not_read_again(harness: Harness) -> None:
    job_id = enqueue(harness, "print('ran')")
    burst_with_broken(harness, "shampoo_queue.shell.handler._connect", "OSError")
    assert harness.conductor.result(job_id, timeout=0) == "ran"


@pytest.mark.direct_only
def test_death_of_a_slot_is_reported_with_its_signal(harness: Harness) -> None:
    job_id = enqueue(harness, "", max_attempts=1)
    burst(harness, "--exec", "kill -9 $PPID")
    assert harness.job(job_id).errors[0].message == "the handler's process was killed by SIGKILL"


@pytest.mark.integration
@pytest.mark.direct_only
@pytest.mark.parametrize("redirection", ["", ">/dev/null 2>&1"])
def test_job_waits_for_the_program_of_a_process_substitution(harness: Harness, redirection: str) -> None:
    job_id = enqueue(harness, "backup")
    burst(harness, "--exec", f"cat | tee >(sh -c 'sleep 0.9; cat > uploaded' {redirection}) > copy")
    assert (harness.job(job_id).status, Path("uploaded").read_text()) == ("completed", "backup")


@pytest.mark.integration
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
        ("--kind k --exec 'exec ./plain|cat'", "./plain was not found or is not executable"),
        ("--kind k --exec 'if true'", "valid shell command"),
        ("--kind k --exec ''", "it is empty"),
        ("--kind k --exec 'true &'", "--exec must not end with '&'"),
        ("--kind k --exec 'eval \"false | true\"'", "--exec has a pipe whose failure would go unnoticed"),
        ("--kind k --exec true --attempts 0", "attempts must be"),
        ("--kind k --exec true --idle-limit 0", "--idle-limit must be a positive"),
        ("--kind k --exec true --time-limit 0", "--time-limit must be a positive"),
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


@pytest.mark.costly
@pytest.mark.direct_only
@pytest.mark.parametrize("command", ["PIPE", "PIPE; echo done", "PIPE && echo ok; echo done", 'echo "$(PIPE)"'])
def test_failure_in_a_pipe_decides_the_outcome(harness: Harness, command: str) -> None:
    sound, retried, failed, deferred = (enqueue(harness, f"sys.exit({status})") for status in (0, 3, 65, 75))
    burst(harness, "--exec", command.replace("PIPE", f"{PYTHON} | {{ read line || true; }}"))
    outcomes = [harness.events(job_id)[2] for job_id in (sound, retried, failed, deferred)]
    assert outcomes == ["completed", "released", "failed", "deferred"]
    error = harness.job(retried).errors[0]
    assert error.status == 3
    assert error.message.endswith(
        "stage 1 of a pipe, exited with status 3 (if that is fine, add '|| true' after the pipe)"
    )


@pytest.mark.integration
@pytest.mark.direct_only
def test_kind_with_a_comma_gets_one_warning_and_still_runs(harness: Harness) -> None:
    exact, partial = (harness.create(kind=kind) for kind in ("high,low", "high"))
    result = Cli(harness.queue).process(*WORK, "--kind", "high,low", "--exec", "true", "--burst", "--processes", "2")
    assert result.status == 0, result.err
    (warning,) = (line for line in result.err.splitlines() if "repeat --kind" in line)
    assert "'high,low' is one kind, not a list" in warning
    assert (harness.job(exact).state, harness.job(partial).state) == ("completed", "queued")


@pytest.mark.costly
def test_program_that_disappears_costs_no_attempt(harness: Harness) -> None:
    Path("agent.sh").write_text(f"#!/bin/sh\n{PYTHON}")
    Path("agent.sh").chmod(0o700)
    first, second = (enqueue(harness, "os.remove('agent.sh')") for _ in range(2))
    burst(harness, "--exec", "./agent.sh")
    assert harness.job(first).state == "completed"
    assert (harness.events(second)[-1], harness.job(second).attempts) == ("deferred", 0)


def burst_with_broken(harness: Harness, functions: str, error: str, *options: str) -> str:
    """Run a worker in whose processes some functions raise an error, and return its log."""
    patches = [f"mock.patch({name!r}, side_effect={error}).start()" for name in functions.split()]
    Path("sitecustomize.py").write_text("\n".join(["from unittest import mock", *patches]))
    env = harness.env | {"PYTHONPATH": f"{Path.cwd()}{os.pathsep}{ROOT}"}
    result = Cli(harness.queue).process(*WORK, "--burst", *options, env=env)
    assert result.status == 0, result.err
    return result.err


@pytest.mark.costly
@pytest.mark.direct_only
@pytest.mark.parametrize(
    "function, last_event, attempts",
    [
        ("streams.Output.add", "failed", 1),
        pytest.param("handler.check_command", "failed", 1, marks=pytest.mark.integration),
        pytest.param("handler.build_environment", "deferred", 0, marks=pytest.mark.integration),
    ],
)
def test_error_of_the_worker_refunds_the_attempt_only_before_the_start(
    harness: Harness, function: str, last_event: str, attempts: int
) -> None:
    job_id = enqueue(harness, "sys.exit(127)", max_attempts=1)
    burst_with_broken(harness, f"shampoo_queue.shell.{function}", "OSError('out of files')")
    job = harness.job(job_id)
    assert (harness.events(job_id)[-1], job.attempts, job.errors[0].message) == (last_event, attempts, "out of files")
    assert job.errors[0].type == ("WorkerError" if attempts else "NotStarted")


@pytest.mark.integration
@pytest.mark.direct_only
@pytest.mark.parametrize(
    "functions, error",
    [
        ("psutil.Process.children", "FileNotFoundError('hidden')"),
        ("psutil.Process.__init__", "FileNotFoundError('hidden')"),
        ("psutil.Process.children psutil.pids", "RuntimeError('hidden')"),
    ],
)
def test_time_limit_applies_where_processes_cannot_be_listed(harness: Harness, functions: str, error: str) -> None:
    code = "signal.signal(signal.SIGTERM, lambda *_: time.sleep(0.7) or sys.exit('cleaned up')); time.sleep(300)"
    jobs = [enqueue(harness, code, max_attempts=1) for _ in range(2)]
    log = burst_with_broken(harness, functions, error, "--time-limit", "2", "--concurrency", "2")
    for job in map(harness.job, jobs):
        assert (job.state, job.errors[0].type, job.errors[0].detail) == ("failed", "TimeLimitExceeded", "cleaned up")
    (warning,) = [line for line in log.splitlines() if "cannot list" in line]
    assert "hidden" in warning


@pytest.mark.integration
@pytest.mark.direct_only
def test_leftover_that_cannot_be_listed_is_killed_before_the_next_job(harness: Harness) -> None:
    lock = "import fcntl; file = open('lock', 'w'); fcntl.flock(file, fcntl.LOCK_EX)"
    jobs = [enqueue(harness, f"{lock}; os.fork() or time.sleep(300)", max_attempts=1) for _ in range(2)]
    burst_with_broken(harness, "psutil.pids", "OSError", "--time-limit", "20")
    assert [harness.job(job_id).state for job_id in jobs] == ["completed"] * 2


@pytest.mark.slow
@pytest.mark.direct_only
def test_command_that_ignores_sigterm_and_cannot_be_listed_is_killed(harness: Harness) -> None:
    job_id = enqueue(harness, IGNORE_SIGTERM.replace(" or os.setsid()", ""), max_attempts=1)
    burst_with_broken(harness, "psutil.Process.__init__", "OSError", "--time-limit", "2")
    assert harness.job(job_id).errors[0].type == "TimeLimitExceeded"
    wait_until(lambda: not any(map(is_alive, await_pids(2))), "all processes are dead")


@pytest.mark.slow
@pytest.mark.direct_only
def test_command_is_killed_although_psutil_cannot_signal_it(harness: Harness) -> None:
    job_id = enqueue(harness, "time.sleep(300)", max_attempts=1)
    burst_with_broken(harness, "psutil.Process.send_signal", "OSError", "--time-limit", "1")
    assert harness.job(job_id).errors[0].type == "TimeLimitExceeded"


@pytest.mark.integration
@pytest.mark.direct_only
def test_time_limit_is_reported_for_a_command_that_has_become_another_user(harness: Harness) -> None:
    job_id = enqueue(harness, "time.sleep(300)", max_attempts=1)
    burst_with_broken(harness, "subprocess.Popen.kill", "PermissionError", "--time-limit", "0.2")
    assert harness.job(job_id).errors[0].type == "TimeLimitExceeded"


@pytest.mark.costly
def test_reason_names_an_attempt_limit_below_that_of_the_job(harness: Harness) -> None:
    job_id = enqueue(harness, "raise SystemExit(3)")
    burst(harness, "--attempts", "1")
    assert str(harness.job(job_id).reason).startswith("no attempts left (the handler allows 1): the command exited")


@pytest.mark.costly
def test_both_streams_reach_the_log_and_the_error(harness: Harness) -> None:
    # The pause lets the worker read each part by itself, so that the é is split between two reads.
    writes = [(1, b"x" * 5000 + b"caf\xc3"), (2, b"<err\xff>"), (1, b"\xa9 \xe2\x82")]
    job_id = enqueue(harness, f"[(os.write(*each), time.sleep(0.05)) for each in {writes}]; sys.exit(1)")
    burst(harness, "--attempts", "1")
    log = harness.log(job_id)
    assert "<err\ufffd>" in log
    assert log.replace("<err\ufffd>", "") == "x" * 5000 + "café \ufffd"
    assert harness.job(job_id).errors[0].detail.encode() == log.encode()[-4096:]


@pytest.mark.costly
def test_exit_status_65_fails_and_75_defers(harness: Harness) -> None:
    failed, deferred = (enqueue(harness, f"print('why'); sys.exit({status})") for status in (65, 75))
    burst(harness)
    assert (harness.events(failed), harness.job(failed).errors[0].detail) == (["created", "claimed", "failed"], "why")
    assert (harness.events(deferred)[-1], harness.job(deferred).attempts) == ("deferred", 0)
    assert (harness.delay_seconds(deferred), harness.log(deferred)) == (300, "why\n")


@pytest.mark.costly
def test_reason_from_stderr_is_masked(harness: Harness) -> None:
    job_id = enqueue(harness, "sys.exit('password=s3cret')")
    burst(harness)
    assert harness.last_reason(job_id).endswith("password=***")


@pytest.mark.costly
def test_log_and_error_are_masked_but_the_result_is_not(harness: Harness) -> None:
    url = "postgres://ann:s3cret@db/shop?sslmode=require"
    write = f"[(os.write(2, part), time.sleep(0.05)) for part in ({url[:17].encode()!r}, {url[17:].encode()!r})]"
    split = enqueue(harness, f"{write}; sys.exit(65)")
    cut = enqueue(harness, f"os.write(2, b'{url}'.ljust(4096 + 16)); sys.exit(65)")
    sound = enqueue(harness, f"print('{url}')")
    burst(harness)
    masked = "postgres://***@db/shop?sslmode=require"
    assert (harness.log(split), harness.job(split).errors[0].detail) == (masked, masked)
    assert "cret" not in str(harness.job(cut))
    assert (harness.log(sound), harness.conductor.result(sound, timeout=0)) == (f"{masked}\n", url)


@pytest.mark.integration
def test_unfinished_line_reaches_the_log_while_the_command_runs(harness: Harness) -> None:
    job_id = enqueue(harness, "os.write(1, b'Refreshing the token...'); time.sleep(300)")
    with spawn(harness):
        wait_until(lambda: harness.log(job_id) == "Refreshing the token...", "the text is in the log")
        harness.conductor.cancel(job_id)


@pytest.mark.costly
def test_time_limit_and_attempts_apply(harness: Harness) -> None:
    job_id = enqueue(harness, "os.closerange(0, 3); time.sleep(300)")
    burst(harness, "--time-limit", "0.2", "--attempts", "1")
    job = harness.job(job_id)
    assert (job.state, job.errors[0].type) == ("failed", "TimeLimitExceeded")
    assert harness.last_reason(job_id).endswith("time limit of 0.2 s exceeded")


@pytest.mark.costly
def test_background_process_sees_a_stopped_command_disappear(harness: Harness) -> None:
    watch = "trap '' TERM; while kill -0 $$; do :; done; : > cleaned"
    job_id = harness.create()
    burst(harness, "--exec", f"({watch}) >/dev/null 2>&1 & wait", "--time-limit", "1", "--attempts", "1")
    assert harness.job(job_id).errors[0].type == "TimeLimitExceeded"
    assert Path("cleaned").exists()


@pytest.mark.integration
def test_idle_limit_lets_the_command_clean_up_and_ignores_its_exit_status(harness: Harness) -> None:
    # The outer shell dies at once, and the inner one takes longer than a background process would be given.
    sleep = f'{sys.executable} -Sc "import sys, time; time.sleep(float(sys.argv[1]))"'
    Path("agent.sh").write_text(f"trap '{sleep} 0.7; echo cleaned up; exit 0' TERM; echo started; {sleep} 300 & wait")
    job_id = harness.create()
    burst(harness, "--exec", "trap 'exit 0' TERM; /bin/sh agent.sh & wait", "--idle-limit", "1", "--attempts", "1")
    (error,) = harness.job(job_id).errors
    assert (error.type, error.message, error.detail) == (
        "IdleLimitExceeded",
        "no output for 1 s",
        "started\ncleaned up",
    )
    assert harness.log(job_id) == "started\ncleaned up\n"


@pytest.mark.slow
def test_output_on_either_stream_resets_the_idle_limit(harness: Harness) -> None:
    job_id = enqueue(harness, "[(os.write(fd, b'.'), time.sleep(0.1)) for fd in [1] * 25 + [2] * 25]")
    burst(harness, "--idle-limit", "2")
    assert harness.events(job_id) == ["created", "claimed", "completed"]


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


@pytest.mark.integration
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


IGNORE_SIGTERM = (
    "signal.signal(signal.SIGTERM, lambda *_: open('terminated', 'w')); os.fork() or os.setsid(); "
    "open(f'{os.getpid()}.pid', 'w'); time.sleep(300)"
)


@pytest.mark.slow
def test_command_that_ignores_sigterm_is_killed_while_its_lease_is_renewed(harness: Harness) -> None:
    job_id = enqueue(harness, IGNORE_SIGTERM)
    with spawn(harness, "--time-limit", "2", "--lease-seconds", "5", "--attempts", "1"):
        pids = await_pids(2)
        assert harness.wait(job_id).errors[0].type == "TimeLimitExceeded"
        wait_until(lambda: not any(map(is_alive, pids)), "all processes are dead")
    assert Path("terminated").exists()
    assert "expired" not in harness.events(job_id)


@pytest.mark.slow
def test_frozen_worker_cannot_log_after_its_job_has_moved_on(harness: Harness) -> None:
    wait = "[time.sleep(0.05) for _ in iter(lambda: os.path.exists('go'), True)]"
    late = "print('late', flush=True); open(f'{os.getpid()}.pid', 'w')"
    job_id = enqueue(harness, f"print('early', flush=True); {wait}; {late}")
    with spawn(harness, "--lease-seconds", "5") as worker:
        wait_until(lambda: harness.log(job_id) == "early\n", "the running command's output is stored")
        worker.send_signal(signal.SIGSTOP)
        Path("go").touch()
        await_pids(1)
        wait_until(lambda: harness.job(job_id).status != "claimed", "the lease has expired")
        claim = harness.client.job_claim(kind="k")
        harness.client.append_log(claim, 1, "second\n")
        worker.send_signal(signal.SIGCONT)
        worker.terminate()
        assert worker.wait(TIMEOUT) == 0
    assert (harness.log(job_id), harness.job(job_id).state) == ("early\nsecond\n", "claimed")


@pytest.mark.slow
def test_a_gigabyte_of_output_leaves_memory_level(harness: Harness) -> None:
    def flood(mebibytes: int) -> str:
        return enqueue(harness, f"[os.write(fd, 'é.\\n'.encode() * {MIB // 4}) for fd in (1, 2) * {mebibytes // 2}]")

    def measure() -> tuple[int, int]:
        worker_bytes = sum(process.memory_info().rss for process in processes)
        return worker_bytes, int(harness.queue.command("INFO", "memory").split(b"used_memory:")[1].split()[0])

    with spawn(harness, "--log-level", "warning") as worker:
        harness.wait(flood(4))
        processes = [psutil.Process(worker.pid), *psutil.Process(worker.pid).children(recursive=True)]
        samples = [measure()]
        job_id = flood(1024)
        while not harness.job(job_id).ended:
            samples.append(measure())
            time.sleep(0.1)
    workers, servers = zip(*samples, strict=True)
    print(f"bytes at first and at most: worker {workers[0]:,} {max(workers):,}; server {servers[0]:,} {max(servers):,}")
    assert max(workers) - workers[0] < 32 * MIB
    assert max(servers) - servers[0] < 8 * MIB
    assert harness.job(job_id).state == "completed"
    assert harness.log(job_id).endswith("é.\n" * 1000)


@pytest.mark.integration
def test_worker_exits_although_multiprocessings_exit_hook_runs_first(harness: Harness) -> None:
    """Lazy imports change the order of the hooks. That of `multiprocessing` waits for every child."""
    program = (
        "import atexit, multiprocessing.util as util, runpy, shampoo_queue.worker.pools.processes\n"
        "atexit.unregister(util._exit_function); atexit.register(util._exit_function)\n"
        "runpy.run_module('shampoo_queue.cli', run_name='__main__')"
    )
    arguments = [sys.executable, "-c", program, "work", "--as", "w", "--kind", "k", "--exec", "cat", "--burst"]
    job_id = harness.create()
    subprocess.run(arguments, env=Cli(harness.queue).environment({}), timeout=TIMEOUT, check=True)
    assert harness.job(job_id).status == "completed"
