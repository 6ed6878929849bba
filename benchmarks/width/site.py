"""A Redis with a filled profile, a `shampoo serve` in front of it, and clients of both."""

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

import httpx2

from benchmarks.harness import HOST, TIMEOUT_SECONDS, Process, Server, find_free_port, is_listening, run_server
from benchmarks.width.profile import PRINCIPAL, Profile
from shampoo_queue import Shampoo


@dataclass
class Site:
    """Everything that a row is measured on, at one size."""

    server: Server
    profile: Profile
    serve_pid: int
    env: dict[str, str]  # of the command line
    remote: Shampoo  # the library, over HTTP
    api: httpx2.Client  # with a token for the tools
    scraper: httpx2.Client
    browser: httpx2.Client  # signed in to the dashboard
    restored_at: int = 0  # the server's count of changes when the profile was last as filled

    def restore(self) -> None:
        """Load the filled profile again, if the changes since then are many for its size."""
        if self._count_changes() - self.restored_at > self.profile.size // 2:
            self.server.client.execute_command("DEBUG", "RELOAD", "NOSAVE")  # type: ignore[no-untyped-call]
            self.restored_at = self._count_changes()

    @contextmanager
    def suspend_serve(self) -> Iterator[None]:
        """Keep the upkeep of `shampoo serve` out of a measurement that does not use it."""
        os.kill(self.serve_pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self.serve_pid, signal.SIGCONT)

    def _count_changes(self) -> int:
        info: Any = self.server.client.info("persistence")
        return int(info["rdb_changes_since_last_save"])


@contextmanager
def open_site(binary: str, size: int) -> Iterator[Site]:
    """Start the servers, and fill a profile with `size` jobs."""
    with ExitStack() as stack:
        server = stack.enter_context(run_server(binary, "--enable-debug-command", "local"))
        queue = stack.enter_context(Shampoo.connect(server.url, principal=PRINCIPAL))
        profile = Profile(queue, size, server.directory)
        env = {name: value for name, value in os.environ.items() if not name.startswith("SHAMPOO_")}
        env |= {"SHAMPOO_URL": server.url, "SHAMPOO_PRINCIPAL": PRINCIPAL}
        port = find_free_port()
        command = [sys.executable, "-m", "shampoo_queue.cli", "serve", f"--port={port}", "--with-extensions"]
        serve = stack.enter_context(Process(command, env))
        serve.wait_for(lambda: is_listening(port))
        url = f"http://{HOST}:{port}"

        def open_client(headers: dict[str, str]) -> httpx2.Client:
            client = httpx2.Client(base_url=url, headers=headers, timeout=TIMEOUT_SECONDS, follow_redirects=True)
            return stack.enter_context(client)

        token = queue.registry.issue_token(PRINCIPAL).token
        remote = stack.enter_context(Shampoo.connect(url, token=token))
        api = open_client({"Authorization": f"Bearer {token}", "Accept": "application/json, text/event-stream"})
        scraper = open_client(
            {"Authorization": f"Bearer {queue.registry.issue_token(PRINCIPAL, scope='metrics').token}"}
        )
        browser = open_client({})
        sign_in = {"token": queue.registry.issue_token(PRINCIPAL, scope="ops:write").token}
        browser.post("/ui/sign-in", data=sign_in).raise_for_status()
        server.client.save()
        yield Site(server, profile, serve.pid, env, remote, api, scraper, browser)
