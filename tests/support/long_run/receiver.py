"""A webhook receiver for the pump, on the port in the program's argument."""

import itertools
import sys
from collections.abc import Callable
from typing import NamedTuple

from aiohttp import web

from tests.support.servers import HOST

RETRY_EVERY = 20


class Delivery(NamedTuple):
    """A request from the pump."""

    path: str
    body: str
    attempt: int


def serve(accept: Callable[[Delivery], bool]) -> None:
    """Serve until the process is killed. A delivery that is not accepted gets a status that the pump retries."""

    async def receive(request: web.Request) -> web.Response:
        delivery = Delivery(request.path, await request.text(), int(request.headers["Shampoo-Attempt"]))
        return web.Response(status=200 if accept(delivery) else 503)

    async def report_ready(_: web.Request) -> web.Response:
        return web.Response()

    app = web.Application()
    app.router.add_get("/readyz", report_ready)
    app.router.add_post("/{path:.*}", receive)
    web.run_app(app, host=HOST, port=int(sys.argv[1]), access_log=None)


if __name__ == "__main__":
    numbers = itertools.count(1)
    serve(lambda _: next(numbers) % RETRY_EVERY != 0)
