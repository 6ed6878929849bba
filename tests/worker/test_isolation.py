"""What surrounds a job, and that nothing of it outlives it."""

import asyncio
import gc
import subprocess
import sys
import threading
import weakref
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from functools import partial, wraps
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from shampoo_queue.contract import JobClaimResult
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.worker import Job, Stats, Worker, WorkerFailed, hooks
from shampoo_queue.worker.runtime import reporter
from tests.support.cli import PROGRAM, Cli
from tests.support.servers import wait_until
from tests.worker import handlers, hooked
from tests.worker.handlers import Gate
from tests.worker.helpers import POOLS, TIMEOUT, Harness, WorkerClock, each_pool, make_worker

DJANGO_APP = """
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from shampoo_queue.worker import Worker

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}})
worker = Worker()

@worker.handles("thread", concurrency=1, attempts=1)
@worker.handles("process", concurrency=1, attempts=1, runs_in="process")
def query_and_drop_connection(job):
    connection.cursor().execute("select 1")
    connection.connection.close()

@worker.handles("async", concurrency=1, attempts=1)
async def handle(job):
    await sync_to_async(query_and_drop_connection)(job)
"""

DJANGO_HOOK_APP = """
from django.conf import settings
from django.db import connection
from django.db.backends.signals import connection_created
from shampoo_queue.worker import Worker

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}})
connection_created.connect(lambda **_: print("connected"), weak=False)
worker = Worker()
worker.handles("k", concurrency=1)(bool)

@worker.on_done
def query(job, result):
    connection.cursor().execute("select 1")
    print("queried")
    if "drop" in job.payload:
        connection.connection.close()
"""

GEVENT_APP = """
from gevent import monkey
monkey.patch_all()
from shampoo_queue.worker import Worker

worker = Worker()
worker.handles("k")(print)
"""

Burst = Callable[[Worker], Stats]


@pytest.fixture(params=["run", "arun"])
def burst(request: pytest.FixtureRequest, harness: Harness) -> Burst:
    if request.param == "run":
        return harness.burst
    return lambda worker: asyncio.run(worker.arun(harness.shampoo, "w", burst=True))


@pytest.fixture
def without_gc() -> Iterator[None]:
    gc.disable()
    gc.freeze()  # hides the session's objects from `gc.get_objects`
    yield
    gc.unfreeze()
    gc.enable()


def run_app(harness: Harness, folder: Path, source: str) -> subprocess.CompletedProcess[str]:
    (folder / "app.py").write_text(source)
    command = [*PROGRAM, "work", "app", "--as", "w", "--burst"]
    env = Cli(harness.queue).environment(harness.env)
    return subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, timeout=TIMEOUT, check=False)


@each_pool
def test_hooks_and_middleware_surround_jobs_that_share_no_context(
    harness: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pool: Any
) -> None:
    trace = tmp_path / "trace"
    monkeypatch.setenv("TEST_TRACE", str(trace))
    worker = Worker()
    worker.handles("k", runs_in=pool, concurrency=1)(hooked.handle_async if pool == "async" else hooked.handle)
    worker.middleware(hooked.set_tenant)
    worker.middleware(hooked.translate_errors)
    worker.on_startup(hooked.start)
    worker.on_shutdown(hooked.stop)
    known, unknown = harness.create("ann"), harness.create("bob")
    harness.burst(worker)
    assert harness.job(known).result_ref == "welcome"
    assert harness.job(unknown).reason == "unknown tenant 'bob'"
    processes = 2 if pool == "process" else 1
    jobs = ["found nobody", "serving ann", "found nobody", "serving bob"]
    assert trace.read_text().splitlines() == ["start"] * processes + jobs + ["stop"] * processes


def test_async_hooks_share_the_handlers_loop_and_outlast_a_failing_one(harness: Harness, burst: Burst) -> None:
    worker, loops = Worker(), []

    @worker.on_startup
    @worker.on_shutdown
    @worker.handles("k")
    async def record_loop(*_: Job) -> None:
        loops.append(asyncio.get_running_loop())

    worker.on_shutdown(lambda: 1 / 0)
    harness.create()
    burst(worker)
    assert loops == [loops[0]] * 3


