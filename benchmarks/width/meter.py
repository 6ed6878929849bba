"""Measure what one call costs, and decide whether that grows faster than its work."""

import os
import resource
import time
from pathlib import Path
from typing import Literal, NamedTuple

import psutil

from benchmarks.width.cases import Case
from benchmarks.width.site import Site
from benchmarks.width.ways import COMMAND_LINE, LIBRARY, REDIS_CLI, Call

Work = Literal["constant", "linear"]

GROWTH = 10  # the large size over the usual one
TOLERANCE = 2


class Cost(NamedTuple):
    """The cost of one call."""

    ms: float
    cpu_ms: float  # of all processes; unlike `ms`, it barely depends on the machine's load
    commands: float  # in Redis, including those inside scripts
    mib: float  # how far the call raised the resident memory of the process that serves its interface


# Smaller figures count as these, because a clock tick, the server's upkeep or the allocator can cause as much.
NOISE = {"cpu_ms": 20, "commands": 25, "mib": 4}
UNITS = {"cpu_ms": "ms of CPU time", "commands": "Redis commands", "mib": "MiB"}


def find_excess(work: Work, usual: Cost, large: Cost) -> list[str]:
    """Describe each figure that grows more than twice as fast as the work."""
    allowed = TOLERANCE * (GROWTH if work == "linear" else 1)
    return [
        f"from {getattr(usual, name):,.0f} to {getattr(large, name):,.0f} {UNITS[name]}"
        for name, noise in NOISE.items()
        if getattr(large, name) > allowed * max(getattr(usual, name), noise)
    ]


def measure_call(site: Site, interface: str, call: Call, case: Case, bare_command_kib: int) -> Cost:
    """Make a call and check it. A command's memory is counted from `bare_command_kib`."""
    pid = {LIBRARY: os.getpid(), REDIS_CLI: site.server.pid}.get(interface, site.serve_pid)
    Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak to the present size
    kib, commands, cpu_ms = _read_peak_kib(pid), site.server.count_commands(), _read_cpu_ms(site)
    started_at = time.perf_counter()
    reply = call(site, case)
    ms = 1000 * (time.perf_counter() - started_at)
    cpu_ms = _read_cpu_ms(site) - cpu_ms
    kib = reply.peak_kib - bare_command_kib if interface == COMMAND_LINE else _read_peak_kib(pid) - kib
    cost = Cost(ms, cpu_ms, site.server.count_commands() - commands, max(0, kib) / 1024)
    case.check(str(reply.output))
    return cost


def _read_peak_kib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0])


def _read_cpu_ms(site: Site) -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    serve = psutil.Process(site.serve_pid).cpu_times()
    seconds: float = time.process_time() + children.ru_utime + children.ru_stime + serve.user + serve.system
    return 1000 * seconds + site.server.read_cpu_us() / 1000
