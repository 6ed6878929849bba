"""Keep a job's forked child from hanging on a stream that another thread was writing to."""

from __future__ import annotations

import io
import logging
import os
import sys
from contextlib import suppress
from functools import cache


@cache  # a hook cannot be removed, so add it once
def reset_buffers_in_forks() -> None:
    """From now on, give each fork new buffers for stdout, stderr and the streams of logging handlers.

    A buffer is locked during a write. A fork inherits that lock, but not the thread that would release it.
    """
    os.register_at_fork(after_in_child=_reset_buffers)


def _reset_buffers() -> None:
    outputs = [sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__, logging.lastResort]
    for logger in (logging.root, *logging.root.manager.loggerDict.values()):
        outputs += getattr(logger, "handlers", ())  # a placeholder has none
    for output in outputs:
        with suppress(Exception):  # it may be detached, or any object of the application's
            _reset_buffer(output)


def _reset_buffer(output: object) -> None:
    # A `MemoryHandler` has a target, a `StreamHandler` has a stream, and a text stream has a buffer.
    for name in ("target", "stream", "buffer"):
        output = getattr(output, name, output)
    for buffer_class in (io.BufferedWriter, io.BufferedRandom):
        if isinstance(output, buffer_class) and not output.closed:
            # In place, because others keep the object. This drops its bytes, which the parent will write.
            buffer_class.__init__(output, output.raw)  # type: ignore[arg-type]