def test_worker_warns_at_its_start_of_each_hook_that_yields(
    harness: Harness, burst: Burst, caplog: pytest.LogCaptureFixture
) -> None:
    def generate(*_: object) -> Iterator[None]:
        yield

    @asynccontextmanager
    async def lifespan(*_: object) -> AsyncIterator[None]:
        yield

    class Proxy:
        """Has every attribute, as an RPC client does."""

        def __call__(self) -> None: ...
        def __getattr__(self, _name: str) -> Proxy:
            return Proxy()

    worker = make_worker()
    at_start: list[str] = []
    worker.on_startup(lifespan)
    worker.on_startup(lambda: lifespan("web"))
    worker.on_startup(wraps(generate)(lambda: next(generate())))  # this one does run
    worker.on_startup(lambda: at_start.extend(caplog.messages))
    worker.on_shutdown(partial(lifespan, "web"))
    worker.on_shutdown(Proxy())
    worker.on_done(generate)
    assert caplog.messages == []
    harness.create()
    assert burst(worker).completed == 1
    assert [message.split()[1] for message in at_start] == ["lifespan", "generate", "lifespan", "<lambda>"]
    assert all("yields" in message and "on_shutdown" in message for message in at_start)


def test_failing_startup_hook_stops_before_any_claim(harness: Harness, burst: Burst) -> None:
    worker, job_id = make_worker(), harness.create()
    worker.on_startup(lambda: 1 / 0)
    with pytest.raises(WorkerFailed, match="ZeroDivisionError"):
        burst(worker)
    assert harness.events(job_id) == ["created"]


@pytest.mark.real_spawn
@pytest.mark.integration
def test_failing_startup_hook_of_a_child_is_logged_only_by_the_parent(
    harness: Harness, caplog: pytest.LogCaptureFixture, capfd: pytest.CaptureFixture[str]
) -> None:
    worker = make_worker("process")
    worker.on_startup(hooked.fail_in_child)
    harness.create()
    with pytest.raises(WorkerFailed, match="fail_in_child"):
        harness.burst(worker)
    assert "OSError: no database" in caplog.text
    assert "no database" not in capfd.readouterr().err


def test_invalid_middleware_hooks_and_recycling_are_rejected(harness: Harness) -> None:
    with pytest.raises(ConfigurationError, match="needs runs_in='process'"):
        make_worker(max_memory_mb=100)
    with pytest.raises(ConfigurationError, match="max_jobs_per_child must be"):
        make_worker("process", max_jobs_per_child=0)
    worker = make_worker("process")
    with pytest.raises(ConfigurationError, match="yields once"):
        worker.middleware(handlers.handle)
    worker.on_shutdown(threading.Event().set)
    with pytest.raises(ConfigurationError, match="top-level function"):
        harness.burst(worker)


@pytest.mark.usefixtures("without_gc")
@pytest.mark.parametrize("pool", ["thread", "async"])
@pytest.mark.parametrize("outcome", ["returned", "raised", "timed out", "lost"])
def test_idle_worker_keeps_nothing_of_a_job(
    harness: Harness, gate: Gate, worker_clock: WorkerClock, monkeypatch: pytest.MonkeyPatch, pool: str, outcome: str
) -> None:
    monkeypatch.setattr(hooks.log.logger, "filters", [lambda _: False])  # pytest would keep the logged tracebacks
    worker = make_worker(pool, lease_seconds=3000, time_limit=60, attempts=1)
    worker.on_done(lambda _job, _result: None)
    local_variables: weakref.WeakSet[Gate] = weakref.WeakSet()

    @worker.middleware
    def allocate(_job: Job) -> Iterator[None]:
        local_variables.add(_variable := Gate(""))
        yield

    def is_freed() -> bool:
        jobs = [one.job_id for one in gc.get_objects() if type(one) in (Job, JobClaimResult)]
        return job_id not in jobs and not local_variables

    with harness.run(worker):
        harness.await_idle()
        job_id = harness.create(*{"returned": (), "raised": ("unknown",)}.get(outcome, ("wait", gate.path)))
        if outcome in ("timed out", "lost"):
            gate.await_arrival()
            if outcome == "lost":
                harness.queue.shampoo.ops.cancel(job_id, "not needed")
            worker_clock.advance(60)
        wait_until(lambda: worker.stats().ended == 1, "the job has ended")
        wait_until(is_freed, "the job is freed")


