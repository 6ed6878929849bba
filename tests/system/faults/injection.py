"""A server whose disk is slow, full or read-only, and one whose clock can be set: nothing but that process notices."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.project.deploy.programs import program
from tests.support.servers import Server, wait_until


@contextmanager
def disk(server: Server, *, slow: float = 0.0, error: str = "") -> Iterator[None]:
    """Let each fsync of a server take so many seconds more, or each write to its append-only file fail with an error.

    The errors are the kernel's: ENOSPC where the disk is full, EROFS where it has become read-only.
    """
    files = [word for path in (server.folder / "appendonlydir").glob("*.incr.aof") for word in ("-P", str(path))]
    call, what = ("write", f"error={error}") if error else ("fdatasync", f"delay_enter={slow * 1e6:.0f}")
    line = [program("strace", "strace"), "-f", "-qq", "-o", os.devnull, *(files if error else ())]
    line += ["-e", f"trace={call}", "-e", f"inject={call}:{what}", "-p", str(server.pid)]
    with subprocess.Popen(line, stderr=subprocess.PIPE) as tracer:
        try:
            wait_until(lambda: _traced(server) or tracer.poll() is not None, "every thread of the server is traced")
            if server.running and tracer.poll() is not None:
                assert tracer.stderr
                pytest.skip(f"this machine lets nobody trace a process: {tracer.stderr.read().decode().strip()}")
            yield
        finally:
            tracer.terminate()


def _traced(server: Server) -> bool:
    """Whether the fault is in effect, or has ended the server already."""
    tasks = Path(f"/proc/{server.pid}/task")
    return not server.running or all("TracerPid:\t0" not in (one / "status").read_text() for one in tasks.iterdir())


class WallClock:
    """The wall clock of the processes of some programs, so many seconds beside the machine's own."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._file = folder, folder / "clock"
        self.set(0)

    def set(self, seconds: int) -> None:
        """Put the clock so far ahead of the right time, or behind it, for those that run too."""
        new = self._file.with_suffix(".new")
        new.write_text(f"{seconds:+d}\n")
        new.replace(self._file)  # never half written

    def program(self, binary: str) -> str:
        """Give a program that becomes this one, under this clock."""
        program("faketime", "faketime")
        (library,) = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
        # The plain allocator, for that of Debian's Redis asks for the time before the library can tell it.
        settings = f"LD_PRELOAD='{library} libc.so.6' FAKETIME_TIMESTAMP_FILE='{self._file}'"
        settings += " FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1"
        clocked = self._folder / f"{Path(binary).name}-clocked"
        clocked.write_text(f'#!/bin/sh\n{settings} exec "{binary}" "$@"\n')
        clocked.chmod(0o755)
        return str(clocked)
