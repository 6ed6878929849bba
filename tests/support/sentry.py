"""A stand-in for Sentry on this machine."""

import gzip
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any


class Sentry(HTTPServer):
    """Collects the error events that an SDK sends."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), EnvelopeHandler)
        self.dsn = f"http://key@127.0.0.1:{self.server_port}/1"
        self.events: list[dict[str, Any]] = []


class EnvelopeHandler(BaseHTTPRequestHandler):
    server: Sentry

    def do_POST(self) -> None:
        body = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
        _, item_header, item, *_ = body.splitlines()
        if json.loads(item_header)["type"] == "event":
            self.server.events.append(json.loads(item))
        self.send_response(200)
        self.end_headers()


@contextmanager
def run_sentry() -> Iterator[Sentry]:
    with Sentry() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()
