"""Smoke tests of ``python -m benchmarks`` at a tiny scale, without installing peers."""

from __future__ import annotations

import pytest

from benchmarks.__main__ import main
from benchmarks.queues import QUEUES, Queue
from tests.support.servers import valkey


def run(benchmark: str, queue: str) -> None:
    main([benchmark, "--queues", queue, "--server", valkey(), "--scale", "0.002", "--rounds", "1"])


@pytest.mark.slow
@pytest.mark.parametrize(
    "benchmark, queue, column",
    [
        ("peers", "shampoo", "drain/s"),
        ("latency", "shampoo-async", "p50 ms"),
        ("memory", "shampoo", "bytes per finished job"),
        ("depth", "shampoo", "instructions per job"),
        ("cost", "shampoo", "instructions per job"),
        ("pump", "shampoo", "share of limit"),
        ("typed", "shampoo", "ratio"),
    ],
)
def test_benchmark_prints_a_table(benchmark: str, queue: str, column: str, capsys: pytest.CaptureFixture[str]) -> None:
    run(benchmark, queue)
    lines = [line for line in capsys.readouterr().out.splitlines() if line.startswith("|")]
    headings, *_, last_row = ([cell.strip() for cell in line.split("|")] for line in lines)
    assert float(last_row[headings.index(column)].replace(",", "")) > 0


def test_broken_peer_fails_the_benchmark(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(QUEUES, "broken", Queue("python -m missing_peer", "python -m missing_peer"))
    with pytest.raises(SystemExit, match="No module named missing_peer"):
        run("peers", "broken")
