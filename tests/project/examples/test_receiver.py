"""The example webhook receiver."""

import base64
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from http.server import ThreadingHTTPServer
from pathlib import Path

import pytest
from standardwebhooks import Webhook

from examples import receiver
from shampoo_queue import Shampoo
from tests.support.servers import free_port, wait_until

ROOT = Path(__file__).parents[3]
SECRET = "whsec_" + base64.b64encode(b"a secret, a secret, a secret").decode()


@pytest.fixture
def port(monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    """The port of a running receiver."""
    monkeypatch.setenv("SECRET", SECRET)
    monkeypatch.setattr(receiver, "highest_fence", {})
    with ThreadingHTTPServer(("127.0.0.1", 0), receiver.Receiver) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server.server_port
        server.shutdown()


def post(port: int, fence: str, body: bytes = b"old", secret: str = SECRET, job_id: str = "an-id") -> int:
    """Send a signed request like the pump's, and return the response status."""
    now = datetime.now(UTC)
    headers = {
        "Webhook-Id": job_id,
        "Webhook-Timestamp": str(int(now.timestamp())),
        "Webhook-Signature": Webhook(secret).sign(job_id, now, body.decode()),
        "Shampoo-Fence": fence,
    }
    request = urllib.request.Request(f"http://127.0.0.1:{port}/", body, headers)
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def test_stale_fences_and_forged_signatures_are_rejected(port: int) -> None:
    assert post(port, "2") == 204
    assert post(port, "1") == 409
    assert post(port, "1", job_id="another-id") == 204
    assert post(port, "none") == 401
    assert post(port, "9", secret=base64.b64encode(b"x" * 24).decode()) == 401


@pytest.mark.parametrize(
    "lines, status",
    [
        ([], 411),
        (["Content-Length: many"], 411),
        (["Content-Length: -1"], 411),
        (["Transfer-Encoding: chunked"], 411),
        (["Content-Length: 99999999999"], 413),
        (["Content-Length: 0"], 401),
    ],
)
def test_missing_or_invalid_content_length_is_rejected(port: int, lines: list[str], status: int) -> None:
    with socket.create_connection(("127.0.0.1", port), 5) as client:
        client.sendall("\r\n".join(["POST / HTTP/1.1", "Host: x", *lines, "", ""]).encode())
        assert client.recv(100).split()[1] == str(status).encode()


def test_idle_clients_do_not_block_others(port: int) -> None:
    with ExitStack() as silent:
        for partial_request in (b"", b"POST / HTTP/1.1\r\n", b"POST / HTTP/1.1\r\nContent-Length: 5\r\n\r\nab"):
            client = silent.enter_context(socket.create_connection(("127.0.0.1", port), 5))
            client.sendall(partial_request)
        assert post(port, "1") == 204


@pytest.mark.slow
def test_idle_client_is_disconnected(port: int) -> None:
    with socket.create_connection(("127.0.0.1", port), 20) as client:
        client.sendall(b"POST / HTTP/1.1\r\n")
        assert client.recv(1) == b""


@pytest.mark.costly
def test_usage_is_printed_without_arguments() -> None:
    line = [sys.executable, "-m", "examples.receiver"]
    ran = subprocess.run(line, cwd=ROOT, capture_output=True, text=True, timeout=60)
    assert ran.returncode == 1
    assert "    SECRET=whsec_… python -m examples.receiver 8080\n" in ran.stderr
    assert "Traceback" not in ran.stderr


@contextmanager
def terminal(script: str, folder: Path, url: str) -> Iterator[subprocess.Popen[str]]:
    """Run a shell script whose last command receives our signals, and kill it on exit."""
    *before, last = script.strip().splitlines()
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    with subprocess.Popen(
        ["bash", "-ec", "\n".join([*before, f"exec env {last}"])],
        cwd=folder,
        env=os.environ | {"SHAMPOO_URL": url, "PATH": path, "PYTHONUNBUFFERED": "1"},
        text=True,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.integration
def test_readme_commands_deliver_one_job(tmp_path: Path) -> None:
    section = (ROOT / "examples" / "README.md").read_text("utf-8").split("## [receiver.py]", 1)[1].split("\n## ", 1)[0]
    (block,) = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    port = free_port()
    receive, deliver, create = re.split("^# .*\n", block.replace("8080", str(port)), flags=re.MULTILINE)[1:]
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    with Shampoo.connect(f"embedded://{tmp_path}/data") as shampoo, ExitStack() as open_terminals:
        shampoo.registry.add_principal("conductor-1", conductor=True, grants=["examples"])
        receiving = open_terminals.enter_context(terminal(receive, tmp_path, shampoo.url))
        wait_until(lambda: post(port, "1") == 401, "the receiver is listening")
        pumping = open_terminals.enter_context(terminal(deliver, tmp_path, shampoo.url))
        with terminal(create, tmp_path, shampoo.url) as process:
            assert process.wait(60) == 0
        assert receiving.stdout
        job_id = next(line for line in receiving.stdout if line.endswith(" hello\n")).split()[0]
        pumping.send_signal(signal.SIGINT)
        output, _ = pumping.communicate(timeout=60)
        assert pumping.returncode == 0, output
        assert shampoo.client("conductor-1").job(job_id).result_ref == "http:204"
        receiving.send_signal(signal.SIGINT)
        output, _ = receiving.communicate(timeout=60)
        assert "Traceback" not in output
        assert (tmp_path / "secrets.json").stat().st_mode & 0o077 == 0
