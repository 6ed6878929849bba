"""Run handlers in child processes, which are started on demand, reused, and killed when their job is lost."""

from __future__ import annotations

import atexit
import logging
import multiprocessing
import os
import signal
import threading
from contextlib import contextmanager, suppress
from ctypes import c_double
from dataclasses import replace
from math import inf
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection, wait
from multiprocessing.context import SpawnProcess
from typing import Any, NamedTuple

import psutil

from shampoo_queue.contract import Progress
from shampoo_queue.contract.errors import ToolError
from shampoo_queue.signals import STOP_SIGNALS
from shampoo_queue.trace import export_context
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.hooks import Hooks
from shampoo_queue.worker.job import Job, Lost
from shampoo_queue.worker.leases import Lease
from shampoo_queue.worker.pools import OnFinished
from shampoo_queue.worker.pools.child import kill_tree, run_child
from shampoo_queue.worker.pools.threads import ThreadPool
from shampoo_queue.worker.results import HandlerResult
from shampoo_queue.worker.telemetry import use_span

log = logging.getLogger("shampoo_queue.worker")

POLL_SECONDS = 0.2
EXIT_SECONDS = 2.0
SHUTDOWN_HOOK_SECONDS = 10.0

_spawn = multiprocessing.get_context("spawn")  # a fork would inherit our Redis connections
_spawn_lock = threading.Lock()
_live_processes: set[SpawnProcess] = set()
_parent_pid = os.getpid()


class ProcessPool(ThreadPool):
    """A thread pool in which each thread supervises one child process. Leases are renewed in the parent."""

    def __init__(self, handler: Handler, hooks: Hooks, on_finished: OnFinished) -> None:
        super().__init__(handler, hooks, on_finished)
        self._supervisors: list[_Supervisor] = []

    def interrupt(self, lease: Lease) -> None:
        for supervisor in self._supervisors:
            supervisor.kill(lease)

    def _serve(self) -> None:
        supervisor = _Supervisor(self._handler, self._hooks)
        self._supervisors.append(supervisor)
        try:
            self._run_jobs(supervisor.run)
        finally:
            supervisor.reap()


class _Child(NamedTuple):
    process: SpawnProcess
    pipe: Connection[Any, Any]


class _Supervisor:
    """Runs jobs in one child process and replaces it when it dies. Only `kill` is called from other threads."""

    def __init__(self, handler: Handler, hooks: Hooks) -> None:
        self._handler = handler
        self._hooks = hooks
        self._lock = threading.Lock()
        self._lease: Lease | None = None
        self._child: _Child | None = None
        self._jobs_in_child = 0
        self._expires_at = _spawn.RawValue(c_double, inf)

    def run(self, lease: Lease) -> HandlerResult:
        """Run one job. The death of the child counts as an exception in the handler."""
        with self._lock:
            self._lease = lease
        try:
            return self._run_in_child(lease)
        except Exception as error:
            if self._child and isinstance(error, EOFError | OSError):
                reason = f"the handler's process {describe_exit(self.reap())}"
                return HandlerResult.failure("retry", "ProcessDied", reason)
            log.exception("could not start a process for kind %r", self._handler.kind)
            return HandlerResult.from_error(error)
        finally:
            self._expires_at.value = inf
            with self._lock:
                self._lease = None
            if lease.stop_reason:  # a child that was killed just after replying must not get the next job
                self.reap()

    def kill(self, lease: Lease) -> None:
        """Kill the child if it is running this job."""
        with self._lock:
            if self._lease is lease and self._child:
                _kill_group(self._child.process)

    def reap(self) -> int | None:
        """Let the child exit, kill whatever remains of its process group, and return its exit code."""
        if self._child is None:
            return None
        process, pipe = self._child
        self._expires_at.value = inf
        self._jobs_in_child = 0
        pipe.close()
        process.join(SHUTDOWN_HOOK_SECONDS if self._hooks.on_shutdown else EXIT_SECONDS)
        with self._lock:
            self._child = None
        _kill_group(process)
        process.join()
        exit_code = process.exitcode
        _live_processes.discard(process)
        process.close()
        return exit_code

    def _run_in_child(self, lease: Lease) -> HandlerResult:
        child = self._child
        if child is None or not child.process.is_alive():
            self.reap()
            child = self._start_child()
            if isinstance(import_failure := self._receive(child, lease), HandlerResult):
                self.reap()
                return import_failure
        if not lease.begin():  # interrupted before there was a process to kill
            return HandlerResult("retry", reason=lease.stop_reason)
        self._expires_at.value = lease.expires_at
        with contextmanager(use_span)(lease):
            trace = export_context() or lease.claim.meta.trace
        child.pipe.send((Job.from_claim(lease.claim), trace))
        while not isinstance(result := self._receive(child, lease), HandlerResult):
            if isinstance(result, Progress):
                lease.progress = result
                continue
            try:
                lease.check()
            except (Lost, ToolError) as error:
                child.pipe.send(error)
            else:
                child.pipe.send(None)
        self._jobs_in_child += 1
        if self._needs_recycling(child):
            lease.timeout_at = inf  # the handler has returned
            self.reap()
        return result

    def _needs_recycling(self, child: _Child) -> bool:
        if self._jobs_in_child == self._handler.max_jobs_per_child:
            return True
        max_mb = self._handler.max_memory_mb
        try:
            return max_mb is not None and psutil.Process(child.process.pid).memory_info().rss > max_mb * 2**20
        except psutil.NoSuchProcess:
            return True

    def _start_child(self) -> _Child:
        parent_end, child_end = _spawn.Pipe()
        function = self._handler.function
        hooks = replace(self._hooks, on_claim=[], on_done=[], on_lost=[])  # job hooks run in the parent
        parent_end.send(hooks)  # not an argument, so that the child can report an import error
        args = (child_end, f"{function.__module__}:{function.__qualname__}", self._expires_at)
        process = _spawn.Process(target=run_child, args=args, name=self._handler.kind)
        with child_end, _spawn_lock:
            # The child inherits this thread's mask, so a signal to our group cannot kill it before it has handlers.
            resource_tracker.ensure_running()  # starting it later would reset the mask
            signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
            process.start()
        _live_processes.add(process)
        with self._lock:
            self._child = _Child(process, parent_end)
            return self._child

    def _receive(self, child: _Child, lease: Lease) -> object:
        """Wait for a message. Raises `EOFError` if the child has died."""
        while not child.pipe.poll():
            # A fork of the child can hold the pipe open, so the process is checked too.
            if not child.process.is_alive() and not child.pipe.poll():
                raise EOFError
            wait([child.pipe, child.process.sentinel], POLL_SECONDS)
            self._expires_at.value = lease.expires_at
            if lease.stop_reason:  # `kill` misses a process that is still being started
                _kill_group(child.process)
        return child.pipe.recv()


def describe_exit(exit_code: int | None) -> str:
    """Describe how a process ended. A negative code is a signal."""
    if exit_code is None or exit_code >= 0:
        return f"exited with status {exit_code}"
    signum = -exit_code
    return f"was killed by {signal.Signals(signum).name if signum in set(signal.Signals) else signum}"


def _kill_group(process: SpawnProcess) -> None:
    """Kill a child and its subprocesses."""
    assert process.pid is not None
    if process.is_alive():
        kill_tree(process.pid)
        process.kill()  # it may not have created its group yet
    else:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)


@atexit.register
def _kill_all() -> None:
    """Kill the remaining children, which multiprocessing would otherwise wait for at exit."""
    if os.getpid() == _parent_pid:
        for process in list(_live_processes):
            _kill_group(process)
