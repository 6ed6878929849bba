"""Options, child processes, a throwaway server and result tables."""

import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self
from urllib.parse import urlsplit

import redis

HOST = "127.0.0.1"
TIMEOUT_SECONDS = 900
BACKLOG = 4096  # of a listening socket; a pump opens a thousand connections at once

Row = dict[str, float]  # column heading to value
Table = dict[str, Row]  # row label to row


class BenchmarkError(Exception):
    """A server, installer, producer or worker failed."""


@dataclass(frozen=True)
class Options:
    """Command-line options shared by all benchmarks."""

    server: str
    queues: Sequence[str]
    scale: float
    rounds: int
    baseline: Path | None = None
    rows: str = ""
    database_peers: Sequence[str] = ()

    def scaled(self, jobs: float) -> int:
        """Apply ``--scale`` to a job count."""
        return max(10, round(jobs * self.scale))


class Process:
    """A child process with captured output. Leaving the ``with`` block kills it and its children."""

    def __init__(self, command: Sequence[str], env: Mapping[str, str] | None = None, cwd: Path | None = None) -> None:
        self._command = " ".join(command)
        self._log = tempfile.TemporaryFile("w+")  # noqa: SIM115 - closed in __exit__
        try:
            self._process = subprocess.Popen(
                command, env=env, cwd=cwd, stdout=self._log, stderr=self._log, start_new_session=True
            )
        except FileNotFoundError:
            self._log.close()
            raise BenchmarkError(f"{command[0]} is not on PATH") from None
        self.pid = self._process.pid

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._process.returncode != 0:
            with suppress(ProcessLookupError):
                os.killpg(self.pid, signal.SIGKILL)
            self._process.wait()
        self._log.close()

    def wait(self) -> None:
        """Wait for a successful exit. Raises `BenchmarkError` otherwise."""
        self.wait_for(lambda: self._process.returncode == 0)

    def wait_for(self, condition: Callable[[], bool], timeout_seconds: float = TIMEOUT_SECONDS) -> None:
        """Poll a condition. Raises `BenchmarkError` if the process exits or times out first."""
        deadline = time.monotonic() + timeout_seconds
        while True:
            status = self._process.poll()
            if condition():
                return
            if status is not None or time.monotonic() > deadline:
                self._log.seek(0)
                problem = "timed out" if status is None else f"exited with status {status}"
                raise BenchmarkError(f"`{self._command}` {problem}:\n{self._log.read()[-2000:]}")
            time.sleep(0.02)


def run_command(*command: str) -> None:
    """Run a command to completion. Raises `BenchmarkError` if it fails."""
    with Process(command) as process:
        process.wait()


@dataclass(frozen=True)
class Server:
    """A running Redis or Valkey server. `directory` is its working directory and is deleted with it."""

    url: str
    pid: int
    directory: Path
    client: redis.Redis

    @property
    def version(self) -> str:
        """The server's name and version."""
        info = self._info("server")
        return f"Valkey {info['valkey_version']}" if "valkey_version" in info else f"Redis {info['redis_version']}"

    def is_loading(self) -> bool:
        """Return whether the server is still reading its snapshot."""
        return bool(self._info("persistence")["loading"])

    def read_cpu_us(self) -> float:
        """Return the CPU time used by the main thread, in microseconds."""
        info = self._info("cpu")
        return float(info["used_cpu_user_main_thread"] + info["used_cpu_sys_main_thread"]) * 1e6

    def read_memory_bytes(self) -> int:
        """Return the allocated memory."""
        return int(self._info("memory")["used_memory"])

    def count_commands(self) -> int:
        """Return the number of commands run so far, including those inside scripts and excluding INFO."""
        return sum(stats["calls"] for name, stats in self._info("commandstats").items() if name != "cmdstat_info")

    def count_script_calls(self) -> int:
        """Return the number of scripts run so far."""
        stats = self._info("commandstats")
        return sum(stats[name]["calls"] for name in ("cmdstat_fcall", "cmdstat_evalsha") if name in stats)

    def reset_longest_command(self) -> None:
        """Forget the commands so far."""
        self.client.latency_reset("command")

    def read_longest_command_ms(self) -> int:
        """Return how long the slowest command or script took, or 0 if less than ``latency-monitor-threshold``."""
        events: Any = self.client.latency_latest()
        return max((longest for name, _at, _latest, longest, *_ in events if name == b"command"), default=0)

    def _info(self, section: str) -> Any:
        return self.client.info(section)


