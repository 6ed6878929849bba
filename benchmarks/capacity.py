"""Measure what a queue takes of Redis: bytes of what is kept, microseconds and commands of each move.

``python -m benchmarks.capacity`` prints the tables of deploy/README.md; ``--docs`` writes them there. Names are about
as long as real ones.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, TypeVar

import redis

from benchmarks.environments import machine
from benchmarks.pages import filled, markdown
from benchmarks.servers import Server, started
from shampoo_queue import Client, Shampoo
from shampoo_queue.storage.keys import build_key

README = Path(__file__).parent.parent / "deploy" / "README.md"
PROFILE = "capacity"
KINDS, PROJECTS = 10, 20
PAYLOADS = (0, 1024)
BATCH = 200
ROUNDS = 20  # of each move; its time is that of the quickest, since the machine may have others to serve
EVENT = "one event of the history"
# What the measuring itself sends, beside the calls of a script.
OWN = {"info", "config|resetstat", "script|load", "evalsha", "hello", "client|setinfo", "select", "auth", "ping"}
T = TypeVar("T")
R = TypeVar("R")
REPLAY = build_key(PROFILE, "replay", "*", "*")


@dataclass
class Found:
    """What one engine was measured at: bytes by thing, and (microseconds, commands) by move."""

    version: str
    sizes: dict[str, float] = field(default_factory=dict)
    moves: dict[str, tuple[float, float]] = field(default_factory=dict)


def measure(engine: str, jobs: int, say: Callable[[str], None]) -> Found:
    """Measure one engine on a server of its own, with so many jobs of each size of payload."""
    with started(engine) as server, Shampoo.connect(server.url, profile=PROFILE) as shampoo:
        found = Found(server.version)
        stage = _Stage(server, found)
        grants = [f"project-{number:02}" for number in range(PROJECTS)]
        shampoo.registry.add_principal("conductor-1", conductor=True, grants=grants)
        shampoo.registry.add_principal("worker-1", grants=grants)
        conductor, worker = (shampoo.client(name, holder="host-1/4242") for name in ("conductor-1", "worker-1"))
        say(f"{found.version}: principals and lanes")
        _people(stage, shampoo)
        _lanes(stage, shampoo, conductor)
        for size in PAYLOADS:
            say(f"{found.version}: {jobs} jobs with a payload of {size} bytes")
            _jobs(stage, conductor, worker, jobs, size)
        say(f"{found.version}: moves one by one")
        _moves(stage, conductor, worker, jobs // 10)
    return found


class _Stage:
    """Read the server before and after something, and note the difference."""

    def __init__(self, server: Server, found: Found) -> None:
        self.server, self.found = server, found
        self._events = self._told = 0

    @contextmanager
    def bytes_of(self, thing: str, count: int, was: str = "") -> Iterator[None]:
        """Note the memory that each of so many things takes, or takes after it was another, without its history."""
        with self.server.client() as client:
            before, events, told = self._memory(client), *_history(client)
            yield
            after, events_after, told_after = self._memory(client), *_history(client)
        grown = told_after - told
        self.found.sizes[thing] = (after - before - grown) / count + self.found.sizes.get(was, 0)
        self._events += events_after - events
        self._told += grown
        self.found.sizes[EVENT] = self._told / self._events

    def times(self, move: str, make: Callable[[T], R], given: Sequence[T]) -> list[R]:
        """Make a move for each of what is given; note the server's time in it, and the commands that it called."""
        made: list[R] = []
        took, called = [], 0
        step = max(1, len(given) // ROUNDS)
        with self.server.client() as client:
            for part in (given[first : first + step] for first in range(0, len(given), step)):
                client.config_resetstat()
                made += map(make, part)
                stats = client.info("commandstats")
                took.append(stats["cmdstat_evalsha"]["usec"] / len(part))
                called += sum(row["calls"] for name, row in stats.items() if name[8:] not in OWN)
        self.found.moves[move] = min(took), called / len(given)
        return made

    @staticmethod
    def _memory(client: redis.Redis) -> int:
        """Give the bytes of what is kept: without answers remembered for a minute, and without buffers."""
        for page in _pages(client.scan_iter(match=REPLAY, count=1000)):
            client.delete(*page)
        facts = client.info("memory")
        return int(facts["used_memory"] - facts["mem_clients_normal"] - facts["mem_aof_buffer"])


def _pages(names: Iterable[str]) -> Iterator[list[str]]:
    page = []
    for name in names:
        page.append(name)
        if len(page) == BATCH:
            yield page
            page = []
    if page:
        yield page


def _history(client: redis.Redis) -> tuple[int, int]:
    """Give how many events there are, and their bytes."""
    key = build_key(PROFILE, "history")
    return client.xlen(key), client.memory_usage(key, samples=0) or 0


def _people(stage: _Stage, shampoo: Shampoo) -> None:
    with stage.bytes_of("a principal with five grants", 1000):
        for number in range(1000):
            shampoo.registry.add_principal(f"executor-{number:04}", grants=[f"project-{n:02}" for n in range(5)])


def _lanes(stage: _Stage, shampoo: Shampoo, conductor: Client) -> None:
    quorum = shampoo.registry.open_quorum("project-00", ["conductor-1", "worker-1"])

    def create(number: int) -> None:
        conductor.lane_create(quorum_id=quorum, repo="shop/website", branch=f"lane/{number:04}")

    with stage.bytes_of("a lane", 1000):
        stage.times("lane_create", create, range(1000))
    stage.times("lane_list, 50 lanes", lambda _: conductor.lane_list(quorum_id=quorum, limit=50), range(100))


def _jobs(stage: _Stage, conductor: Client, worker: Client, jobs: int, size: int) -> None:
    """Create jobs, claim them all, complete them all; what is added at each step is the standing's own."""
    queued, claimed, kept = (f"a job {how}, payload {size:,} bytes" for how in ("queued", "claimed", "completed"))
    with stage.bytes_of(queued, jobs):
        for first in range(0, jobs, BATCH):
            conductor.create_many(_job(number, size) for number in range(first, min(first + BATCH, jobs)))
    claims = []
    with stage.bytes_of(claimed, jobs, was=queued):
        while got := worker.claim_many(BATCH, lease_seconds=3600):
            claims += got
    with stage.bytes_of(kept, jobs, was=claimed):
        for first in range(0, jobs, BATCH):
            worker.complete_many((claim, "verdict:1") for claim in claims[first : first + BATCH])


def _job(number: int, size: int) -> dict[str, Any]:
    return {"kind": f"kind-{number % KINDS}", "project": f"project-{number % PROJECTS:02}", "payload": "x" * size}


def _moves(stage: _Stage, conductor: Client, worker: Client, jobs: int) -> None:
    """Time each move by itself, over the jobs of all kinds and projects."""
    for size in PAYLOADS:
        made = [_job(number, size) for number in range(jobs)]
        stage.times(f"job_create, payload {size:,} bytes", lambda job: conductor.job_create(**job), made)
    every = range(jobs)
    claims = stage.times("job_claim of any kind", lambda _: worker.job_claim(lease_seconds=3600), every)
    stage.times("renew", worker.renew, claims)
    stage.times("job_release", worker.release, claims)
    stage.times("job_complete", worker.complete, worker.claim_many(jobs, lease_seconds=3600))
    while rest := worker.claim_many(BATCH, lease_seconds=3600):
        worker.complete_many((claim, None) for claim in rest)
    stage.times("job_claim, nothing there", lambda _: worker.job_claim(), every)


# The tables ----------------------------------------------------------------------------------------------------


def tables(found: list[Found]) -> str:
    """Lay out what was measured as Markdown."""
    versions = [one.version for one in found]
    things = [*(thing for thing in found[0].sizes if thing != EVENT), EVENT]
    sizes = [[thing, *(f"{one.sizes[thing]:,.0f}" for one in found)] for thing in things]
    moves = [
        [move, *(text for one in found for text in (f"{one.moves[move][0]:,.0f}", f"{one.moves[move][1]:,.1f}"))]
        for move in found[0].moves
    ]
    heads = [head for version in versions for head in (f"{version}: µs", "commands")]
    return "\n\n".join([markdown(["bytes of", *versions], sizes), markdown(["a call of", *heads], moves)])


def main() -> None:
    """Measure what the line asks for and print it."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0] if __doc__ else None)
    parser.add_argument("--jobs", type=int, default=20_000, help="how many of each size of payload; 20000")
    parser.add_argument("--engines", default="redis,embedded", help="which of redis, embedded; both")
    parser.add_argument("--docs", action="store_true", help="write the tables into deploy/README.md, too")
    given = parser.parse_args()
    found = [
        measure(engine, given.jobs, lambda text: print(text, file=sys.stderr)) for engine in given.engines.split(",")
    ]
    facts = machine()
    where = f"{facts['cores']} cores, {facts['system']}, Python {facts['python']}"
    taken = f"Taken {datetime.now(UTC):%Y-%m-%d} on {where}; {given.jobs:,} jobs of each size.\n\n{tables(found)}"
    print(taken)
    if given.docs:
        README.write_text(filled(README.read_text("utf-8"), "capacity", {"measured": taken}), "utf-8")


if __name__ == "__main__":
    main()
