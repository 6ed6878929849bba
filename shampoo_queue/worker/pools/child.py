"""The main function of a handler process.

The protocol on the pipe to the parent:

1. The parent sends the `Hooks` and the `RetryFilter`. The child replies ``"ready"``, or a `HandlerResult` if an import
   or a hook fails.
2. For each job the parent sends the `Job` and the trace context, and the child replies with a `HandlerResult`.
3. During a job the child may send ``"check"``. The parent replies with None or with an exception to raise.
4. During a job the child may send a `Progress`, or bytes for the job's log. Neither gets a reply.
5. A child that could not list its subprocesses sends `ListingFailed` before its `HandlerResult`.
"""

from __future__ import annotations

import io
import multiprocessing
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from contextvars import Context
from ctypes import c_double
from dataclasses import replace
from multiprocessing.connection import Connection, wait
from pkgutil import resolve_name
from typing import Any, NamedTuple

from shampoo_queue.contract import Progress
from shampoo_queue.util.clock import now
from shampoo_queue.util.forks import reset_locks_in_forks
from shampoo_queue.util.process_tree import last_listing_error, list_descendants
from shampoo_queue.util.signals import install_signal_handlers
from shampoo_queue.util.trace import attach_context
from shampoo_queue.worker.handler_results import HandlerResult
from shampoo_queue.worker.handlers import RetryFilter
from shampoo_queue.worker.hooks import Hooks
from shampoo_queue.worker.invoke import invoke
from shampoo_queue.worker.job import Job, LeaseHandle, Lost
from shampoo_queue.worker.pools import exit_if_forked

POLL_SECONDS = 0.2
PROGRESS_SECONDS = 0.1


class ListingFailed(NamedTuple):
    """Asks the parent to kill the child's process group after the job. The child cannot, because it is a member."""

    reason: str


class _ChildLeaseHandle(LeaseHandle):
    """Forwards `Job.check`, `Job.progress` and `Job.log` to the parent process."""

    def __init__(self, pipe: Connection[Any, Any]) -> None:
        self._pipe = pipe
        self._lock = threading.Lock()
        self._unsent: Progress | None = None
        self._lost = False

    def is_lost(self) -> bool:
        return self._lost

    def close(self) -> None:
        """Stop using the pipe. Otherwise a thread that the handler left running could read the next job from it."""
        with self._lock:
            self._lost = True

    def report(self, progress: Progress) -> None:
        with self._lock:
            if self._unsent is None:
                threading.Timer(PROGRESS_SECONDS, self._send_progress).start()
            self._unsent = progress

    def _send_progress(self) -> None:
        with self._lock:
            if not self._lost:
                self._pipe.send(self._unsent)
            self._unsent = None

    def write_log(self, data: bytes) -> None:
        with self._lock:
            if not self._lost:
                self._pipe.send(data)  # at once, so that it survives a crash of this process

    def check(self) -> None:
        with self._lock:
            if self._lost:
                raise Lost("the job has ended")
            self._pipe.send("check")
            error: BaseException | None = self._pipe.recv()
        if error is not None:
            self._lost = self._lost or isinstance(error, Lost)
            raise error


def run_child(pipe: Connection[Any, Any], handler_name: str, expires_at: c_double) -> None:
    """Run jobs until the pipe closes. ``expires_at`` is the lease's end in shared memory, or infinity while idle."""
    # Start a new session and process group. That keeps Ctrl-C away from handlers, and lets one signal kill a handler
    # together with the subprocesses that stay in its group.
    os.setsid()
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Flush after each line, so that the job's printed lines are not lost if this process is killed.
        sys.stdout.reconfigure(line_buffering=True)
    install_signal_handlers(lambda _signum: None)
    reset_locks_in_forks()
    threading.Thread(target=_watch_parent, args=(os.getppid(), expires_at), daemon=True).start()
    with ExitStack() as stack:
        try:
            hooks, retry_filter = pipe.recv()
            function = resolve_name(handler_name)
            stack.enter_context(hooks.lifespan(in_child=True))
        except BaseException as error:
            pipe.send(HandlerResult.from_error(error)._replace(error=None))
            return
        with suppress(EOFError, OSError):  # the parent has closed the pipe
            pipe.send("ready")
            while True:
                result = Context().run(_run_next_job, pipe, function, hooks, retry_filter)
                if last_listing_error():
                    pipe.send(ListingFailed(last_listing_error()))
                pipe.send(result)


def _run_next_job(
    pipe: Connection[Any, Any], function: Callable[[Job], Any], hooks: Hooks, retry_filter: RetryFilter
) -> HandlerResult:
    pid = os.getpid()
    job, trace = pipe.recv()
    with closing(_ChildLeaseHandle(pipe)) as lease_handle, attach_context(trace):
        job = replace(job, _lease_handle=lease_handle)
        try:
            return HandlerResult.from_value(invoke(function, hooks.middleware, job))
        except BaseException as error:
            return HandlerResult.from_error(error, retry_filter)._replace(error=None)
        finally:
            exit_if_forked(pid)


def kill_tree(pid: int) -> None:
    """Kill a handler process, its process group, and descendants that have left the group, as browsers do."""
    groups = set()
    for descendant in list_descendants(pid):
        with suppress(OSError):
            groups.add(os.getpgid(descendant.pid))
    others = groups - {pid, os.getpgrp()}
    if pid == os.getpid():
        order = [*others, pid]
    else:
        # Kill the handler first, so that it cannot react to the death of a subprocess.
        order = [pid, *others]
    for group in order:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(group, signal.SIGKILL)


def _watch_parent(parent_pid: int, expires_at: c_double) -> None:
    """Kill this process group when the parent exits, or when the lease expires while the parent is frozen."""
    parent = multiprocessing.parent_process()
    assert parent is not None
    # `parent.sentinel` is a pipe that closes when the parent exits, but a fork of the parent can hold it open. So check
    # the parent's pid too.
    while os.getppid() == parent_pid:
        remaining = expires_at.value - now()
        if remaining <= 0 or wait([parent.sentinel], min(POLL_SECONDS, remaining)):
            break
    kill_tree(os.getpid())
