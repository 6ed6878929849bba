"""A local webhook receiver. POST records a delivery; GET returns and resets the number of distinct ones."""

import asyncio
import ssl
import sys

from aiohttp import web

from benchmarks.harness import BACKLOG, HOST


def main(port: int, delay_seconds: float, pem_file: str | None = None) -> None:
    """Serve until killed, responding to each delivery after a delay. A certificate with its key turns on TLS."""
    received: set[str] = set()

    async def receive(request: web.Request) -> web.Response:
        await request.read()
        if delay_seconds:
            await asyncio.sleep(delay_seconds)
        received.add(request.headers["Webhook-Id"])
        return web.Response()

    async def report(_: web.Request) -> web.Response:
        count = len(received)
        received.clear()
        return web.json_response(count)

    tls = None
    if pem_file:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(pem_file)
    app = web.Application()
    app.add_routes([web.post("/", receive), web.get("/", report)])
    web.run_app(app, host=HOST, port=port, ssl_context=tls, backlog=BACKLOG, access_log=None)


if __name__ == "__main__":
    main(int(sys.argv[1]), float(sys.argv[2]), *sys.argv[3:])
