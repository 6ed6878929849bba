"""Fixtures for the client tests."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from shampoo_queue import Client
from tests.support.client_modes import MODES, ClientMode
from tests.support.queue import Queue


@pytest.fixture(params=MODES)
def mode(request: pytest.FixtureRequest) -> Iterator[ClientMode]:
    """The sync client, then the async one."""
    mode = ClientMode(request.param)
    yield mode
    mode.close()


@pytest.fixture
def client(queue: Queue) -> Client:
    """The conductor "c", with a grant for project "p"."""
    return queue.principal("c", "p", conductor=True)


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(20) as pool:
        yield pool
