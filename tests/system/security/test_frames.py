"""Broken requests at every route of a running server: refused, written nowhere, and no defect in its log."""

from __future__ import annotations

import json
import random
import socket
from collections import Counter

import pytest

from tests.contract.helpers import PROJECT, unchanged
from tests.support.queue import Queue
from tests.system.parity.doors import HANDSHAKE, MODERN, NOTHING, message
from tests.system.parity.serving import Serve
from tests.system.security.frames import damaged, sent

pytestmark = pytest.mark.parametrize("engine", ["embedded"], indirect=True)

CALLS = {"job_create": {"kind": "k", "project": PROJECT, "payload": "é"}, "job_claim": {}, "lane_list": {"limit": 3}}
PAGES = ("/v1/tools", "/tools?q=job", "/ui/jobs?status=queued&cursor=3", "/metrics", "/readyz", "/ui/static/live.js")


def requests(port: int, token: str) -> list[bytes]:
    """Give sound requests of every sort."""
    old, new = f"MCP-Protocol-Version: {HANDSHAKE}\r\n", f"MCP-Protocol-Version: {MODERN}\r\n"
    create = message(1, MODERN, "job_create", json.dumps(CALLS["job_create"]), NOTHING)
    posts = [
        (f"/v1/tools/{tool}", json.dumps(given).encode(), f"Idempotency-Key: {tool}\r\n")
        for tool, given in CALLS.items()
    ]
    posts += [
        ("/mcp", message(1, HANDSHAKE, "job_claim", "{}", NOTHING), old),
        ("/mcp", create, f"{new}Mcp-Method: tools/call\r\nMcp-Name: job_create\r\n"),
        ("/mcp", b'{"jsonrpc":"2.0","id":1,"method":"tools/list"}', old),
        ("/ui/sign-in", f"token={token}".encode(), "Sec-Fetch-Site: same-origin\r\n"),
    ]
    ours = f"Host: 127.0.0.1:{port}\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n"
    ours += "Accept: application/json, text/event-stream\r\nContent-Type: application/json\r\n"
    found = [
        f"POST {path} HTTP/1.1\r\n{ours}{more}Content-Length: {len(body)}\r\n\r\n".encode() + body
        for path, body, more in posts
    ]
    return found + [f"GET {path} HTTP/1.1\r\n{ours}Cookie: a=b\r\n\r\n".encode() for path in PAGES]


def fuzz(queue: Queue, serving: Serve, seed: int, count: int) -> None:
    queue.principal("c", PROJECT, "", conductor=True)
    sound = requests(serving.port, queue.shampoo.registry.issue_token("c").token)
    chance, heard = random.Random(seed), Counter[int]()
    for request in sound:
        assert sent(serving.port, request)[0] in (200, 303, 403), request
    for _ in range(count):
        before, broken = queue.contents(), damaged(chance, chance.choice(sound))
        statuses = sent(serving.port, broken)
        assert not [status for status in statuses if status >= 500], broken
        if not {200, 303} & set(statuses):
            assert unchanged(queue, before), broken
        heard.update(statuses)
    assert heard[400] and heard[200] and len(heard) > 4, heard
    assert "internal error" not in serving.err and "Traceback" not in serving.err, serving.err


def test_a_sample_of_broken_requests_is_refused_in_order(queue: Queue, serving: Serve) -> None:
    fuzz(queue, serving, 7, 250)


def test_a_caller_who_hangs_up_amid_a_body_is_no_defect(queue: Queue, serving: Serve) -> None:
    queue.principal("c", PROJECT, "", conductor=True)
    posts = [sound for sound in requests(serving.port, "shp_x") if sound.startswith(b"POST")]
    for sound in posts:
        with socket.create_connection(("127.0.0.1", serving.port)) as connection:
            connection.sendall(sound[:-1])
        assert sent(serving.port, sound), "the server goes on"
    assert "internal error" not in serving.err and "Traceback" not in serving.err, serving.err


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("seed", range(4))
def test_many_broken_requests_are_refused_in_order(queue: Queue, serving: Serve, seed: int) -> None:
    fuzz(queue, serving, seed, 5_000)
