"""A default `shampoo serve` under a flood of anonymous connections."""

import http.client
import json
import resource
import socket
import ssl
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import cycle
from pathlib import Path

import psutil
import pytest

from shampoo_queue.cli.shared_options import raise_open_file_limit
from tests.server.helpers import CLAIM, write_certificate
from tests.support.cli import PROGRAM
from tests.support.http_server import TIMEOUT_SECONDS
from tests.support.queue import Queue

CONNECTIONS = 1_000
CALLS = 1_000
ATTACKS = (
    b"",
    b"GET / HTTP/1.1\r\nHost: localhost\r\nX-Slow: " + b"x" * 60_000,
    b"GET / HTTP/1.1\r\nHost: localhost\r\n" + b"A:\r\n" * 15_000 + b"\r\n",
    b"POST /ui/sign-in HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4000\r\n\r\ntoken=",
    b"POST /mcp HTTP/1.1\r\nHost: localhost\r\nContent-Length: 8000000\r\n\r\n" + b" " * 300_000,
    b"POST /ui/sign-in HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n" + b"1\r\nx\r\n" * 2_000,
    b"GET /v1/openapi.json HTTP/1.1\r\nHost: localhost\r\n\r\n" * 100,
    b"GET /tools HTTP/1.1\r\nHost: localhost\r\n\r\n" * 100,
    b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n" * 5_000,
    b"GET /ui HTTP/1.1\r\nHost: localhost\r\nCookie: shampoo=guess\r\n\r\n" * 100,
)


def attack(port: int, data: bytes) -> socket.socket:
    """Open a connection that sends what fits in the kernel's buffers and never reads."""
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2_048)
    connection.connect(("127.0.0.1", port))
    connection.setblocking(False)
    with suppress(OSError):
        connection.send(data)
    return connection


@pytest.mark.slow
@pytest.mark.parametrize(("hard_file_limit", "tls"), [(8_192, False), (1_024, False), (1_024, True)])
def test_valid_calls_succeed_in_bounded_memory(
    queue: Queue, worker: str, tmp_path: Path, hard_file_limit: int, tls: bool
) -> None:
    raise_open_file_limit()
    command = [*PROGRAM, "serve", "--url", queue.engine.url, "--port", "0", "--json"]
    connect: Callable[..., http.client.HTTPConnection] = partial(
        http.client.HTTPConnection, "localhost", timeout=TIMEOUT_SECONDS
    )
    if tls:
        pem = str(write_certificate(tmp_path))
        command += ["--tls-cert", pem, "--tls-key", pem]
        context = ssl.create_default_context(cafile=pem)
        connect = partial(http.client.HTTPSConnection, "localhost", timeout=TIMEOUT_SECONDS, context=context)
    limit_files = partial(resource.setrlimit, resource.RLIMIT_NOFILE, (1_024, hard_file_limit))
    headers = {"Authorization": f"Bearer {worker}", "Content-Type": "application/json"}
    log_file = tmp_path / "log"
    with ExitStack() as stack:
        log = stack.enter_context(log_file.open("w"))
        process = stack.enter_context(
            subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, preexec_fn=limit_files)
        )
        stack.callback(process.kill)
        assert process.stdout
        port = int(json.loads(process.stdout.readline())["url"].rpartition(":")[2])
        attacks = cycle(ATTACKS)
        flood = [stack.enter_context(attack(port, next(attacks))) for _ in range(CONNECTIONS)]
        kept = stack.enter_context(closing(connect(port)))
        statuses = []
        seconds = []
        peak_bytes = 0
        for index in range(CALLS):
            flood[index].close()  # replace it, because the server drops them
            flood[index] = stack.enter_context(attack(port, next(attacks)))
            started_at = time.monotonic()
            with closing(connect(port)) as fresh:
                client = fresh if index % 2 else kept
                client.request("POST", CLAIM, "{}", headers)
                with client.getresponse() as response:
                    response.read()
                    statuses.append(response.status)
            seconds.append(time.monotonic() - started_at)
            peak_bytes = max(peak_bytes, psutil.Process(process.pid).memory_info().rss)
    median = sorted(seconds)[CALLS // 2]
    print(f"{statuses.count(200)} succeeded, {peak_bytes >> 20} MiB, median {median:.3f} s, max {max(seconds):.1f} s")
    assert statuses == [200] * CALLS
    assert peak_bytes < 300 << 20
    assert "Traceback" not in log_file.read_text()
