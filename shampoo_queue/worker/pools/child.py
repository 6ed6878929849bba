"""The main function of a handler process.

The protocol on the pipe to the parent:

1. The child sends ``"ready"``, or a `HandlerResult` if the handler cannot be imported.
2. For each job the parent sends the `Job` fields, and the child replies with a `HandlerResult`.
3. During a job the child may send ``"check"``. The parent replies with None or with an exception to raise.
"""

from __future__ import annotations

import multiprocessing
import os
import signal
import threading
from ctypes import c_double
from importlib import import_module
from multiprocessing.connection import Connection, wait
from typing import Any

from shampoo_queue.clock import now
from shampoo_queue.signals import install_signal_handlers
from shampoo_queue.worker.job import DetachedLink, Job, Lost
from shampoo_queue.worker.pools import exit_if_forked
from shampoo_queue.worker.results import HandlerResult

POLL_SECONDS = 0.2


class _ParentLink(DetachedLink):
    """Forwards `Job.check` to the parent process."""

    def __init__(self, pipe: Connection[Any, Any]) -> None:
        self._pipe = pipe
        self._lock = threading.Lock()

    def check(self) -> None:
        with self._lock:
            self._pipe.send("check")
            error: BaseException | None = self._pipe.recv()
        if error is not None:
            self.lost = self.lost or isinstance(error, Lost)
            raise error


def run_child(pipe: Connection[Any, Any], module: str, qualname: str, expires_at: c_double) -> None:
    """Run jobs until the pipe closes. ``expires_at`` is the lease's end in shared memory, or infinity while idle."""
    # A separate session keeps Ctrl-C away from handlers, and lets one signal kill all of their subprocesses.
    os.setsid()
    install_signal_handlers(lambda _signum: None)
    threading.Thread(target=_watch_parent, args=(os.getppid(), expires_at), daemon=True).start()
    try:
        function: Any = import_module(module)
        for name in qualname.split("."):
            function = getattr(function, name)
    except BaseException as error:
        pipe.send(HandlerResult.from_error(error).to_picklable())
        return
    pipe.send("ready")
    pid = os.getpid()
    while True:
        try:
            job = Job(link=_ParentLink(pipe), **pipe.recv())
        except EOFError:
            return
        try:
            result = HandlerResult.from_value(function(job))
        except BaseException as error:
            result = HandlerResult.from_error(error)
        exit_if_forked(pid)
        try:
            pipe.send(result.to_picklable())
        except OSError:  # the parent has exited
            os._exit(0)


def _watch_parent(parent_pid: int, expires_at: c_double) -> None:
    """Kill this process group when the parent exits, or when the lease expires while the parent is frozen."""
    parent = multiprocessing.parent_process()
    assert parent is not None
    # The pid is checked too, because a fork of the parent can hold the sentinel open.
    while os.getppid() == parent_pid and (remaining := expires_at.value - now()) > 0:
        if wait([parent.sentinel], min(POLL_SECONDS, remaining)):
            break
    os.killpg(0, signal.SIGKILL)
