from collections.abc import Iterator

import pytest

from shampoo_queue import App
from shampoo_queue.worker.inline import InlineWorker


@pytest.fixture
def app() -> App:
    return App("redis://127.0.0.1:1", principal="web", durability="fsynced")  # `testing` must ignore all three


@pytest.fixture
def inline(app: App) -> Iterator[InlineWorker]:
    with app.testing() as worker:
        yield worker
