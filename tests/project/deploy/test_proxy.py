"""The nginx configuration in front of two servers."""

import json
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPSConnection
from pathlib import Path

import pytest

from tests.project.deploy.helpers import DEPLOY
from tests.server.helpers import CREATE, issue_token, write_certificate
from tests.support.http_server import RunningServer, read_response
from tests.support.nginx import run_nginx
from tests.support.queue import Queue
from tests.support.servers import HOST, free_port, wait_until

pytestmark = pytest.mark.integration


@contextmanager
def run_compose_proxy(directory: Path, certificate: Path, first: RunningServer, second: RunningServer) -> Iterator[int]:
    """Run nginx with local paths and addresses, and yield its port."""
    port = free_port()
    text = (DEPLOY / "compose" / "nginx.conf").read_text("utf-8")
    for old, new in {
        "/tmp/": f"{directory}/",
        "worker_processes auto": "worker_processes 1",  # each worker has its own count of failures
        "/dev/stderr": "stderr",
        "/run/secrets/tls_cert": str(certificate),
        "/run/secrets/tls_key": str(certificate),
        "listen 8443": f"listen {HOST}:{port}",
        "serve-1:8080": f"{HOST}:{first.port}",
        "serve-2:8080": f"{HOST}:{second.port}",
    }.items():
        assert old in text
        text = text.replace(old, new)
    with run_nginx(directory, text, port):
        yield port


def test_proxy_passes_large_payloads_and_avoids_a_stopping_server(queue: Queue, tmp_path: Path) -> None:
    certificate = write_certificate(tmp_path)
    tls = ssl.create_default_context(cafile=certificate)
    headers = {"Authorization": f"Bearer {issue_token(queue, 'c', conductor=True)}", "Content-Type": "application/json"}

    def create_job(payload: str = "") -> int:
        with closing(HTTPSConnection("localhost", port, timeout=60, context=tls)) as connection:
            connection.request("POST", "/v1/tools/job_create", json.dumps({"kind": "k", "payload": payload}), headers)
            return connection.getresponse().status

    with (
        RunningServer(queue.engine.url, behind_proxy=True) as first,
        RunningServer(queue.engine.url, behind_proxy=True) as second,
        run_compose_proxy(tmp_path, certificate, first, second) as port,
    ):
        assert create_job() == 200
        assert create_job("\x01" * 2**20) == 200  # six bytes per character in JSON
        assert create_job("x" * 9_000_000) == 413
        with first.connect() as upload:  # a slow upload, which keeps the stopping server open
            request = first.encode("POST", CREATE, b'{"kind":"k"}', headers)
            upload.sendall(request[:-1])
            wait_until(lambda: first.service.open_requests == 1, "the upload has begun")
            first.stop()
            wait_until(lambda: len(first.uvicorn.server_state.connections) == 1, "its idle connections are closed", 10)
            assert [create_job() for _ in range(8)] == [200] * 8
            upload.sendall(request[-1:])
            assert read_response(upload).status == 200
        first.join()
        assert [create_job() for _ in range(8)] == [200] * 8
    assert queue.events().count("job.created") == 19


@pytest.fixture
def send_raw(queue: Queue, tmp_path: Path) -> Iterator[Callable[..., int]]:
    """A function that sends the head of a request through the proxy, and returns the response's status."""
    certificate = write_certificate(tmp_path)
    tls = ssl.create_default_context(cafile=certificate)

    def send(request: str, *headers: str) -> int:
        head = "\r\n".join([f"{request} HTTP/1.1", f"Host: localhost:{port}", *headers, "", ""])
        with tls.wrap_socket(socket.create_connection((HOST, port), 30), server_hostname="localhost") as connection:
            connection.sendall(head.encode())
            return int(connection.recv(100).split()[1])

    with (
        RunningServer(queue.engine.url, behind_proxy=True) as first,
        RunningServer(queue.engine.url, behind_proxy=True) as second,
        run_compose_proxy(tmp_path, certificate, first, second) as port,
    ):
        yield send


def test_anonymous_upload_is_rejected_before_its_body_arrives(send_raw: Callable[..., int]) -> None:
    assert send_raw("POST /v1/tools/job_create", "Content-Type: application/json", "Content-Length: 8000000") == 401


def test_abusive_requests_do_not_take_the_servers_out_of_service(send_raw: Callable[..., int]) -> None:
    headers = [f"X-{number}: {'y' * 20}" for number in range(500)]
    statuses = [send_raw("POST /livez", "Content-Length: 0", *headers) for _ in range(8)]
    assert 502 in statuses  # a server hung up, which nginx counts as its failure
    assert send_raw("GET /livez") == 200
