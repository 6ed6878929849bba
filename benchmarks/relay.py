"""A TCP relay that delays each reply, like a network: ``python -m benchmarks.relay PORT TARGET SECONDS``."""

from __future__ import annotations

import asyncio
import selectors
import sys
from contextlib import suppress

from benchmarks.harness import HOST

CHUNK_BYTES = 1 << 20


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay_seconds: float) -> None:
    """Pass data on, each chunk after the same delay. A chunk that is on its way does not hold up the next."""
    loop = asyncio.get_running_loop()
    with suppress(ConnectionError):
        while chunk := await reader.read(CHUNK_BYTES):
            loop.call_later(delay_seconds, writer.write, chunk)
    loop.call_later(delay_seconds, writer.close)


async def serve(port: int, target_port: int, delay_seconds: float) -> None:
    """Relay connections until the process is killed."""

    async def relay(client_reader: asyncio.StreamReader, client_writer: asyncio.StreamWriter) -> None:
        server_reader, server_writer = await asyncio.open_connection(HOST, target_port)
        await asyncio.gather(
            forward(client_reader, server_writer, 0.0), forward(server_reader, client_writer, delay_seconds)
        )

    server = await asyncio.start_server(relay, HOST, port)
    await server.serve_forever()


if __name__ == "__main__":
    # The default selector, epoll, rounds every timeout up to a whole millisecond.
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selectors.SelectSelector())) as runner:
        runner.run(serve(int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3])))
