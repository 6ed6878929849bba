"""Fixtures for the pump tests."""

import ssl
from collections.abc import Iterator

import pytest

from tests.pump.helpers import Producer
from tests.pump.sink import Sink
from tests.support.queue import Queue


@pytest.fixture(autouse=True)
def _skip_system_certificates(monkeypatch: pytest.MonkeyPatch) -> None:
    """Parsing them for each sender takes longer than most tests, and they vouch for no test server."""
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    monkeypatch.setattr(ssl.SSLContext, "load_default_certs", lambda *_: None)


@pytest.fixture
def sink() -> Iterator[Sink]:
    with Sink() as sink:
        yield sink


@pytest.fixture
def producer(queue: Queue) -> Producer:
    return Producer(queue)
