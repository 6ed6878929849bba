"""The use of a limited resource over time: slots, a rate's window, or a pause, which is a single slot."""

from dataclasses import dataclass

from tests.system.simulation.loop import NEVER

MEMORY_MS = 30_000  # longer than any bound


@dataclass(slots=True)
class Hold:
    """The use of one slot, from ``start`` until just before ``end``."""

    start: int
    end: int = NEVER

    def release(self, at: int) -> None:
        self.end = min(self.end, at)


class Usage:
    """The recent holds on one resource."""

    def __init__(self, name: str, limit: int) -> None:
        self.name = name
        self.limit = limit
        self._holds: list[Hold] = []

    def add(self, hold: Hold) -> None:
        self._holds = [other for other in self._holds if other.end > hold.start - MEMORY_MS]
        self._holds.append(hold)

    def count(self, at: int) -> int:
        return sum(hold.start <= at < hold.end for hold in self._holds)

    def was_full(self, since: int, until: int) -> bool:
        """Return whether no slot was free at some time in an interval."""
        holds = [hold for hold in self._holds if hold.end >= since]
        if len(holds) < self.limit:
            return False
        times = [until, since, *(hold.start for hold in holds if hold.start > since)]
        return any(sum(hold.start <= at <= hold.end for hold in holds) >= self.limit for at in times)
