"""Servers that a test may break, a fault-injecting proxy, and connections through it."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from tests.support.client_modes import ClientMode
from tests.support.load import open_queue
from tests.support.programs import require
from tests.support.proxy import Proxy
from tests.support.queue import Clock, Queue
from tests.support.servers import Server, valkey
from tests.support.writes import Scenario, Session
from tests.system.faults.helpers import Connect, OpenScenario, StartServer


@pytest.fixture
def cleanup() -> Iterator[ExitStack]:
    """One stack for all resources, so that profiles are audited before their servers stop."""
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def binary(request: pytest.FixtureRequest) -> str:
    """The server program: Valkey, unless the test chooses Redis."""
    return require("redis-server") if getattr(request, "param", None) == "redis" else valkey()


@pytest.fixture
def start_server(binary: str, tmp_path: Path, cleanup: ExitStack) -> StartServer:
    """Start a private server with the given command-line options."""

    def start(*options: str) -> Server:
        server = Server(binary, tmp_path, *options)
        cleanup.callback(server.kill)
        server.start()
        return server

    return start


@pytest.fixture
def server(start_server: StartServer) -> Server:
    return start_server()


@pytest.fixture
def open_scenario(cleanup: ExitStack) -> OpenScenario:
    """Open a fresh profile at a URL. Its keys are audited after the test."""

    def audit(queue: Queue) -> None:
        with queue.shampoo:
            assert queue.problems() == []

    def open_at(url: str) -> Scenario:
        queue = open_queue(url)
        cleanup.callback(audit, queue)
        return Scenario(queue)

    return open_at


@pytest.fixture
def scenario(queue: Queue, clock: Clock) -> Scenario:
    """A profile on the shared server, with a fake clock and all scripts loaded."""
    scenario = Scenario(queue)
    scenario.load_scripts()
    return scenario


@pytest.fixture
def proxy(queue: Queue, cleanup: ExitStack) -> Proxy:
    """A proxy in front of the shared server."""
    options = queue.connection_options
    return cleanup.enter_context(Proxy(options.get("path") or (options["host"], options["port"])))


@pytest.fixture
def mode(request: pytest.FixtureRequest) -> Iterator[ClientMode]:
    """The sync client, unless the test is marked `both_modes`."""
    with closing(ClientMode(getattr(request, "param", "sync"))) as mode:
        yield mode


@pytest.fixture
def connect(cleanup: ExitStack, mode: ClientMode) -> Connect:
    """Open another connection to a scenario's profile, optionally through a different URL."""

    def open_session(scenario: Scenario, url: str = "", **options: Any) -> Session:
        options = {"profile": scenario.queue.profile, "operator": "operator", "retry_seconds": 30, **options}
        return Session(mode.connect(url or scenario.queue.engine.url, **options))

    return open_session


@pytest.fixture
def session(scenario: Scenario, proxy: Proxy, connect: Connect) -> Session:
    """A connection to the shared server through the proxy."""
    return connect(scenario, proxy.url)
