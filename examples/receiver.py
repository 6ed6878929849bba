"""A webhook receiver that verifies signatures and rejects stale fencing tokens.

    SECRET=whsec_… python -m examples.receiver 8080

A job may be delivered more than once. Use `Webhook-Id` to detect duplicates.
"""

import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Lock

from standardwebhooks import Webhook, WebhookVerificationError

MAX_BODY_BYTES = 2_000_000
highest_fence: dict[str, int] = {}  # by job ID; in production, store it with your data
lock = Lock()


class Receiver(BaseHTTPRequestHandler):
    timeout = 10  # seconds before an idle client is disconnected

    def do_POST(self) -> None:
        content_length = self.headers["Content-Length"] or ""
        if not content_length.isdecimal():
            return self.respond(411)
        if (length := int(content_length[:20])) > MAX_BODY_BYTES:
            return self.respond(413)
        body = self.rfile.read(length)
        try:
            Webhook(os.environ["SECRET"]).verify(body, dict(self.headers), json_parse=False)
            job_id, fence = self.headers["Webhook-Id"], int(self.headers["Shampoo-Fence"])
        except WebhookVerificationError, TypeError, ValueError:
            return self.respond(401)
        with lock:
            if fence < highest_fence.get(job_id, 0):
                return self.respond(409)
            highest_fence[job_id] = fence
            print(job_id, body.decode(), flush=True)  # do your work here, before responding
        return self.respond(204)

    def respond(self, status: int) -> None:
        self.send_response(status)
        self.end_headers()


if __name__ == "__main__":
    if len(sys.argv) != 2 or "SECRET" not in os.environ:
        sys.exit(__doc__)
    try:
        ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Receiver).serve_forever()
    except KeyboardInterrupt:
        sys.exit(130)
