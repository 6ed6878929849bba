"""The phases of a graceful shutdown."""

from __future__ import annotations

from enum import Enum, auto
from math import inf

from shampoo_queue.clock import now
from shampoo_queue.contract.errors import ShampooError

INTERRUPT_SECONDS = 2.0  # for interrupted handlers to return before they are abandoned
FLUSH_SECONDS = 5.0  # for sending the last results during an outage


class WorkerFailed(ShampooError):
    """The worker stopped itself: a startup hook failed, or handlers hang or cannot be started. Restart the process."""


class Phase(Enum):
    """The steps of a shutdown, in order."""

    DRAIN = auto()  # stop claiming and let handlers finish
    INTERRUPT = auto()  # cancel or kill the remaining handlers
    ABANDON = auto()  # release their jobs even though they are still running


class Shutdown:
    """Times the shutdown of one run. Only `request` may be called outside the dispatcher thread."""

    def __init__(self, grace_seconds: float) -> None:
        self.requested = False
        self._forced = False
        self._grace_seconds = grace_seconds
        self._interrupt_at = self._abandon_at = self._flushing_since = inf

    def request(self, force: bool) -> None:
        """Request a shutdown; ``force`` skips the grace period. Takes no lock, so signal handlers may call it."""
        self._forced = self._forced or force
        self.requested = True

    def advance(self) -> Phase | None:
        """Return the phase to enter now, if any. Only `Phase.ABANDON` is returned more than once."""
        if not self.requested:
            return None
        if self._interrupt_at == inf:
            self._interrupt_at = now() + self._grace_seconds
            return Phase.DRAIN
        if self._abandon_at == inf and (self._forced or now() >= self._interrupt_at):
            self._abandon_at = now() + INTERRUPT_SECONDS
            return Phase.INTERRUPT
        return Phase.ABANDON if now() >= self._abandon_at else None

    @property
    def next_phase_at(self) -> float:
        """When to call `advance` next."""
        if self._abandon_at < inf:
            return self._abandon_at
        return -inf if self._forced else self._interrupt_at

    def flush_timed_out(self) -> bool:
        """Return whether the time for sending the last results is up. The first call starts the timer."""
        self._flushing_since = min(self._flushing_since, now())
        return self._forced or now() >= self._flushing_since + FLUSH_SECONDS
