"""Look at a process that does one thing over and over, and at its server, for a window of time: what a job cost."""

from __future__ import annotations

import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import redis

from benchmarks.contestants import PROFILE, PROJECT, Contestant
from benchmarks.environments import Environments
from benchmarks.load import COUNTERS, floor, tree_cpu_us
from benchmarks.processes import Entry, answered, ask
from benchmarks.scale_processes import created
from benchmarks.servers import Server
from benchmarks.tally import GREETINGS, main_thread_us
from shampoo_queue.storage.keys import build_key

PATIENCE = 20.0  # seconds until a process must have begun
LOOK = 0.01
STAMP = 21  # bytes that a job leaves when it starts; see sides/side.py
OWN = GREETINGS | {"info", "multi", "exec"}  # what the readings send, beside one HGET
DIRECT = frozenset({"evalsha", "blpop", "config|get", "waitaof", "wait"})  # no script calls these
SIDE = "{bin}/python -m benchmarks.budget_side"


@dataclass(frozen=True)
class Road:
    """One way through the queue: what its process does, and how many jobs a second its backlog must last for.

    ``deep`` is 0 for a process that makes jobs. A process that waits has a producer, which makes a job a moment after
    the start of the one before.
    """

    name: str
    title: str
    does: str
    deep: int = 0
    waits: bool = False
    processes: int = 1

    @property
    def contestant(self) -> Contestant:
        work = f"{SIDE} {self.does}"
        return Contestant("shampoo budget", "", work, "{bin}/python ours.py produce", drain=work, bulk=True)


class Over(RuntimeError):
    """A backlog was over before the time was."""


@dataclass(frozen=True)
class Reading:
    """Everything that a server and the processes have spent so far."""

    at: float
    jobs: int
    client_us: float
    server_us: float
    counted: dict[str, float]
    calls: dict[str, tuple[int, float]]  # of each command: how many, and their microseconds by the server's clock


class Look:
    """Take readings of one server and of the processes at work on it, less what a reading costs.

    A reading costs what lies between two of them, one right after the other on an idle server.
    """

    def __init__(self, client: redis.Redis, started: Callable[[], int] | None = None) -> None:
        self._client, self._started = client, started
        self.pids: list[int] = []
        self.take()  # the first one opens a connection
        first, second = self.take(), self.take()
        self._own_us = second.server_us - first.server_us
        self._own = {name: second.counted[name] - first.counted[name] for name in COUNTERS}

    def take(self) -> Reading:
        # In one transaction, so that all of it is of one instant.
        with self._client.pipeline(transaction=True) as asked:
            asked.hget(build_key(PROFILE, "backlog"), f"jobs:{PROJECT}")
            for section in ("cpu", "stats", "commandstats"):
                asked.info(section)
            backlog, cpu, stats, commands = asked.execute()
        return Reading(
            time.monotonic(),
            self._started() if self._started else int(backlog or 0),
            sum(map(tree_cpu_us, self.pids)),
            main_thread_us(cpu),
            {name: float(stats.get(fact, 0)) for name, fact in COUNTERS.items()},
            {name.removeprefix("cmdstat_"): (row["calls"], row["usec"]) for name, row in commands.items()},
        )

    def between(self, first: Reading, last: Reading) -> dict[str, Any]:
        """Give what a job cost from one reading to the other; raise `Over` when no job was done."""
        jobs, seconds = abs(last.jobs - first.jobs), last.at - first.at
        if not jobs:
            raise Over("no job was done")
        calls = {}
        for name, (many, us) in sorted(last.calls.items()):
            calls_before, us_before = first.calls.get(name, (0, 0.0))
            grown = many - calls_before - (name == "hget")
            if grown > 0 and name not in OWN:
                calls[name] = (grown / jobs, (us - us_before) / jobs)
        counted = {name: last.counted[name] - first.counted[name] - much for name, much in self._own.items()}
        return {
            "jobs": jobs,
            "seconds": seconds,
            "wall_us": seconds * 1e6 / jobs,
            "client_us": (last.client_us - first.client_us) / jobs,
            "server_us": max(0.0, last.server_us - first.server_us - self._own_us) / jobs,
            "calls": calls,
            **{name: much / jobs for name, much in counted.items()},
        }


@dataclass
class Working:
    """The processes of a road while they work, and how to read what they spend."""

    look: Look
    pid: int

    def window(self, seconds: float) -> dict[str, Any]:
        first = self.look.take()
        time.sleep(seconds)
        return self.look.between(first, self.look.take())


@contextmanager
def working(road: Road, server: Server, environments: Environments, seconds: float, warm: float) -> Iterator[Working]:
    """Run the processes of a road on an emptied server until the end of the block, its backlog filled for so long.

    Raises RuntimeError when one of them ends, `Over` when the backlog was over before the block was.
    """
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        stamping = {} if road.waits else {"BENCH_STAMPS": ""}
        entry = Entry(road.contestant, server, environments, folder, **stamping)
        entry.clear()
        stamps = folder / "stamps"
        if road.deep:
            created(server.url, round(road.deep * road.processes * (seconds + warm)), 100)
        client = stack.enter_context(server.client())
        look = Look(client, (lambda: _lines(stamps)) if road.waits else None)
        before = look.take().jobs
        processes = [
            stack.enter_context(entry.running(road.contestant.drain, talks=False)) for _ in range(road.processes)
        ]
        if road.waits:
            producer = stack.enter_context(entry.running(road.contestant.produce))
            answered(producer, entry)
            ask(producer, f"{10**6} 0.001 0.002")
        _await_work(entry, processes, lambda: look.take().jobs != before)
        time.sleep(warm)
        look.pids = [one.pid for one in processes]
        yield Working(look, processes[0].pid)
        _still_there(entry, processes)
        if road.deep and not look.take().jobs:
            raise Over(f"{road.title}: its backlog was over before the time was")


def _await_work(entry: Entry, processes: Sequence[subprocess.Popen[str]], begun: Callable[[], bool]) -> None:
    until = time.monotonic() + PATIENCE
    while not begun():
        _still_there(entry, processes)
        if time.monotonic() > until:
            raise RuntimeError(f"the process under measurement did not begin: {entry.why()}")
        time.sleep(LOOK)


def _still_there(entry: Entry, processes: Sequence[subprocess.Popen[str]]) -> None:
    if any(one.poll() is not None for one in processes):
        raise RuntimeError(f"the process under measurement has ended: {entry.why()}")


def deep_enough(road: Road, take: Callable[[Road], dict[str, Any]]) -> dict[str, Any]:
    """Take a turn, again with a deeper backlog when a quick machine was through with it too soon."""
    for times in (1, 3):
        with suppress(Over):
            return take(replace(road, deep=times * road.deep))
    return take(replace(road, deep=9 * road.deep))


def _lines(stamps: Path) -> int:
    return stamps.stat().st_size // STAMP if stamps.exists() else 0


def floored(server: Server, seconds: float, turn: Callable[[], dict[str, Any]]) -> dict[str, Any]:
    """Take a turn between two floors, and give it with both."""
    before = floor(server, seconds)
    found = turn()
    return {**found, "floors": [before, floor(server, seconds)]}