def test_claims_wait_for_backlogged_hooks(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(reporter, "MAX_PENDING_CALLS", 3)
    worker, proceed = make_worker(concurrency=1), threading.Event()
    worker.on_claim(lambda _job: proceed.wait(TIMEOUT))
    harness.create_many(20)
    with harness.run(worker, burst=True) as run:
        wait_until(lambda: "calls behind" in caplog.text and not worker.stats().running, "claiming has paused")
        assert worker.stats().completed <= 4
        proceed.set()
        assert run.join().completed == 20


@pytest.mark.parametrize(
    ("options", "jobs_per_child"), [({"max_jobs_per_child": 2, "max_memory_mb": 10_000}, 2), ({"max_memory_mb": 1}, 1)]
)
def test_child_is_recycled(harness: Harness, options: dict[str, int], jobs_per_child: int) -> None:
    jobs = harness.create_many(jobs_per_child + 1, "pid")
    assert harness.burst(make_worker("process", **options)).completed == len(jobs)
    pids = [harness.job(job_id).result_ref for job_id in jobs]
    assert pids.count(pids[0]) == jobs_per_child


def test_unreadable_memory_does_not_cost_a_job_its_result(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("psutil.Process.memory_info", Mock(side_effect=FileNotFoundError))
    harness.create("pid")
    assert harness.burst(make_worker("process", max_memory_mb=10_000)).completed == 1


@pytest.mark.costly
def test_worker_that_cannot_list_processes_kills_them_and_warns_once(
    harness: Harness, gate: Gate, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("psutil.Process.children", Mock(side_effect=FileNotFoundError("/proc/stat")))
    monkeypatch.setattr("shampoo_queue.util.process_tree._listing_error", "")
    monkeypatch.setattr("shampoo_queue.worker.pools.processes._listing_warning", threading.Lock())
    harness.create_many(2, "wait", gate.path)
    assert harness.burst(make_worker("process", time_limit=0.1, attempts=1)).failed == 2
    assert caplog.text.count("cannot list a job's processes (FileNotFoundError: /proc/stat)") == 1


def test_finished_job_cannot_check_the_next_jobs_lease(harness: Harness) -> None:
    worker = Worker()
    worker.handles("k", runs_in="process", concurrency=1, attempts=1)(hooked.check_first_job)
    _, second = harness.create_many(2)
    assert harness.burst(worker).completed == 1
    assert harness.job(second).reason == "Lost: the job has ended"


@pytest.mark.integration
def test_dropped_django_connection_does_not_reach_the_next_job(harness: Harness, tmp_path: Path) -> None:
    jobs = [job_id for pool in POOLS for job_id in harness.create_many(2, kind=pool)]
    process = run_app(harness, tmp_path, DJANGO_APP)
    assert {harness.job(job_id).state for job_id in jobs} == {"completed"}, process.stderr


@pytest.mark.costly
def test_worker_refuses_to_start_under_gevent(harness: Harness, tmp_path: Path) -> None:
    process = run_app(harness, tmp_path, GEVENT_APP)
    assert process.returncode == 2
    assert "gevent has monkey-patched" in process.stderr


@pytest.mark.integration
def test_gevent_applied_before_our_import_allows_an_embedded_server_but_no_worker(tmp_path: Path) -> None:
    script = f"{GEVENT_APP}from shampoo_queue import Shampoo\nworker.run(Shampoo.connect('embedded://{tmp_path}'), 'w')"
    process = subprocess.run([sys.executable, "-c", script], capture_output=True, timeout=TIMEOUT, check=False)
    assert b"gevent has monkey-patched" in process.stderr


def test_worker_refuses_to_start_if_a_hook_applies_eventlet(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    worker, patcher = make_worker(), SimpleNamespace(already_patched={"thread": True})
    worker.on_startup(lambda: monkeypatch.setitem(sys.modules, "eventlet.patcher", patcher))
    with pytest.raises(ConfigurationError, match="eventlet has monkey-patched"):
        harness.burst(worker)


@pytest.mark.costly
def test_job_hook_keeps_its_django_connection_until_that_fails(harness: Harness, tmp_path: Path) -> None:
    for action in ("keep", "drop", "meet the error", "keep", "keep"):
        harness.create(action)
    result = run_app(harness, tmp_path, DJANGO_HOOK_APP)
    assert result.stdout.split() == ["connected", "queried", "queried"] * 2


@pytest.mark.costly
def test_djangos_cleanup_passes_on_an_exception_that_cannot_be_changed(harness: Harness, tmp_path: Path) -> None:
    source = "import dataclasses\n@dataclasses.dataclass(frozen=True)\nclass Declined(Exception): ...\n"
    jobs = [harness.create(kind=kind) for kind in ("thread", "async")]
    run_app(harness, tmp_path, source + DJANGO_APP.replace("connection.connection.close()", "raise Declined"))
    assert [harness.job(job_id).errors[0].type for job_id in jobs] == ["Declined"] * 2
