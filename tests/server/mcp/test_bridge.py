"""The client behind ``shampoo mcp --remote``: retries, error mapping and URL checks."""

from __future__ import annotations

import asyncio
import ssl
from pathlib import Path
from typing import Any

import httpx2
import pytest

from shampoo_queue.contract import errors
from shampoo_queue.server.mcp.bridge import RemoteService
from tests.server.helpers import (
    revoke,
    write_certificate,
)
from tests.support.http_server import RunningServer
from tests.support.queue import Queue

pytestmark = pytest.mark.anyio


def build_error(status: int, code: str, retry_after: int = 0) -> httpx2.Response:
    body = {"error": {"code": code, "message": f"remote {code}"}}
    return httpx2.Response(status, json=body, headers={"Retry-After": str(retry_after)})


class FaultyProxy:
    """Records requests and applies the next entry of ``faults`` to each: a canned response or a lost message."""

    def __init__(self) -> None:
        self.faults: list[httpx2.Response | str] = []
        self.requests: list[httpx2.Request] = []


@pytest.fixture
def proxy(monkeypatch: pytest.MonkeyPatch) -> FaultyProxy:
    proxy, send = FaultyProxy(), httpx2.AsyncClient.send

    async def intercept(client: httpx2.AsyncClient, request: httpx2.Request, **options: Any) -> httpx2.Response:
        proxy.requests.append(request)
        if not proxy.faults:
            return await send(client, request, **options)
        fault = proxy.faults.pop(0)
        if isinstance(fault, httpx2.Response):
            return fault
        if fault == "lose response":
            await send(client, request, **options)
        raise httpx2.ReadError(fault)

    monkeypatch.setattr(httpx2.AsyncClient, "send", intercept)
    return proxy


@pytest.mark.parametrize("request_id", [None, "mine"])
async def test_retries_reuse_the_request_id(
    server: RunningServer, queue: Queue, conductor: str, proxy: FaultyProxy, request_id: str | None
) -> None:
    async with RemoteService(server.url, conductor) as remote:
        proxy.requests.clear()
        proxy.faults = ["lose request", "lose response", httpx2.Response(502, text="Bad gateway")]
        result = await remote.call("job_create", {"kind": "k"}, request_id=request_id)
    keys = [request.headers["idempotency-key"] for request in proxy.requests]
    assert keys == [request_id or result.meta.request_id] * 4
    assert result.meta.replayed
    assert queue.events().count("job.created") == 1


@pytest.mark.parametrize(
    ("fault", "code", "outcome_unknown"),
    [
        ("lose response", "unavailable", True),
        (build_error(503, "unavailable"), "unavailable", True),
        (build_error(429, "rate_limited"), "rate_limited", False),
    ],
)
async def test_last_failure_reports_whether_the_outcome_is_unknown(
    server: RunningServer, worker: str, proxy: FaultyProxy, fault: Any, code: str, outcome_unknown: bool
) -> None:
    async with RemoteService(server.url, worker, retry_seconds=0) as remote:
        proxy.faults = [fault]
        with pytest.raises(errors.CallError) as caught:
            await remote.call("job_claim", {})
    assert (caught.value.code, caught.value.outcome_unknown) == (code, outcome_unknown)


async def test_final_responses_are_not_retried(server: RunningServer, worker: str, proxy: FaultyProxy) -> None:
    async with RemoteService(server.url, worker) as remote:
        for response, message in (
            (build_error(429, "quota_exceeded"), "remote quota_exceeded"),
            (build_error(503, "unavailable", retry_after=600), "remote unavailable"),  # beyond the retry deadline
            (build_error(418, "teapot"), "status 418"),
            (httpx2.Response(302, headers={"Location": "https://elsewhere.example/"}), "status 302"),
            (httpx2.Response(200, text="<html>"), "status 200"),
            (httpx2.Response(200, text="[]"), "status 200"),
        ):
            proxy.faults = [response]
            with pytest.raises(errors.ToolError, match=message):
                await remote.call("job_claim", {})


async def test_calls_that_http_cannot_express_are_rejected_after_authentication(
    server: RunningServer, queue: Queue, worker: str
) -> None:
    invalid: list[dict[str, Any]] = [{"request_id": 7}, {"request_id": "two words"}, {"fence": True}, {"fence": 10**30}]
    invalid += [{"holder": "a\r\nb: c"}, {"holder": "\ud800"}, {"arguments": []}, {"arguments": {"kind": "\ud800"}}]
    async with RemoteService(server.url, worker) as remote:
        with pytest.raises(errors.UnknownTool):
            await remote.call("../job_claim", {})
        for expected in (errors.InvalidArgument, errors.Unauthenticated):
            for options in invalid:
                with pytest.raises(expected):
                    await remote.call("job_claim", **{"arguments": {}, **options})
            revoke(queue, worker)


async def test_tool_list_comes_from_the_remote_server(server: RunningServer, queue: Queue) -> None:
    with RunningServer(queue.engine.url, extensions=True) as extended:
        for url, count in ((server.url, 9), (extended.url, 15)):
            async with RemoteService(url, "token") as remote:
                assert len(remote.tools) == count


async def test_wrong_url_fails_at_startup(server: RunningServer) -> None:
    with pytest.raises(errors.ConfigurationError, match="does not point to a shampoo server"):
        await RemoteService(f"{server.url}/elsewhere", "token").__aenter__()
    with pytest.raises(errors.Unavailable) as caught:
        await RemoteService("http://127.0.0.1:1", "token", retry_seconds=0).__aenter__()
    assert not caught.value.outcome_unknown


async def test_untrusted_certificate_is_not_retried(tmp_path: Path, proxy: FaultyProxy) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(write_certificate(tmp_path))
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context) as server:
        with pytest.raises(errors.Unavailable, match="certificate"):
            await RemoteService(f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}", "token").__aenter__()
    assert len(proxy.requests) == 1


def test_url_must_be_valid_and_protect_the_token() -> None:
    malformed = ["ftp://127.0.0.1", "queue.example", "https://", "https://[::1", "https://queue.example:99999"]
    unsafe = ["http://queue.example", "http://10.0.0.1", "https://u:secret@host", "https://host/?token=secret"]
    for url in malformed + unsafe:
        with pytest.raises(errors.ConfigurationError) as caught:
            RemoteService(url, "token")
        assert "secret" not in str(caught.value)
    for url in ("https://queue.example", "http://[::1]:1/base/", "http://localhost"):
        RemoteService(url, "token")
    RemoteService("http://queue.example", "token", allow_http=True)
