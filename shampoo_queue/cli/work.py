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

from shampoo_queue.app import App
from shampoo_queue.cli.execute import build_worker
from shampoo_queue.cli.options import Command, current
from shampoo_queue.cli.output import ExitStatus, exit_now
from shampoo_queue.cli.runner import EPILOG, Runner, worker_options
from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.worker import Stats, Worker
from shampoo_queue.worker.pools import require_native_threads
from shampoo_queue.worker.telemetry import log


@click.command(cls=Command, params=worker_options(), epilog=EPILOG)
@click.argument("target", metavar="[MODULE:APP]", required=False)
@click.option("--kind", "kinds", multiple=True, help="Run only jobs of this kind. Can be repeated.")
@click.option("--concurrency", type=click.IntRange(min=1), help="Maximum running jobs per process, across all kinds.")
@click.option("--exec", "command", metavar="COMMAND", help="Run this shell command for each job. Needs --kind.")
@click.option("--lease-seconds", type=int, help="With --exec: lease duration, renewed automatically. Default: 300.")
@click.option("--time-limit", type=float, metavar="SECONDS", help="With --exec: kill and retry a slower command.")
@click.option("--attempts", type=int, help="With --exec: give up sooner than the job's max_attempts.")
def work(
    target: str | None, command: str | None, kinds: tuple[str, ...], concurrency: int | None, **options: Any
) -> int:
    """Run a worker.

    MODULE is imported from the current directory or the Python path. APP names an App or a Worker in it and defaults
    to 'worker', then 'app'. A terminal shows a live view; otherwise each job is logged to stderr.

    With --exec, COMMAND gets the payload on stdin and SHAMPOO_JOB_* and SHAMPOO_LANE_* variables, but not the worker's
    credentials. Exit status 0 completes the job with stdout as its result; any other retries it. One job runs at a
    time unless --concurrency is given.

    On SIGTERM or Ctrl-C the worker stops claiming and lets running jobs finish. After the grace period or a second
    signal, it cancels or kills the handlers and defers their jobs. Threads cannot be killed, so the process exits
    without waiting for them.
    """
    limits = {
        name: value for name in ("lease_seconds", "time_limit", "attempts") if (value := options.pop(name)) is not None
    }
    if (target is None) == (command is None) or (target is None and not kinds):
        raise click.UsageError("give either MODULE:APP, or --kind KIND and --exec COMMAND")
    if limits and command is None:
        raise click.UsageError("--lease-seconds, --time-limit and --attempts need --exec; a module sets them in code")

    def load() -> tuple[Worker, Callable[..., Stats]]:
        if command is None:
            worker = _configure(load_worker(target or "")).only(kinds)
        else:
            worker = build_worker(command, kinds, concurrency=concurrency or 1, **limits)
        return worker, partial(worker.run, concurrency=concurrency, on_stuck=_exit_stuck)

    _export_options()
    return Runner(target or "", live_view=command is None, **options).run(load)


def _export_options() -> None:
    """Put the connection options in the environment, so that jobs enqueue to this queue, also in child processes."""
    invocation = current()
    values = {"CLIENT": invocation.principal, "PROFILE": invocation.profile, "DURABILITY": invocation.durability}
    values |= {"URL": invocation.url, "URL_FILE": "" if invocation.url else invocation.url_file}
    os.environ.update({f"SHAMPOO_{name}": value for name, value in values.items() if value is not None})


def _configure(target: App | Worker) -> Worker:
    """Return the worker to run. An app's own settings become the defaults of the command's options."""
    if isinstance(target, Worker):
        return target
    invocation = current()
    if invocation.url_file:
        invocation.url = invocation.resolve_url()
    for name, value in {"url": target.connection.url, **target.connection.settings}.items():
        if getattr(invocation, name) is None:
            setattr(invocation, name, value)
        elif name in ("url", "profile") and value not in (None, getattr(invocation, name)):
            raise ConfigurationError(f"--{name} differs from the {name} passed to App(): remove one of them")
    return target.worker


def _exit_stuck() -> None:
    log.error("a handler is blocking the event loop; exiting without it")
    exit_now(ExitStatus.FAILED)


def load_worker(target: str) -> App | Worker:
    """Import the app or worker named by "module:attribute", or raise `ConfigurationError`."""
    module, _, attribute = target.partition(":")
    if "/" in module or module.startswith(".") or module.endswith(".py"):
        raise ConfigurationError(f"{safe_name(module)} is a path: use a module name, such as myapp.jobs:worker")
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        value: object = import_module(module)
    except (Exception, SystemExit) as error:
        raise ConfigurationError(f"module {safe_name(module)} cannot be imported: {_describe(error)}") from None
    require_native_threads()
    attribute = attribute or ("app" if hasattr(value, "app") and not hasattr(value, "worker") else "worker")
    for name in attribute.split("."):
        value = getattr(value, name, None)
    if not isinstance(value, App | Worker):
        raise ConfigurationError(f"there is no App or Worker {safe_name(attribute)} in module {safe_name(module)}")
    return value


def _describe(error: BaseException) -> str:
    """Describe an import failure, with its location in the user's code."""
    if isinstance(error, SyntaxError):
        return f"{type(error).__name__}: {error.msg} ({Path(error.filename or '?').name}:{error.lineno})"
    frames = traceback.extract_tb(error.__traceback__)[2:]  # skip load_worker and import_module
    frames = [frame for frame in frames if not frame.filename.startswith("<frozen ")]
    location = f" ({Path(frames[-1].filename).name}:{frames[-1].lineno})" if frames else ""
    return f"{type(error).__name__}: {error}{location}"
