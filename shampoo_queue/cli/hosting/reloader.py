"""`--reload`: run a command line in a child process, and replace that process when a Python file changes.

This process does not import the application, so no mistake in the application can end it. Needs the `reload` extra.
"""

import logging
import os
from collections.abc import Generator
from contextlib import closing

import watchfiles

from shampoo_queue.cli.hosting.supervisor import POLL_SECONDS, Child, wait_for_exit
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.util.signals import stop_on_signals
from shampoo_queue.worker.telemetry import lifecycle_log, quote

MAX_BATCH_MS = 300  # how long a stream of changes can delay the check for a stop signal


class Reloader:
    """Runs a `shampoo` command until it is stopped. The old process always exits before the new one starts."""

    def __init__(self, arguments: list[str], folder: str) -> None:
        self._arguments = arguments
        self._folder = folder
        self._child: Child | None = None
        # True while a new child process needs to be started. If an old one is still running, it has had SIGTERM.
        self._outdated = True

    def run(self) -> int:
        """Run until a stop signal, and return the exit status."""
        with stop_on_signals(lambda _force: None, exiting=True) as request, closing(_watch(self._folder)) as batches:
            lifecycle_log.info("watching the Python files in %s", quote(self._folder))
            try:
                # The first child also starts inside this loop, when the watcher is already running. If it started
                # earlier, we could miss a change to a file that it has imported.
                for paths in batches:
                    if request.received_at is not None:
                        break
                    self._update(paths)
            finally:
                self._stop_child()
                status = wait_for_exit([self._child] if self._child else [], request)
        return status

    def _update(self, changed_paths: list[str]) -> None:
        if changed_paths:
            lifecycle_log.info("%s changed; reloading", quote(os.path.relpath(min(changed_paths), self._folder)))
            self._stop_child()
        if self._child:
            code = self._child.poll()
            if code is None:
                return
            self._child = None
            if not self._outdated:
                lifecycle_log.warning("the worker exited with %d; waiting for a file to change", code)
        if self._outdated:
            self._child = Child(self._arguments)
            self._outdated = False

    def _stop_child(self) -> None:
        if self._child and not self._outdated:  # a second signal would cut the grace period short
            self._child.process.terminate()
        self._outdated = True


def _watch(folder: str) -> Generator[list[str]]:
    """Yield the Python files that have changed, or an empty list after `POLL_SECONDS` without a change."""
    logging.getLogger("watchfiles").setLevel(logging.WARNING)
    is_source = watchfiles.PythonFilter()
    # Filter the changes ourselves, below. With a `watch_filter`, `watch` would not yield at all, not even on timeout,
    # while an ignored file such as a log keeps changing.
    batches = watchfiles.watch(
        folder,
        watch_filter=None,
        debounce=MAX_BATCH_MS,
        rust_timeout=round(POLL_SECONDS * 1000),
        yield_on_timeout=True,
        ignore_permission_denied=True,
    )
    try:
        for changes in batches:
            yield [path for change, path in changes if is_source(change, path)]
    except OSError as error:
        raise ConfigurationError(
            f"cannot watch {quote(folder)}: {error}; run in a smaller directory, or set WATCHFILES_FORCE_POLLING=1"
        ) from None
