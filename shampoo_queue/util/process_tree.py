"""Find and signal other processes, any of which may exit meanwhile."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterable
from contextlib import suppress

import psutil


def list_descendants(pid: int) -> list[psutil.Process]:
    """Return the descendants of a process, parents first, even those with a group or session of their own."""
    descendants: list[psutil.Process] = []
    with suppress(psutil.Error):
        descendants = psutil.Process(pid).children(recursive=True)
    return descendants


def list_session(session_id: int) -> list[psutil.Process]:
    """Return the processes of a session, ordered by ID."""
    members = []
    for pid in sorted(set(psutil.pids()) - {0}):  # macOS lists 0, which would mean this process
        with suppress(OSError, psutil.Error):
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
        with suppress(psutil.Error):
            process.send_signal(signum)
