"""Stop signals, handled the same way by workers, pumps and servers."""

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from math import inf
from types import FrameType
from typing import Any
from weakref import WeakSet

from shampoo_queue.util.clock import now

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
# A signal this soon after the first is a duplicate, and does not force the stop. One signal often arrives twice: sent
# to the whole process group, and forwarded by a wrapper.
DUPLICATE_SECONDS = 1.0

_own_handlers: WeakSet[object] = WeakSet()
_signalled_at = -inf


@dataclass
class StopRequest:
    """When the first stop signal arrived, and 128 plus the number of the signal that forced the stop, or 0."""

    received_at: float | None = None
    exit_status: int = 0


def was_signalled(since: float = -inf) -> bool:
    """Return whether this process has handled a stop signal after this time, or by default at all."""
    return _signalled_at > since


def install_signal_handlers(callback: Callable[[int], None]) -> dict[signal.Signals, Any]:
    """Handle and unblock the stop signals, and return the previous handlers. Forks get the default action."""
    pid = os.getpid()

    def handle(signum: int, _frame: FrameType | None) -> None:
        global _signalled_at
        if os.getpid() == pid:
            _signalled_at = now()
            callback(signum)
        else:  # a forked child gets here if the application's handler chains to ours; take the default action
            signal.signal(signum, signal.SIG_DFL)
            os.kill(os.getpid(), signum)

    _own_handlers.add(handle)
    reset_handlers_in_forks()
    previous = {
        signum: signal.signal(signum, handle) or signal.SIG_DFL
        for signum in STOP_SIGNALS
        # Install no handler for SIGHUP or SIGINT if that signal is already ignored. nohup ignores SIGHUP on purpose,
        # and a shell ignores SIGINT for a background job.
        if signum == signal.SIGTERM or signal.getsignal(signum) != signal.SIG_IGN
    }
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
    return previous


@cache  # a hook cannot be removed, so add it once
def reset_handlers_in_forks() -> None:
    """Make each forked child replace our signal handlers with the default action.

    Python runs no handler during native code, so a child that kept ours might not stop. The signals are blocked from
    just before the fork until the reset, because Python discards those that a child gets while it starts.
    """
    forking_thread = threading.local()

    def block() -> None:
        forking_thread.mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)

    def unblock() -> None:
        if hasattr(forking_thread, "mask"):  # unset if the hooks were registered during this thread's fork
            signal.pthread_sigmask(signal.SIG_SETMASK, forking_thread.mask)

    def reset() -> None:
        for signum in STOP_SIGNALS:
            if any(handler is signal.getsignal(signum) for handler in _own_handlers):
                signal.signal(signum, signal.SIG_DFL)
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)


@contextmanager
def stop_on_signals(
    stop: Callable[[bool], None], *, enabled: bool = True, exiting: bool = False
) -> Iterator[StopRequest]:
    """In the main thread, call ``stop(False)`` on the first stop signal and ``stop(True)`` on later requests.

    A duplicate must not kill the process while it cleans up after the block. The previous handlers are therefore
    restored only once `DUPLICATE_SECONDS` have passed. A process that is ``exiting`` ignores further signals instead.
    """
    request = StopRequest()

    def on_signal(signum: int) -> None:
        if request.received_at is None:
            request.received_at = now()
            stop(False)
        elif now() - request.received_at >= DUPLICATE_SECONDS:
            request.exit_status = 128 + signum
            stop(True)

    previous = {}
    if enabled and threading.current_thread() is threading.main_thread():
        previous = install_signal_handlers(on_signal)
    try:
        yield request
    finally:
        if request.received_at is not None:
            if exiting:
                previous = dict.fromkeys(previous, signal.SIG_IGN)
            else:
                time.sleep(max(0.0, request.received_at + DUPLICATE_SECONDS - now()))
        for signum, handler in previous.items():
            signal.signal(signum, handler)


def fork_init() -> None:
    """Return in a child process, while this one forwards signals, reaps orphans and exits with the child's status.

    This is for PID 1, which inherits every orphan of a container and gets no default action for signals.
    """
    watched = {*STOP_SIGNALS, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2, signal.SIGCHLD}
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, watched)
    child = os.fork()
    while child:
        signum = signal.sigwait(watched)
        if signum != signal.SIGCHLD:
            os.kill(child, signum)
        while exited := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG):
            if exited.si_pid != child:
                continue
            if exited.si_code == os.CLD_EXITED:
                os._exit(exited.si_status)
            os._exit(128 + exited.si_status)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
