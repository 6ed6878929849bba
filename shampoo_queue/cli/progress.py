"""Show how far a long walk has come: a bar on a terminal, a line now and then elsewhere, all on standard error."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import TYPE_CHECKING, Protocol

from shampoo_queue.cli import streams
from shampoo_queue.cli.settings import current
from shampoo_queue.clock import now

if TYPE_CHECKING:
    from rich.progress import Progress, TaskID

LINE_SECONDS = 5.0


class Show(Protocol):
    """Tell how much is done, of how much in all, and of what."""

    def __call__(self, what: str, done: int, total: int) -> None: ...


@contextmanager
def shown() -> Iterator[Show]:
    """Give what shows progress while the walk goes on."""
    if sys.stderr.isatty() and not current().json:
        with _bar() as show:
            yield show
    else:
        yield _Lines()


class _Lines:
    """One line every few seconds, and none for what is done sooner."""

    def __init__(self) -> None:
        self._due = now() + LINE_SECONDS

    def __call__(self, what: str, done: int, total: int) -> None:
        if now() >= self._due:
            self._due = now() + LINE_SECONDS
            streams.note(f"{what}: {done:,} of {max(done, total):,}")


@contextmanager
def _bar() -> Iterator[Show]:
    bar = _Bar()
    streams.aside = bar.aside
    try:
        yield bar
    finally:
        streams.aside = nullcontext
        bar.leave()


class _Bar:
    """A bar for each walk; all of them go away while something is written, and come back with the next step."""

    def __init__(self) -> None:
        self._bar: Progress | None = None
        self._tasks: dict[str, TaskID] = {}

    def __call__(self, what: str, done: int, total: int) -> None:
        bar = self._bar = self._bar or self._begun()
        if what not in self._tasks:
            self._tasks[what] = bar.add_task(what)
        bar.update(self._tasks[what], completed=done, total=max(done, total))

    @contextmanager
    def aside(self) -> Iterator[None]:
        self.leave()
        yield

    def leave(self) -> None:
        if self._bar is not None:
            self._bar.stop()
        self._bar, self._tasks = None, {}

    def _begun(self) -> Progress:
        from rich.console import Console
        from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

        columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
        # Standard output stays what it is.
        bar = Progress(
            *columns, console=Console(stderr=True), transient=True, redirect_stdout=False, redirect_stderr=False
        )
        bar.start()
        return bar
