"""What `shampoo work` and `shampoo pump` share: their options and logging.

The process itself is run by `main_loop`, `supervisor` or `reloader`. It never redraws the terminal, because that
would erase what the application prints.
"""

import faulthandler
import logging
import os
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial, update_wrapper

import click

from shampoo_queue import Shampoo
from shampoo_queue.cli import streams, values
from shampoo_queue.cli.hosting.log_setup import (
    LogHandler,
    add_priorities,
    keep_log_stream,
    log_by_default,
    log_options,
    log_to_stderr,
)
from shampoo_queue.cli.hosting.main_loop import join_new_threads, run_until_stopped
from shampoo_queue.cli.hosting.supervisor import Supervisor, open_supervisor_pipe, start_reporting
from shampoo_queue.cli.invocation import ExitStatus, current
from shampoo_queue.cli.output import exit_now
from shampoo_queue.cli.profiles import connect_all
from shampoo_queue.cli.shared_options import caller_options, require_extra
from shampoo_queue.contract.errors import ConfigurationError, Denied, EngineError, Unauthenticated
from shampoo_queue.util.forks import reset_locks_in_forks
from shampoo_queue.util.signals import reset_handlers_in_forks
from shampoo_queue.worker import Stats, Worker
from shampoo_queue.worker.telemetry import enable_loggers, lifecycle_log, log

# How long Python may take to exit before we force it. Sentry takes up to 2 s to send its last events.
EXIT_SECONDS = 5.0

EPILOG = """\b
Exit status:
  0      clean shutdown, or --burst ran out of work
  1      handlers were stuck, a result was not recorded, or the principal was rejected
  2      usage or configuration error
  3      queue unavailable at start-up (with several profiles: all of them)
  128+N  shutdown forced by a second signal N: 130 for Ctrl-C, 143 for SIGTERM

See 'shampoo --help' for global options."""

# Returns a worker, and a function like `Worker.run` that runs it.
Loader = Callable[[], tuple[Worker, Callable[..., Stats]]]


def worker_options(*, is_pump: bool = False) -> list[click.Parameter]:
    """Build the options for a `Runner`. A pump has no hooks and no follow-up jobs, so its help omits them."""
    project_help = "Run only this project's jobs. Can be repeated. Default: an App's own, or else all granted."
    burst_help = "Exit when every due job has been tried."
    if not is_pump:
        project_help += " This does not choose the project of jobs that your code creates."
        burst_help += (
            " The worker also waits for its hooks, even if they keep failing, so limit the time of a cron run."
        )
    return [
        *caller_options(),
        click.Option(["--project", "projects"], multiple=True, help=project_help),
        click.Option(["--burst"], is_flag=True, help=burst_help),
        click.Option(
            ["--grace-seconds"],
            type=values.duration,
            metavar="SECONDS",
            help="How long running jobs may continue after a stop signal. Default: "
            + ("30." if is_pump else "30, unless set in your code."),
        ),
        click.Option(["--no-claim-ahead"], is_flag=True, help="Claim only for free slots, even if jobs are short."),
        click.Option(["--processes"], type=click.IntRange(min=1), help="Run and supervise this many processes."),
        click.Option(["--health-port"], type=click.IntRange(0, 65535), help="Serve /livez, /readyz and /metrics."),
        click.Option(["--health-host"], default="127.0.0.1", show_default=True, help="Address for --health-port."),
        *log_options("info on a terminal, and otherwise warning" if is_pump else "info"),
    ]


