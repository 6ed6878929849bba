"""Measure a queue under load, and what the server and the processes spend meanwhile; see throughput.py."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from statistics import mean
from typing import Any, Self

import redis

from benchmarks.processes import Entry
from benchmarks.servers import Server, floor_ms
from benchmarks.tally import main_thread_us

COUNTERS = {
    "commands": "total_commands_processed",  # those that scripts call, too
    "round_trips": "total_reads_processed",
    "bytes_in": "total_net_input_bytes",
    "bytes_out": "total_net_output_bytes",
}
LOOK = 0.005  # seconds between two looks at what is left of a backlog
OWN_LOOKS = 200  # by which the cost of a look is found
PATIENCE = 30.0  # seconds without progress
WARM = 50  # jobs created before those that count
TICKS = os.sysconf("SC_CLK_TCK")


class Gauge:
    """Read what a server has spent so far and what is left of a contestant's jobs, less what the reading costs.

    Commands and round trips are exact, bytes but for a few digits of a reading. The processor time of a look is that of
    looks in close succession at the idle server.
    """

    def __init__(self, server: Server, left: Sequence[str]) -> None:
        self._client: Any = server.client()
        self._commands = [command.split() for command in left]
        self._looks = 0
        self._of_reading, self._of_look = (dict.fromkeys(self._read(), 0.0) for _ in range(2))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._client.close()

    def calibrate(self) -> None:
        """Find what a reading and a look cost; the contestant's processes should be idle, or not there."""
        self._read()  # the first one opens a connection
        first, second = self._read(), self._read()
        for _ in range(OWN_LOOKS):
            self.left()
        third = self._read()
        self._of_reading = {name: second[name] - first[name] for name in first}
        for name in first:
            self._of_look[name] = max(0.0, (third[name] - second[name] - self._of_reading[name]) / OWN_LOOKS)

    def left(self) -> int:
        """Give how many jobs have not ended."""
        self._looks += 1
        return sum(self._answer(command) for command in self._commands)

    def _answer(self, command: Sequence[str]) -> int:
        if command[0] != "XINFO":
            return int(self._client.execute_command(*command) or 0)
        try:
            groups = self._client.xinfo_groups(command[-1])
        except redis.ResponseError:
            return 0  # the stream is not there yet
        # Those delivered and not acknowledged, and those not delivered.
        return sum(group["pending"] + (group["lag"] or 0) for group in groups)

    def mark(self) -> dict[str, float]:
        """Read everything counted so far."""
        return {**self._read(), "at": time.monotonic(), "looks": self._looks}

    def between(self, first: dict[str, float], last: dict[str, float]) -> dict[str, Any]:
        """Give what the server spent from one mark to another: `COUNTERS`, and the time of its main thread."""
        looks = last["looks"] - first["looks"]
        spent = {
            name: last[name] - first[name] - own - looks * self._of_look[name] for name, own in self._of_reading.items()
        }
        return {
            "server_cpu_us": round(spent.pop("server_cpu_us"), 1),
            **{name: round(much) for name, much in spent.items()},
            "own_looks": int(looks),
            "own_look_us": round(self._of_look["server_cpu_us"], 2),
        }

    def _read(self) -> dict[str, float]:
        facts: dict[str, Any] = self._client.info("cpu", "stats")
        return {
            "server_cpu_us": main_thread_us(facts),
            **{name: float(facts.get(fact, 0)) for name, fact in COUNTERS.items()},
        }


def floor(server: Server, seconds: float) -> dict[str, float]:
    """Measure one no-op script after the other on one connection: its rate, and what a call costs either side."""
    with Gauge(server, ()) as gauge:
        gauge.calibrate()
        first, used = gauge.mark(), time.process_time()
        rate = 1000 / floor_ms(server, seconds)
        used, last = time.process_time() - used, gauge.mark()
        spent = gauge.between(first, last)
    calls = spent["commands"]
    return {
        "rate": round(rate, 1),
        "calls": calls,
        "server_us": round(spent["server_cpu_us"] / calls, 2),
        "client_us": round(used * 1e6 / calls, 2),
    }


