"""Measure one case: what the server spends on a call, over several batches of calls."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from redis import Redis

from benchmarks.fill import Place
from benchmarks.servers import Server, started
from benchmarks.tally import SLOW_MS, Slow, longest_script, slow_scripts, spent, watch_scripts

PROFILE = "flat"
TRIES = 3
NOTED_MS = 1.0
MIB = 2**20


@dataclass(frozen=True)
class Size:
    """How full the queues are, and how often a call is made; each ascends. Of ``lanes`` the first are joined ones."""

    depths: tuple[int, ...] = (1_000, 100_000, 1_000_000)
    finished: int = 1_000_000
    exhausted: int = 100_000
    leased: int = 100_000
    foreign: int = 1_000_000
    projects: tuple[int, ...] = (1, 10, 100, 1_000)
    kinds: tuple[int, ...] = (1, 10, 100, 1_000)
    each: int = 300  # jobs of each project, and of each kind, where these are many
    lanes: tuple[int, int] = (60_000, 1_000_000)
    quorums: int = 10_000
    joined: tuple[int, ...] = (1, 10, 100, 1_000)
    calls: int = 300  # a batch
    batches: int = 7


@dataclass(frozen=True)
class Row:
    """What a call costs: microseconds of the server, median and least of the batches, and commands.

    ``p50_ms`` and ``p99_ms`` are what its caller waits for it, by his own clock.
    ``longest_ms`` is the longest script meanwhile; where that was long, the least of three tries. ``may_grow`` holds
    for what a call costs that serves many projects: the first case of its group is not what the others are held to.
    """

    group: str
    case: str
    us_median: float
    us_least: float
    commands: float
    p50_ms: float
    p99_ms: float
    longest_ms: float
    longest_script: str
    may_grow: bool = False


@dataclass
class Run:
    """One run of the benchmark: what it is to measure, and what it has found."""

    size: Size
    engine: str
    say: Callable[[str], None]
    rows: list[Row] = field(default_factory=list)
    filled: list[dict[str, float | str]] = field(default_factory=list)
    long: list[dict[str, Any]] = field(default_factory=list)
    long_filling: list[dict[str, Any]] = field(default_factory=list)
    left_out: dict[str, str] = field(default_factory=dict)

    @contextmanager
    def scene(self, name: str, need_mib: float) -> Iterator[Scene | None]:
        """Give a server of its own until the end of the block; None, with the reason noted, when memory is short."""
        free = available_mib()
        if need_mib > free:
            self.left_out[name] = f"it needs about {need_mib:,.0f} MiB, and {free:,.0f} are free"
            yield None
            return
        with started(self.engine) as server, server.client() as client:
            self.say(f"{name}: about {need_mib:,.0f} MiB")
            watch_scripts(client, NOTED_MS)
            yield Scene(self, name, server, client)


@dataclass
class Scene:
    """One server, as it is filled and measured."""

    run: Run
    name: str
    server: Server
    client: Redis

    @property
    def place(self) -> Place:
        return Place(self.server.url, PROFILE)

    def filled(self, what: str, count: int, a_second: float) -> None:
        """Note how fast something was filled in, and each script that took too long meanwhile."""
        script, longest = longest_script(self.client)
        self.run.long_filling += _long(self._logged(), f"filling {self.name}")
        memory = round(self.client.info("memory")["used_memory"] / MIB)
        self.run.filled.append(
            {
                "scene": self.name,
                "what": what,
                "count": count,
                "a_second": round(a_second),
                "memory_mib": memory,
                "longest_ms": longest,
                "longest_script": script,
            }
        )
        self.run.say(f"{self.name}: {count:,} {what}, {a_second:,.0f} a second, {memory:,} MiB")

    def measure(
        self,
        group: str,
        case: str,
        call: Callable[[], object],
        settle: Callable[[], object] = lambda: None,
        of: int = 1,
        may_grow: bool = False,
    ) -> None:
        """Measure a call, or the share of each of the ``of`` moves in it; ``settle`` follows each batch, not counted.

        A long script of either makes it try again; it is noted when there was one in each of three tries.
        """
        tries: list[tuple[Row, list[Slow]]] = []
        while len(tries) < TRIES and (not tries or _longest(tries[-1][1]).ms > SLOW_MS):
            tries.append(self._row(group, case, call, settle, of))
        row, slow = min(tries, key=lambda one: _longest(one[1]).ms)
        self.run.long += _long(slow, f"{group}, {case}")
        self.run.rows.append(replace(row, may_grow=may_grow))
        self.run.say(f"{group}, {case}: {row.us_median:,.1f} µs, {row.commands:,.1f} commands")

    def _logged(self) -> list[Slow]:
        """Give the scripts that the server has logged since it was last asked."""
        found = slow_scripts(self.client)
        self.client.slowlog_reset()
        return found

    def _row(
        self, group: str, case: str, call: Callable[[], object], settle: Callable[[], object], of: int
    ) -> tuple[Row, list[Slow]]:
        took, commands = [], []
        waits: list[float] = []
        called: list[Slow] = []
        settled: list[Slow] = []
        call()  # loads the script
        settle()
        calls = max(1, self.run.size.calls // of)
        self.client.slowlog_reset()

        def batch() -> None:
            for _ in range(calls):
                began = time.perf_counter()
                call()
                waits.append((time.perf_counter() - began) * 1000)

        for _ in range(self.run.size.batches):
            found = spent(self.client, batch)
            called += self._logged()
            settle()
            settled += self._logged()
            took.append(found.script_us / calls / of)
            commands.append(found.calls.total() / calls / of)
        longest = _longest(called)
        waits.sort()
        row = Row(
            group,
            case,
            round(statistics.median(took), 2),
            round(min(took), 2),
            round(statistics.median(commands), 2),
            round(statistics.median(waits), 3),
            round(waits[len(waits) * 99 // 100], 3),
            longest.ms,
            longest.script,
        )
        return row, called + settled


def _longest(slow: list[Slow]) -> Slow:
    return max(slow, key=lambda one: one.ms, default=Slow("", 0.0))


def _long(slow: list[Slow], where: str) -> list[dict[str, Any]]:
    return [{"where": where, **asdict(one)} for one in slow if one.ms > SLOW_MS]


def available_mib() -> float:
    """Give the memory that is free for the asking, with a fifth of it left to others."""
    for line in Path("/proc/meminfo").read_text("ascii").splitlines():
        if line.startswith("MemAvailable:"):
            return int(line.split()[1]) / 1024 * 0.8
    raise RuntimeError("/proc/meminfo does not tell what is free")
