"""Weigh what a queued and an ended job leave in the server's memory, each queue keeping what it keeps by itself."""

from __future__ import annotations

import tempfile
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from benchmarks.contestants import PROFILE, Contestant
from benchmarks.environments import Environments
from benchmarks.load import WARM, Gauge, worked_off
from benchmarks.processes import Entry
from benchmarks.servers import Server
from benchmarks.turns import one_by_one
from shampoo_queue.storage.keys import prefix

MEASURES = ("used_memory", "used_memory_dataset")
SETTLE = 5.0  # seconds that the server gets to forget connections
TOGETHER = 1000  # keys weighed in one sending


def measure(
    contestants: Sequence[Contestant],
    servers: Mapping[str, Server],
    environments: Environments,
    jobs: int,
    say: Callable[[str], None],
) -> tuple[list[dict[str, Any]], dict[str, str]]:
    """Give the bytes of a job, queued and ended; and who failed and why."""

    def weighed(contestant: Contestant) -> dict[str, Any]:
        say(f"memory: {contestant.label}")
        return row(contestant, _weighed(contestant, servers[contestant.engine], environments, jobs))

    return one_by_one(contestants, weighed)


def row(contestant: Contestant, weighed: dict[str, Any]) -> dict[str, Any]:
    """Give the bytes of a job; this project's remembered answers, which expire, are stated apart."""
    jobs, base, queued, ended = (weighed[name] for name in ("jobs", "base", "queued", "ended"))
    replay = {when: weighed[when]["families"].get("replay", 0) / jobs for when in ("base", "queued", "ended")}
    found: dict[str, float] = {}
    for when, then in (("queued", queued), ("ended", ended)):
        apart = replay[when] - replay["base"]
        for measure, name in zip(MEASURES, ("", "_dataset"), strict=True):
            found[f"{when}{name}"] = round((then[measure] - base[measure]) / jobs - apart)
        found[f"{when}_replay"] = round(apart)
        found[f"{when}_keys"] = round((sum(then["families"].values()) - sum(base["families"].values())) / jobs - apart)
    return {"name": contestant.queue, "engine": contestant.engine, "jobs": jobs, **found, "weighed": weighed}


def _weighed(contestant: Contestant, server: Server, environments: Environments, jobs: int) -> dict[str, Any]:
    how = "bulk" if contestant.bulk else "create"
    with tempfile.TemporaryDirectory(prefix="bench-") as folder, server.client() as client:
        entry = Entry(contestant, server, environments, Path(folder), BENCH_STAMPS="", BENCH_KEEP="1")
        entry.clear()
        with Gauge(server, contestant.left) as gauge:
            idle = client.info("clients")["connected_clients"]
            with entry.loading() as order:
                order(how, WARM)
            worked_off(entry, gauge)  # scripts are loaded, and whatever belongs to no job is there
            base = _used(client, idle)
            with entry.loading() as order:
                order(how, jobs)
            queued = _used(client, idle)
            worked_off(entry, gauge)
            return {"jobs": jobs, "base": base, "queued": queued, "ended": _used(client, idle)}


def _used(client: Any, idle: int) -> dict[str, Any]:
    """Read the server's memory once no connections are left but those of the measuring, and weigh its keys."""
    until = time.monotonic() + SETTLE
    while client.info("clients")["connected_clients"] > idle and time.monotonic() < until:
        time.sleep(0.05)
    facts = client.info("memory")
    return {**{name: int(facts[name]) for name in MEASURES}, "families": families(client)}


def families(client: Any) -> dict[str, int]:
    """Give the bytes of all keys, this project's by family, those of others by the text before the first colon."""
    found: Counter[str] = Counter()
    own, cursor = prefix(PROFILE), 0
    while True:
        cursor, names = client.scan(cursor, count=TOGETHER)
        with client.pipeline(transaction=False) as pipe:
            for name in names:
                pipe.execute_command("MEMORY USAGE", name, "SAMPLES", 0)
            for name, size in zip(names, pipe.execute(), strict=True):
                found[name.removeprefix(own).partition(":")[0]] += size or 0
        if not cursor:
            return dict(found)
