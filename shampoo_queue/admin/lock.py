"""Hold the maintenance lock during ``doctor``, so that pruning and other repairs do not invalidate its counts."""

from __future__ import annotations

from contextlib import suppress

from shampoo_queue.admin.findings import quote
from shampoo_queue.admin.reads import WRONG_TYPE
from shampoo_queue.admin.scan import Scanner
from shampoo_queue.contract.errors import CallError, ShampooError, Unavailable
from shampoo_queue.operations.retention import Retention

LOCK_SECONDS = 25.0


class LockHeld(Unavailable):
    """Another process is pruning or repairing the profile."""


def renew_lock(scanner: Scanner) -> None:
    """Acquire or extend the lock. A read-only scan continues without it if necessary.

    Raises:
        LockHeld: This is a repair, and another process holds the lock.
        Unavailable: This is a repair, and the profile is paused.
    """
    queue, state = scanner.queue, scanner.state
    paused, holder = scanner.read(("HGET", "profile", "paused"), ("GET", "maintenance"))
    if holder == WRONG_TYPE:
        return  # no process can take the lock until that key is repaired
    if not scanner.repair and (paused is not None or scanner.lock_forbidden):
        return
    try:
        acquired = queue.execute(Retention(queue.operator, queue.profile).acquire_lock(state.lock_name, LOCK_SECONDS))
    except CallError as error:
        if scanner.repair or error.retryable:
            raise
        scanner.lock_forbidden = True
        return
    if scanner.repair and not acquired:
        raise LockHeld(f"the maintenance lock is held by {quote(holder or 'another process')}: try again in a minute")


def release_lock(scanner: Scanner) -> None:
    """Release the lock if this scan holds it. Errors are ignored, because the lock expires anyway."""
    queue, name = scanner.queue, scanner.state.lock_name
    with suppress(ShampooError):
        paused, holder = scanner.read(("HGET", "profile", "paused"), ("GET", "maintenance"))
        if paused is None and holder == name:
            queue.execute(Retention(queue.operator, queue.profile).release_lock(name))
