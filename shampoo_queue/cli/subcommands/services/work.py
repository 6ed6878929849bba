"""`shampoo work`, which runs a worker."""

import os
from collections.abc import Callable
from functools import partial
from typing import Any

import click

from shampoo_queue.app import App
from shampoo_queue.app.functions import warn_of_bad_annotations
from shampoo_queue.app.loading import ImportFailed, load_worker
from shampoo_queue.cli import streams, values
from shampoo_queue.cli.hosting.runner import EPILOG, Runner, worker_options
from shampoo_queue.cli.invocation import Command, ExitStatus, current
from shampoo_queue.cli.output import exit_now
from shampoo_queue.cli.shared_options import export_connection
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.shell.checkouts import Checkouts
from shampoo_queue.shell.handler import Settings, build_worker
from shampoo_queue.shell.inspection import check_command, check_foreground
from shampoo_queue.shell.pipefail import check_pipes
from shampoo_queue.worker import Stats, Worker
from shampoo_queue.worker.outside_jobs import announce_command
from shampoo_queue.worker.telemetry import enable_loggers, log


@click.command(cls=Command, params=worker_options(), epilog=EPILOG, several_profiles=True)
@click.argument("target", metavar="[MODULE:APP]", required=False)
@click.option("--kind", "kinds", multiple=True, help="Run only jobs of this kind. Can be repeated.")
@click.option(
    "--concurrency",
    type=click.IntRange(min=1),
    help="Maximum running jobs per process, across all kinds. Each kind also has its own limit, 8 by default. "
    "If the worker has only one kind, this replaces that default, unless the kind runs in processes. "
    "Default: 1 with --exec, and otherwise no overall limit, unless your code sets one.",
)
@click.option("--reload", is_flag=True, help="For development: restart when a Python file in this directory changes.")
@click.option("--exec", "command", metavar="COMMAND", help="Run this shell command for each job. Needs --kind.")
@click.option(
    "--lease-seconds",
    type=values.whole_seconds,
    metavar="SECONDS",
    help="With --exec: lease duration, renewed automatically. Default: 300.",
)
@click.option(
    "--time-limit", type=values.duration, metavar="SECONDS", help="With --exec: stop and retry a slower command."
)
@click.option(
    "--idle-limit", type=values.duration, metavar="SECONDS", help="With --exec: stop and retry a silent command."
)
@click.option("--attempts", type=int, help="With --exec: give up sooner than the job's max_attempts.")
@click.option(
    "--checkout", is_flag=True, help="With --exec: run it in a clone of the job's lane, and push its commits."
)
@click.option("--checkout-dir", metavar="DIRECTORY", help="Where clones are kept. Default: under the data directory.")
@click.option(
    "--allow-repo",
    "allowed_repos",
    metavar="REPO",
    multiple=True,
    help="Path or URL that --checkout may fetch from. Can be repeated. Default: the current directory's repository.",
)
def work(
    target: str | None, command: str | None, kinds: tuple[str, ...], concurrency: int | None, **options: Any
) -> int:
    """Run a worker.

    A worker runs the functions of a Python module, or a shell command. It logs each job to stderr. For a live view, run
    'shampoo top' in another terminal.

    MODULE is imported from the current directory or the Python path. APP names an App or a Worker in it, and defaults
    to 'worker', then 'app'.

    \b
    Example with an App. Save this as tasks.py:
      from shampoo_queue import App
      app = App()
      @app.job
      def greet(name): print("hello", name)

    \b
    Then create a job, and start the worker:
      shampoo call job_enqueue --kind greet --payload '{"name": "Ada"}'
      shampoo work tasks:app

    With --exec, bash runs COMMAND for each job, with the payload on stdin. If PATH has no bash 4.4 or later, /bin/sh
    does. Exit status 0 completes the job with stdout as its result, 65 fails it, 75 defers it for five minutes, and any
    other retries it. A failure in any stage of a pipe counts, unless the command tests that pipe.

    \b
    Example with a shell command:
      shampoo work --kind shout --exec 'tr a-z A-Z'

    The command gets the variables SHAMPOO_PROFILE, SHAMPOO_JOB_* and SHAMPOO_LANE_*, but not the worker's credentials.
    Its stdout and stderr go to the job's log. If it must stop, as at --time-limit or after a cancellation, it gets
    SIGTERM, and SIGKILL up to 10 seconds later.

    With --checkout, the job's result_ref is the clone's HEAD. New commits are pushed to refs/shampoo/LANE/COMMIT, and
    no branch moves.

    Repeat --profile to serve several profiles, which share the concurrency limits.

    On SIGTERM or Ctrl-C, the worker stops claiming and lets running jobs finish. After the grace period or a second
    signal, it stops them, and they go back to the queue without using an attempt. A job that is limited to one attempt
    fails instead. Threads cannot be killed, so the process exits without waiting for them.
    """
    limits = {}
    for name in ("lease_seconds", "time_limit", "idle_limit", "attempts"):
        value = options.pop(name)
        if value is not None:
            limits[name] = value
    if (target is None) == (command is None) or (target is None and not kinds):
        raise click.UsageError("give either MODULE:APP, or --kind KIND and --exec COMMAND")
    if limits and command is None:
        raise click.UsageError(
            "--lease-seconds, --time-limit, --idle-limit and --attempts need --exec; a module sets its limits in code"
        )
    if options["reload"] and (command or options["burst"] or options["processes"]):
        raise click.UsageError("--reload cannot be combined with --exec, --burst or --processes")
    checkouts = _configure_checkouts(command, *map(options.pop, ("checkout", "checkout_dir", "allowed_repos")))
    warnings = []
    if command:
        check_foreground(command, "--exec")
        check_pipes(command, "--exec")
        warnings = [
            f"{kind!r} is one kind, not a list. To run several kinds, repeat --kind" for kind in kinds if "," in kind
        ]

    def load() -> tuple[Worker, Callable[..., Stats]]:
        if command is None:
            announce_command(names_several="*" in options["projects"] or len(set(options["projects"])) > 1)
            worker = _configure(_load_app(target or ""), kinds).only(kinds)
        else:
            worker = _build_exec_worker(command, kinds, checkouts, concurrency=concurrency or 1, **limits)
        return worker, partial(worker.run, concurrency=concurrency, on_stuck=_exit_stuck)

    export_connection()
    own_modules = [(target or "").partition(":")[0], os.environ.get("DJANGO_SETTINGS_MODULE", "")]
    return Runner(warnings=warnings, own_modules=own_modules, **options).run(load)


