"""The parsers of untrusted input, as fuzzing targets."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from itertools import chain
from pathlib import Path

from shampoo_queue.admin.export import parse_cursor
from shampoo_queue.contract import TOOLS, strict_json, tokens, validate_arguments
from shampoo_queue.contract.errors import BadRequest, ConfigurationError, InvalidArgument
from shampoo_queue.operations.queries.history import read_event
from shampoo_queue.pump import payload
from shampoo_queue.pump.network import parse_networks
from shampoo_queue.server.jwt import JwtVerifier
from shampoo_queue.server.mcp import tools
from shampoo_queue.transport.topology import resolve_route


@dataclass(frozen=True)
class Parser:
    """A parser, the errors it may raise, and an input to start mutating from."""

    parse: Callable[[bytes], object]
    errors: tuple[type[Exception], ...]
    seed: bytes

    def accepts(self, raw: bytes) -> bool:
        """Return whether the input parses. Unexpected errors propagate."""
        try:
            return self.parse(raw) not in (None, False)
        except self.errors:
            return False


def _decode(raw: bytes) -> str:
    return raw.decode("utf-8", "surrogateescape")


def _parse_arguments(raw: bytes) -> object:
    """Validate arguments for the tool selected by the first byte."""
    return validate_arguments(
        TOOLS[raw[0] % len(TOOLS)] if raw else TOOLS[0], strict_json.parse_object(raw[1:])
    ).provided()


def _parse_event(raw: bytes) -> object:
    """Parse a stored event, with one line of the input per field."""
    names = ("event", "entity_id", "project", "actor", "at", "attempts", "fence", "digest", "link")
    fields = chain.from_iterable(zip(map(str.encode, names), raw.split(b"\n"), strict=False))
    return read_event((b"7-0", list(fields)))


_verifier = JwtVerifier("https://unrelated.example", "here", Path("none"))

PARSERS = {
    "json-body": Parser(
        strict_json.parse_object, (BadRequest,), b'{"kind":"k","payload":"\\u00e9\\ud800","n":[1.5e3,null]}'
    ),
    "mcp-message": Parser(
        tools.parse_message,
        (tools.MalformedMessage,),
        b'{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{"name":"job_claim","arguments":{},'
        b'"_meta":{"shampoo/fence":1}}}',
    ),
    "arguments": Parser(_parse_arguments, (BadRequest, InvalidArgument), b'\2{"kind":"k","project":"p"}'),
    "delivery": Parser(
        lambda raw: payload.parse(_decode(raw)),
        (payload.BadPayload,),
        b'{"uri":"https://a.example:8443/b?c=d","method":"PUT","headers":{"X-Y":"z"},"body":"e"}',
    ),
    "token": Parser(tokens.read, (), tokens.mint().encode()),
    "jwt": Parser(
        lambda raw: asyncio.run(_verifier.verify(_decode(raw))),
        (),
        b"eyJhbGciOiJSUzI1NiIsImtpZCI6ImEifQ.eyJpc3MiOiJodHRwczovL2lzc3VlciJ9.c2lnbmF0dXJl",
    ),
    "cursor": Parser(lambda raw: parse_cursor(_decode(raw)), (InvalidArgument,), b"history:12"),
    "url": Parser(
        lambda raw: resolve_route(_decode(raw), "default"),
        (ConfigurationError,),
        b"redis+sentinel://u:p@a:1,[::1]:2/main/0?password=x",
    ),
    "networks": Parser(
        lambda raw: parse_networks(_decode(raw).split()), (ConfigurationError,), b"10.0.0.0/8 fe80::/10"
    ),
    "event": Parser(_parse_event, (), b"job.created\na\np\nc\n1800000000000\n1\n2\nd\n"),
}
