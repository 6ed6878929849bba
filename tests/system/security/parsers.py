"""What reads bytes that anybody may send: each reads them, or refuses in its own words, and nothing else happens."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from itertools import chain
from pathlib import Path

from shampoo_queue.admin.export import parse_cursor
from shampoo_queue.contract import TOOLS, tokens, validate_arguments
from shampoo_queue.contract.errors import BadRequest, ConfigurationError, InvalidArgument
from shampoo_queue.operations.history import read_event
from shampoo_queue.pump import payload
from shampoo_queue.pump.network import parse_networks
from shampoo_queue.server import strict_json
from shampoo_queue.server.jwt import JwtVerifier
from shampoo_queue.server.mcp import jsonrpc
from shampoo_queue.transport.topology import resolve_route


@dataclass(frozen=True)
class Parser:
    """One of them, how it refuses, and something that it reads."""

    read: Callable[[bytes], object]
    refuses: tuple[type[Exception], ...]
    seed: bytes

    def survive(self, raw: bytes) -> bool:
        """Let it read; tell whether it did. An error that is no refusal comes through."""
        try:
            return self.read(raw) not in (None, False)
        except self.refuses:
            return False


def _text(raw: bytes) -> str:
    return raw.decode("utf-8", "surrogateescape")


def _arguments(raw: bytes) -> object:
    """Check the arguments of the tool that the first byte chooses."""
    return validate_arguments(
        TOOLS[raw[0] % len(TOOLS)] if raw else TOOLS[0], strict_json.parse_object(raw[1:])
    ).provided()


def _entry(raw: bytes) -> object:
    """Read an event whose values were edited to anything, a line each."""
    names = ("event", "entity_id", "project", "actor", "at", "attempts", "fence", "digest", "link")
    fields = chain.from_iterable(zip(map(str.encode, names), raw.split(b"\n"), strict=False))
    return read_event((b"7-0", list(fields)))


_verifier = JwtVerifier("https://unrelated.example", "here", Path("none"))

PARSERS = {
    "a body": Parser(
        strict_json.parse_object, (BadRequest,), b'{"kind":"k","payload":"\\u00e9\\ud800","n":[1.5e3,null]}'
    ),
    "a message": Parser(
        jsonrpc.parse_message,
        (jsonrpc.MalformedMessage,),
        b'{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{"name":"job_claim","arguments":{},'
        b'"_meta":{"shampoo/fence":1}}}',
    ),
    "arguments": Parser(_arguments, (BadRequest, InvalidArgument), b'\2{"kind":"k","project":"p"}'),
    "a delivery": Parser(
        lambda raw: payload.parse(_text(raw)),
        (payload.BadPayload,),
        b'{"uri":"https://a.example:8443/b?c=d","method":"PUT","headers":{"X-Y":"z"},"body":"e"}',
    ),
    "a token": Parser(tokens.read, (), tokens.mint().encode()),
    "the head of a JSON Web Token": Parser(
        lambda raw: asyncio.run(_verifier.verify(_text(raw))),
        (),
        b"eyJhbGciOiJSUzI1NiIsImtpZCI6ImEifQ.eyJpc3MiOiJodHRwczovL2lzc3VlciJ9.c2lnbmF0dXJl",
    ),
    "a cursor": Parser(lambda raw: parse_cursor(_text(raw)), (InvalidArgument,), b"history:12"),
    "a URL": Parser(
        lambda raw: resolve_route(_text(raw), "default"),
        (ConfigurationError,),
        b"redis+sentinel://u:p@a:1,[::1]:2/main/0?password=x",
    ),
    "networks": Parser(lambda raw: parse_networks(_text(raw).split()), (ConfigurationError,), b"10.0.0.0/8 fe80::/10"),
    "an event": Parser(_entry, (), b"job.created\na\np\nc\n1800000000000\n1\n2\nd\n"),
}
