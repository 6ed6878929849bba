"""Fixtures for the command line tests."""

import pytest

from tests.support.cli import Cli
from tests.support.queue import Queue


@pytest.fixture
def cli(queue: Queue) -> Cli:
    """A profile with conductor `c` and worker `w`, both granted project `p`."""
    queue.principal("c", "p", conductor=True)
    queue.principal("w", "p")
    return Cli(queue)
