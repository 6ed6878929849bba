"""Doors to fresh profiles, audited afterwards: the library's, and all others on the servers of the parity tests."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from tests.support.queue import Engine, Queue
from tests.support.sample_profile import sample, sample_cache
from tests.system.parity.conftest import opened, servers, serving
from tests.system.parity.doors import Door, Python

__all__ = ["opened", "sample", "sample_cache", "servers", "serving"]


@pytest.fixture
def library(engine: Engine) -> Iterator[Callable[[], Door]]:
    """Open the library's door on a fresh profile that is audited afterwards."""
    doors: list[Door] = []

    def opening() -> Door:
        doors.append(Python(Queue(engine), None))
        return doors[-1]

    yield opening
    found = [problem for door in doors for problem in door.queue.problems()]
    for door in doors:
        door.queue.close()
    assert not found, "\n".join(found)