def find_free_port() -> int:
    """Return an unused loopback port."""
    with socket.socket() as probe:
        probe.bind((HOST, 0))
        return int(probe.getsockname()[1])


def is_listening(port: int) -> bool:
    """Return whether a loopback port accepts connections."""
    with socket.socket() as connection:
        return connection.connect_ex((HOST, port)) == 0


@contextmanager
def run_server(*command: str, snapshot: Path | None = None) -> Iterator[Server]:
    """Run a server without persistence on a free loopback port. It starts empty, or from an RDB file."""
    port = find_free_port()
    with tempfile.TemporaryDirectory(prefix="benchmark-") as name:
        directory = Path(name)
        if snapshot:
            (directory / "dump.rdb").symlink_to(snapshot)
        with (
            Process([*command, "--bind", HOST, "--port", str(port), "--save", ""], cwd=directory) as process,
            redis.Redis(HOST, port, socket_timeout=TIMEOUT_SECONDS) as client,
        ):
            server = Server(f"redis://{HOST}:{port}/0", process.pid, directory, client)
            process.wait_for(lambda: is_listening(port) and not server.is_loading())
            yield server


def choose_cores() -> tuple[int, int]:
    """Return a core for the server and another for the worker. Raises `BenchmarkError` if there is only one."""
    cores = sorted(os.sched_getaffinity(0))
    if len(cores) < 2:
        raise BenchmarkError("the server and the worker each need a core, but only one is available")
    return cores[0], cores[-1]  # neighbors are often two threads of one physical core


def on_core(core: int | None, command: Sequence[str]) -> list[str]:
    """Return a command that runs only on one core, with all its threads and children. None allows any core."""
    if core is None:
        return list(command)
    return ["taskset", "--cpu-list", str(core), *command]


@contextmanager
def run_relay(server: Server, delay_seconds: float, core: int | None) -> Iterator[str]:
    """Yield a URL of the server, through which each round trip takes so much longer."""
    port = find_free_port()
    arguments = map(str, (port, urlsplit(server.url).port, delay_seconds))
    with Process(on_core(core, [sys.executable, "-m", "benchmarks.relay", *arguments])) as process:
        process.wait_for(lambda: is_listening(port))
        yield f"redis://{HOST}:{port}/0"


def median_row(rows: Sequence[Row]) -> Row:
    """Return the median of each column."""
    return {column: statistics.median(row[column] for row in rows) for column in rows[0]}


def format_table(table: Table) -> str:
    """Format results as an aligned Markdown table, with a dash where a row lacks a column."""
    columns = list(dict.fromkeys(column for row in table.values() for column in row))
    rows = [[label, *(format_number(row.get(column)) for column in columns)] for label, row in table.items()]
    return format_cells(columns, rows)


def format_cells(columns: list[str], rows: list[list[str]]) -> str:
    """Lay out an aligned Markdown table. Each row starts with its label."""
    lines = [["", *columns], ["---", *["---:"] * len(columns)], *rows]
    widths = [max(map(len, cells)) for cells in zip(*lines, strict=True)]
    return "\n".join(f"| {' | '.join(map(str.rjust, line, widths, strict=True))} |" for line in lines)


def format_number(value: float | None) -> str:
    """Format a measurement to three significant digits, because further digits differ from run to run."""
    if value is None:
        return "-"
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if abs(rounded) >= 100 else f"{rounded:g}"
