"""Smoke tests of ``python -m benchmarks`` at a tiny scale, without installing peers."""

from __future__ import annotations

import shutil
from pathlib import Path
from xml.etree import ElementTree

import pytest

from benchmarks import report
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
        ("production", "shampoo", "5 ms jobs/s"),
        ("latency", "shampoo-async", "p50 ms"),
        ("memory", "shampoo", "bytes per finished job"),
        ("depth", "shampoo", "instructions per job"),
        ("cost", "shampoo", "instructions per job"),
        ("lowering", "shampoo", "instructions after"),
        ("pump", "shampoo", "share of limit"),
        ("scale", "shampoo", "node 3, µs per job"),
        ("http", "shampoo", "ratio"),
        ("typed", "shampoo", "ratio"),
        ("startup", "shampoo", "CPU ratio"),
    ],
)
def test_benchmark_prints_a_table(benchmark: str, queue: str, column: str, capsys: pytest.CaptureFixture[str]) -> None:
    run(benchmark, queue)
    lines = [line for line in capsys.readouterr().out.splitlines() if line.startswith("|")]
    headings, *_, last_row = ([cell.strip() for cell in line.split("|")] for line in lines)
    assert float(last_row[headings.index(column)].replace(",", "")) > 0


def test_publishing_replaces_results_and_names_faster_peers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    page = Path(shutil.copy(report.DOCS / "performance.md", tmp_path))
    (tmp_path / "images").mkdir()
    monkeypatch.setattr(report, "DOCS", tmp_path)
    row = {"create/s": 100.0, "drain/s": 100.0, "p50 ms": 1.0}
    table = dict.fromkeys(QUEUES, row) | {"shampoo": row | {"bulk create/s": 1234}, "huey": row | {"p50 ms": 0.5}}
    for conditions in ("First run.", "Second run."):
        report.publish("peers", table, conditions)
    text = page.read_text("utf-8")
    assert (text.count("First run."), text.count("Second run.")) == (0, 1)
    assert "latency:** Huey (2.00 times as fast)\n" in text
    assert {"Docket", "1,234"} <= set(ElementTree.parse(tmp_path / "images/benchmarks.svg").getroot().itertext())


def test_broken_peer_fails_the_benchmark(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(QUEUES, "broken", Queue("python -m missing_peer", "python -m missing_peer"))
    with pytest.raises(SystemExit, match="No module named missing_peer"):
        run("latency", "broken")
