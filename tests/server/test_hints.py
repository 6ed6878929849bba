"""Hints are arguments that travel where an older server ignores them."""

import json

import httpx2
import pytest

from shampoo_queue import App, Shampoo
from tests.support.http_server import RunningServer


def test_attempts_of_a_function_apply_over_http(
    server: RunningServer, conductor: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    arguments: set[str] = set()
    send = httpx2.HTTPTransport.handle_request

    def record(transport: httpx2.HTTPTransport, request: httpx2.Request) -> httpx2.Response:
        arguments.add(json.dumps(json.loads(request.read() or "{}").get("arguments")))
        return send(transport, request)

    monkeypatch.setattr(httpx2.HTTPTransport, "handle_request", record)
    app = App()
    app.job(kind="k", max_attempts=7)(lambda: None)
    with Shampoo.connect(server.url, token=conductor, project="p") as queue:
        client = queue.client()
        jobs = [create(kind="k", project="p", payload="{}") for create in (client.enqueue, client.job_create)]
        app.worker.run(queue, burst=True, projects=["p"])
        assert [client.job(job.job_id).max_attempts for job in jobs] == [7, 5]
    assert not [each for each in arguments if "max_attempts" in each or "is_extension" in each]
