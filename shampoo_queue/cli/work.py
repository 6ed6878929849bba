"""`shampoo work`, with the live view that it and `shampoo pump` show on a terminal."""

from __future__ import annotations

import logging
import os
import sys
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from importlib import import_module
from pathlib import Path

import click
from rich.console import Group, RenderableType
from rich.live import Live
from rich.text import Text

from shampoo_queue import Shampoo
from shampoo_queue.cli import render, streams
from shampoo_queue.cli.options import Command, caller_options, current
from shampoo_queue.cli.output import ExitStatus, LineHandler, exit_now, is_interactive, redirect_logger
from shampoo_queue.client.maintenance import maintenance_thread
from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError, Unauthenticated
from shampoo_queue.worker import RunningJob, Stats, Worker

THREAD_JOIN_SECONDS = 2.0
THROUGHPUT_WINDOW_SECONDS = 10.0
BAR_WIDTH = 20

EPILOG = """\b
Exit status:
  0    clean shutdown, or --burst ran out of work
  1    a handler was abandoned, a result was not recorded, or the principal was rejected
  2    usage or configuration error
  3    queue unavailable at start-up
  130  forced shutdown by a second Ctrl-C

See 'shampoo --help' for global options."""


def worker_options() -> list[click.Parameter]:
    """Return the options that `work` and `pump` share."""
    return [
        *caller_options(),
        click.Option(["--burst"], is_flag=True, help="Exit when no claimable jobs remain."),
        click.Option(["--no-maintenance"], is_flag=True, help="Do not prune the profile in the background."),
        click.Option(["--grace"], type=click.FloatRange(min=0), metavar="SECONDS", help="Shutdown grace period."),
    ]


@click.command(cls=Command, params=worker_options(), epilog=EPILOG)
@click.argument("target", metavar="MODULE:WORKER")
@click.option("--concurrency", type=click.IntRange(min=1), help="Maximum running jobs, across all kinds.")
def work(target: str, concurrency: int | None, burst: bool, no_maintenance: bool, grace: float | None) -> ExitStatus:
    """Run a worker.

    MODULE is imported from the current directory or the Python path. WORKER names a Worker in it and defaults to
    'worker'. A terminal shows a live view; otherwise each job is logged to stderr.

    On SIGTERM or Ctrl-C the worker stops claiming and lets running jobs finish. After the grace period or a second
    signal, it cancels or kills the handlers and releases their jobs. Threads cannot be killed, so the process exits
    without waiting for them.
    """
    existing_threads = set(threading.enumerate())
    worker, client_id = load_worker(target), current().require_caller()
    with monitor(worker, target) as queue, nullcontext() if no_maintenance else maintenance_thread(queue):
        stats = worker.run(
            queue,
            client_id,
            holder=current().holder,
            concurrency=concurrency,
            burst=burst,
            grace_seconds=grace,
            on_stuck=_exit_stuck,
        )
    return finish(stats, existing_threads)


def load_worker(target: str) -> Worker:
    """Import the worker named by "module:attribute".

    Raises:
        ConfigurationError: The import failed, or the attribute is not a `Worker`.
    """
    module, _, attribute = target.partition(":")
    attribute = attribute or "worker"
    if "/" in module or module.startswith(".") or module.endswith(".py"):
        raise ConfigurationError(f"{safe_name(module)} is a path: use a module name, such as myapp.jobs:worker")
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        value: object = import_module(module)
    except (Exception, SystemExit) as error:
        raise ConfigurationError(f"module {safe_name(module)} cannot be imported: {_describe(error)}") from None
    for name in attribute.split("."):
        value = getattr(value, name, None)
    if not isinstance(value, Worker):
        raise ConfigurationError(f"there is no Worker {safe_name(attribute)} in module {safe_name(module)}")
    return value


def _describe(error: BaseException) -> str:
    """Describe an import failure, with its location in the user's code."""
    if isinstance(error, SyntaxError):
        return f"{type(error).__name__}: {error.msg} ({Path(error.filename or '?').name}:{error.lineno})"
    frames = traceback.extract_tb(error.__traceback__)[2:]  # skip load_worker and import_module
    frames = [frame for frame in frames if not frame.filename.startswith("<frozen ")]
    location = f" ({Path(frames[-1].filename).name}:{frames[-1].lineno})" if frames else ""
    return f"{type(error).__name__}: {error}{location}"


