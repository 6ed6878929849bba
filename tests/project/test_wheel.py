"""The README's opening example and the tutorial work from a wheel, outside the checkout and with no settings."""

import json
import os
import pty
import re
import subprocess
import sys
import tempfile
import venv
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest

from scripts.generate import ROOT
from shampoo_queue.transport.embedded import EmbeddedServer, default_path
from tests.project.docs.pages import PAGES, find_block, find_blocks, find_commands, find_printed, find_section
from tests.server.ui.driver import TIMEOUT_SECONDS, start_driver
from tests.support.programs import require
from tests.support.servers import Server, wait_until

# CI runs these in its wheel step. They download the dependencies.
pytestmark = pytest.mark.slow

TUTORIAL = "docs/tutorial.md"


@pytest.fixture(autouse=True)
def _leave_the_checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONPATH", raising=False)


def install(extras: str = "", *others: str) -> dict[str, str]:
    """Install a wheel into a new virtual environment, and return the variables of a shell that uses it."""
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, "wheel", "--no-deps", ROOT], check=True)
    venv.create("venv", symlinks=True)
    (wheel,) = Path.cwd().glob("*.whl")
    subprocess.run([*pip, "--python", "venv", "install", f"{wheel}{extras}", *others], check=True)
    return {"PATH": str(Path("venv/bin").absolute()), "HOME": str(Path.cwd()), "TMPDIR": tempfile.gettempdir()}


def await_starts(log: Path, count: int, environment: dict[str, str]) -> None:
    """Wait for a worker's start or restart. A producer that comes earlier fails, as no worker is running."""
    wait_until(lambda: log.read_text().count("INFO started") >= count, "the worker has started", 60)
    with patch.dict(os.environ, environment, clear=True):
        server = EmbeddedServer(default_path())
    wait_until(server.is_running, "the worker has started its server", 60)


def test_readme_example_runs_without_extras() -> None:
    environment = install()
    core = find_block("README.md", "python", heading="The nine tools")
    module, program = find_blocks("README.md", "python", heading="Run a job")
    assert subprocess.check_output(["python", "-c", core], env=environment, text=True) == find_printed(core)
    for example in find_blocks("docs/tutorial-tools.md", "python"):
        subprocess.run(["python", "-c", example], env=environment, check=True)
    (command,) = re.findall(r"`(shampoo work .*?)`", find_section("README.md", "Run a job"))
    Path("tasks.py").write_text(module)
    Path("main.py").write_text(program.replace("timeout=10", "timeout=90"))  # for a busy machine
    log = Path("worker.log")
    with log.open("w") as stderr, subprocess.Popen(command.split(), env=environment, stderr=stderr) as worker:
        try:
            await_starts(log, 1, environment)
            result = subprocess.run(["python", "main.py"], env=environment, capture_output=True, text=True, check=False)
        finally:
            worker.terminate()
    assert (result.returncode, result.stdout, result.stderr) == (0, "5\n", "")
    assert worker.returncode == 0


def test_django_migration_is_in_the_wheel() -> None:
    environment = install("[django]") | {"DJANGO_SETTINGS_MODULE": "settings"}
    Path("settings.py").write_text(
        'INSTALLED_APPS = ["shampoo_queue.django"]\n'
        'DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}\n'
    )
    output = subprocess.check_output(["python", "-m", "django", "migrate"], env=environment, text=True)
    assert "Applying shampoo.0001_initial... OK" in output


@contextmanager
def running(arguments: list[str], environment: dict[str, str], stderr: int | None = None) -> Iterator[None]:
    with subprocess.Popen(["shampoo", *arguments], env=environment, stderr=stderr) as process:
        try:
            yield
        finally:
            process.terminate()


def follow(step: str, environment: dict[str, str]) -> None:
    """Run the command of a console block, and compare its output. `…` stands for any text."""
    command, _, expected = step.removeprefix("$ ").partition("\n")
    done = subprocess.run(command.split(), env=environment, capture_output=True, text=True, check=False)
    pattern = ".*".join(re.escape(part.strip()) for part in expected.split("…"))
    assert re.fullmatch(pattern, (done.stdout + done.stderr).strip(), re.DOTALL), done


@contextmanager
def printed_link(serve: list[str], environment: dict[str, str]) -> Iterator[str]:
    """Run the server on a terminal, and yield its sign-in link."""
    reader, writer = pty.openpty()
    with open(reader) as terminal, running([*serve, "--port", "0", "--log-level", "warning"], environment, writer):
        os.close(writer)
        yield next(line.split()[1] for line in terminal if line.startswith("dashboard: "))


def test_tutorial(tmp_path: Path) -> None:
    environment = install("[all]", "pytest")
    Path("shop").mkdir()
    os.chdir("shop")
    tasks = find_block(TUTORIAL, "python", heading="Write a job")
    order = find_block(TUTORIAL, "python", title="order.py")
    fix = find_block(TUTORIAL, "python", heading="Fix it and retry")
    refund = find_block(TUTORIAL, "python", heading="Wait for an approval")
    approve = find_block(TUTORIAL, "sh", heading="Wait for an approval")
    test = find_block(TUTORIAL, "python", title="test_tasks.py")
    order_tea = find_block(TUTORIAL, "console", heading="Run it")
    order_coffee = find_block(TUTORIAL, "console", heading="Break it")
    run_test = find_block(TUTORIAL, "console", heading="Test it")
    order_cake = find_block(TUTORIAL, "console", heading="Move to a real Redis")
    (work,) = find_commands(TUTORIAL, "shampoo", heading="Run it")
    (serve,) = find_commands(TUTORIAL, "shampoo", heading="Find the failed job")
    clicks = re.findall(r"\*\*(.+?)\*\*", PAGES[TUTORIAL])
    for name, source in {"tasks.py": tasks, "order.py": order, "test_tasks.py": test}.items():
        Path(name).write_text(source)

    def list_results() -> list[str]:
        listing = subprocess.check_output(["shampoo", "job", "list", "--status", "completed"], env=environment)
        return [job["result"] for job in json.loads(listing)["jobs"]]

    log = tmp_path / "worker.log"
    with log.open("w") as stderr, running(work, environment, stderr.fileno()), printed_link(serve, environment) as link:
        await_starts(log, 1, environment)
        follow(order_tea, environment)
        follow(order_coffee, environment)
        Path("tasks.py").write_text(re.sub("PRICES = .*\n", fix, tasks) + refund)
        await_starts(log, 2, environment)
        follow("$ python order.py coffee\n8", environment)
        with start_driver(link, tmp_path, "walk", link=link, clicks=clicks) as driver:
            out, err = driver.communicate(timeout=TIMEOUT_SECONDS)
        assert driver.returncode == 0, err
        overview, _kind, cause, _confirmation, _outcome = json.loads(out)["result"]
        assert "Kinds with failures" in overview and "return PRICES[item] * quantity" in cause
        wait_until(lambda: list_results() == ["8", "8", "6"], "the retried job has completed", 60)
        subprocess.run(["/bin/sh", "-ec", approve], env=environment, check=True)
        wait_until(lambda: list_results()[0] == "5", "the refund has completed", 60)
    follow(run_test, environment)

    with Server(require("redis-server"), tmp_path / "redis", "--appendonly", "yes") as redis:
        environment["SHAMPOO_URL"] = redis.url
        with running(work, environment):
            wait_until(lambda: bool(redis.call("KEYS", "*:principals")), "the worker has set the queue up", 60)
            follow(order_cake, environment)
