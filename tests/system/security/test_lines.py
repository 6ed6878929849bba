"""Lines of the command line that nobody would write: an answer, a refusal or wrong usage, in one line."""

from __future__ import annotations

import random

import pytest

from shampoo_queue.cli.app import COMMANDS
from tests.contract.helpers import unchanged
from tests.support.cli import Cli
from tests.support.queue import Queue

pytestmark = pytest.mark.parametrize("engine", ["embedded"], indirect=True)

# Commands that begin no server and end by themselves.
ENDING = sorted(COMMANDS.keys() - {"top", "work", "pump", "serve", "mcp", "demo"})
KNOWN = "job_claim job_create list show add revoke --as c --kind k --args {} --json -- - --limit --project p --after"
ODD = [
    "",
    "-1",
    "9" * 30,
    "history:1",
    "max_jobs=1e9",
    "keep_jobs=",
    "[",
    "--x",
    "é\u202e",
    "\x1b[2J",
    "\udcff\udcfe",
    "\0",
]


def hold(queue: Queue, seed: int, count: int) -> None:
    """Try lines of words that the program knows, and of some that nobody does."""
    queue.principal("c", "p", conductor=True)
    cli, chance = Cli(queue), random.Random(seed)
    for _ in range(count):
        line = [chance.choice(ENDING), *chance.choices([*KNOWN.split(), *ODD], k=chance.randint(0, 6))]
        before = queue.contents()
        ended = cli.run(*line, input=b"\xff{")
        assert ended.status in (0, 1, 2), f"{line}: {ended.err}"
        assert "internal" not in ended.err and "\x1b" not in ended.err, f"{line}: {ended.err}"
        assert ended.status == 0 or unchanged(queue, before), line


def test_a_sample_of_odd_lines_ends_in_order(queue: Queue) -> None:
    hold(queue, 7, 120)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", range(4))
def test_many_odd_lines_end_in_order(queue: Queue, seed: int) -> None:
    hold(queue, seed, 2_000)
