"""A worker as a service: logging setups, signals, supervised processes and the health port."""

import json
import logging
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from unittest.mock import patch

import psutil
import pytest

from shampoo_queue import Shampoo
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.util import signals
from shampoo_queue.worker import Stats
from tests.support.cli import PROGRAM, Cli, signal_until_exit
from tests.support.proxy import Proxy
from tests.support.servers import wait_until
from tests.worker.handlers import Gate
from tests.worker.helpers import POOLS, ROOT, TIMEOUT, WORK_COMMAND, Harness, make_worker

CONFIG = {"version": 1, "handlers": {"h": {"class": "logging.StreamHandler"}}}
ROOT_CONFIG = CONFIG | {"root": {"handlers": ["h"], "level": "ERROR"}}
INI = "[loggers]\nkeys=root\n[handlers]\nkeys=\n[formatters]\nkeys=\n[logger_root]\nhandlers="
SETUPS = {
    "none": "pass",
    "basicConfig": "logging.basicConfig()",
    "dictConfig": f"logging.config.dictConfig({ROOT_CONFIG})",
    "named": f"logging.config.dictConfig({CONFIG | {'loggers': {'shampoo_queue': {'handlers': ['h']}}}})",
    "fileConfig": f"logging.config.fileConfig(io.StringIO({INI!r}))",
    "django": f"import django.conf; django.conf.settings.configure(LOGGING={CONFIG}); django.setup()",
}
APP = """
import io, logging.config, os
from shampoo_queue import Shampoo
from shampoo_queue.worker import Worker
{setup}
worker = Worker()

@worker.handles("thread", attempts=1)
@worker.handles("process", attempts=1, runs_in="process")
def broken(job):
    if "log" in job.payload:
        logging.info("from the job")
        logging.getLogger("app").info("from the job")
    raise ValueError("redis://user:" + "hunter" + "2@host")

@worker.handles("async", attempts=1)
async def broken_async(job):
    raise ValueError

if __name__ == "__main__":
    worker.run(Shampoo.connect(os.environ["SHAMPOO_URL"], profile=os.environ["SHAMPOO_PROFILE"]), "w", burst=True)
"""
WORK_APP = [*PROGRAM, "work", "app", "--as", "w", "--burst"]


def run_app(harness: Harness, folder: Path, setup: str, command: list[str]) -> str:
    (folder / "app.py").write_text(APP.format(setup=SETUPS[setup]))
    env = Cli(harness.queue).environment()
    return subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, check=True).stderr


@contextmanager
def service(harness: Harness, *options: str, wrapper: str = "", cwd: Path = ROOT) -> Iterator[subprocess.Popen[str]]:
    """Run a worker in its own process group, which is killed on exit."""
    command, env = [*wrapper.split(), *PROGRAM, *WORK_COMMAND, *options], Cli(harness.queue).environment(harness.env)
    with subprocess.Popen(command, cwd=cwd, env=env, stderr=subprocess.PIPE, text=True, process_group=0) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def await_line(process: subprocess.Popen[str], text: str) -> str:
    assert process.stderr
    return next(line for line in process.stderr if text in line)


def get(port: int, path: str) -> tuple[int, str]:
    with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


# Logging


