"""An app on a real server: threads, event loops, forks and `shampoo work`."""

import asyncio
import gc
import multiprocessing
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue import App, ConfigurationError, Shampoo
from shampoo_queue.cli.root import run
from tests.app.sample import add, app, delegate
from tests.support.cli import restore_process_state


@pytest.fixture(autouse=True)
def url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    monkeypatch.setenv("SHAMPOO_URL", f"embedded://{tmp_path}")
    with closing(app):
        yield f"embedded://{tmp_path}"


def work(*options: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "shampoo_queue.cli", "work", "tests.app.sample", "--burst", *options]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_threads_and_forks_share_an_app() -> None:
    with ThreadPoolExecutor(8) as threads:
        handles = list(threads.map(add.enqueue, range(8), range(8)))
    child = multiprocessing.get_context("fork").Process(target=lambda: (add.enqueue(1, 1), app.close()))  # type: ignore[func-returns-value]
    child.start()
    child.join()
    assert app.run(burst=True).completed == 9
    assert [handle.result() for handle in handles] == list(range(0, 16, 2))


@pytest.mark.costly
def test_each_event_loop_closes_its_connections(recwarn: pytest.WarningsRecorder) -> None:
    gc.collect()
    recwarn.clear()
    kept, cancelled = asyncio.run(add.aenqueue_many([(1, 2), {"a": 3, "b": 4}]))
    assert asyncio.run(cancelled.acancel())
    assert asyncio.run(kept.ainfo()).status == "queued"
    app.run(burst=True)
    assert asyncio.run(kept.aresult()) == 3
    gc.collect()
    assert not [warning for warning in recwarn if issubclass(warning.category, ResourceWarning | RuntimeWarning)]


