"""`--processes`: run a command line several times, and restart the processes that die.

Each child sends its `Stats` through a pipe, or None if a restart would not help. It stops when the pipe breaks, so
it does not outlive a supervisor that was killed.
"""

import os
import subprocess
import sys
import threading
import time
from contextlib import suppress
from dataclasses import replace
from multiprocessing import Pipe
from multiprocessing.connection import Connection

from shampoo_queue.cli.invocation import ExitStatus
from shampoo_queue.util import systemd
from shampoo_queue.util.clock import now
from shampoo_queue.util.signals import STOP_SIGNALS, StopRequest, stop_on_signals
from shampoo_queue.worker.state.polling import HUNG_SECONDS
from shampoo_queue.worker.telemetry import Stats, lifecycle_log
from shampoo_queue.worker.worker import Worker

PIPE_VARIABLE = "_SHAMPOO_SUPERVISOR_FD"
POLL_SECONDS = 0.1
REPORT_SECONDS = 0.5
RESTART_SECONDS = (0.5, 1, 2, 4, 8, 16, 30)
STABLE_SECONDS = 60.0  # a process that ran this long resets the backoff
MAX_BURST_RESTARTS = 5


def open_supervisor_pipe() -> Connection[Stats | None, None] | None:
    """Return the pipe to this process's supervisor, if it has one, and hide it from subprocesses."""
    descriptor = os.environ.pop(PIPE_VARIABLE, "")
    if not descriptor:
        return None
    os.set_inheritable(int(descriptor), False)
    return Connection(int(descriptor), readable=False)


def start_reporting(pipe: Connection[Stats | None, None], worker: Worker) -> None:
    """Send statistics in the background until the supervisor is gone, then stop the worker."""
    threading.Thread(target=_report_stats, args=(pipe, worker), daemon=True).start()


def _report_stats(pipe: Connection[Stats | None, None], worker: Worker) -> None:
    with suppress(OSError):
        while True:
            pipe.send(worker.stats())
            time.sleep(REPORT_SECONDS)
    worker.stop()


class Child:
    """A `shampoo` command in a supervised process, with ``variables`` added to its environment."""

    def __init__(self, arguments: list[str], restarts: int = 0, **variables: str) -> None:
        self.restarts = restarts
        self.restartable = True
        self.restart_at: float | None = None
        self.stats = Stats()
        self.started_at = now()
        self._reported_at = self.started_at
        self._pipe, writer = Pipe(duplex=False)
        with writer:
            env = os.environ | variables | {PIPE_VARIABLE: str(writer.fileno()), "NOTIFY_SOCKET": ""}
            command = [sys.executable, "-P", "-m", "shampoo_queue.cli", *arguments]
            self.process = subprocess.Popen(command, env=env, pass_fds=[writer.fileno()])

    def poll(self) -> int | None:
        """Read the pending reports, and return the exit code if the process has ended."""
        code = self.process.poll()
        with suppress(EOFError, OSError):
            while self._pipe.poll():
                stats = self._pipe.recv()
                if stats:
                    self.stats = stats
                    self._reported_at = now()
                else:
                    self.restartable = False
        if code is not None:
            self.stats = Stats()
            self._pipe.close()
        elif now() - self._reported_at > HUNG_SECONDS:
            self.stats = replace(self.stats, responsive=False)
        return code


def wait_for_exit(children: list[Child], request: StopRequest) -> int:
    """Wait for processes that were asked to stop, pass on a forced stop, and return the exit status."""
    while True:
        codes = [child.poll() for child in children]
        if None not in codes:
            break
        # On a forced stop, send SIGTERM on every pass. A child ignores a signal that closely follows its first one, so
        # sending it once might not be enough.
        if request.exit_status:
            _terminate(children)
        time.sleep(POLL_SECONDS)
    # Do not count death by a stop signal as a failure. It happens to a child that is still starting, and has not
    # installed its signal handlers yet.
    failures = [max(code, 1) for code in codes if code and -code not in STOP_SIGNALS]
    return request.exit_status or max(failures, default=0)


def _terminate(children: list[Child]) -> None:
    for child in children:
        child.process.terminate()


class Supervisor:
    """Keeps ``count`` copies of a `shampoo` command running; with ``burst``, until each has succeeded."""

    def __init__(self, arguments: list[str], count: int, burst: bool) -> None:
        self._arguments = arguments
        self._count = count
        self._burst = burst
        self._children: list[Child] = []
        self._has_lost_directory = False

    def stats(self) -> list[Stats]:
        """Return the latest statistics of each process."""
        return [child.stats for child in self._children]

    def run(self) -> int:
        """Supervise until a stop signal, a permanent failure or the end of the burst. Returns the exit status."""
        with stop_on_signals(lambda _force: None, exiting=True) as request:
            self._children = [Child(self._arguments) for _ in range(self._count)]
            ready = False
            while request.received_at is None and self._restart_exited():
                if not ready and any(stats.state == "working" for stats in self.stats()):
                    ready = systemd.notify("READY=1")
                if all(stats.responsive for stats in self.stats()):
                    systemd.notify("WATCHDOG=1")
                time.sleep(POLL_SECONDS)
            systemd.notify("STOPPING=1")
            _terminate(self._children)
            status = wait_for_exit([child for child in self._children if child.restart_at is None], request)
            if self._has_lost_directory:
                return request.exit_status or ExitStatus.FAILED
            return status

    def _restart_exited(self) -> bool:
        """Replace exited processes after a delay, and return whether to keep supervising."""
        for index, child in enumerate(self._children):
            code = child.poll()
            if code is None or (self._burst and code == 0):
                continue
            try:
                os.getcwd()
            except FileNotFoundError:
                # The working directory is gone, for example because a deploy removed this release. No child could
                # start, so exit and let the service manager start the new release.
                message = "process %d exited with %d, and cannot restart: the working directory has been deleted"
                lifecycle_log.error(message, child.process.pid, code)
                self._has_lost_directory = True
                return False
            if child.restart_at is None:
                if now() - child.started_at > STABLE_SECONDS:
                    child.restarts = 0
                if not child.restartable or (self._burst and child.restarts >= MAX_BURST_RESTARTS):
                    return False
                delay = RESTART_SECONDS[min(child.restarts, len(RESTART_SECONDS) - 1)]
                lifecycle_log.warning("process %d exited with %d; restarting in %g s", child.process.pid, code, delay)
                child.restart_at = now() + delay
            elif now() >= child.restart_at:
                self._children[index] = Child(self._arguments, child.restarts + 1)
        return not self._burst or any(child.process.returncode != 0 for child in self._children)
