from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from shampoo_queue import App
from shampoo_queue.worker.inline import InlineWorker
from tests.support.http_server import RunningServer
from tests.support.queue import Queue


@pytest.fixture
def app() -> App:
    return App("redis://127.0.0.1:1", principal="web", durability="fsynced")  # `testing` must ignore all three


@pytest.fixture
def inline(app: App) -> Iterator[InlineWorker]:
    with app.testing() as worker:
        yield worker


@pytest.fixture(params=["direct", pytest.param("http", marks=pytest.mark.costly)])
def connected(request: pytest.FixtureRequest, queue: Queue) -> Iterator[App]:
    """An app of the project ``p`` on the audited queue, with access to Redis or with only a token."""
    queue.principal("c", "p", conductor=True)
    with ExitStack() as stack:
        if request.param == "http":
            pytest.importorskip("uvicorn")
            server = stack.enter_context(RunningServer(queue.engine.url))
            app = App(server.url, token=queue.shampoo.registry.issue_token("c").token, project="p")
        else:
            app = App(queue.engine.url, profile=queue.profile, principal="c", project="p")
        stack.callback(app.close)
        yield app
