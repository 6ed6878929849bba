"""The webhook receiver, on the port in its argument. Some deliveries succeed only at their second attempt."""

from __future__ import annotations

import sys

from aiohttp import web

from tests.endurance import ledger

RETRY_EVERY = 101


async def _receive_delivery(request: web.Request) -> web.Response:
    number = int(await request.text())
    if number % RETRY_EVERY == 0 and request.headers["Shampoo-Attempt"] == "1":
        return web.Response(status=500)
    ledger.record_numbers("delivery.ran", [number])
    return web.Response()


async def _receive_probe(request: web.Request) -> web.Response:
    ledger.record_start("probe", int(await request.text()), int(request.headers["Shampoo-Attempt"]))
    return web.Response()


async def _report_ready(_: web.Request) -> web.Response:
    return web.Response()


if __name__ == "__main__":
    app = web.Application()
    app.router.add_post("/delivery", _receive_delivery)
    app.router.add_post("/probe", _receive_probe)
    app.router.add_get("/readyz", _report_ready)
    web.run_app(app, host="127.0.0.1", port=int(sys.argv[1]), access_log=None)
