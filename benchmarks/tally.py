"""Read off what a server did meanwhile: commands by name, the time of scripts, the longest of them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from redis import Redis

from shampoo_queue.transport import scripts

# What a connection sends to introduce itself; none of it belongs to a move.
GREETINGS = frozenset({"hello", "client|setinfo", "client|setname", "auth", "select", "ping"})
SLOW_LOG = 10_000  # entries
SLOW_MS = 5.0  # that no script may exceed


@dataclass(frozen=True)
class Spent:
    """What a server did: ``calls`` of commands by name, those inside scripts too, and microseconds inside scripts."""

    calls: Counter[str]
    script_us: float


@dataclass(frozen=True)
class Slow:
    """One script of a slow log: its name, and its milliseconds by the wall clock."""

    script: str
    ms: float


def spent(client: Redis, act: Callable[[], object]) -> Spent:
    """Give what a server did during ``act``, without this look itself; nobody else may use the server."""
    before = _stats(client)
    act()
    after = _stats(client)
    calls = Counter({name: row[0] - before.get(name, (0, 0))[0] for name, row in after.items()})
    calls["info"] -= 1  # the first of the two looks
    took = sum(row[1] - before.get(name, (0, 0))[1] for name, row in after.items() if name == "evalsha")
    return Spent(+Counter({name: many for name, many in calls.items() if name not in GREETINGS}), took)


def _stats(client: Redis) -> dict[str, tuple[int, float]]:
    rows = client.info("commandstats")
    return {name.removeprefix("cmdstat_"): (row["calls"], row["usec"]) for name, row in rows.items()}


def main_thread_us(facts: dict[str, Any]) -> float:
    """Give the processor time of the thread that runs commands, in microseconds, from what `INFO cpu` says.

    Its own reading and writing of the network is in it; what a server does in other threads is not.
    """
    return 1e6 * sum(float(facts[f"used_cpu_{whose}_main_thread"]) for whose in ("user", "sys"))


def watch_scripts(client: Redis, slower_than_ms: float = SLOW_MS) -> None:
    """Begin to log scripts that take longer than so many milliseconds."""
    client.config_set("slowlog-log-slower-than", round(slower_than_ms * 1000))
    client.config_set("slowlog-max-len", SLOW_LOG)
    client.slowlog_reset()


def slow_scripts(client: Redis) -> list[Slow]:
    """Give the scripts in the server's slow log, the longest first; those of other queues have no name."""
    of_sha = {scripts.script(name).sha: name for name in scripts.names()}
    found = []
    for entry in client.slowlog_get(SLOW_LOG):
        command, sha, *_ = [*_words(entry), ""]
        if command.upper() in ("EVALSHA", "EVAL", "FCALL"):
            found.append(Slow(of_sha.get(sha, ""), round(entry["duration"] / 1000, 2)))
    return sorted(found, key=lambda slow: -slow.ms)


def over(slow: Iterable[dict[str, Any]], shown: int = 10) -> list[str]:
    """Name scripts that took too long as verdicts do: a line for each script and place, the longest times in it.

    ``slow`` are entries of `Slow` with ``where`` each was seen.
    """
    times: dict[tuple[str, str], list[float]] = {}
    for entry in slow:
        times.setdefault((entry["where"], entry["script"]), []).append(entry["ms"])
    return [
        f"long: {where}: {script or 'of another queue'}: "
        + ", ".join(f"{ms} ms" for ms in sorted(many, reverse=True)[:shown])
        + (f", and {len(many) - shown} more" if len(many) > shown else "")
        for (where, script), many in times.items()
    ]


def longest_script(client: Redis) -> tuple[str, float]:
    """Name the longest script of the server's slow log, with its milliseconds by the wall clock; ('', 0.0) if none."""
    for slow in slow_scripts(client):
        return slow.script or "of another queue", slow.ms
    return "", 0.0


def _words(entry: dict[str, Any]) -> list[str]:
    command = entry["command"]
    return (command.decode("utf-8", "replace") if isinstance(command, bytes) else str(command)).split()
