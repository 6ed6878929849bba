"""A TCP relay that delays each reply, like a network: ``python -m benchmarks.relay PORT TARGET SECONDS``."""

import asyncio
import selectors
import sys
from contextlib import suppress

from benchmarks.harness import BACKLOG, HOST

CHUNK_BYTES = 1 << 20
SHORT_DELAY_SECONDS = 0.01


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
        await asyncio.sleep(delay_seconds)  # stands for the round trip of the TCP handshake
        server_reader, server_writer = await asyncio.open_connection(HOST, target_port)
        await asyncio.gather(
            forward(client_reader, server_writer, 0.0), forward(server_reader, client_writer, delay_seconds)
        )

    server = await asyncio.start_server(relay, HOST, port, backlog=BACKLOG)
    await server.serve_forever()


def main(port: int, target_port: int, delay_seconds: float) -> None:
    """Run the relay on an event loop that suits the delay."""
    # The default selector, epoll, rounds every timeout up to a whole millisecond. But select takes only 1,024 sockets.
    selector = selectors.SelectSelector() if delay_seconds < SHORT_DELAY_SECONDS else selectors.DefaultSelector()
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selector)) as runner:
        runner.run(serve(port, target_port, delay_seconds))


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]))