@dataclass
class Runner:
    """Runs a worker as a service, according to the values of `worker_options`."""

    projects: tuple[str, ...]
    burst: bool
    grace_seconds: float | None
    no_claim_ahead: bool
    processes: int | None
    health_port: int | None
    health_host: str
    log_level: str | None
    log_format: str
    # If true, do not set up the root logger. The log level also defaults to WARNING unless stderr is a terminal.
    quiet: bool = False
    reload: bool = False
    own_modules: Sequence[str] = ()  # the application's, whose INFO messages are logged even if it is installed
    warnings: Sequence[str] = ()  # logged once at start-up, and not by each supervised process

    def run(self, load: Loader) -> int:
        """Run until stopped and return the exit status."""
        pipe = open_supervisor_pipe()
        handler = log_to_stderr(self.log_level, self.log_format)
        if not pipe:
            for warning in self.warnings:
                log.warning("%s", warning)
        if self.reload and not pipe:
            return self._watch(handler)
        with ExitStack() as stack:
            if self.processes and not pipe:
                # Import the application in the supervisor too, because its `App` may set the URL and the profile.
                load()
                return self._supervise(self.processes, handler, stack)
            try:
                existing_threads = set(threading.enumerate())
                # Register our fork hooks before importing the application, so that ours run first in a child. They
                # reset the stream buffers, which may be locked, so that the application's fork hooks can log safely.
                reset_locks_in_forks()
                reset_handlers_in_forks()
                worker, run = load()
                # Finish the logging setup in startup hooks. They are registered last, so they run after the
                # application's own hooks, and they also run in handler processes.
                if not (self.quiet or logging.root.handlers):
                    hook = partial(
                        log_by_default, (self.log_level or "info").upper(), self.log_format, self.own_modules
                    )
                    worker.on_startup(update_wrapper(hook, log_by_default))
                worker.on_startup(keep_log_stream)
                worker.on_startup(add_priorities)
                default_level = logging.INFO
                if self.quiet and not streams.is_stderr_a_terminal():
                    default_level = logging.WARNING
                self._configure_logging(handler, default_level)
                queues = [stack.enter_context(queue) for queue in connect_all()]
                if pipe:
                    start_reporting(pipe, worker)
                if not self.processes:
                    self._serve_health(queues, lambda: [worker.stats()], stack)
                status = self._work(queues, worker, run)
            except (ConfigurationError, Unauthenticated, Denied) as error:
                # Send None to tell the supervisor that a restart would not help. An `EngineError` is worth a restart:
                # the supervisor connected with the same settings, so the server has changed and may recover.
                if pipe and not isinstance(error, EngineError):
                    pipe.send(None)
                raise
            stack.close()
            if worker.stats().abandoned:
                _force_exit(status)
            elif not join_new_threads(existing_threads):
                _limit_exit(status)
            return status

    def _work(self, queues: Sequence[Shampoo], worker: Worker, run: Callable[..., Stats]) -> int:
        holder = current().environment.holder
        if holder and self.processes:
            holder += f"+{os.getpid()}"
        run_with_options = partial(
            run,
            queues,
            holder=holder,
            projects=self.projects or None,
            burst=self.burst,
            grace_seconds=self.grace_seconds,
            claim_ahead=False if self.no_claim_ahead else None,
            signals=False,
        )
        return run_until_stopped(worker, run_with_options)

    def _supervise(self, count: int, handler: LogHandler, stack: ExitStack) -> int:
        self._configure_logging(handler, logging.INFO)
        # Connect before starting the children. An embedded server stops when the process that started it exits, so the
        # supervisor must start it, and not a child.
        queues = [stack.enter_context(queue) for queue in connect_all()]
        if queues[0].in_memory:
            raise ConfigurationError("processes cannot share an in-memory queue: use a server or omit --processes")
        supervisor = Supervisor(current().argv, count, self.burst)
        self._serve_health(queues, supervisor.stats, stack)
        return supervisor.run()

    def _watch(self, handler: LogHandler) -> int:
        require_extra("reload", "watchfiles")
        from shampoo_queue.cli.hosting.reloader import Reloader

        self._configure_logging(handler, logging.INFO)
        return Reloader(current().argv, os.getcwd()).run()

    def _configure_logging(self, handler: LogHandler, default_level: int) -> None:
        """Apply the options on top of whatever the application configured while it was imported."""
        enable_loggers()
        logger = logging.getLogger("shampoo_queue")
        level = (self.log_level or "").upper()
        if level or not (logger.level or logger.hasHandlers()):
            logger.setLevel(level or default_level)
        lifecycle_log.setLevel(level or logging.INFO)
        if self.log_format == "json":
            handler.replace_console_handlers()
        add_priorities()

    def _serve_health(self, queues: Sequence[Shampoo], stats: Callable[[], list[Stats]], stack: ExitStack) -> None:
        if self.health_port is not None:
            require_extra("metrics", "prometheus_client")
            from shampoo_queue.cli.hosting.health_port import HealthServer

            clients = {queue.profile: queue.client() for queue in queues}
            server = HealthServer(self.health_host, self.health_port, clients, stats)
            stack.enter_context(server.running())
            lifecycle_log.info("serving health and metrics on %s port %d", *server.server_address[:2])


def _limit_exit(status: int) -> None:
    """Let Python exit normally, but force the exit if that takes more than `EXIT_SECONDS`.

    A normal exit is worth trying, because it stops the threads of idle executors.
    """
    exiting = threading.Event()

    def start_clock() -> None:
        exiting.set()
        # A fallback for a hang late in the exit, such as in a `__del__`, when Python threads like `watch` no longer
        # run. The timer of `faulthandler` still fires then, and exits with status 1.
        faulthandler.dump_traceback_later(EXIT_SECONDS + 2, file=2, exit=True)

    def watch() -> None:
        # Start counting only once Python begins to exit. If the worker was run by Django's `call_command`, the calling
        # program may have more to do first.
        exiting.wait()
        time.sleep(EXIT_SECONDS)
        _force_exit(status)

    # Use the private exit hook of `threading`, which runs before Python waits for its threads to end. An `atexit` hook
    # runs after that wait, so a stuck thread would keep it from running.
    threading._register_atexit(start_clock)  # type: ignore[attr-defined]  # noqa: SLF001
    try:
        threading.Thread(target=watch, name="shampoo-exit", daemon=True).start()
    except RuntimeError:  # out of threads
        _force_exit(status)


def _force_exit(status: int) -> None:
    log.warning("handlers or their threads are still running; exiting without them")
    exit_now(status or ExitStatus.FAILED)
