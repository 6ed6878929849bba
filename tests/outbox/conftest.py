"""Apps on the `database` that a test module provides."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue.outbox.sweeper import Sweeper
from tests.outbox.helpers import Database, Shop
from tests.support.queue import Queue
from tests.support.servers import Server, valkey


@pytest.fixture(autouse=True)
def _without_producers_sweeps(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if "producers_sweep" not in request.fixturenames:
        monkeypatch.setattr(Sweeper, "wake", lambda _: None)


@pytest.fixture
def producers_sweep(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each app sweep in the background, and often."""
    monkeypatch.setattr("shampoo_queue.outbox.sweeper.POLL_SECONDS", 0.02)


@pytest.fixture
def open_shop(database: Database, queue: Queue) -> Iterator[Callable[..., Shop]]:
    queue.principal("web", "shop", conductor=True)

    def open_shop(engine: Any = database.engine, **options: Any) -> Shop:
        audited = {"url": queue.engine.url, "profile": queue.profile, "principal": "web", "project": "shop"}
        shop = Shop(engine, **audited | options)
        stack.enter_context(closing(shop.app))
        return shop

    with ExitStack() as stack:
        yield open_shop


@pytest.fixture
def shop(open_shop: Callable[..., Shop]) -> Shop:
    return open_shop()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    """A Redis that the test may kill."""
    with Server(valkey(), tmp_path / "redis", "--appendonly", "yes", "--appendfsync", "always") as server:
        yield server
