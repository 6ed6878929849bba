"""An app connects at its first call, which waits for the server like any later one."""

from collections.abc import Callable
from contextlib import closing
from unittest.mock import AsyncMock

import pytest

from shampoo_queue import App, Shampoo, Unavailable
from shampoo_queue.contract.errors import EngineError
from shampoo_queue.transport.base import Transport
from tests.support.servers import HOST, Server
from tests.transport.helpers import StartServer


@pytest.fixture
def pause(monkeypatch: pytest.MonkeyPatch) -> AsyncMock:
    """Stands for the wait before each retry."""
    pause = AsyncMock()
    monkeypatch.setattr(Transport, "_sleep", pause)
    return pause


def build_app(url: str, retry_seconds: float = 45) -> closing[App]:
    app = App(url, retry_seconds=retry_seconds)
    app.job(kind="mail")(lambda: None)
    return closing(app)


def test_first_enqueue_outlasts_a_restart(server: Server, pause: AsyncMock) -> None:
    server.kill()
    pause.side_effect = lambda _seconds: server.revive()
    with build_app(server.url) as app:
        assert app.jobs["mail"].enqueue().info().status == "queued"


@pytest.mark.parametrize(
    ("retry_seconds", "call"),
    [
        pytest.param(45, lambda app: app.run(), id="worker"),
        pytest.param(45, lambda app: app.worker.run(app.queue), id="embedded worker"),
        pytest.param(45, lambda app: Shampoo.connect(app.connection.url), id="connect"),
        pytest.param(0, lambda app: app.jobs["mail"].enqueue(), id="no retries"),
    ],
)
def test_others_fail_at_once(
    server: Server, pause: AsyncMock, retry_seconds: float, call: Callable[[App], object]
) -> None:
    server.kill()
    with build_app(server.url, retry_seconds) as app, pytest.raises(Unavailable):
        call(app)
    pause.assert_not_called()


def test_wrong_password_fails_at_once(start_server: StartServer, pause: AsyncMock) -> None:
    server = start_server("--requirepass", "right")
    with build_app(f"redis://:wrong@{HOST}:{server.port}") as app, pytest.raises(EngineError, match="password"):
        app.jobs["mail"].enqueue()
    pause.assert_not_called()
