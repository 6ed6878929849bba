"""Start and end the processes of one contestant, its producer and its worker, and talk to them."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any

from benchmarks.contestants import PRODUCER, PROFILE, PROJECT, WORKER, Contestant
from benchmarks.environments import HERE, Environments
from benchmarks.servers import Server
from shampoo_queue import Shampoo

SIDES = HERE / "sides"


class Entry:
    """One contestant's processes on a server, started and ended; ``stamps`` are the delays of its jobs' starts."""

    def __init__(
        self, contestant: Contestant, server: Server, environments: Environments, folder: Path, **environ: str
    ) -> None:
        self.contestant, self.server = contestant, server
        self._bin = environments.bin(contestant.env)
        self._path = folder / "stamps"
        self._log = folder / "log"
        self._environ = {
            **os.environ,
            "PATH": f"{self._bin}{os.pathsep}{os.environ.get('PATH', '')}",
            "PYTHONPATH": os.pathsep.join([str(SIDES), *([] if contestant.env else [str(HERE.parent)])]),
            "PYTHONWARNINGS": "ignore",
            "BENCH_URL": server.url,
            "BENCH_STAMPS": str(self._path),
            "BENCH_NODE": str(environments.folder / "node"),
            **environ,
        }

    def clear(self) -> None:
        """Begin with an empty server; ours gets its principals."""
        self.server.flush()
        self._path.unlink(missing_ok=True)
        if self.contestant.ours:
            with Shampoo.connect(self.server.url, profile=PROFILE, operator="bench") as shampoo:
                shampoo.registry.add_principal(PRODUCER, conductor=True, grants=[PROJECT])
                shampoo.registry.add_principal(WORKER, grants=[PROJECT])

    def stamps(self) -> list[float]:
        """Give the milliseconds from the call that created each job to its start."""
        return [int(line) / 1e6 for line in self._path.read_text().split()]

    def why(self) -> str:
        """Give the last words of the processes that tell of an error, or just the last, for when one has failed."""
        lines = self._log.read_text(errors="replace").strip().splitlines()
        told = [line for line in lines if "error" in line.lower()] or lines
        return told[-1].strip()[:200] if told else "it says nothing"

    @contextmanager
    def working(self) -> Iterator[subprocess.Popen[str]]:
        """Run the worker until the end of the block; raise RuntimeError when it has ended by itself before."""
        with self.running(self.contestant.work, talks=False) as process:
            yield process
            if process.poll() is not None:
                raise RuntimeError(f"its worker has ended: {self.why()}")

    @contextmanager
    def producing(self) -> Iterator[Callable[[int, float, float], None]]:
        """Give a function that creates so many jobs, each so many seconds after the start of the one before."""
        with self.running(self.contestant.produce) as process:
            answered(process, self)

            def order(count: int, least: float, most: float) -> None:
                ask(process, f"{count} {least} {most}")
                answered(process, self)

            yield order

    @contextmanager
    def loading(self) -> Iterator[Callable[[str, int], dict[str, Any]]]:
        """Give a function that creates so many jobs at once, by ``create`` or ``bulk``, and says what that took."""
        with self.running(self.contestant.produce) as process:
            answered(process, self)

            def order(how: str, count: int) -> dict[str, Any]:
                ask(process, f"{how} {count}")
                told: dict[str, Any] = json.loads(answered(process, self))
                return told

            yield order

    @contextmanager
    def running(self, command: str, talks: bool = True) -> Iterator[subprocess.Popen[str]]:
        """Run a process of the contestant until the end of the block; one that talks is listened to."""
        words = command.format(bin=self._bin, url=self.server.url).split()
        with self._log.open("ab") as log:
            process = subprocess.Popen(
                words,
                cwd=SIDES,
                env=self._environ,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE if talks else log,
                stderr=log,
                text=True,
                start_new_session=True,
            )
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            for pipe in filter(None, (process.stdin, process.stdout)):
                with suppress(BrokenPipeError):
                    pipe.close()
            process.wait()


def ask(process: subprocess.Popen[str], line: str) -> None:
    pipe: IO[str] | None = process.stdin
    assert pipe
    with suppress(BrokenPipeError):  # the missing answer tells
        pipe.write(f"{line}\n")
        pipe.flush()


def answered(process: subprocess.Popen[str], entry: Entry) -> str:
    """Read one line of a process; raise RuntimeError with its last words when it has ended."""
    assert process.stdout
    line = process.stdout.readline()
    if not line:
        raise RuntimeError(entry.why())
    return line
