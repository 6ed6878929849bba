"""Fixtures for the operation tests."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.support.queue import Engine, Queue


@pytest.fixture
def unaudited(engine: Engine) -> Iterator[Queue]:
    """A profile that skips the key audit, for tests that corrupt it or fill it with thousands of jobs."""
    with closing(Queue(engine)) as queue:
        yield queue
