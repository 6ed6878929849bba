"""A producer that falls back to an embedded queue without a worker fails, or warns if it has a terminal."""

import asyncio
import os
from collections.abc import Callable, Iterator
from contextlib import closing, nullcontext
from pathlib import Path

import pytest

from shampoo_queue import App, Shampoo
from shampoo_queue.contract.errors import ConfigurationError


def send() -> None: ...


@pytest.fixture
def app(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[App]:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.delenv("SHAMPOO_URL", raising=False)
    monkeypatch.setattr(os, "isatty", lambda descriptor: False)  # also under `pytest -s`
    with closing(App(getattr(request, "param", None))) as app:
        app.job(send)
        yield app


@pytest.mark.parametrize(
    "produce",
    [
        lambda app: app.jobs["send"].enqueue(),
        lambda app: app.jobs["send"].enqueue_many([()]),
        lambda app: asyncio.run(app.jobs["send"].aenqueue()),
        lambda app: asyncio.run(app.jobs["send"].aenqueue_many([()])),
        lambda app: app.client.enqueue(kind="send"),
        lambda app: app.queue.client().enqueue(kind="send"),
    ],
)
def test_producer_without_a_terminal_fails(app: App, tmp_path: Path, produce: Callable[[App], object]) -> None:
    for _ in range(2):
        with pytest.raises(ConfigurationError, match=r"SHAMPOO_URL is not set.*embedded://"):
            produce(app)
    assert not list(tmp_path.iterdir())


@pytest.mark.costly
def test_refused_producer_works_once_the_server_runs(app: App) -> None:
    with pytest.raises(ConfigurationError):
        app.jobs["send"].enqueue()
    with Shampoo.connect():
        assert app.jobs["send"].enqueue().info().status == "queued"


@pytest.mark.costly
@pytest.mark.parametrize(("is_async", "terminal"), [(False, 0), (True, 2)])
def test_producer_at_a_terminal_warns_once(
    app: App, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, is_async: bool, terminal: int
) -> None:
    monkeypatch.setattr(os, "isatty", lambda descriptor: descriptor == terminal)
    for _ in range(2):
        if is_async:
            asyncio.run(app.jobs["send"].aenqueue())
        else:
            app.jobs["send"].enqueue()
        app.close()
    (warning,) = caplog.messages
    assert "SHAMPOO_URL" in warning
    assert "Using the embedded queue" in warning


@pytest.mark.costly
@pytest.mark.parametrize(("app", "variable"), [("embedded://", ""), (None, "embedded://")], indirect=["app"])
def test_explicit_url_is_silent(
    app: App, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, variable: str
) -> None:
    monkeypatch.setenv("SHAMPOO_URL", variable)
    app.jobs["send"].enqueue()
    assert not caplog.messages


@pytest.mark.costly
def test_producer_beside_a_running_server_is_silent(app: App, caplog: pytest.LogCaptureFixture) -> None:
    with Shampoo.connect():
        app.jobs["send"].enqueue()
    assert not caplog.messages


@pytest.mark.costly
def test_worker_is_silent(app: App, caplog: pytest.LogCaptureFixture) -> None:
    app.run(burst=True)
    assert "SHAMPOO_URL" not in caplog.text


@pytest.mark.usefixtures("inline")
def test_testing_is_silent(app: App, caplog: pytest.LogCaptureFixture) -> None:
    app.jobs["send"].enqueue()
    assert not caplog.messages


@pytest.mark.costly
@pytest.mark.usefixtures("app")
def test_plain_client_without_a_terminal_says_once_where_the_data_goes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for _ in range(2):
        with Shampoo.connect() as queue:
            assert queue.client().enqueue(kind="send").state == "queued"
    (line,) = capsys.readouterr().err.splitlines()
    assert "SHAMPOO_URL" in line
    assert str(tmp_path / "shampoo_queue") in line


@pytest.mark.costly
@pytest.mark.usefixtures("app")
@pytest.mark.parametrize("reason", ["terminal", "variable", "running server"])
def test_plain_client_is_otherwise_silent(
    reason: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(os, "isatty", lambda _descriptor: reason == "terminal")
    monkeypatch.setenv("SHAMPOO_URL", "embedded://" if reason == "variable" else "")
    with Shampoo.connect("embedded://") if reason == "running server" else nullcontext(), Shampoo.connect():
        assert not capsys.readouterr().err
