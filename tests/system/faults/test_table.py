"""The documentation names every fault that is tried, and the test that tries it."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

TESTS = Path(__file__).parents[2]

FAULTS = (
    "a worker is killed",
    "a worker stands still past its lease",
    "a worker is asked to end",
    "a pump is killed, or asked to end",
    "a pump stands still past its lease",
    "`shampoo serve` is killed, ended or stands still",
    "a process forks",
    "threads share a client",
    "calls are cancelled by the thousand",
    "two versions of the library share the work",
    "it is killed, with every write on disk",
    "it is killed, with an fsync a second",
    "the end of its append-only file is lost",
    "it restarts between any two calls",
    "its scripts are flushed, its clients cut off, again and again",
    "its memory is full",
    "it is busy with somebody else's script",
    "it has become a replica",
    "its disk is slow",
    "its disk is full, or read-only",
    "the same, with every write on disk: the server ends",
    "a reply is lost",
    "a request is lost, cut in the middle, or arrives twice",
    "a copy of a request arrives much later",
    "the same, of a call that found nothing or was refused",
    "a reply is later than the time-out, or never comes",
    "connections fall silent, and nobody says so",
    "a link carries a kilobyte a second, or is long",
    "Sentinel fails over",
    "the network parts a primary from its replica and from Sentinel",
    "a replica takes over that lags behind",
    "no replica confirms what is written",
    "a node of a cluster is killed",
    "a node hands over to its replica",
    "a slot moves as a whole",
    "a slot moves key by key, its profile paused",
    "a slot moves key by key, and nobody paused",
    "the server's clock is set, an hour or two ahead or back",
    "a client's clock is wrong",
)
TABLE = re.compile(r"\| the test that shows it \|\n\|[-|]+\n((?:\|.+\n)+)")


def test_every_fault_has_its_row_and_every_row_a_test() -> None:
    page = (TESTS.parent / "docs" / "explanation" / "failures.md").read_text("utf-8")
    rows = [row.strip("| ").split(" | ") for table in TABLE.findall(page) for row in table.splitlines()]
    assert [fault for fault, _seen, _holds, _test in rows] == list(FAULTS)
    sources = "".join(path.read_text("utf-8") for path in TESTS.rglob("test_*.py"))
    known = Counter(re.findall(r"^def test_(\w+)\(", sources, re.MULTILINE))
    assert [test for *_, test in rows if known[test.replace(" ", "_")] != 1] == []
