"""Several deliveries over keep-alive connections."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from shampoo_queue.pump import Sender
from tests.pump.helpers import LOOPBACK, LoopClock, in_event_loop, resolve_to_loopback, send_with
from tests.pump.sink import Behavior, Request, Sink, after, endless, status


@pytest.fixture
def sink() -> Iterator[Sink]:
    with Sink(keep_alive=True) as sink:
        yield sink


@pytest.fixture
def sender() -> Sender:
    return Sender(allowed=LOOPBACK, resolve=resolve_to_loopback)


async def disconnect(_: Request, writer: asyncio.StreamWriter) -> None:
    writer.close()


@in_event_loop
async def test_deliveries_share_a_connection_but_no_credentials(
    sink: Sink, sender: Sender, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "netrc").write_text("default login me password secret")
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    sink.on("/", status(200, ["Set-Cookie: session=1"], bytes(100_000)))
    async with sender:
        for _ in range(5):
            await send_with(sender, f"http://shop.example:{sink.port}/")
    assert (len(sink.requests), sink.connections) == (5, 1)
    assert not {"cookie", "authorization"} & sink.requests[-1].headers.keys()


@in_event_loop
async def test_result_describes_the_response(sink: Sink, sender: Sender) -> None:
    async with sender:
        result = await send_with(sender, sink.on("/", after(0.02, status(503, ["retry-after: 7"], b"ab" * 5000))))
    assert (result.status, result.body, result.retry_after_seconds) == (503, "ab" * 512, 7)
    assert result.duration_ms >= 20


@pytest.mark.parametrize("close", [disconnect, status(408, ["Connection: close"])])
@in_event_loop
async def test_connection_closed_as_it_is_reused_costs_no_attempt(sink: Sink, sender: Sender, close: Behavior) -> None:
    uri = sink.on("/", 200, close, 200)
    async with sender:
        assert [(await send_with(sender, uri)).status for _ in range(2)] == [200, 200]


@pytest.mark.parametrize("method", ["POST", "PUT"])
@pytest.mark.parametrize("idle, requests", [(0, 1), (4, 2)])
@in_event_loop
async def test_request_is_repeated_only_once_and_only_after_reuse(
    sink: Sink, sender: Sender, method: str, idle: int, requests: int
) -> None:
    async with sender:
        await asyncio.gather(*(send_with(sender, sink.uri()) for _ in range(idle)))
        assert (await send_with(sender, sink.on("/crash", disconnect), method=method)).outcome == "retry"
    assert len(sink.requests) == idle + requests


@in_event_loop
async def test_unrequested_response_closes_the_connection(sink: Sink, sender: Sender) -> None:
    flood = endless(b"", b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", 0.02)
    async with sender, asyncio.timeout(10):
        await send_with(sender, sink.on("/flood", flood))
        while sink.open_connections:
            await asyncio.sleep(0.01)
        assert (await send_with(sender, sink.on("/", 500))).status == 500


@in_event_loop
async def test_oldest_idle_connection_is_closed(sink: Sink, sender: Sender, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.pump.pool_limits.MAX_IDLE_CONNECTIONS", 2)
    opened = []
    async with sender:
        for host in "abacab":
            await send_with(sender, f"http://{host}.example:{sink.port}/")
            opened.append(sink.connections)
    assert opened == [1, 2, 2, 3, 3, 4]


@in_event_loop
async def test_busy_connection_is_replaced_after_two_minutes(
    sink: Sink, sender: Sender, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = LoopClock(monkeypatch)
    opened = []
    async with sender:
        for seconds in (0, 119, 0, 2, 0, 0):
            await clock.advance(seconds)
            assert (await send_with(sender, f"http://shop.example:{sink.port}/")).status == 200
            opened.append(sink.connections)
    assert opened == [1, 1, 1, 1, 2, 2]
