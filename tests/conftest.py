"""Backends shared by the test session, and a fresh, audited profile for each test."""

import gc
import resource
import secrets
import shutil
import signal
import tempfile
from collections.abc import Generator, Iterator
from contextlib import closing
from multiprocessing.context import ForkServerContext
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.id_generator import RandomIdGenerator

from shampoo_queue import Shampoo
from shampoo_queue.util import trace as spans
from tests.support.forkserver import start_forkserver
from tests.support.programs import require
from tests.support.queue import Clock, Engine, Queue, copy_scripts_with_clock
from tests.support.servers import Cluster, SentinelTrio, Server, valkey

ENGINES = ("memory", "embedded", "redis7", "cluster", "sentinel")
REAL = ("embedded", "redis7")
INTEGRATION_BACKENDS = ("redis", "redis7", "evalsha", "cluster", "sentinel")
SLOW_TIMEOUT_SECONDS = 600

# A shell starts background jobs with SIGINT ignored, and our subprocesses would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)

# Allow as many open files as Linux does by default. macOS allows 256, and some tests open 200 sockets at once.
_soft_limit, _hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
if _soft_limit < 1024 <= _hard_limit:
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, _hard_limit))

# Hypothesis fails a test whose examples are slow, which on a busy machine says nothing about the code.
settings.register_profile("untimed", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Pause the garbage collector, because nearly every object that is created now will stay."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


@pytest.hookimpl(wrapper=True, optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> Generator[None, int, int]:
    """Give `make test` a process more than there are cores, because its short tests often wait for a thread."""
    cores = yield
    return cores + 1 if "not costly" in config.option.markexpr else cores


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run contract tests on every backend, unless the test chooses its own."""
    chosen = any("engine" in mark.args[0] for mark in metafunc.definition.iter_markers("parametrize"))
    if metafunc.definition.path.parent.name == "contract" and "engine" in metafunc.fixturenames and not chosen:
        topologies = [pytest.param(name, marks=pytest.mark.slow) for name in ("cluster", "sentinel")]
        metafunc.parametrize("engine", ["memory", *REAL, "evalsha", *topologies], indirect=True)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Keep the cases with Redis, Cluster or Sentinel out of `make test`, and give slow tests time."""
    for item in items:
        if item.get_closest_marker("slow") and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(SLOW_TIMEOUT_SECONDS))
        params = item.callspec.params if hasattr(item, "callspec") else {}
        if any(isinstance(value, str) and value in INTEGRATION_BACKENDS for value in params.values()):
            item.add_marker(pytest.mark.integration)


def pytest_collection_finish() -> None:
    """Spare every later garbage collection the visit to all modules and collected tests."""
    gc.freeze()


def program(name: str) -> str:
    """Return the path of the "valkey" or "redis" server binary."""
    return valkey() if name == "valkey" else require("redis-server")


@pytest.fixture(scope="session")
def engines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Engine]]:
    """The running backends by name. Each starts on first use."""
    started: dict[str, Engine] = {}
    yield started
    for engine in started.values():
        engine.stop()


def _start(name: str, folder: Path) -> Engine:
    if name == "memory":
        return Engine(name, "memory://tests", lambda: None)
    if name == "embedded":
        # Keep one connection open, or the server would restart for every test.
        return Engine(name, f"embedded://{folder}", Shampoo.connect(f"embedded://{folder}").close)
    if name == "redis7":
        server = Server(require("redis-server"), folder)
        server.start()
        return Engine(name, server.url, server.stop)
    topology: Any = Cluster(valkey(), folder) if name == "cluster" else SentinelTrio(valkey(), folder)
    topology.start()
    return Engine(name, topology.url, topology.stop)


@pytest.fixture
def engine(
    request: pytest.FixtureRequest, engines: dict[str, Engine], tmp_path_factory: pytest.TempPathFactory
) -> Engine:
    """The embedded Valkey, or the backend chosen with ``parametrize("engine", [...], indirect=True)``."""
    name: str = getattr(request, "param", "embedded")
    if name == "evalsha":  # Redis without Functions
        request.getfixturevalue("monkeypatch").setenv("SHAMPOO_SCRIPTING", "evalsha")
        name = "redis7"
    if name not in engines:
        engines[name] = _start(name, tmp_path_factory.mktemp(name))
    return engines[name]


@pytest.fixture
def queue(engine: Engine) -> Iterator[Queue]:
    """A fresh profile on the engine. Its raw keys are audited after the test, then deleted."""
    queue = Queue(engine)
    yield queue
    problems = queue.problems()
    queue.close()
    assert not problems, "\n".join(problems)


@pytest.fixture
def unaudited(engine: Engine) -> Iterator[Queue]:
    """A profile that skips the key audit, for tests that corrupt it or fill it with thousands of jobs."""
    with closing(Queue(engine)) as queue:
        yield queue


@pytest.fixture
def clock(queue: Queue) -> Clock:
    """Freeze the profile's clock. It changes only when the test advances it."""
    return queue.stop_clock()


@pytest.fixture(scope="session")
def forkserver() -> ForkServerContext:
    """Starts processes that have already imported the package."""
    return start_forkserver()


@pytest.fixture
def socket_path() -> Iterator[str]:
    """A short path for a Unix socket. On macOS, a path in `tmp_path` exceeds the limit of 103 bytes."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        yield f"{folder}/test.sock"


@pytest.fixture(scope="session", autouse=True)
def _lua_with_a_test_clock(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    folder = tmp_path_factory.mktemp("lua")
    copy_scripts_with_clock(folder)
    yield
    shutil.rmtree(folder)


class _PrivateIdGenerator(RandomIdGenerator):
    """Leaves the global random generator alone, because the provider stays installed for later tests."""

    def generate_span_id(self) -> int:
        return secrets.randbits(64)

    def generate_trace_id(self) -> int:
        return secrets.randbits(128)


@pytest.fixture(scope="session")
def exporter() -> InMemorySpanExporter:
    """Collect this process's spans. OpenTelemetry allows only one provider per process."""
    exporter = InMemorySpanExporter()
    provider = TracerProvider(id_generator=_PrivateIdGenerator())
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    spans.find_api(refresh=True)
    return exporter
