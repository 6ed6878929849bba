"""Hold what a user can do to go faster, or more safely, against what it is done instead of, in turns on one server."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from random import sample
from statistics import median
from typing import Any

from benchmarks.budget_window import Road, deep_enough, working
from benchmarks.contestants import BATCH, CONCURRENT, THREADS
from benchmarks.environments import Environments
from benchmarks.servers import HOST, Server, started


@dataclass(frozen=True)
class Way:
    """One way to do it. ``disk`` is what the server writes; ``local`` goes over the server's unix socket."""

    what: str
    road: Road
    disk: str = ""  # "" for nothing, else an appendfsync
    local: bool = False


def _way(what: str, does: str, deep: int = 0, processes: int = 1, **more: Any) -> Way:
    return Way(what, Road("way", what, does, deep, processes=processes), **more)


# In each group, the first is what the others are held against.
CREATE = _way("`job_create`, one call a job", "create")
LOOP = _way("`job_claim` and `job_complete`, one call each", "work loop 1", 4_000)
TURN = _way(f"`turn` of {BATCH} jobs", f"work batch {BATCH}", 12_000)
MANY = _way(f"a worker with {CONCURRENT} async handlers", f"work worker-async {CONCURRENT}", 12_000)
THREAD = _way("a worker with one thread", "work worker-thread 1", 12_000)
GROUPS: dict[str, Sequence[Way]] = {
    "create": [CREATE, _way("`create_many`, 500 jobs a call", "bulk")],
    "drain": [
        LOOP,
        TURN,
        _way(f"a worker with {THREADS} threads", f"work worker-thread {THREADS}", 12_000),
        MANY,
        _way("two processes, `job_claim` and `job_complete`", "work loop 1", 5_000, processes=2),
        _way(f"two processes, `turn` of {BATCH} jobs", f"work batch {BATCH}", 15_000, processes=2),
    ],
    "places": [
        THREAD,
        _way(f"a worker with {THREADS} threads", f"work worker-thread {THREADS}", 12_000),
        _way(f"a worker with {CONCURRENT} threads", f"work worker-thread {CONCURRENT}", 12_000),
    ],
    "loop": [
        _way(f"{CONCURRENT} async handlers, asyncio's own loop", f"--asyncio work worker-async {CONCURRENT}", 12_000),
        _way(f"{CONCURRENT} async handlers, uvloop", f"work worker-async {CONCURRENT}", 12_000),
    ],
    "disk": [
        CREATE,
        _way("the server writes every second, answers at once", "create", disk="everysec"),
        _way("the server writes before it answers", "create", disk="always"),
        _way("the same, and the program asks: `fsynced`", "create fsynced", disk="always"),
        _way("`create_many`, 500 jobs a call, `fsynced`", "bulk fsynced", disk="always"),
    ],
    "socket": [
        _way("`job_create` over TCP", "create"),
        _way("`job_create` over a unix socket", "create", local=True),
        _way("`job_claim` and `job_complete` over TCP", "work loop 1", 4_000),
        _way("`job_claim` and `job_complete` over a unix socket", "work loop 1", 5_000, local=True),
    ],
}
PAIRS = {"socket": 2}  # groups that hold several such pairs


def measure(
    rounds: int,
    seconds: float,
    warm: float,
    environments: Environments,
    say: Callable[[str], None],
    groups: Sequence[str] = tuple(GROUPS),
) -> list[dict[str, Any]]:
    """Give each way's rate beside that of the first of its group, the median ratio of the rounds' pairs."""
    rows: list[dict[str, Any]] = []
    with started("redis") as server, _both() as (near, far):
        for group in groups:
            ways = GROUPS[group]
            taken: list[list[dict[str, float]]] = []
            for number in range(rounds):
                say(f"ways: {group}, round {number + 1} of {rounds}")
                found = {
                    way: _taken(way, server, near, far, group, seconds, warm, environments)
                    for way in sample(ways, len(ways))
                }
                taken.append([found[way] for way in ways])
            rows += _rows(group, ways, taken)
    return rows


def _taken(
    way: Way, server: Server, near: Server, far: Server, group: str, seconds: float, warm: float, envs: Environments
) -> dict[str, float]:
    at = server if group != "socket" else near if way.local else far
    if group != "socket":
        with at.client() as client:
            client.config_set("appendonly", "yes" if way.disk else "no")
            client.config_set("appendfsync", way.disk or "everysec")

    def window(road: Road) -> dict[str, Any]:
        with working(road, at, envs, seconds, warm) as at_work:
            return at_work.window(seconds)

    found = deep_enough(way.road, window)
    return {"rate": found["jobs"] / found["seconds"], "client_us": found["client_us"], "server_us": found["server_us"]}


def _rows(group: str, ways: Sequence[Way], taken: Sequence[Sequence[dict[str, float]]]) -> Iterator[dict[str, Any]]:
    size = PAIRS.get(group, len(ways))
    for n, way in enumerate(ways):
        first = n - n % size
        yield {
            "group": group,
            "what": way.what,
            "rate": round(median(turn[n]["rate"] for turn in taken), 1),
            "x_first": round(median(turn[n]["rate"] / turn[first]["rate"] for turn in taken), 3),
            "client_us": round(median(turn[n]["client_us"] for turn in taken), 2),
            "server_us": round(median(turn[n]["server_us"] for turn in taken), 2),
            "rates": [round(turn[n]["rate"], 1) for turn in taken],
        }


@contextmanager
def _both() -> Iterator[tuple[Server, Server]]:
    """Run one server that can be reached both ways: by its unix socket, and by TCP."""
    with started("embedded") as server, socket.socket() as probe:
        probe.bind((HOST, 0))
        port = probe.getsockname()[1]
        probe.close()
        with server.client() as client:
            client.config_set("bind", HOST)
            client.config_set("port", port)
        local = Server("unix", f"unix://{server.address}", server.address)
        yield local, Server("tcp", f"redis://{HOST}:{port}/0", (HOST, port))
