"""Fixtures for the pump tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.pump.helpers import Producer
from tests.pump.sink import Sink
from tests.support.queue import Queue


@pytest.fixture
def sink() -> Iterator[Sink]:
    with Sink() as sink:
        yield sink


@pytest.fixture
def producer(queue: Queue) -> Producer:
    return Producer(queue)