@pytest.mark.integration
def test_child_process_enqueues_to_the_queue_on_the_command_line(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    handle = delegate.enqueue(2)
    monkeypatch.setenv("SHAMPOO_URL", "redis://127.0.0.1:1")
    result = work("--url", url, "--kind", "delegate")
    assert result.returncode == 0, result.stderr
    assert add.handle(handle.result(0)).info().status == "queued"


@pytest.mark.integration
def test_workers_use_the_url_of_the_app(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    handle = add.enqueue(2, 3)
    monkeypatch.setenv("SAMPLE_URL", url)
    monkeypatch.setenv("SHAMPOO_URL", "redis://127.0.0.1:1")
    assert "--url differs" in work("--url", "memory://").stderr
    assert work("--processes", "1").returncode == 0
    assert handle.result(0) == 5


@pytest.mark.costly
@pytest.mark.parametrize(
    ("settings", "variable", "ran"),
    [
        ({"project": "shop"}, "", ["shop"]),
        ({}, "shop", ["shop"]),
        ({"project": "shop"}, "blog", ["shop"]),
        ({"project": "shop", "projects": ["blog"]}, "", ["blog"]),
        ({"project": "shop", "projects": ["*"]}, "", ["blog", "shop"]),
        ({}, "", []),
        ({"projects": ["*"]}, "", ["blog", "shop"]),
    ],
)
def test_app_runs_the_jobs_of_its_project(
    monkeypatch: pytest.MonkeyPatch, settings: dict[str, Any], variable: str, ran: list[str]
) -> None:
    monkeypatch.setenv("SHAMPOO_PROJECT", variable)
    with closing(App(**settings)) as own_app:
        handles = {name: add.options(project=name).enqueue(1, 2) for name in ("blog", "shop")}
        own_app.worker.handles(add.kind)(add.handler)
        own_app.run(burst=True)
    assert [name for name, handle in handles.items() if handle.info().ended] == ran


STARTS: dict[str, Callable[[App], object]] = {
    "app": lambda app: app.run(burst=True),
    "kinds": lambda app: app.run(kinds=[add.kind], burst=True),
    "worker": lambda app: app.worker.run(app.queue, burst=True),
    "async": lambda app: asyncio.run(app.worker.arun(app.queue, burst=True)),
    "command": lambda _: run(["work", "tests.app.sample", "--burst"]),
    "command with the worker": lambda _: run(["work", "tests.app.sample:app.worker", "--burst"]),
}


@pytest.mark.costly
@pytest.mark.parametrize("start", STARTS)
def test_project_that_is_set_after_the_app_binds_its_worker(monkeypatch: pytest.MonkeyPatch, start: str) -> None:
    monkeypatch.setenv("SHAMPOO_PROJECT", "staging")
    handles = [add.enqueue(1, 2), add.options(project="production").enqueue(1, 2)]
    with restore_process_state():
        STARTS[start](app)
    assert [handle.info().status for handle in handles] == ["completed", "queued"]


def test_late_project_applies_in_tests_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHAMPOO_PROJECT", "staging")
    with app.testing() as worker:
        handles = [add.enqueue(1, 2), add.options(project="production").enqueue(1, 2)]
        worker.drain()
        assert [handle.info().status for handle in handles] == ["completed", "queued"]


@pytest.mark.costly
@pytest.mark.parametrize("first_project", ["", "production"])
def test_project_from_a_startup_hook_binds_the_worker_and_what_it_creates(
    monkeypatch: pytest.MonkeyPatch, first_project: str
) -> None:
    handles = [add.options(project=name).enqueue(1, 2) for name in ("default", "staging", "production")]
    monkeypatch.setenv("SHAMPOO_PROJECT", first_project)
    worker = App().worker
    worker.handles(add.kind)(lambda job: job.client.enqueue(kind="follow-up").job_id)
    worker.schedule("report", "0 3 * * *")
    worker.on_startup(lambda: monkeypatch.setenv("SHAMPOO_PROJECT", "staging"))
    with Shampoo.connect() as queue:  # before the hook, as `shampoo work` does
        worker.run(queue, burst=True)
        assert [job.project for job in queue.ops.jobs(kind="follow-up").entries] == ["staging"]
        assert [schedule["project"] for schedule in queue.client().schedules()] == ["staging"]
    assert [handle.info().status for handle in handles] == ["queued", "completed", "queued"]


@pytest.mark.costly
def test_connection_with_a_project_of_its_own_is_not_moved(monkeypatch: pytest.MonkeyPatch) -> None:
    worker = App().worker
    worker.handles(add.kind)(lambda job: job.client.enqueue(kind="follow-up").job_id)
    monkeypatch.setenv("SHAMPOO_PROJECT", "staging")
    add.enqueue(1, 2)
    with Shampoo.connect(project="billing") as queue:
        worker.run(queue, burst=True)
        assert [job.project for job in queue.ops.jobs(kind="follow-up").entries] == ["billing"]


@pytest.mark.costly
def test_removed_variable_does_not_open_all_projects(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHAMPOO_PROJECT", "staging")
    worker = App().worker
    worker.handles(add.kind)(add.handler)
    monkeypatch.delenv("SHAMPOO_PROJECT")
    handles = [add.enqueue(1, 2), add.options(project="production").enqueue(1, 2)]
    worker.run(app.queue, burst=True)
    assert [handle.info().status for handle in handles] == ["completed", "queued"]


@pytest.mark.costly
@pytest.mark.parametrize("start", ["app", "command"])
def test_worker_follows_a_producer_that_has_connected_already(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, start: str
) -> None:
    other = add.options(project="production").enqueue(1, 2)
    monkeypatch.setenv("SHAMPOO_PROJECT", "staging")
    own = add.enqueue(1, 2)
    with restore_process_state():
        STARTS[start](app)
    assert (own.info().status, other.info().status) == ("completed", "queued")
    assert "runs the jobs of default and staging" in caplog.text
    assert app.queue.project == "default"
    assert app.run(burst=True, projects=["*"]).completed == 1


def test_invalid_project_is_rejected_at_once() -> None:
    with pytest.raises(ConfigurationError, match="invalid projects"):
        App(project="a\nb")


@pytest.mark.costly
def test_project_option_selects_the_jobs() -> None:
    handles = [add.options(project=name).enqueue(1, 2) for name in ("blog", "shop", "wiki")]
    with restore_process_state():
        assert run(["work", "tests.app.sample", "--burst", "--project", "shop", "--project", "wiki"]) == 0
    assert [handle.info().status for handle in handles] == ["queued", "completed", "completed"]


def test_unknown_kind_lists_the_choices() -> None:
    with pytest.raises(ConfigurationError, match="choose from add, delegate"):
        app.run(kinds=["sub"])


@pytest.mark.costly
def test_inline_worker_rejects_a_real_server() -> None:
    with pytest.raises(ConfigurationError, match="memory://"):
        app.worker.inline(app.queue)
