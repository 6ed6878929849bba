"""Keep a job's forked child from hanging on a stream that another thread was writing to."""

from __future__ import annotations

import io
import logging
import os
import sys
from contextlib import ExitStack, suppress
from functools import cache

LOCK_SECONDS = 1.0


@cache  # a hook cannot be removed, so add it once
def reset_buffers_in_forks() -> None:
    """From now on, give each fork new buffers for stdout, stderr and the streams of logging handlers.

    A buffer is locked during a write. A fork inherits that lock, but not the thread that would release it.
    """
    os.register_at_fork(after_in_child=_reset_buffers)


def _reset_buffers() -> None:
    handlers = [logging.lastResort]
    for logger in (logging.root, *logging.root.manager.loggerDict.values()):
        handlers += getattr(logger, "handlers", ())  # a placeholder has none
    with ExitStack() as held:
        # An older fork hook may have started a thread that logs. Freeing a buffer during its write corrupts memory.
        for lock in {getattr(handler, "lock", None) for handler in handlers}:
            if lock is not None:
                if not lock.acquire(timeout=LOCK_SECONDS):
                    return
                held.callback(lock.release)
        for output in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__, *handlers):
            with suppress(Exception):  # it may be detached, or any object of the application's
                _reset_buffer(output)


def _reset_buffer(output: object) -> None:
    # A `MemoryHandler` has a target, a `StreamHandler` and a codec's writer have a stream, and a file has a buffer.
    for name in ("target", "stream", "stream", "buffer"):
        output = getattr(output, name, output)
    for buffer_class in (io.BufferedWriter, io.BufferedRandom):
        if isinstance(output, buffer_class) and not output.closed:
            # In place, because others keep the object. This drops its bytes, which the parent will write.
            buffer_class.__init__(output, output.raw)  # type: ignore[arg-type]
