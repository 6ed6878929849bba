"""SSRF protection and name resolution."""

import asyncio
import errno
import ipaddress
import socket
import threading
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.pump.deliver import ALLOW_ADVICE, DeliveryResult, Sender
from shampoo_queue.pump.dns import Address, ResolutionError, SystemResolver
from shampoo_queue.pump.network import blocked_reason, parse_networks
from tests.pump.helpers import LOOPBACK, in_event_loop, send, send_with
from tests.pump.sink import Sink

NON_PUBLIC = [
    "0.0.0.0",
    "0.1.2.3",
    "10.0.0.1",
    "100.64.0.1",
    "100.100.100.200",
    "100.127.255.255",
    "127.0.0.1",
    "127.255.255.254",
    "168.63.129.16",
    "169.254.169.254",
    "172.16.0.1",
    "172.31.255.255",
    "192.0.0.1",
    "192.0.0.192",
    "192.0.2.1",
    "192.88.99.1",
    "192.168.1.1",
    "198.18.0.1",
    "198.19.255.255",
    "198.51.100.1",
    "203.0.113.1",
    "224.0.0.1",
    "239.255.255.250",
    "240.0.0.1",
    "255.255.255.255",
    "::",
    "::1",
    "::127.0.0.1",  # IPv4-compatible
    "::8.8.8.8",
    "::ffff:127.0.0.1",
    "::ffff:7f00:1",
    "::ffff:169.254.169.254",
    "::ffff:0:127.0.0.1",  # IPv4-translated
    "64:ff9b::7f00:1",
    "64:ff9b::10.0.0.1",
    "64:ff9b:1::8.8.8.8",
    "64:ff9b:1:ffff::1",
    "100::1",
    "2001::1",  # Teredo
    "2001:0:4136:e378:8000:63bf:3fff:fdd2",
    "2001:2::1",
    "2001:10::1",
    "2001:20::1",
    "2001:db8::1",
    "2002:7f00:1::1",  # 6to4
    "2002:808:808::1",
    "3fff::1",
    "5f00::1",
    "fc00::1",
    "fd00:ec2::254",
    "fe80::1",
    "fe80::1%eth0",
    "2a00:1450:4001:830::200e%eth0",
    "fec0::1",
    "ff02::1",
    "ff0e::1",
]
PUBLIC = [
    "1.1.1.1",
    "8.8.8.8",
    "93.184.216.34",
    "100.63.255.255",
    "100.128.0.0",
    "172.15.255.255",
    "172.32.0.0",
    "2606:4700:4700::1111",
    "2a00:1450:4001:830::200e",
    "::ffff:8.8.8.8",
    "64:ff9b::8.8.8.8",
]
LOOPBACK_NOTATIONS = [
    "127.0.0.1",
    "127.1",
    "127.0.1",
    "127.0.0.1.",
    "0x7f.1",
    "0x7f000001",
    "0177.0.0.1",
    "0177.0.0.01",
    "2130706433",
    "017700000001",
    "localhost",
    "LOCALHOST",
    "localhost.",
    "[::1]",
    "[0:0:0:0:0:0:0:1]",
    "[::ffff:127.0.0.1]",
    "[::ffff:7f00:1]",
    "[::127.0.0.1]",
    "[64:ff9b::127.0.0.1]",
    "0",
    "0.0.0.0",
    "[::]",
]


@pytest.mark.parametrize("text", NON_PUBLIC)
def test_non_public_address_is_blocked(text: str) -> None:
    assert blocked_reason(ipaddress.ip_address(text))


@pytest.mark.parametrize("text", PUBLIC)
def test_public_address_is_allowed(text: str) -> None:
    assert blocked_reason(ipaddress.ip_address(text)) is None


@pytest.mark.costly
@given(st.ip_addresses())
def test_everything_python_considers_non_global_is_blocked(address: Address) -> None:
    wraps = isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None
    assert address.is_global or wraps or blocked_reason(address)


def test_allowed_network_permits_only_its_own_addresses() -> None:
    allowed = parse_networks(["10.1.0.0/16", " fd00::/8 "])
    inside = ["10.1.2.3", "::ffff:10.1.2.3", "64:ff9b::10.1.2.3", "fd12::1"]
    outside = ["10.2.0.1", "::ffff:10.2.0.1", "127.0.0.1", "fe80::1", "fd12::1%eth0"]
    assert [blocked_reason(ipaddress.ip_address(text), allowed) for text in inside] == [None] * 4
    assert all(blocked_reason(ipaddress.ip_address(text), allowed) for text in outside)


@pytest.mark.parametrize("text", ["", "10.0.0.1/8", "10.0.0.0/33", "example.com", "::/129"])
def test_invalid_cidr_is_rejected(text: str) -> None:
    with pytest.raises(ConfigurationError, match="not a network"):
        parse_networks([text])


@pytest.mark.parametrize("host", LOOPBACK_NOTATIONS)
def test_loopback_is_never_dialed_in_any_notation(host: str, sink: Sink) -> None:
    result = send(f"http://{host}:{sink.port}/", allowed=())
    send(sink.uri())  # connections are accepted in order, so any earlier one has now been counted
    assert sink.connections == 1
    # Some systems do not resolve every notation.
    assert result.text == "network: the name does not resolve" or result.text.startswith("blocked: ")
    assert host not in result.text


