"""Find and signal other processes, any of which may exit meanwhile.

A sandbox can hide what psutil reads, as systemd's ``ProcSubset=pid`` does. A listing is then incomplete but raises
nothing, so that its caller still kills what it can. `last_listing_error` has the reason.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

import psutil

_listing_error = ""


def last_listing_error() -> str:
    """Return why a listing by this process was incomplete, or "" if none was."""
    return _listing_error


@contextmanager
def _record_listing_error() -> Iterator[None]:
    global _listing_error
    try:
        yield
    except psutil.NoSuchProcess:
        pass
    except Exception as error:  # a missing /proc/stat gives an OSError, and an empty one a RuntimeError
        _listing_error = f"{type(error).__name__}: {error}"


def list_descendants(pid: int) -> list[psutil.Process]:
    """Return the descendants of a process, parents first, even those with a group or session of their own."""
    descendants: list[psutil.Process] = []
    with _record_listing_error():
        descendants += psutil.Process(pid).children(recursive=True)
    return descendants


def list_session(session_id: int) -> list[psutil.Process]:
    """Return the processes of a session, ordered by ID."""
    members = []
    with _record_listing_error():
        # Skip PID 0, which macOS lists. `os.getsid(0)` would return the session of our own process.
        for pid in sorted(set(psutil.pids()) - {0}):
            with suppress(ProcessLookupError, PermissionError, psutil.Error):
                if os.getsid(pid) == session_id:
                    members.append(psutil.Process(pid))
    return members


def is_running(process: psutil.Process) -> bool:
    """Return whether a process exists and is not a zombie."""
    try:
        return bool(process.is_running() and process.status() != psutil.STATUS_ZOMBIE)
    except psutil.Error:
        return False


def send_signal(processes: Iterable[psutil.Process], signum: signal.Signals) -> None:
    """Signal each process in turn, unless it has exited or is another user's."""
    for process in processes:
        # psutil reads /proc before it sends a signal. If that read fails, record the error and go on.
        with _record_listing_error(), suppress(psutil.Error):
            process.send_signal(signum)
