"""`shampoo work`."""

from __future__ import annotations

import os
import sys
import traceback
from collections.abc import Callable
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

import click

from shampoo_queue.cli.options import Command
from shampoo_queue.cli.output import ExitStatus, exit_now
from shampoo_queue.cli.runner import EPILOG, Runner, worker_options
from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.worker import Stats, Worker
from shampoo_queue.worker.pools import require_native_threads
from shampoo_queue.worker.telemetry import log


@click.command(cls=Command, params=worker_options(), epilog=EPILOG)
@click.argument("target", metavar="MODULE:WORKER")
@click.option("--concurrency", type=click.IntRange(min=1), help="Maximum running jobs per process, across all kinds.")
def work(target: str, concurrency: int | None, **options: Any) -> int:
    """Run a worker.

    MODULE is imported from the current directory or the Python path. WORKER names a Worker in it and defaults to
    'worker'. A terminal shows a live view; otherwise each job is logged to stderr.

    On SIGTERM or Ctrl-C the worker stops claiming and lets running jobs finish. After the grace period or a second
    signal, it cancels or kills the handlers and defers their jobs. Threads cannot be killed, so the process exits
    without waiting for them.
    """

    def load() -> tuple[Worker, Callable[..., Stats]]:
        worker = load_worker(target)
        return worker, partial(worker.run, concurrency=concurrency, on_stuck=_exit_stuck)

    return Runner(target, **options).run(load)


def _exit_stuck(_stats: Stats) -> None:
    log.error("a handler is blocking the event loop; exiting without it")
    exit_now(ExitStatus.FAILED)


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
    require_native_threads()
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
