"""Keep a job's forked child from hanging on the locks of streams, and of its parent's process pools.

A fork inherits every lock that is held at that moment, but not the thread that would release it. This module handles
only those two kinds of lock. A child can still hang on any other, such as a library's.
"""

import io
import logging
import os
import sys
import threading
from contextlib import ExitStack, suppress
from functools import cache

LOCK_SECONDS = 1.0
_THREAD_LOCK_TYPES = (type(threading.Lock()), type(threading.RLock()))


@cache  # a fork hook cannot be removed, so register the hooks only once
def reset_locks_in_forks() -> None:
    """From now on, have each forked child reset its streams' buffers and forget its parent's executors."""
    os.register_at_fork(after_in_child=_reset_buffers)
    os.register_at_fork(after_in_child=_forget_executors)


def _forget_executors() -> None:
    """Empty Python's private table of running `ProcessPoolExecutor`s, which all belong to the parent.

    At its exit, a child wakes every executor in that table. This takes a lock of each executor.
    """
    # Do nothing if the module has not been imported, or if a later Python has removed the table.
    with suppress(KeyError, AttributeError):
        sys.modules["concurrent.futures.process"]._threads_wakeups.clear()  # noqa: SLF001


def _reset_buffers() -> None:
    """Reset the buffers of stdout, stderr and the logging handlers, because a buffer is locked during a write."""
    handlers = [logging.lastResort]
    for logger in (logging.root, *logging.root.manager.loggerDict.values()):
        handlers += getattr(logger, "handlers", ())  # a `logging.PlaceHolder` has no handlers
    with ExitStack() as held:
        # Hold the handlers' locks during the reset. An older fork hook may have started a thread that logs, and
        # freeing a buffer during that thread's write would corrupt memory.
        for lock in {getattr(handler, "lock", None) for handler in handlers}:
            # Take only thread locks. A `multiprocessing.RLock` still has the parent's recursion count at this point,
            # so our release might not free it, and the parent could never log again.
            if isinstance(lock, _THREAD_LOCK_TYPES):
                if not lock.acquire(timeout=LOCK_SECONDS):
                    return
                held.callback(lock.release)
        for output in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__, *handlers):
            with suppress(Exception):  # skip a stream that is detached, or an application's object that is no file
                _reset_buffer(output)


def _reset_buffer(output: object) -> None:
    # Unwrap the output down to its buffer. A `MemoryHandler` has a target, a `StreamHandler` and a codec's writer
    # have a stream, and a text file has a buffer.
    for name in ("target", "stream", "stream", "buffer"):
        output = getattr(output, name, output)
    for buffer_class in (io.BufferedWriter, io.BufferedRandom):
        if isinstance(output, buffer_class) and not output.closed:
            # Reinitialize the buffer in place, because other code keeps references to it. This drops its unwritten
            # bytes, which the parent will write.
            buffer_class.__init__(output, output.raw)  # type: ignore[arg-type]
