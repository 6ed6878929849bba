"""Results, progress and log lines, in the form that suits the destination: a terminal or another program.

rich is imported on demand, because scripts that only read JSON should not pay for it.
"""

import json
import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NoReturn

from shampoo_queue.cli import streams
from shampoo_queue.cli.invocation import current
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.util import terminal

PROGRESS_INTERVAL_SECONDS = 5.0
RECONNECT_SECONDS = 1.0

ProgressCallback = Callable[[str, int, int], None]  # label, completed, total


def exit_now(status: int) -> NoReturn:
    """Exit from any thread, without waiting for the other threads."""
    streams.flush()
    terminal.restore_modes()
    os._exit(status)


def is_interactive() -> bool:
    """Return whether to format results for a person instead of printing JSON."""
    return sys.stdout.isatty() and not current().json


def emit(
    result: Mapping[str, Any], view: Iterable[Any] | None = None, *, committed: bool = False, failed: bool = False
) -> None:
    """Print a command's result.

    Args:
        result: The JSON form.
        view: The renderables for a terminal, instead of the default layout. A generator runs only if it is needed.
        committed: The result reports a change. The command then succeeds even if stdout fails, because a failure
            would invite the caller to repeat the change.
        failed: The command fails if this is its last result, even if the reader has gone.
    """
    current().failed = failed
    try:
        if is_interactive():
            from shampoo_queue.cli import render

            if view is None:
                view = render.layout(result)
            render.show(*view)
        else:
            streams.write_json(result)
    except streams.OutputError as error:
        if not committed:
            raise
        streams.log(f"warning: cannot write to stdout: {error}; the result was {json.dumps(result)}")
    if result.get("count") == 0:
        current().note_nothing_found()


def emit_list(name: str, entries: Sequence[Mapping[str, Any]], view: Iterable[Any] | None = None) -> None:
    """Print `{name: entries, "count": n}`, by default as a table on a terminal."""
    emit({name: list(entries), "count": len(entries)}, view)


@contextmanager
def progress() -> Iterator[ProgressCallback]:
    """Yield a callback that reports progress on stderr: a bar on a terminal, an occasional line otherwise."""
    if sys.stderr.isatty() and not current().json:
        from shampoo_queue.cli import render

        with render.progress_bar() as update_bar:
            yield update_bar
        return

    logged_at = time.monotonic()

    def log_progress(label: str, completed: int, total: int) -> None:
        nonlocal logged_at
        if time.monotonic() - logged_at >= PROGRESS_INTERVAL_SECONDS:
            logged_at = time.monotonic()
            line = f"{label}: {completed:,}"
            if total:
                line += f" of {max(completed, total):,}"
            streams.log(line)

    yield log_progress


def retry_during_outage[T](query: Callable[[], T], report: Callable[[str], None] = streams.log) -> T:
    """Repeat a query until the queue is available. Raises `Unavailable` if access is denied or stdout is closed."""
    reported = ""
    while True:
        try:
            result = query()
        except Unavailable as error:
            if not error.retryable or streams.wait_for_hangup(RECONNECT_SECONDS):
                raise
            if error.message != reported:
                reported = error.message
                report(f"warning: {reported}; retrying")
        else:
            if reported:
                report("reconnected")
            return result
