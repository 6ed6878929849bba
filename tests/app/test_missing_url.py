"""A producer that falls back to an embedded queue without a worker says so."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from shampoo_queue import App, Shampoo


def send() -> None: ...


@pytest.fixture
def app(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[App]:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.delenv("SHAMPOO_URL", raising=False)
    with closing(App(getattr(request, "param", None))) as app:
        app.job(send)
        yield app


@pytest.mark.parametrize("is_async", [False, True])
def test_producer_warns_once(app: App, caplog: pytest.LogCaptureFixture, is_async: bool) -> None:
    for _ in range(2):
        if is_async:
            asyncio.run(app.jobs["send"].aenqueue())
        else:
            app.jobs["send"].enqueue()
        app.close()
    (warning,) = caplog.messages
    assert "SHAMPOO_URL" in warning


@pytest.mark.parametrize(("app", "variable"), [("embedded://", ""), (None, "embedded://")], indirect=["app"])
def test_explicit_url_is_silent(
    app: App, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, variable: str
) -> None:
    monkeypatch.setenv("SHAMPOO_URL", variable)
    app.jobs["send"].enqueue()
    assert not caplog.messages


def test_producer_beside_a_running_server_is_silent(app: App, caplog: pytest.LogCaptureFixture) -> None:
    with Shampoo.connect():
        app.jobs["send"].enqueue()
    assert not caplog.messages


def test_worker_is_silent(app: App, caplog: pytest.LogCaptureFixture) -> None:
    app.run(burst=True)
    assert "SHAMPOO_URL" not in caplog.text


@pytest.mark.usefixtures("inline")
def test_testing_is_silent(app: App, caplog: pytest.LogCaptureFixture) -> None:
    app.jobs["send"].enqueue()
    assert not caplog.messages
