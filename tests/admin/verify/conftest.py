"""A profile that a test may leave damaged."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.queue import Engine, Queue


@pytest.fixture
def unaudited(engine: Engine) -> Iterator[Queue]:
    """A fresh profile that nobody audits, for the test may leave it damaged."""
    opened = Queue(engine)
    yield opened
    opened.close()
