"""Send bytes that are almost a request to a running server, and read whatever comes back."""

from __future__ import annotations

import random
import re
import socket
from contextlib import suppress

SECONDS = 60.0
QUIET = 0.2  # seconds after which a server that says nothing is taken to wait for more
_STATUS = re.compile(rb"HTTP/1\.1 (\d{3}) ")
_LENGTH = re.compile(rb"(?i)(content-length: *)\d+")
PIECES = tuple(rb'\r\n|\0|\xff\xfe| |:|{|}|"|\ud800|%00|../|?|['.split(b"|"))
PIECES += (b"\r\n", b"\r\n\r\n", b"\0", b"\xff\xfe", b"9" * 25, b"Content-Length: 5\r\n", b"Host: x\r\n")
PIECES += (b"Transfer-Encoding: chunked\r\n", b"Expect: 100-continue\r\n", b"Upgrade: h2c\r\n")


def damaged(chance: random.Random, raw: bytes) -> bytes:
    """Damage a request in one to four places; mostly its length is told anew, or nothing behind it would be read."""
    for _ in range(chance.randint(1, 4)):
        at, upto = sorted((chance.randrange(len(raw) + 1), chance.randrange(len(raw) + 1)))
        ways = (
            raw[:at] + chance.choice(PIECES) + raw[at:],
            raw[:at] + chance.choice(PIECES) + raw[at + 4 :],
            raw[:at] + chance.randbytes(1) + raw[at + 1 :],
            raw[:at] + raw[min(upto, at + 8) :],
            raw[:at] + raw[at : min(upto, at + 40)] * 2 + raw[at:],
        )
        raw = chance.choice(ways)
    head, blank, body = raw.partition(b"\r\n\r\n")
    if chance.random() < 0.9:
        head = _LENGTH.sub(lambda found: found[1] + str(len(body)).encode(), head, count=1)
    return head + blank + body


def sent(port: int, raw: bytes) -> list[int]:
    """Send bytes on a connection of their own; give the statuses of all answers. The server must end it in time."""
    with socket.create_connection(("127.0.0.1", port), SECONDS) as connection:
        heard = b""
        with suppress(ConnectionError):
            connection.sendall(raw)
            connection.settimeout(QUIET)
            with suppress(TimeoutError):
                while part := connection.recv(65_536):
                    heard += part
            connection.settimeout(SECONDS)
            with suppress(OSError):  # it has closed already
                connection.shutdown(socket.SHUT_WR)
            while part := connection.recv(65_536):
                heard += part
    return [int(status) for status in _STATUS.findall(heard)]