def test_blocked_address_fails_with_the_rule_but_not_the_address() -> None:
    result = send("http://localhost/", allowed=())
    assert result == DeliveryResult("failed", f"blocked: the address is not public (loopback); {ALLOW_ADVICE}")


def test_host_header_keeps_the_original_notation(sink: Sink) -> None:
    for host in ("127.0.0.1", "2130706433", "localhost", "[::ffff:127.0.0.1]"):
        assert send(f"http://{host}:{sink.port}/").text == "http:200"
    assert {request.headers["host"] for request in sink.requests} == {
        f"127.0.0.1:{sink.port}",
        f"2130706433:{sink.port}",
        f"localhost:{sink.port}",
        f"[::ffff:127.0.0.1]:{sink.port}",
    }


class FakeResolver:
    """Returns the next scripted list of addresses on each call."""

    def __init__(self, *replies: list[str]) -> None:
        self.replies = list(replies)
        self.calls = 0

    async def __call__(self, host: str, port: int) -> list[Address]:
        self.calls += 1
        return [ipaddress.ip_address(text) for text in self.replies.pop(0)]


def test_dns_rebinding_has_no_effect(sink: Sink) -> None:
    resolver = FakeResolver(["127.0.0.1"], ["10.0.0.1"])
    assert send(f"http://rebound.example:{sink.port}/", resolve=resolver).text == "http:200"
    assert resolver.calls == 1
    resolver = FakeResolver(["10.0.0.1"], ["127.0.0.1"])
    assert send(f"http://rebound.example:{sink.port}/", resolve=resolver).outcome == "failed"
    assert (resolver.calls, sink.connections) == (1, 1)


def test_only_permitted_addresses_of_a_host_are_dialed(sink: Sink) -> None:
    both = FakeResolver(["10.0.0.1", "169.254.169.254", "127.0.0.1"])
    assert send(f"http://two.example:{sink.port}/", resolve=both).text == "http:200"
    none = FakeResolver(["10.0.0.1", "169.254.169.254", "::1"])
    assert send("http://none.example/", resolve=none).text == (
        f"blocked: the address is not public (link-local, loopback, private); {ALLOW_ADVICE}"
    )


def test_forbidden_address_that_listens_gets_no_connection(sink: Sink) -> None:
    try:
        forbidden = socket.create_server(("127.0.0.2", sink.port))
    except OSError as error:
        if error.errno == errno.EADDRNOTAVAIL:
            pytest.skip("needs 127.0.0.2 as a second loopback address")
        raise
    with forbidden:
        forbidden.setblocking(False)
        both, allowed = FakeResolver(["127.0.0.2", "127.0.0.1"]), parse_networks(["127.0.0.1/32"])
        result = send(f"http://two.example:{sink.port}/", resolve=both, allowed=allowed)
        assert result.text == "http:200"
        with pytest.raises(BlockingIOError):
            forbidden.accept()


def test_next_address_is_tried_after_a_failure(sink: Sink) -> None:
    resolver = FakeResolver(["127.0.0.2", "127.0.0.1"])
    assert send(f"http://two.example:{sink.port}/", resolve=resolver).text == "http:200"


def test_unresolvable_name_is_retried() -> None:
    result = send("http://no-such-name.invalid/")
    assert (result.outcome, result.text, result.status) == ("retry", "network: the name does not resolve", None)


def test_dns_lookup_is_bounded_by_the_timeout() -> None:
    async def silent(host: str, port: int) -> list[Address]:
        await asyncio.sleep(60)
        return []

    result = send("http://example.com/", resolve=silent, timeout_seconds=0.05)
    assert (result.outcome, result.text) == ("retry", "timeout: no connection within 0.05 s")


@in_event_loop
async def test_slow_names_delay_only_themselves(sink: Sink, monkeypatch: pytest.MonkeyPatch) -> None:
    proceed, getaddrinfo = threading.Event(), socket.getaddrinfo

    def look_up(host: str, port: int, **options: Any) -> Any:
        if host.startswith("slow"):
            proceed.wait(60)
        return getaddrinfo("127.0.0.1", port, **options)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    async with Sender(allowed=LOOPBACK) as sender:
        slow = asyncio.gather(*(send_with(sender, f"http://slow-{n}.example:{sink.port}/") for n in range(40)))
        await asyncio.sleep(0)
        assert (await send_with(sender, f"http://fast.example:{sink.port}/")).status == 200
        assert len(sink.requests) == 1
        proceed.set()
        assert {result.status for result in await slow} == {200}


def test_concurrent_lookups_are_shared_and_survive_cancellation() -> None:
    async def main() -> None:
        resolve = SystemResolver()
        before = threading.active_count()
        waiting = [asyncio.create_task(resolve("localhost", 80)) for _ in range(50)]
        await asyncio.sleep(0)
        assert threading.active_count() <= before + 1
        waiting.pop().cancel()
        result = await asyncio.gather(*waiting)
        assert all(ipaddress.ip_address("127.0.0.1") in addresses for addresses in result)
        with pytest.raises(ResolutionError):
            await resolve("no-such-name.invalid", 80)

    asyncio.run(main())


@pytest.mark.parametrize("variable", ["http_proxy", "HTTP_PROXY", "ALL_PROXY", "https_proxy"])
def test_proxies_from_the_environment_are_ignored(variable: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with Sink() as proxy, Sink() as sink:
        monkeypatch.setenv(variable, proxy.uri())
        assert send(sink.uri("/direct")).text == "http:200"
        assert (proxy.connections, sink.connections) == (0, 1)