@contextmanager
def monitor(worker: Worker, title: str) -> Iterator[Shampoo]:
    """Connect, and show the worker's activity: a live view with warnings on a terminal, log lines otherwise."""
    with current().connect(defer_durability_errors=False) as queue, ExitStack() as stack:
        if is_interactive():
            console, draw = render.make_console(), WorkerView(worker.stats, title).render
            stack.enter_context(
                Live(console=console, get_renderable=draw, redirect_stdout=False, redirect_stderr=False)
            )
            handler = LineHandler(lambda *lines: console.print(*map(streams.escape, lines), sep="\n"), logging.WARNING)
        else:
            handler = LineHandler(streams.log, logging.INFO)
        if not logging.getLogger().handlers:  # respect logging that the user's module has configured
            for logger in map(logging.getLogger, ("shampoo_queue.worker", "shampoo_queue.pump")):
                stack.enter_context(redirect_logger(logger, logger.level or logging.INFO, *logger.handlers, handler))
        try:
            yield queue
        except Unauthenticated as error:
            # This reveals nothing: a user with Redis access can list the principals.
            caller = safe_name(current().require_caller())
            error.message += f": principal {caller} is unknown or disabled; see 'shampoo principal list'"
            raise


def finish(stats: Stats, existing_threads: set[threading.Thread]) -> ExitStatus:
    """Return the exit status, or exit immediately if threads that this command started would block shutdown."""
    status = _exit_status(stats)
    if stats.abandoned or not _join_new_threads(existing_threads):
        streams.log("warning: handlers or their threads are still running; exiting without them")
        exit_now(status or ExitStatus.FAILED)
    return status


def _exit_status(stats: Stats) -> ExitStatus:
    if stats.abandoned or stats.unsent:
        return ExitStatus.FAILED
    return ExitStatus.INTERRUPTED if stats.interrupted else ExitStatus.OK


def _join_new_threads(existing: set[threading.Thread]) -> bool:
    """Wait briefly for new non-daemon threads, and return whether they all finished."""
    deadline = time.monotonic() + THREAD_JOIN_SECONDS
    threads = [thread for thread in threading.enumerate() if not thread.daemon and thread not in existing]
    for thread in threads:
        thread.join(max(0.0, deadline - time.monotonic()))
    return not any(thread.is_alive() for thread in threads)


def _exit_stuck(stats: Stats) -> None:
    streams.log("warning: a handler is blocking the event loop; exiting without it")
    exit_now(_exit_status(stats) or ExitStatus.FAILED)


class WorkerView:
    """Shows a worker's throughput, slot usage and longest-running jobs."""

    def __init__(self, stats: Callable[[], Stats], title: str, clock: Callable[[], float] = time.monotonic) -> None:
        self._stats = stats
        self._title = streams.escape(title)
        self._clock = clock
        self._samples: deque[tuple[float, int]] = deque()

    def render(self) -> RenderableType:
        """Draw the current state."""
        stats = self._stats()
        header = Text.assemble((self._title, "bold"), f"  {stats.state}  {self.throughput(stats.ended):.1f} jobs/s")
        for name, color in (("completed", "green"), ("released", "yellow"), ("failed", "red"), ("lost", "red")):
            count = getattr(stats, name)
            header.append(f"  {count:,} {name}", style=color if count else "dim")
        parts: list[RenderableType] = [header]
        for kind, slots in sorted(stats.slots.items()):
            busy = sum(job.kind == kind for job in stats.running)
            bar = render.bar(busy / slots, BAR_WIDTH, "cyan")
            bar.append("." * (BAR_WIDTH - len(bar)), style="dim")
            parts.append(Text.assemble(f"  {streams.escape(kind):<16.16} ", bar, f" {busy}/{slots}"))
        if stats.running:
            parts.append(_running_table(stats.running))
        return Group(*parts)

    def throughput(self, finished: int) -> float:
        """Record the total of finished jobs, and return the recent rate in jobs per second."""
        now = self._clock()
        self._samples.append((now, finished))
        while len(self._samples) > 2 and now - self._samples[0][0] > THROUGHPUT_WINDOW_SECONDS:
            self._samples.popleft()
        since, finished_then = self._samples[0]
        return (finished - finished_then) / (now - since) if now > since else 0.0


def _running_table(jobs: tuple[RunningJob, ...]) -> RenderableType:
    rows = []
    for job in sorted(jobs, key=lambda job: -job.seconds)[: render.MAX_ROWS]:
        lease_age = f"{max(0.0, job.lease_seconds - job.lease_seconds_left):.0f} of {job.lease_seconds} s"
        rows.append((job.job_id[:13], job.kind, job.attempt, f"{job.seconds:.1f} s", lease_age))
    numeric = ("attempt", "elapsed", "lease age")
    table = render.table(("job", "kind", *numeric), rows, numeric=numeric, flexible={"kind"})
    if len(jobs) > len(rows):
        table.caption = f"and {len(jobs) - len(rows)} more"
    return table
