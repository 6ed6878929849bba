"""`shampoo work --reload`."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import psutil
import pytest

from shampoo_queue import Shampoo
from tests.support.cli import PROGRAM, Cli
from tests.support.queue import Queue
from tests.support.servers import wait_until
from tests.worker.handlers import Gate
from tests.worker.helpers import TIMEOUT, Harness, is_alive

pytestmark = pytest.mark.direct_only

APP = """
import os, pathlib, time
from shampoo_queue import Worker

worker = Worker()

@worker.handles("k")
def handle(job):
    pathlib.Path("gate").write_text(f"{os.getpid()}\\n")
    while not os.path.exists("gate.open"):
        time.sleep(0.01)
    return "VERSION"
"""


@dataclass
class Project:
    """A folder with an application, and the gate at which its jobs wait."""

    folder: Path
    env: dict[str, str]

    def save(self, version: str) -> None:
        """Replace the application in one step, as an editor does."""
        draft = self.folder / "draft"
        draft.write_text(APP.replace("VERSION", version))
        draft.replace(self.folder / "app.py")

    def await_log(self, text: str, count: int = 1) -> None:
        wait_until(lambda: (self.folder / "log").read_text().count(text) >= count, f"the log has {text!r}", TIMEOUT)

    @contextmanager
    def work(self, *options: str) -> Iterator[subprocess.Popen[bytes]]:
        command = [*PROGRAM, "work", "app", "--reload", *options]
        with (
            (self.folder / "log").open("w") as log,
            subprocess.Popen(command, cwd=self.folder, env=self.env, stderr=log, process_group=0) as process,
        ):
            try:
                yield process
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture
def project(harness: Harness, tmp_path: Path) -> Project:
    # Python takes a cached module for current if its source has the same size and changed in the same second.
    env = Cli(harness.queue).environment({"SHAMPOO_PRINCIPAL": "w", "PYTHONDONTWRITEBYTECODE": "1"})
    project = Project(tmp_path, env)
    project.save("old")
    return project


@pytest.mark.integration
def test_running_job_finishes_and_the_next_gets_the_new_code(harness: Harness, project: Project, gate: Gate) -> None:
    with project.work("--grace-seconds", "600") as process:
        running = harness.create()
        gate.await_arrival()
        project.save("new")
        project.await_log("stopping")
        waiting = harness.create()
        gate.open()
        harness.wait(running)
        harness.wait(waiting)
        (worker,) = psutil.Process(process.pid).children()
        process.terminate()
        assert process.wait(TIMEOUT) == 0
        assert not is_alive(worker.pid)
    jobs = [harness.job(running), harness.job(waiting)]
    assert [(job.result_ref, job.attempts) for job in jobs] == [("old", 1), ("new", 1)]


@pytest.mark.integration
def test_job_that_outlasts_the_grace_period_survives_on_the_embedded_server(
    project: Project, gate: Gate, tmp_path: Path
) -> None:
    url = f"embedded://{tmp_path}/data"
    create = "from shampoo_queue import App; print(App().client.enqueue(kind='k').job_id)"
    project.env = {name: value for name, value in project.env.items() if not name.startswith("SHAMPOO_")}
    project.env["SHAMPOO_URL"] = url
    job_id = subprocess.check_output([sys.executable, "-c", create], env=project.env, text=True).strip()
    with project.work("--grace-seconds", "0") as process:  # the first worker starts the server, which ends with it
        gate.await_arrival()
        project.save('a "syntax error')
        project.await_log("waiting for a file to change")
        project.await_log("SyntaxError")
        gate.open()
        project.save("new")
        project.await_log("outcome=completed")
        process.terminate()
        assert process.wait(TIMEOUT) == 0
    with Shampoo.connect(url) as queue:
        job = queue.client().job(job_id)
    assert (job.result_ref, job.attempts) == ("new", 1)


@pytest.mark.integration
@pytest.mark.parametrize(("signum", "status"), [(signal.SIGINT, 0), (signal.SIGKILL, -9)])
def test_worker_drains_when_the_watcher_ends(
    harness: Harness, project: Project, gate: Gate, signum: int, status: int
) -> None:
    job_id = harness.create()
    with project.work("--grace-seconds", "600", "--health-port", "0") as process:
        (pid,) = gate.await_arrival()
        project.await_log("serving health")
        process.send_signal(signum)
        project.await_log("stopping")
        gate.open()
        assert process.wait(TIMEOUT) == status
        wait_until(lambda: not is_alive(pid), "the worker has exited", TIMEOUT)
    assert harness.job(job_id).state == "completed"


@pytest.mark.integration
def test_ctrl_c_while_the_application_is_broken(project: Project) -> None:
    project.save('a "syntax error')
    with project.work() as process:
        project.await_log("waiting for a file to change")
        os.killpg(process.pid, signal.SIGINT)
        assert process.wait(TIMEOUT) == 0


def test_missing_extra_is_named(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "watchfiles", None)
    result = Cli(queue).run("work", "app", "--reload")
    assert result.error == "2 configuration"
    assert "pip install 'shampoo_queue[reload]'" in result.err


@pytest.mark.parametrize("options", ["app --burst", "app --processes 2", "--kind k --exec true"])
def test_conflicting_options_are_rejected(queue: Queue, options: str) -> None:
    result = Cli(queue).run("work", "--reload", *options.split())
    assert result.status == 2
    assert "--reload cannot be combined" in result.err