def _configure_checkouts(
    command: str | None, checkout: bool, folder: str | None, allowed_repos: tuple[str, ...]
) -> Checkouts | None:
    if checkout and command is None:
        raise click.UsageError("--checkout needs --exec")
    if checkout:
        return Checkouts.configure(folder, allowed_repos)
    if folder is not None or allowed_repos:
        raise click.UsageError("--checkout-dir and --allow-repo need --checkout")
    return None


def _build_exec_worker(command: str, kinds: tuple[str, ...], checkouts: Checkouts | None, **options: Any) -> Worker:
    check_command(command)
    settings = Settings(command, options.pop("time_limit", None), options.pop("idle_limit", None))
    return build_worker(dict.fromkeys(kinds, settings), checkouts, **options)


def _load_app(target: str) -> App | Worker:
    try:
        return load_worker(target)
    except ImportFailed as error:
        # Print the traceback of the failed import. Keep this out of the shared loading code: `shampoo pump` uses that
        # code for its --secrets-from module, whose traceback could show a signing secret.
        streams.log_redacted(*streams.redact(error.traceback_text).splitlines())
        raise


def _configure(target: App | Worker, kinds: tuple[str, ...]) -> Worker:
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
    if len(invocation.profiles) > 1 and target.connection.settings["profile"]:
        raise ConfigurationError("to serve several profiles, remove the profile passed to App()")
    enable_loggers()  # the application may have disabled them as it was imported
    warn_of_bad_annotations(target.jobs, kinds)
    return target.worker


def _exit_stuck() -> None:
    log.error("a handler is blocking the event loop; exiting without it")
    exit_now(ExitStatus.FAILED)
