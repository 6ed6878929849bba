"""A shared HTTP server, and tokens for the profile under test."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache

import pytest

from tests.server.helpers import (
    issue_token,
)
from tests.support.http_server import RunningServer
from tests.support.queue import Engine, Queue


@pytest.fixture(scope="package")
def start_shared_server() -> Iterator[Callable[[str], RunningServer]]:
    with ExitStack() as stack:
        yield cache(
            lambda url: stack.enter_context(
                RunningServer(
                    url, hosts=["shampoo.example"], origins=["https://board.example/"], failed_per_minute=1_000_000
                )
            )
        )


@pytest.fixture
def server(engine: Engine, start_shared_server: Callable[[str], RunningServer]) -> RunningServer:
    """An HTTP server for every profile on the engine."""
    return start_shared_server(engine.url)


@pytest.fixture
def conductor(queue: Queue) -> str:
    """A token for the conductor ``boss``."""
    return issue_token(queue, "boss", conductor=True)


@pytest.fixture
def worker(queue: Queue) -> str:
    """A token for the ordinary principal ``worker``."""
    return issue_token(queue, "worker")


@pytest.fixture(autouse=True)
def relax_probe_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a busy machine from failing readiness checks."""
    monkeypatch.setattr("shampoo_queue.server.health.PROBE_SECONDS", 60)


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"
