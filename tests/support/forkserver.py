"""Fork processes from a server that has imported the package, which saves about a second each.

The worker itself always spawns its handler processes. Tests that run ``shampoo work`` in a subprocess cover that, as do
those marked ``real_spawn``.
"""

import os
from multiprocessing import forkserver
from multiprocessing.context import ForkServerContext, ForkServerProcess


class _Process(ForkServerProcess):
    """Gets the environment that its parent has now, as a spawned process does."""

    def start(self) -> None:
        self._environment = dict(os.environ)
        super().start()

    def run(self) -> None:
        os.environ.clear()
        os.environ.update(self._environment)
        super().run()


class _Context(ForkServerContext):
    Process = _Process


def start_forkserver() -> ForkServerContext:
    """Start the server, which ends with this process, and return a context that uses it."""
    context = _Context()
    context.set_forkserver_preload(["shampoo_queue.shell.handler", "tests.worker.helpers"])
    forkserver.ensure_running()
    return context
