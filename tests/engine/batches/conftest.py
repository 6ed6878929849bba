import pytest

from shampoo_queue import Client
from tests.support.queue import Queue


@pytest.fixture
def client(queue: Queue) -> Client:
    return queue.principal("c", "p", conductor=True)