def created(entry: Entry, gauge: Gauge, ones: int, rest: int) -> dict[str, dict[str, Any]]:
    """Create jobs by one call each, and the rest by calls of many; give what that took, by ``create`` and ``bulk``.

    Where the queue has no call for many, the rest is created by one call each too, and not measured.
    """
    with entry.loading() as order:
        found = {"create": _created(order, gauge, "create", ones)}
        if entry.contestant.bulk:
            found["bulk"] = _created(order, gauge, "bulk", rest)
        else:
            order("create", rest)
    return found


def _created(order: Callable[[str, int], dict[str, Any]], gauge: Gauge, how: str, count: int) -> dict[str, Any]:
    order(how, min(WARM, count))
    gauge.calibrate()
    first = gauge.mark()
    told = order(how, count)
    return told | gauge.between(first, gauge.mark())


def drained(entry: Entry, gauge: Gauge, jobs: int) -> dict[str, Any]:
    """Let one worker end so many jobs of a backlog; give what the second half of them took, when it is warm.

    Raises RuntimeError when the worker ends, or makes no progress.
    """
    deep = gauge.left()
    gauge.calibrate()
    last_left = max(0, deep - jobs)
    with entry.running(entry.contestant.drain, talks=False) as process:
        began = _until(entry, process, gauge, deep - jobs // 2)
        first, used = gauge.mark(), tree_cpu_us(process.pid)
        ended = _until(entry, process, gauge, last_left)
        last, used = gauge.mark(), tree_cpu_us(process.pid) - used
    if ended >= began:
        raise RuntimeError(f"its {deep} jobs were over before they could be measured: ask for more")
    return {
        "deep": deep,
        "jobs": began - ended,
        "seconds": last["at"] - first["at"],
        "client_cpu_us": used,
        **gauge.between(first, last),
    }


def worked_off(entry: Entry, gauge: Gauge) -> None:
    """Let one worker end all jobs, and measure nothing."""
    with entry.running(entry.contestant.drain, talks=False) as process:
        _until(entry, process, gauge, 0)


def _until(entry: Entry, process: subprocess.Popen[str], gauge: Gauge, most: int) -> int:
    """Wait until so many jobs are left at most, and give how many are."""
    left, moved = gauge.left(), time.monotonic()
    while left > most:
        time.sleep(LOOK)
        if process.poll() is not None:
            raise RuntimeError(f"its worker has ended: {entry.why()}")
        was, left = left, gauge.left()
        if left != was:
            moved = time.monotonic()
        elif time.monotonic() - moved > PATIENCE:
            raise RuntimeError(f"{left} jobs are left and nothing moves: {entry.why()}")
    return left


def tree_cpu_us(pid: int) -> float:
    """Give the processor time of a process, of those below it, and of those below that have ended."""
    ticks = 0
    for one in _tree(pid):
        with suppress(OSError):
            ticks += sum(map(int, Path(f"/proc/{one}/stat").read_text().rpartition(")")[2].split()[11:15]))
    return ticks / TICKS * 1e6


def _tree(pid: int) -> list[int]:
    found = [pid]
    for one in found:  # grows meanwhile
        for children in Path(f"/proc/{one}/task").glob("*/children"):
            with suppress(OSError):
                found += map(int, children.read_text().split())
    return found


def cost(spent: dict[str, Any], floors: Sequence[dict[str, float]]) -> dict[str, float]:
    """Give what a job cost in one measurement, and its ratios to the mean of the floors before and after."""
    jobs, rate = spent["jobs"], spent["jobs"] / spent["seconds"]
    server, client = spent["server_cpu_us"] / jobs, spent["client_cpu_us"] / jobs
    base = {name: mean(one[name] for one in floors) for name in ("rate", "server_us", "client_us")}
    return {
        "floor_rate": base["rate"],
        "rate": rate,
        "x_floor": rate / base["rate"],
        "server_us": server,
        "server_x_floor": server / base["server_us"],
        "client_us": client,
        "client_x_floor": client / base["client_us"],
        "commands": spent["commands"] / jobs,
        "round_trips": spent["round_trips"] / jobs,
        "bytes": (spent["bytes_in"] + spent["bytes_out"]) / jobs,
    }
