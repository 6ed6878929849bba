"""systemd's notification protocol (sd_notify) and its journal. Does nothing outside a systemd service."""

import logging
import os
import socket
from contextlib import suppress

_PRIORITIES = ((logging.CRITICAL, "<2>"), (logging.ERROR, "<3>"), (logging.WARNING, "<4>"), (logging.INFO, "<6>"))


def is_journal(descriptor: int = 2) -> bool:
    """Return whether ``JOURNAL_STREAM`` names a stream. A process inherits the variable even if that is redirected."""
    status = os.fstat(descriptor)
    return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"


def format_priority(level: int) -> str:
    """Return the prefix that gives a line of the journal the priority of a logging level; see sd-daemon(3)."""
    return next((prefix for least, prefix in _PRIORITIES if level >= least), "<7>")


def notify(state: str) -> bool:
    """Send a state such as ``READY=1`` to ``NOTIFY_SOCKET`` and return whether it was sent. Never raises or blocks."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address.startswith(("/", "@")):
        return False
    if address.startswith("@"):  # abstract namespace
        address = "\0" + address[1:]
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.setblocking(False)
        sender.sendto(state.encode(), address)
        return True
    return False


def watchdog_seconds() -> float | None:
    """Return the interval between watchdog pings, half the configured timeout, or None if the watchdog is off."""
    microseconds = os.environ.get("WATCHDOG_USEC", "")
    pid = os.environ.get("WATCHDOG_PID", "")
    if not os.environ.get("NOTIFY_SOCKET") or not microseconds.isdecimal() or int(microseconds) <= 0:
        return None
    if pid and pid != str(os.getpid()):
        return None
    return int(microseconds) / 2_000_000
