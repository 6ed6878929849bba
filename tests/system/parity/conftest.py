"""An HTTP server, and interfaces to fresh profiles."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.support.http_server import RunningServer
from tests.support.interfaces import INTERFACES, Interface, OpenInterface
from tests.support.queue import Engine, Queue


@pytest.fixture
def server(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningServer]:
    # An earlier test may have enabled tracing for this process, and jobs would then store random trace IDs.
    monkeypatch.setattr("shampoo_queue.operations.calls.enqueue_hooks.export_context", lambda *_: "")
    with RunningServer(engine.url, extensions=True, failed_per_minute=1_000_000) as server:
        yield server


@pytest.fixture
def open_interface(engine: Engine, request: pytest.FixtureRequest) -> Iterator[OpenInterface]:
    """Open an interface by name, each time on a fresh profile that is audited after the test."""
    queues: list[Queue] = []

    def open_interface(name: str) -> Interface:
        queue = Queue(engine)
        queues.append(queue)
        cleanup.callback(queue.close)
        return INTERFACES[name](queue, request.getfixturevalue("server").url if "http" in name else "", cleanup)

    with ExitStack() as cleanup:
        yield open_interface
        assert not [problem for queue in queues for problem in queue.problems()]
