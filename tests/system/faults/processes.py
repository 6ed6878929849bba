"""Worker processes. A fork server imports the package once, which makes them cheap to start."""

import multiprocessing
import os
import signal
import time
from collections.abc import Callable
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from shampoo_queue import Client, Shampoo
from tests.support.queue import Queue, use_scripts

_context = multiprocessing.get_context("forkserver")
_context.set_forkserver_preload(["pytest", __name__])


class WorkerProcess:
    """A process with its own client for principal ``w``."""

    def __init__(self, queue: Queue) -> None:
        self._pipe, child_pipe = _context.Pipe()
        arguments = (child_pipe, queue.engine.url, queue.profile, queue.lua_folder)
        self._process = _context.Process(target=_serve, args=arguments, daemon=True)
        with child_pipe:
            self._process.start()
        self.result()

    def submit(self, function: Callable[[Client], object]) -> None:
        """Start calling a picklable function with the process's client."""
        self._pipe.send(function)

    def result(self) -> Any:
        """Wait for the function's result. Raises `EOFError` if the process has crashed."""
        return self._pipe.recv()

    def kill(self) -> None:
        """Send SIGKILL, and assert that the process had not exited by itself."""
        self._process.kill()
        self._process.join()
        self._pipe.close()
        assert self._process.exitcode == -signal.SIGKILL


def _serve(pipe: Connection, url: str, profile: str, lua_folder: Path | None) -> None:
    use_scripts(profile, lua_folder)
    with Shampoo.connect(url, profile=profile, retry_seconds=30) as shampoo:
        client = shampoo.client("w", holder=f"process-{os.getpid()}")
        pipe.send("ready")
        while True:
            pipe.send(pipe.recv()(client))


def work_until_idle(client: Client) -> None:
    """Claim and complete jobs until none is claimable."""
    while claim := client.job_claim(lease_seconds=60):
        time.sleep(0.01)
        client.complete(claim)
