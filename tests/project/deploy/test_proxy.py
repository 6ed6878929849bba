"""The configuration of nginx, before two servers that run: calls pass, and none is lost while one server goes."""

from __future__ import annotations

import json
import os
import signal
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.project.deploy.programs import DEPLOY, program, run
from tests.support.queue import Queue
from tests.support.servers import HOST, free_port, wait_until

SHAMPOO = Path(sys.executable).with_name("shampoo")

redis7 = pytest.mark.parametrize("engine", ["redis7"], indirect=True)


def certificate(folder: Path) -> None:
    """Make a certificate of this machine, good for an hour."""
    files = ("-keyout", folder / "tls_key", "-out", folder / "tls_cert")
    subject = ("-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost")
    line = ("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "1")
    code, said = run(program("openssl", "openssl"), *line, *subject, *files)
    assert code == 0, said


def configured(folder: Path, port: int, targets: list[int]) -> Path:
    """Write the configuration with the addresses and the folders of this test."""
    certificate(folder)
    text = (DEPLOY / "compose" / "nginx.conf").read_text("utf-8")
    text = text.replace("listen 8443 ssl", f"listen {HOST}:{port} ssl").replace("/dev/stderr", "stderr")
    text = text.replace("/tmp/", f"{folder}/").replace("/run/secrets/", f"{folder}/")
    for number, target in enumerate(targets, 1):
        text = text.replace(f"serve-{number}:8080", f"{HOST}:{target}")
    path = folder / "nginx.conf"
    # As root it would serve as somebody else, who may not look into the folder.
    path.write_text(("user root;\n" if os.geteuid() == 0 else "") + text, "utf-8")
    return path


@contextmanager
def proxy(folder: Path, targets: list[int]) -> Iterator[str]:
    """Run nginx before the servers; give its URL."""
    port = free_port()
    path = configured(folder, port, targets)
    line = (program("nginx", "nginx-light"), "-e", "stderr", "-p", folder, "-c", path, "-g", "daemon off;")
    with (folder / "nginx.log").open("wb") as log, subprocess.Popen(line, stdout=log, stderr=log) as process:
        try:
            yield f"https://localhost:{port}"
        finally:
            process.send_signal(signal.SIGQUIT)
            process.wait(timeout=60)


@contextmanager
def server(queue: Queue, log: Path) -> Iterator[tuple[subprocess.Popen[bytes], int]]:
    """Run a server on a free port, as the compose file does."""
    line = [str(SHAMPOO), "serve", "--json", "--port", "0", "--behind-proxy", "--grace", "10"]
    line += ["--url", queue.engine.url, "--profile", queue.profile]
    with (
        log.open("wb") as errors,
        subprocess.Popen(line, stdout=subprocess.PIPE, stderr=errors) as process,
    ):
        try:
            assert process.stdout is not None
            yield process, int(json.loads(process.stdout.readline())["url"].rpartition(":")[2])
        finally:
            process.terminate()
            process.wait(timeout=60)


class Caller:
    """One principal who calls through the proxy, and trusts its certificate."""

    def __init__(self, queue: Queue, url: str, folder: Path) -> None:
        queue.principal("boss", "p", conductor=True)
        self._token, self._url = queue.shampoo.registry.issue_token("boss").token, url
        self._trusted = ssl.create_default_context(cafile=str(folder / "tls_cert"))
        wait_until(lambda: self.ask("/readyz")[0] == 200, "the proxy passes calls on")

    def ask(self, path: str, body: dict[str, Any] | None = None, key: str = "") -> tuple[int, Any]:
        """Call once; give the status, and the answer of a call that was accepted."""
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        headers |= {"Idempotency-Key": key} if key else {}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self._url + path, data, headers)
        try:
            with urllib.request.urlopen(request, timeout=20, context=self._trusted) as answer:
                return answer.status, json.load(answer)
        except urllib.error.HTTPError as error:
            error.close()
            return error.code, None

    def create(self, key: str) -> str:
        """Create a job; a call that got no answer, or that a server going down refused, is repeated."""
        for _ in range(100):
            status, answer = self.ask("/v1/tools/job_create", {"kind": "k", "project": "p"}, key)
            if status == 200:
                return str(answer["job_id"])
            assert status in (502, 503, 504), status
            time.sleep(0.05)
        raise AssertionError(f"no answer to {key}")


@redis7
def test_calls_pass_and_none_is_lost_while_a_server_goes(queue: Queue, tmp_path: Path) -> None:
    with ExitStack() as stack:
        servers = [stack.enter_context(server(queue, tmp_path / f"server-{n}.log")) for n in range(2)]
        url = stack.enter_context(proxy(tmp_path, [port for _, port in servers]))
        caller = Caller(queue, url, tmp_path)
        made = {caller.create(f"order-{number}") for number in range(8)}
        servers[0][0].terminate()
        made |= {caller.create(f"order-{number}") for number in range(8, 24)}
        assert servers[0][0].wait(timeout=60) == 0
    assert len(made) == 24 == queue.events().count("job.created")


@redis7
def test_a_large_payload_passes_and_one_too_large_is_refused(queue: Queue, tmp_path: Path) -> None:
    with server(queue, tmp_path / "log") as (_, port), proxy(tmp_path, [port, port]) as url:
        caller = Caller(queue, url, tmp_path)
        job = {"kind": "k", "project": "p"}
        assert caller.ask("/v1/tools/job_create", job | {"payload": "x" * 1_000_000})[0] == 200
        assert caller.ask("/v1/tools/job_create", job | {"payload": "x" * 9_000_000})[0] == 413
