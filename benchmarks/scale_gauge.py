"""Read what a server spends between two instants, and run the processes that make it do so."""

from __future__ import annotations

import json
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Self

from benchmarks.contestants import Contestant
from benchmarks.environments import Environments
from benchmarks.processes import Entry, answered, ask
from benchmarks.servers import Server
from benchmarks.tally import main_thread_us


class Gauge:
    """What a server spent from the start to the end of the block.

    ``cpu_us`` is the processor time of the one thread that runs commands, in microseconds, as `main_thread_us` has it.
    ``calls`` are the commands that clients sent and scripts called, by name.
    """

    def __init__(self, server: Server) -> None:
        self._server = server

    def __enter__(self) -> Self:
        self._before = self._look()
        return self

    def __exit__(self, *_: object) -> None:
        before, after = self._before, self._look()
        self.seconds: float = after["at"] - before["at"]
        self.cpu_us: float = after["cpu_us"] - before["cpu_us"]
        self.bytes_in, self.bytes_out = (after[way] - before[way] for way in ("in", "out"))
        self.calls = {name: many - before["calls"].get(name, 0) for name, many in after["calls"].items()}

    @property
    def busy(self) -> float:
        """The share of the time in which that thread had a processor."""
        return self.cpu_us / 1e6 / self.seconds

    @property
    def scripts(self) -> int:
        return int(self.calls.get("evalsha", 0))

    def _look(self) -> dict[str, Any]:
        with self._server.client() as client:
            facts = client.info("everything")
        return {
            "at": time.monotonic(),
            "cpu_us": main_thread_us(facts),
            "in": facts["total_net_input_bytes"],
            "out": facts["total_net_output_bytes"],
            "calls": {name[8:]: row["calls"] for name, row in facts.items() if name.startswith("cmdstat_")},
        }


class Side:
    """A process of `scale_side` that was told what to do, and tells what it did."""

    def __init__(self, process: subprocess.Popen[str], entry: Entry) -> None:
        self._process, self._entry = process, entry

    @property
    def pid(self) -> int:
        return self._process.pid

    def ask(self, what: Any = None) -> None:
        ask(self._process, json.dumps(what))

    def answer(self) -> Any:
        """Wait for its next answer; raise RuntimeError with its last words when it has ended instead."""
        return json.loads(answered(self._process, self._entry))


@contextmanager
def sides(server: Server, words: str, count: int) -> Iterator[list[Side]]:
    """Run so many processes ``scale_side WORDS`` until the end of the block; all of them are ready."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        contestant = Contestant("shampoo", "", f"{{bin}}/python -m benchmarks.scale_side {words}", "")
        entry = Entry(contestant, server, Environments(), folder)
        started = [Side(stack.enter_context(entry.running(contestant.work)), entry) for _ in range(count)]
        for side in started:
            side.answer()
        yield started
