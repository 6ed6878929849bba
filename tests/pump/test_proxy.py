"""Deliveries through an egress proxy."""

import base64

import pytest

from shampoo_queue.pump.deliver import DeliveryResult
from tests.pump.helpers import Producer, send
from tests.pump.sink import Sink, closed_port, status
from tests.support.cli import Cli
from tests.support.queue import Queue

TOKEN = base64.b64encode(b"me:MARKER@12").decode()


def with_credentials(uri: str) -> str:
    return uri.replace("//", "//me:MARKER%4012@")


def test_command_uses_a_private_proxy_for_a_name_unknown_here(queue: Queue, sink: Sink, producer: Producer) -> None:
    job_id = producer.create("http://shop.invalid/hook")
    result = Cli(queue).run("pump", "--as", "w", "--burst", "--proxy", with_credentials(sink.uri()))
    assert producer.client.job(job_id).state == "completed"
    (request,) = sink.requests
    assert (request.target, request.headers["proxy-authorization"]) == ("http://shop.invalid/hook", f"Basic {TOKEN}")
    assert "MARKER" not in result.err


@pytest.mark.parametrize("host", ["localhost", "169.254.169.254", "0x7f.1", "2130706433", "[::ffff:10.0.0.1]"])
def test_private_destination_never_reaches_the_proxy(host: str, sink: Sink) -> None:
    assert send(f"http://{host}/", proxy=sink.uri(), allowed=()).text.startswith("blocked: ")
    assert not sink.requests


@pytest.mark.parametrize("uri, target", [("http://8.8.8.8/", "http://8.8.8.8/"), ("https://8.8.8.8/", "8.8.8.8:443")])
def test_rejected_credentials_are_retried(uri: str, target: str, sink: Sink) -> None:
    sink.on(target, 407)
    assert send(uri, proxy=with_credentials(sink.uri())) == DeliveryResult("retry", "proxy: rejected with status 407")


def test_unreachable_proxy_is_not_bypassed(sink: Sink) -> None:
    with closed_port() as proxy:
        assert send(sink.uri(), proxy=with_credentials(proxy)) == DeliveryResult("retry", "proxy: connection failed")
    assert send(sink.uri(), proxy="http://proxy.invalid").text == "proxy: its name does not resolve"
    assert not sink.connections


def test_credentials_are_removed_from_error_pages(sink: Sink) -> None:
    sink.on("http://8.8.8.8/", status(502, body=f"Basic {TOKEN} is MARKER@12".encode()))
    assert send("http://8.8.8.8/", proxy=with_credentials(sink.uri())).body == "Basic *** is ***"
