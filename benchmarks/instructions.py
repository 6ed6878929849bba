"""Count the instructions that the server needs for a job, by move; neighbours on a machine do not change them.

``python -m benchmarks.instructions`` runs Redis under Callgrind (Debian: apt-get install valgrind). With
``--lua FOLDER`` the scripts of another checkout are counted beside the present ones. What Lua's collector does falls
now here, now there: a difference of two per cent is none.
"""

from __future__ import annotations

import argparse
import logging
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from benchmarks.report import table
from benchmarks.servers import Server, started
from benchmarks.stage import Stage, instants, job
from shampoo_queue import JobOutcome
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.transport import scripts

CALLS, TOGETHER = 400, 25
PAYLOAD = "." * 100


class Work:
    """What is counted: each move as often as it takes, one job a call or 25."""

    def __init__(self, stage: Stage) -> None:
        self._worker, self._conductor = stage.worker, stage.conductor
        self._job = job(payload=PAYLOAD)
        self._held: list[JobClaimResult] = []

    def job_create(self) -> None:
        self._conductor.job_create(**self._job)

    def job_claim(self) -> None:
        self._held.append(self._worker.job_claim())

    def job_complete(self) -> None:
        self._worker.complete(self._held.pop())

    def create_many(self) -> None:
        self._conductor.create_many([self._job] * TOGETHER)

    def turn(self) -> None:
        endings = [JobOutcome(claim, "completed") for claim in self._held]
        self._held = self._worker.turn(endings, TOGETHER)[1]


# In this order, so that each leaves what the next one needs.
TOGETHER_MOVES = ("create_many of 25", "turn of 25")
MOVES: dict[str, Callable[[Work], None]] = {
    "create_many of 25": Work.create_many,
    "job_create": Work.job_create,
    "job_claim": Work.job_claim,
    "job_complete": Work.job_complete,
    "turn of 25": Work.turn,
}


def count(lua: Path) -> dict[str, float]:
    """Give the instructions for a job, by move, with the scripts of a folder."""
    found = {}
    with tempfile.TemporaryDirectory(prefix="bench-") as folder, instants() as at:
        counted = Path(folder, "counted")
        under = ("valgrind", "-q", "--tool=callgrind", "--instr-atstart=no", f"--callgrind-out-file={counted}")
        with started("redis", under) as server:
            stage = Stage(server, at)
            stage.queue._transport._lua = lua
            work = Work(stage)
            for name, move in MOVES.items():
                stage.rest()
                move(work)
                act = partial(_repeat, partial(move, work), CALLS // TOGETHER if name in TOGETHER_MOVES else CALLS)
                found[name] = _instructions(server, counted, act) / CALLS
            stage.close()
    return found


def _repeat(act: Callable[[], object], times: int) -> None:
    for _ in range(times):
        act()


def _instructions(server: Server, counted: Path, act: Callable[[], object]) -> int:
    """Give the instructions that the server needs while something is done."""
    with server.client() as client:
        process = str(client.info("server")["process_id"])

    def control(*words: str) -> None:
        subprocess.run(["callgrind_control", *words, process], check=True, capture_output=True)  # noqa: S607

    control("--instr=on")
    act()
    control("--dump")
    control("--instr=off")
    newest = max(counted.parent.glob("counted.*"), key=lambda path: int(path.suffix[1:]))
    found = re.search(r"^totals: (\d+)", newest.read_text("utf-8"), re.MULTILINE)
    assert found, f"{newest} has no total"
    return int(found[1])


def main() -> None:
    """Count the present scripts, and others beside them."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.instructions", description=(__doc__ or "").splitlines()[0]
    )
    parser.add_argument("--lua", type=Path, action="append", default=[], help="a folder with other scripts; repeatable")
    given = parser.parse_args()
    for program in ("redis-server", "callgrind_control"):
        if shutil.which(program) is None:
            parser.exit(2, f"{program} is not on PATH\n")
    logging.getLogger("shampoo_queue").setLevel(logging.ERROR)  # that this server keeps nothing on disk is known
    folders = [scripts.folder(), *(folder.absolute() for folder in given.lua)]
    found = []
    for folder in folders:
        print(f"counting {folder}", file=sys.stderr, flush=True)
        found.append(count(folder))
    rows = [[name, *(f"{one[name] / 1000:,.1f}" for one in found)] for name in MOVES]
    print("thousands of the server's instructions a job\n")
    print(table(("move", "now", *(str(folder) for folder in given.lua)), rows))


if __name__ == "__main__":
    main()
