"""MCP over standard input and output, for a single principal."""

import asyncio
import os
import signal
from collections.abc import Sequence
from functools import partial
from typing import Any, BinaryIO

import anyio
import anyio.to_thread
import orjson
from anyio.streams.memory import MemoryObjectReceiveStream, MemoryObjectSendStream
from mcp.shared.message import ServerMessageMetadata, SessionMessage
from mcp_types import PARSE_ERROR, JSONRPCNotification, JSONRPCRequest

from shampoo_queue.client import AsyncShampoo
from shampoo_queue.client.connection import MAX_RETRY_SECONDS
from shampoo_queue.client.environment import DEFAULT_NAME
from shampoo_queue.contract import ALL_TOOLS, TOOLS, Tool, limit
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.operations import tools
from shampoo_queue.operations.calls.caller import default_holder
from shampoo_queue.server.auth import Identity
from shampoo_queue.server.mcp.tools import CallTool, MalformedMessage, create_server, parse_message
from shampoo_queue.server.service import ToolService
from shampoo_queue.transport.secret_files import reread

DRAIN_SECONDS = 10.0  # how long to wait for running calls after stdin is closed
# A line that is too large is skipped. At this many times the limit it may never end, so the server stops instead.
_ENDLESS_FACTOR = 8


async def serve_local(service: ToolService, *, token: str | None, client_id: str) -> None:
    """Serve directly from Redis as the token's principal or, without one, as ``client_id`` in the service's profile.

    Raises:
        Unauthenticated: The token or principal is invalid.
        Unavailable: Redis is unreachable.
        EngineError: Redis is misconfigured.
    """
    environment = service.config.environment
    async with service:
        if token is None:  # trust `client_id` without proof, because this user has direct access to Redis anyway
            context = service.auth.create_context(Identity(client_id, environment.profile, ("tools",)), None)
        else:
            context = await service.auth.identify(token)
        await context.verify()

        async def call_tool(*arguments: Any, **options: Any) -> Any:
            nonlocal context, token
            latest = reread(token) if token else token
            if latest and latest != token:
                context = await service.auth.identify(latest)
                token = latest
            return await service.call(context, *arguments, interface="mcp", **options)

        await _serve(service.config.extensions, call_tool, environment.holder)


async def serve_remote(url: str, token: str, *, extensions: bool, holder: str | None = None) -> None:
    """Forward calls to a remote ``shampoo serve``. Errors are as for `serve_local`."""
    # As in `serve_local`, the token determines the profile, whatever SHAMPOO_PROFILE says.
    async with AsyncShampoo.connect(url, token=token, profile=DEFAULT_NAME, retry_seconds=MAX_RETRY_SECONDS) as queue:
        client = queue.client()

        # `Client.call` would add the fences of earlier claims. A bridge must answer as the server itself does.
        async def forward(*arguments: Any, **options: Any) -> Any:
            return await client.execute(tools.call_tool(client.caller, *arguments, **options))

        await _serve(extensions, forward, holder)


async def _serve(extensions: bool, call_tool: CallTool, holder: str | None) -> None:
    if holder is None:
        holder = default_holder()
    call_tool = partial(call_tool, holder=holder)
    # Exit immediately: a thread blocked on stdin cannot be interrupted, and all state is in Redis.
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, os._exit, 128 + number)
    reader = os.fdopen(os.dup(0), "rb")
    writer = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # stray prints go to stderr, so that they cannot corrupt the protocol
    await StdioTransport(call_tool, reader, writer).serve(ALL_TOOLS if extensions else TOOLS)


class StdioTransport:
    """Newline-delimited JSON-RPC over two binary streams.

    The SDK's own transport rejects lone surrogates and cancels running calls at end of input, so a client that pipes
    its requests in would get no responses.
    """

    def __init__(self, call_tool: CallTool, reader: BinaryIO, writer: BinaryIO) -> None:
        self._call_tool = call_tool
        self._reader = reader
        self._writer = writer
        self._pending = 0
        self._error: ConfigurationError | None = None

    async def serve(self, tools: Sequence[Tool]) -> None:
        """Handle requests until end of input. Raises `ConfigurationError` if the input is not made of lines."""
        server = create_server(tools)
        to_server, incoming = anyio.create_memory_object_stream[SessionMessage | Exception](0)
        outgoing, from_server = anyio.create_memory_object_stream[SessionMessage](0)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._read_messages, to_server)
            tasks.start_soon(self._write_messages, from_server)
            await server.run(incoming, outgoing, server.create_initialization_options())
        if self._error:
            raise self._error

    async def _read_messages(self, to_server: MemoryObjectSendStream[SessionMessage | Exception]) -> None:
        async with to_server:
            while True:
                try:
                    line = await anyio.to_thread.run_sync(self._read_line, abandon_on_cancel=True)
                    if not line:
                        break
                    if line.strip():
                        await to_server.send(self._accept(line))
                except MalformedMessage as error:
                    await anyio.to_thread.run_sync(self._write_line, orjson.dumps(error.response))
            with anyio.move_on_after(DRAIN_SECONDS):
                while self._pending > 0:
                    await anyio.sleep(0.01)

    def _read_line(self) -> bytes:
        """Return the next line, or nothing at the end. Skip one that is too large, and raise `MalformedMessage`."""
        problem = f"a message is larger than the limit of {limit('request'):,} bytes"
        for skipped in range(_ENDLESS_FACTOR):
            piece = self._reader.readline(limit("request") + 1)
            if piece.endswith(b"\n") or len(piece) <= limit("request"):
                if skipped:
                    raise MalformedMessage(PARSE_ERROR, problem)
                return piece
        self._error = ConfigurationError(f"cannot read stdin: {problem}")
        return b""

    def _accept(self, line: bytes) -> SessionMessage:
        message = parse_message(line)
        self._pending += isinstance(message.envelope, JSONRPCRequest)
        call = self._call_tool, message
        # Also count a request as finished if it gets no response, which happens when the client cancels it.
        metadata = ServerMessageMetadata(request_context=call, on_request_unanswered=self._finish_request)
        return SessionMessage(message.envelope, metadata)

    async def _write_messages(self, from_server: MemoryObjectReceiveStream[SessionMessage]) -> None:
        async with from_server:
            async for item in from_server:
                body = item.message.model_dump_json(by_alias=True, exclude_unset=True)
                await anyio.to_thread.run_sync(self._write_line, body.encode())
                if not isinstance(item.message, JSONRPCRequest | JSONRPCNotification):
                    await self._finish_request()

    def _write_line(self, body: bytes) -> None:
        try:
            self._writer.write(body + b"\n")
            self._writer.flush()
        except BrokenPipeError:
            os._exit(0)  # the client has exited

    async def _finish_request(self) -> None:
        self._pending -= 1
