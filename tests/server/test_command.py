"""`shampoo serve`: options, output and signals."""

import json
import os
import pty
import re
import shlex
import signal
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx2
import pytest

from tests.server.helpers import (
    CLAIM,
    CREATE,
    write_certificate,
)
from tests.support.cli import PROGRAM, Cli, signal_until_exit
from tests.support.http_server import TIMEOUT_SECONDS
from tests.support.large_files import write_pipe
from tests.support.queue import Queue


@contextmanager
def serve(queue: Queue, *options: str) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Start the command and yield its process and URL."""
    command = [*PROGRAM, "serve", "--url", queue.engine.url, "--port", "0", "--json", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            announcement = json.loads(process.stdout.readline())
            assert announcement["pid"] == process.pid
            yield process, announcement["url"]
        finally:
            process.kill()


def test_serves_https_logs_requests_and_stops_on_sigterm(queue: Queue, conductor: str, tmp_path: Path) -> None:
    pem = str(write_certificate(tmp_path))
    key = write_pipe(tmp_path / "key", Path(pem).read_bytes())
    with serve(queue, "--tls-cert", pem, "--tls-key", key) as (process, url):
        response = httpx2.post(
            url.replace("https://127.0.0.1", "https://localhost") + CREATE,
            json={"kind": "k"},
            headers={"Authorization": f"Bearer {conductor}"},
            verify=ssl.create_default_context(cafile=pem),
            trust_env=False,
            timeout=TIMEOUT_SECONDS,
        )
        assert response.json()["state"] == "queued"
        process.terminate()
        _, log = process.communicate(timeout=TIMEOUT_SECONDS)
    assert process.returncode == 0
    assert "serving https://127.0.0.1:" in log and f"POST {CREATE} 200" in log
    assert "Traceback" not in log and conductor.split("_")[2] not in log


@pytest.mark.integration
def test_second_signal_aborts_the_drain(queue: Queue, worker: str) -> None:
    with (
        serve(queue, "--grace-seconds", "300", "--log-level", "warning") as (process, url),
        socket.create_connection(("127.0.0.1", int(url.rpartition(":")[2]))) as connection,
    ):
        connection.sendall(
            f"POST {CLAIM} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {worker}\r\n"
            "Content-Type: application/json\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n".encode()
        )
        assert b"100 Continue" in connection.recv(100)
        process.send_signal(signal.SIGHUP)
        signal_until_exit(process, signal.SIGINT)
        _, log = process.communicate(timeout=TIMEOUT_SECONDS)
    assert (process.returncode, log.splitlines()[0], log.splitlines()[2:]) == (130, f"serving {url}", [])


def read_dashboard_line(queue: Queue, *options: str, on_terminal: bool) -> str:
    reader, writer = pty.openpty() if on_terminal else os.pipe()
    command = [*PROGRAM, "serve", "--url", queue.engine.url, "--profile", queue.profile, "--port", "0", *options]
    with open(reader) as output, subprocess.Popen(command, stderr=writer) as process:
        os.close(writer)
        try:
            return next(line.strip() for line in output if line.startswith("dashboard: "))
        finally:
            process.kill()


@pytest.mark.integration
def test_terminal_gets_a_sign_in_link_to_the_embedded_queue(queue: Queue) -> None:
    assert re.search(r"/ui/sign-in\?code=[\w-]{43} ", read_dashboard_line(queue, on_terminal=True))
    assert queue.shampoo.registry.principals() == []


@pytest.mark.parametrize(
    "options", ["no terminal", "--behind-proxy", "--root-path /q", "--allow-host q.example", "--url SOCKET"]
)
@pytest.mark.integration
def test_any_other_server_prints_the_command_for_a_token(queue: Queue, options: str) -> None:
    if options == "no terminal":
        line = read_dashboard_line(queue, on_terminal=False)
    else:
        arguments = options.replace("SOCKET", f"unix://{queue.connection_options['path']}").split()
        line = read_dashboard_line(queue, *arguments, on_terminal=True)
    assert "code=" not in line

    assert Cli(queue).run(*shlex.split(line.partition(": shampoo ")[2])).status == 0
    assert [(token.principal, token.scope) for token in queue.shampoo.registry.tokens()] == [("default", "ops:write")]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--host", "0.0.0.0"], "requires TLS"),
        (["--host", "::"], "requires TLS"),
        (["--host", "a..b"], "cannot resolve"),
        (["--tls-cert", "/nowhere"], "used together"),
        (["--tls-cert", "/nowhere", "--tls-key", "/nowhere"], "No such file"),
        (["--tls-cert", __file__, "--tls-key", __file__], "do not match"),
        (["--open-metrics", "--behind-proxy"], "cannot be combined"),
        (["--open-metrics", "--trusted-proxy", "10.0.0.1"], "cannot be combined"),
        (["--open-metrics", "--root-path", "/queue"], "cannot be combined"),
        (["--port", "0", "--root-path", "queue"], "--root-path must be"),
        (["--port", "0", "--root-path", "//evil.example"], "--root-path must be"),
        (["--port", "0", "--root-path", "/ui/"], "--root-path cannot be /ui,"),
        (["--port", "0", "--trusted-proxy", "nginx"], "--trusted-proxy takes"),
        (["--port", "0", "--allow-host", "https://queue.example"], "--allow-host takes"),
        (["--port", "0", "--allow-host", "*.example"], "--allow-host takes"),
        (["--port", "0", "--allow-origin", "board.example"], "--allow-origin takes"),
        (["--jwt-issuer", "i"], "used together"),
        (["--jwt-issuer", "i", "--jwt-audience", "a", "--jwt-keys", "http://login.example"], "https URL"),
    ],
)
def test_invalid_options_exit_with_one_line(queue: Queue, options: list[str], message: str) -> None:
    result = Cli(queue).run("serve", *options)
    assert result.error.startswith("2 ")
    assert message in result.err


def test_port_in_use_is_reported(queue: Queue) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        result = Cli(queue).run("serve", "--port", str(listener.getsockname()[1]))
    assert result.error.startswith("2 ")
    assert "Address already in use" in result.err


def test_unreachable_redis_exits_with_status_3(queue: Queue) -> None:
    assert Cli(queue).run("serve", "--port", "0", "--url", "redis://127.0.0.1:1").error == "3 unavailable"


def test_missing_extra_is_named(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "uvicorn", None)
    assert "pip install 'shampoo_queue[serve]'" in Cli(queue).run("serve").err
