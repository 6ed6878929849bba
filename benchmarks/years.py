"""Measure what operators run on a queue that has grown: a million jobs in mixed standings, 200 projects, 50 kinds.

``python -m benchmarks.years`` fills a server of its own, runs each command as an operator would, and prints for each
the time, the peak memory of the command, and the longest single script that the server saw meanwhile (SLOWLOG).
"""

from __future__ import annotations

import argparse
import json
import random
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from redis import Redis

from benchmarks.environments import machine
from benchmarks.fill import BATCH, Filler, Place, in_parts, open_profile
from benchmarks.servers import Server, started
from benchmarks.tally import longest_script, watch_scripts

PROJECTS, KINDS = 200, 50
PROFILE = "years"
# Of a hundred jobs: completed, failed, claimed with a live lease, claimed and lapsed; the rest stay queued.
SHARES = (35, 5, 5, 2)


@dataclass(frozen=True)
class Row:
    """One command: seconds, peak resident memory, and the server's longest script with its milliseconds."""

    command: str
    seconds: float
    peak_mib: float
    longest_script: str
    longest_ms: float
    status: int


def fill(filler: Filler, first: int, share: int) -> int:
    """Make a share of the jobs and move some of them on; give how many were made."""
    chance, made = random.Random(first), 0
    while made < share:
        many = min(BATCH, share - made)
        made += filler.create(
            {
                "kind": f"kind-{chance.randrange(KINDS):02}",
                "project": f"project-{chance.randrange(PROJECTS):03}",
                "payload": "x" * chance.choice((0, 40, 200, 1000)),
            }
            for _ in range(many)
        )
        completed, failed, held, lapsed = (many * part // 100 for part in SHARES)
        filler.complete(completed)
        filler.fail(failed)
        filler.lease(held)
        filler.lease(lapsed, seconds=1)
    return made


def run(size: int, engine: str, out: Path | None) -> dict[str, Any]:
    """Fill a server and measure every command on it."""
    with started(engine) as server, tempfile.TemporaryDirectory() as folder:
        began = time.monotonic()
        place = Place(server.url, PROFILE)
        open_profile(place, [f"project-{number:03}" for number in range(PROJECTS)])
        in_parts(place, size, fill)
        _say(f"{size:,} jobs made in {time.monotonic() - began:.0f} s")
        client = server.client()
        watch_scripts(client, 0.5)
        memory = client.info("memory")["used_memory"]
        found: dict[str, Any] = {
            "machine": machine(),
            "server": server.version,
            "jobs": size,
            "events": int(client.hget(f"shampoo:{{{PROFILE}}}:profile", "seq") or 0),
            "memory_mib": round(memory / 2**20),
            "rows": [asdict(_measured(client, server, command)) for command in _commands(client, Path(folder))],
        }
        client.close()
    if out:
        out.write_text(json.dumps(found, indent=1) + "\n", "utf-8")
    return found


def _commands(client: Redis, folder: Path) -> list[list[str]]:
    some = next(iter(client.scan_iter(match=f"shampoo:{{{PROFILE}}}:job:*", count=10))).rpartition(":")[2]
    return [
        ["status"],
        ["who"],
        ["job", "list", "--limit", "100"],
        ["job", "list", "--standing", "failed", "--limit", "100"],
        ["job", "list", "--all"],
        ["explain", some],
        ["explain", "--claim", "filler", "--kind", "kind-01"],
        ["doctor"],
        ["verify"],
        ["export", "all", "--out", str(folder / "all.jsonl")],
        ["settings", "keep_jobs=100000", "keep_history=500000"],
        ["prune"],
        ["verify"],
        ["doctor"],
    ]


def _measured(client: Redis, server: Server, command: Sequence[str]) -> Row:
    client.slowlog_reset()
    line = [sys.executable, "-m", "shampoo_queue.cli", "--url", server.url, "--profile", PROFILE, *command]
    began, peak = time.monotonic(), 0.0
    with tempfile.TemporaryFile() as told:
        process = subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=told)
        while process.poll() is None:
            peak = max(peak, _peak_mib(process.pid))
            time.sleep(0.02)
        seconds = time.monotonic() - began
        told.seek(0)
        if process.returncode not in (0, 1):
            _say(told.read().decode("utf-8", "replace")[-2000:])
    name, milliseconds = longest_script(client)
    shown = " ".join(word if "/" not in word else "FILE" for word in command)
    row = Row(shown, round(seconds, 2), round(peak, 1), name or "none over 0.5 ms", milliseconds, process.returncode)
    _say(f"{shown}: {row.seconds} s, {row.peak_mib} MiB, {name} {milliseconds} ms, exit {row.status}")
    return row


def _peak_mib(pid: int) -> float:
    """Read the peak of a process's resident memory; what wait4 tells has that of the forking process in it."""
    try:
        found = re.search(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text("ascii"))
    except OSError:
        return 0.0
    return int(found[1]) / 1024 if found else 0.0


def _say(what: str) -> None:
    print(what, file=sys.stderr, flush=True)


def table(found: dict[str, Any]) -> str:
    """Lay the figures out as Markdown."""
    lines = [
        f"{found['jobs']:,} jobs, {found['events']:,} events, {found['memory_mib']:,} MiB in {found['server']}.",
        "",
        "| command | seconds | peak memory of the command, MiB | longest script, ms |",
        "|---|---|---|---|",
    ]
    for row in found["rows"]:
        lines.append(
            f"| `shampoo {row['command']}` | {row['seconds']:,.2f} | {row['peak_mib']:,.0f} "
            f"| {row['longest_ms']:.2f} ({row['longest_script']}) |"
        )
    return "\n".join(lines)


def main() -> None:
    """Read the command line, measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=1_000_000)
    parser.add_argument("--engine", choices=("embedded", "redis"), default="embedded")
    parser.add_argument("--out", type=Path)
    options = parser.parse_args()
    print(table(run(options.jobs, options.engine, options.out)))


if __name__ == "__main__":
    main()
