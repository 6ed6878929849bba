"""A URL or token in a file may change while a client is in use."""

import logging
import math
from pathlib import Path

import pytest

from shampoo_queue import ConfigurationError, Shampoo
from shampoo_queue.transport import async_io, executor, locator, sync_io
from tests.support.client_modes import ClientMode
from tests.support.servers import HOST
from tests.transport.helpers import StartServer, drop_connections, run_one_job, spin


def test_url_file_is_read_for_each_connection(
    start_server: StartServer,
    mode: ClientMode,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.DEBUG)
    server = start_server()
    file = tmp_path / "url"
    monkeypatch.setenv("SHAMPOO_URL_FILE", str(file))

    def rotate(password: str) -> None:
        server.call("ACL", "SETUSER", "app", "on", "resetpass", f">{password}", "~*", "+@all")
        file.write_text(f"redis://app:{password}@{HOST}:{server.port}\n")

    def reconnect() -> None:
        drop_connections(server)
        mode.runner.run(spin())
        run_one_job(shampoo)

    rotate("s3cret-1")
    shampoo = mode.connect(None, retry_seconds=0)
    rotate("s3cret-2")
    reconnect()
    for unfinished in ("", "redis://app:s3cret", "memory://"):
        file.write_text(unfinished)
        reconnect()
    file.unlink()
    reconnect()
    other = start_server()
    file.write_text(other.url)
    reconnect()
    assert other.call("DBSIZE")
    assert "SHAMPOO_URL_FILE has an invalid URL" in caplog.text
    assert "s3cret" not in caplog.text


@pytest.fixture
def url_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("SHAMPOO_URL_FILE", str(tmp_path / "url"))
    for module in (executor, sync_io, async_io):
        monkeypatch.setattr(module, "CHECK_SECONDS", 60)  # a slow reply would also make a client read the file
    return tmp_path / "url"


@pytest.mark.costly
def test_write_to_a_paused_server_follows_the_file(
    start_server: StartServer, mode: ClientMode, url_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locator, "URL_FILE_SECONDS", math.inf)
    old, new = start_server(), start_server()
    url_file.write_text(old.url)
    shampoo = mode.connect(None)
    shampoo.ops.pause_profile("moving")
    url_file.write_text(new.url)
    run_one_job(shampoo)
    assert new.call("DBSIZE")


@pytest.mark.costly
def test_reads_follow_the_file_to_another_server_but_keep_a_working_password(
    start_server: StartServer, mode: ClientMode, url_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locator, "URL_FILE_SECONDS", 0)
    old, new = start_server("--requirepass", "first"), start_server()
    run_one_job(mode.connect(new.url))
    url_file.write_text(f"redis://:first@{HOST}:{old.port}")
    reader = mode.connect(None)
    url_file.write_text(f"redis://:not-valid-yet@{HOST}:{old.port}")
    assert not reader.ops.jobs().entries
    url_file.write_text(new.url)
    assert len(reader.ops.jobs().entries) == 1


def test_missing_token_file_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHAMPOO_TOKEN_FILE", str(tmp_path / "missing"))
    with pytest.raises(ConfigurationError, match="SHAMPOO_TOKEN_FILE"):
        Shampoo.connect("https://queue.example")
