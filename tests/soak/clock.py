"""A server clock that can step back: the scripts' clock module is replaced by one that subtracts an offset."""

from dataclasses import dataclass, field
from pathlib import Path

from tests.support.servers import Server

OFFSET_KEY = "soak-clock-offset"
_NOW = f"""
local function now()
  local time = redis.call('TIME')
  return time[1] * 1000 + math.floor(time[2] / 1000) - (redis.call('GET', '{OFFSET_KEY}') or 0)
end
"""


def install(folder: Path) -> None:
    """Make a copy of the scripts use the adjustable clock."""
    (folder / "lib" / "clock.lua").write_text(_NOW + "return { now = now }\n")


def step_back(server: Server, ms: int) -> tuple[int, int]:
    """Step the clock back, and return the range of times that it will show again."""
    before: int = server.call("EVAL", f"{_NOW} redis.call('INCRBY', KEYS[1], {ms}) return now() + {ms}", 1, OFFSET_KEY)
    return before - ms, before


@dataclass
class RepeatedTimes:
    """The ranges of server time that occurred more than once. Timestamps outside them are still in order."""

    ranges: list[tuple[int, int]] = field(default_factory=list)

    def add(self, start: int, end: int) -> None:
        """Add a range, and merge it with those that it overlaps."""
        while self.ranges and start <= self.ranges[-1][1]:
            last_start, last_end = self.ranges.pop()
            start, end = min(start, last_start), max(end, last_end)
        self.ranges.append((start, end))

    def overlaps(self, earliest: float, latest: float) -> bool:
        """Whether any time between these two was repeated."""
        return any(start <= latest and earliest <= end for start, end in self.ranges)

    def lowest_after(self, at_ms: int) -> int:
        """Return the lowest time that the clock can have shown after it showed this one."""
        return next((start for start, end in self.ranges if start <= at_ms <= end), at_ms)

    def highest_before(self, at_ms: int) -> int:
        """Return the highest time that the clock can have shown before it showed this one."""
        return next((end for start, end in self.ranges if start <= at_ms <= end), at_ms)
