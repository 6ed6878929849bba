"""Tell what a soak has done, and what came of it."""

from __future__ import annotations

import os
import platform
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from shampoo_queue.transport.scripts import digest as scripts_digest
from shampoo_queue.version import __version__

COUNTS = ("calls", "singles", "events", "histories", "searched", "overlapping", "refusals", "unknown", "found_nothing")


@dataclass
class Report:
    """What was done so far. `counts` has the sums of what `verdict.Judged` counts of each round."""

    seed: int
    repeat: str = ""  # the command that does the same again
    server: str = ""
    clients: int = 0  # processes at a time
    seconds: float = 0.0
    rounds: int = 0
    moves: int = 0  # accepted ones so far, those of the running round among them
    counts: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    left_out: list[str] = field(default_factory=list)
    memory: dict[str, list[int]] = field(default_factory=dict)  # bytes of each process that lives on, after each round
    stored: list[int] = field(default_factory=list)  # bytes of the server's data when a round is pruned
    lanes: int = 0  # which are kept for ever
    violations: list[dict[str, Any]] = field(default_factory=list)

    @property
    def verdict(self) -> str:
        return "violation" if self.violations else "sound"

    def document(self) -> dict[str, Any]:
        """Give the whole as one JSON object; of each memory the first, the most and the last."""
        return {
            "verdict": self.verdict,
            "seed": self.seed,
            "repeat": self.repeat,
            "version": __version__,
            "scripts": scripts_digest(),
            "server": self.server,
            "machine": f"{os.cpu_count()} cores, {platform.system()}, Python {platform.python_version()}",
            "clients": self.clients,
            "seconds": round(self.seconds),
            "rounds": self.rounds,
            **{name: self.counts[name] for name in COUNTS},
            "faults": dict(sorted(self.faults.items())),
            "left_out": self.left_out,
            "memory": {name: _bounds(found) for name, found in self.memory.items()},
            "stored": _bounds(self.stored),
            "lanes": self.lanes,
            "violations": self.violations,
        }


def _bounds(found: list[int]) -> list[int]:
    return [found[0], max(found), found[-1]] if found else []
