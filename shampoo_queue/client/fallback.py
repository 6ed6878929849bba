"""Notice that a process has fallen back to an embedded queue that no worker reads, as when cron lacks SHAMPOO_URL."""

import os
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path

from shampoo_queue.client.environment import has_url
from shampoo_queue.transport.embedded import EmbeddedServer, default_path

STANDARD_STREAMS = (0, 1, 2)


def find_idle_queue() -> Path | None:
    """Return the embedded queue's folder, if no variable names a server and the embedded one is not running.

    A worker would keep that server running, so the application's workers probably use another one.
    """
    if has_url():
        return None
    server = EmbeddedServer(default_path())
    return None if server.is_running() else server.path


def has_terminal() -> bool:
    """Return whether someone is probably watching this process."""
    return any(map(os.isatty, STANDARD_STREAMS))


def warn_if_unattended() -> None:
    """Before a connection without a URL, say where the data goes, unless a person or a worker is there to notice."""
    if not has_terminal() and (path := find_idle_queue()):
        _warn(path)


@cache  # so that it warns once
def _warn(path: Path) -> None:
    """Write to stderr, which cron mails, because the application's log may go elsewhere or nowhere."""
    if sys.stderr:
        with suppress(OSError, ValueError):  # it is closed or full
            sys.stderr.write(
                f"warning: SHAMPOO_URL is not set, so the data goes to the embedded queue at {path}: "
                "set it to the URL that your workers use, or to embedded:// if you mean this queue\n"
            )