@pytest.mark.costly
@pytest.mark.parametrize("command", [WORK_APP, pytest.param([sys.executable, "app.py"], marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    "setup", [name if name == "dictConfig" else pytest.param(name, marks=pytest.mark.slow) for name in SETUPS]
)
def test_failure_is_logged_once(harness: Harness, tmp_path: Path, setup: str, command: list[str]) -> None:
    jobs = [harness.create(kind=pool) for pool in POOLS]
    log = run_app(harness, tmp_path, setup, command)
    assert [log.count(f"{job_id}, attempt 1") for job_id in jobs] == [1, 1, 1]
    assert log.count("in broken") == 3
    assert log.count("started server=") == (command == WORK_APP)


@pytest.mark.parametrize(("setup", "count"), [("none", 4), pytest.param("basicConfig", 0, marks=pytest.mark.slow)])
@pytest.mark.integration
def test_info_messages_of_a_job_are_shown_by_default(harness: Harness, tmp_path: Path, setup: str, count: int) -> None:
    for pool in ("thread", "process"):
        harness.create("log", kind=pool)
    log = run_app(harness, tmp_path, setup, WORK_APP)
    assert log.count("from the job") == log.count(" INFO from the job") == count


@pytest.mark.integration
def test_json_log_replaces_the_applications_console_handler(harness: Harness, tmp_path: Path) -> None:
    job_id = harness.create(kind="thread")
    log = run_app(harness, tmp_path, "basicConfig", [*WORK_APP, "--log-format", "json", "--log-level", "info"])
    start, failure, end = map(json.loads, log.splitlines())
    assert (start["profile"], start["principal"], start["concurrency"]) == (harness.queue.profile, "w", 24)
    assert "in broken" in failure["traceback"] and "hunter2" not in log
    assert (failure["job_id"], end["job_id"], end["outcome"]) == (job_id, job_id, "failed")


def test_logger_disabled_during_a_run_still_logs_failures(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    with harness.run(make_worker("thread")):
        harness.await_idle()
        logging.getLogger("shampoo_queue.worker").disabled = True
        harness.wait(harness.create("fail", "the reason"))
    assert "the reason" in caplog.text


@pytest.mark.parametrize("grants", [[], ["*"], ["a", "b"]])
@pytest.mark.direct_only
def test_warning_without_grants(harness: Harness, caplog: pytest.LogCaptureFixture, grants: list[str]) -> None:
    harness.queue.shampoo.registry.add_principal("new", grants=grants)
    assert harness.shampoo.client("new").grants() == grants
    make_worker().run(harness.shampoo, "new", burst=True)
    assert ("has no grants" in caplog.text) == (not grants)


# Signals


def test_duplicate_and_ignored_signals_are_not_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    requests: list[bool] = []
    previous = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    with signals.stop_on_signals(requests.append) as request:
        for seconds, name in [(0, "SIGHUP"), (5, "SIGTERM"), (5.5, "SIGINT"), (5.9, "SIGTERM"), (6, "SIGTERM")]:
            monkeypatch.setattr(signals, "now", lambda seconds=seconds: seconds)
            signal.raise_signal(signal.Signals[name])
    assert signal.signal(signal.SIGHUP, previous) == signal.SIG_IGN
    assert (requests, request.exit_status) == ([False, True], 143)


@pytest.mark.parametrize(
    "wrapper",
    [
        pytest.param("timeout 600", marks=pytest.mark.integration),
        pytest.param("env --ignore-signal --block-signal", marks=pytest.mark.slow),
    ],
)
def test_sigterm_to_every_process_lets_jobs_finish(harness: Harness, gate: Gate, wrapper: str) -> None:
    jobs = [harness.create("wait", gate.path, kind=pool) for pool in POOLS]
    with service(harness, wrapper=wrapper) as process:
        for pid in {process.pid, *gate.await_arrival(3)}:
            os.kill(pid, signal.SIGTERM)
        await_line(process, "stopping")
        gate.open()
        assert process.wait(TIMEOUT) == 0
    assert {harness.job(job_id).state for job_id in jobs} == {"completed"}


@pytest.mark.integration
def test_ctrl_c_spares_a_handler_process_that_is_starting(harness: Harness) -> None:
    job_id = harness.create(kind="process")
    with service(harness) as process:
        children = psutil.Process(process.pid).children
        wait_until(lambda: any("spawn_main" in str(child.cmdline()) for child in children()), "it is starting")
        os.killpg(process.pid, signal.SIGINT)
        assert process.wait(TIMEOUT) == 0
    assert harness.job(job_id).state == "completed"


@pytest.mark.slow
def test_pid_1_forwards_signals_and_the_exit_status(harness: Harness, gate: Gate) -> None:
    harness.create("wait", gate.path, kind="async")
    with service(harness, wrapper="unshare --map-root-user --pid --fork") as process:
        assert gate.await_arrival() != [1]
        psutil.Process(process.pid).children()[0].terminate()
        await_line(process, "stopping")
        gate.open()
        assert process.wait(TIMEOUT) == 0


# Supervised processes


@pytest.mark.integration
def test_crashed_process_is_restarted_until_the_burst_ends(harness: Harness, gate: Gate) -> None:
    jobs = harness.create_many(2, "wait", gate.path, kind="thread")
    with service(harness, "--processes", "1", "--concurrency", "1", "--burst", "--health-port", "0") as process:
        port = int(await_line(process, "serving health").split()[-1])
        os.kill(gate.await_arrival()[0], signal.SIGKILL)
        gate.await_arrival(2)
        wait_until(lambda: get(port, "/readyz")[0] == 200, "the new process has reported")
        assert 'shampoo_worker_slots{kind="thread",process="0"} 8' in get(port, "/metrics")[1]
        gate.open()
        assert process.wait(TIMEOUT) == 0
    assert harness.job(jobs[1]).state == "completed"


@pytest.mark.integration
def test_process_that_cannot_reach_redis_is_restarted(harness: Harness, gate: Gate) -> None:
    harness.create("wait", gate.path, kind="thread")
    with (
        Proxy(harness.queue.connection_options["path"]) as proxy,
        service(harness, "--processes", "1", "--url", proxy.url) as process,
    ):
        pid = gate.await_arrival()[0]
        proxy.close()
        os.kill(pid, signal.SIGKILL)
        assert await_line(process, "exited with 3; restarting")


@pytest.mark.integration
def test_supervisor_without_its_directory_exits_instead_of_restarting(
    harness: Harness, gate: Gate, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    release = tmp_path / "release"
    release.mkdir()
    harness.create("wait", gate.path, kind="thread")
    with service(harness, "--processes", "1", cwd=release) as process:
        (pid,) = gate.await_arrival()
        release.rmdir()
        gate.open()
        assert harness.wait(harness.create(kind="thread")).state == "completed"  # a healthy process goes on
        os.kill(pid, signal.SIGTERM)  # it exits with 0
        assert "working directory has been deleted" in await_line(process, "exited with")
        assert process.wait(TIMEOUT) == 1


def test_configuration_error_is_not_retried(harness: Harness) -> None:
    cli = Cli(harness.queue)
    assert cli.run("work", "missing", "--as", "w", "--processes", "2").status == 2
    assert "in-memory" in cli.run(*WORK_COMMAND, "--processes", "2", "--url", "memory://").err


@pytest.mark.integration
@pytest.mark.parametrize("signum, status", [(signal.SIGTERM, 0), (signal.SIGKILL, -9)])
def test_processes_drain_when_the_supervisor_ends(harness: Harness, gate: Gate, signum: int, status: int) -> None:
    jobs = harness.create_many(2, "wait", gate.path, kind="thread")
    with service(harness, "--processes", "2", "--concurrency", "1") as process:
        assert len(set(gate.await_arrival(2))) == 2
        process.send_signal(signum)
        await_line(process, "stopping")
        gate.open()
        process.communicate(timeout=TIMEOUT)  # returns once every process has closed stderr
        assert process.returncode == status
    assert {harness.job(job_id).state for job_id in jobs} == {"completed"}


@pytest.mark.slow
def test_supervisor_forwards_a_forced_stop(harness: Harness, gate: Gate) -> None:
    job_id = harness.create("wait", gate.path, kind="async")
    with service(harness, "--processes", "1", "--grace-seconds", "600") as process:
        gate.await_arrival()
        signal_until_exit(process, signal.SIGTERM)
    assert (process.returncode, harness.job(job_id).state) == (143, "queued")


# Health port


@pytest.mark.costly
def test_only_readiness_depends_on_redis(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    from shampoo_queue.cli.hosting import health_port

    monkeypatch.setattr(health_port, "PROBE_SECONDS", 0.01)
    monkeypatch.setattr(health_port, "STALE_SECONDS", 0.2)
    processes = [Stats("working", completed=3)]
    with (
        Proxy(harness.queue.connection_options["path"]) as proxy,
        Shampoo.connect(proxy.url, profile=harness.queue.profile, retry_seconds=0) as queue,
        (server := health_port.HealthServer("127.0.0.1", 0, {"p": queue.client("w")}, processes.copy)).running(),
    ):
        port = server.server_address[1]
        with pytest.raises(ConfigurationError, match="cannot listen"):
            health_port.HealthServer("127.0.0.1", port, {}, list)
        wait_until(lambda: get(port, "/readyz")[0] == 200, "it is ready")
        proxy.blackhole()
        wait_until(lambda: get(port, "/readyz")[0] == 503, "it notices the outage")
        assert (get(port, "/livez")[0], get(port, "/")[0]) == (200, 404)
        assert 'shampoo_worker_attempts_total{outcome="completed",process="0"} 3' in get(port, "/metrics")[1]
        assert get(port, "/readyz") == (503, "failing\n")
        processes[0] = Stats("stopping")
        assert get(port, "/readyz") == (503, "stopping\n")
        processes.append(Stats("working", responsive=False))
        assert get(port, "/livez")[0] == 503


def test_process_that_is_out_of_threads_answers_probes() -> None:
    from shampoo_queue.cli.hosting.health_port import HealthServer

    server = HealthServer("127.0.0.1", 0, {}, lambda: [Stats("working")])
    with server.running(), patch("threading.Thread.start", side_effect=RuntimeError):
        assert get(server.server_address[1], "/livez")[0] == 200


PRINTING_APP = """
import os, signal
from shampoo_queue import Worker
worker = Worker()

@worker.handles("thread", attempts=1)
@worker.handles("process", attempts=1, runs_in="process")
def report(job):
    print("the report was sent")
    os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["thread", "process"])
def test_printed_line_survives_a_kill(harness: Harness, tmp_path: Path, kind: str) -> None:
    (tmp_path / "printing.py").write_text(PRINTING_APP)
    harness.create(kind=kind)
    command = [*PROGRAM, "work", "printing:worker", "--as", "w", "--burst"]
    env = Cli(harness.queue).environment(harness.env)
    result = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, timeout=TIMEOUT, check=False)
    assert result.stdout.startswith(b"the report was sent\n")
