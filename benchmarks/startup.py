"""How long short commands take from start to exit, against Dramatiq's and against another checkout's."""

import os
import re
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

from benchmarks.harness import (
    HOST,
    BenchmarkError,
    Options,
    Process,
    Row,
    Table,
    find_free_port,
    is_listening,
    median_row,
    run_server,
)
from benchmarks.queues import HERE, QUEUES, install

PAIRS_PER_ROUND = 5
# What runs in both checkouts. Each finds an empty queue.
AGAINST_BASELINE = {
    "call job_claim": ["call", "job_claim"],
    "work --exec": ["work", "--exec=true", "--kind=idle", "--burst"],
    "work APP": ["work", "idle_app:app", "--burst"],
}
IDLE_APP = """
from shampoo_queue import App

app = App()

@app.job
def add(first: int, second: int) -> int:
    return first + second
"""


class Timing(NamedTuple):
    """The cost of one run."""

    cpu_ms: float
    wall_ms: float


@dataclass(frozen=True)
class Program:
    """A command, and where it runs."""

    command: list[str]
    directory: Path
    env: Mapping[str, str]

    def run(self, *arguments: str) -> Timing:
        """Run the command with more arguments. Raises `BenchmarkError` if it fails."""
        command = [*self.command, *arguments]
        cpu_before = _read_child_cpu_seconds()
        started_at = time.perf_counter()
        result = subprocess.run(command, cwd=self.directory, env=self.env, capture_output=True, text=True)
        wall_seconds = time.perf_counter() - started_at
        if result.returncode != 0:
            raise BenchmarkError(f"`{' '.join(command)}` exited with status {result.returncode}:\n{result.stderr}")
        return Timing(1000 * (_read_child_cpu_seconds() - cpu_before), 1000 * wall_seconds)

    def count_instructions(self, *arguments: str) -> int:
        """Run the command under Valgrind, and return the instructions of its own process."""
        with tempfile.NamedTemporaryFile("r") as counts:
            valgrind = ["valgrind", "-q", "--tool=cachegrind", "--cache-sim=no", f"--cachegrind-out-file={counts.name}"]
            replace(self, command=[*valgrind, *self.command]).run(*arguments)
            return int(re.findall(r"^summary: (\d+)", counts.read(), re.MULTILINE)[0])


def measure_startup(options: Options) -> Table:
    """Time `--version` and `--help` against `dramatiq --version`, and calls and workers against the baseline."""
    pairs = PAIRS_PER_ROUND * options.rounds
    with tempfile.TemporaryDirectory(prefix="benchmark-") as scratch, run_server(options.server) as server:
        # Every program gets compiled modules, as after an installation, whatever the state of its checkout.
        env = {**os.environ, "PYTHONPYCACHEPREFIX": scratch, "PYTHONDONTWRITEBYTECODE": "", "PYTHONPATH": scratch}
        Path(scratch, "idle_app.py").write_text(IDLE_APP)
        shampoo = _set_up_shampoo(HERE.parent, server.url, env)
        table: Table = {}
        if "dramatiq" in options.queues:
            dramatiq = Program([str(install(QUEUES["dramatiq"]) / "bin" / "dramatiq")], HERE, env)
            for option in ("--version", "--help"):
                table[f"{option}, against dramatiq --version"] = _compare(
                    shampoo, [option], dramatiq, ["--version"], pairs
                )
        table["curl to serve, against call job_claim"] = _compare_curl(shampoo, pairs)
        with run_server(options.server) as other_server:  # the baseline may have another storage schema
            baseline = _set_up_shampoo(options.baseline or HERE.parent, other_server.url, env)
            for name, arguments in AGAINST_BASELINE.items():
                row = _compare(shampoo, arguments, baseline, arguments, pairs)
                instructions = shampoo.count_instructions(*arguments)
                table[name] = {
                    "CPU ms": row["CPU ms"],
                    "wall ms": row["wall ms"],
                    "million instructions": instructions / 1e6,
                }
                if options.baseline:
                    ratio = instructions / baseline.count_instructions(*arguments)
                    table[f"{name}, against the baseline"] = row | {"instruction ratio": ratio}
    return table


def _set_up_shampoo(checkout: Path, url: str, env: Mapping[str, str]) -> Program:
    if not (checkout / "shampoo_queue").is_dir():
        raise BenchmarkError(f"{checkout} is not a checkout of shampoo_queue")
    program = Program([sys.executable, "-m", "shampoo_queue.cli"], checkout, {**env, "SHAMPOO_URL": url})
    program.run("init")
    return program


def _compare_curl(shampoo: Program, pairs: int) -> Row:
    token = subprocess.check_output([*shampoo.command, "token", "issue", "default"], env=shampoo.env, text=True).strip()
    port = find_free_port()
    curl = Program(["curl", "--silent", "--fail", "--noproxy", HOST, "--oauth2-bearer", token], HERE, shampoo.env)
    request = ["--json", "{}", f"http://{HOST}:{port}/v1/tools/job_claim"]
    with Process([*shampoo.command, "serve", f"--port={port}"], shampoo.env) as serve:
        serve.wait_for(lambda: is_listening(port))
        return _compare(curl, request, shampoo, AGAINST_BASELINE["call job_claim"], pairs)


def _compare(ours: Program, our_arguments: list[str], theirs: Program, their_arguments: list[str], pairs: int) -> Row:
    """Run two commands in turn, so that both meet the same load, and return the medians."""
    ours.run(*our_arguments)  # compiles the modules
    theirs.run(*their_arguments)
    rows = []
    for _ in range(pairs):
        timing = ours.run(*our_arguments)
        reference = theirs.run(*their_arguments)
        rows.append(
            {
                "CPU ms": timing.cpu_ms,
                "reference CPU ms": reference.cpu_ms,
                "CPU ratio": timing.cpu_ms / reference.cpu_ms,
                "wall ms": timing.wall_ms,
                "wall time ratio": timing.wall_ms / reference.wall_ms,
            }
        )
    return median_row(rows)


def _read_child_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
