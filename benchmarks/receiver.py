"""A local webhook receiver. POST records a delivery; GET returns and resets the number of distinct ones."""

from __future__ import annotations

import asyncio
import sys

from aiohttp import web

from benchmarks.harness import HOST


def main(port: int, delay_seconds: float) -> None:
    """Serve until killed, responding to each delivery after a delay."""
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

    app = web.Application()
    app.add_routes([web.post("/", receive), web.get("/", report)])
    web.run_app(app, host=HOST, port=port, access_log=None)


if __name__ == "__main__":
    main(int(sys.argv[1]), float(sys.argv[2]))
