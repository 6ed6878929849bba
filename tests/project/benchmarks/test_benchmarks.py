"""Smoke tests of ``python -m benchmarks`` at a tiny scale, without installing peers."""

import re
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

from benchmarks import comparison, report
from benchmarks.__main__ import BENCHMARKS, main
from benchmarks.drain import Drains
from benchmarks.harness import Options, Row, median_row
from benchmarks.queues import QUEUES, Deployment, Queue
from benchmarks.width.features import FEATURES
from benchmarks.width.run import measure_width
from scripts.generate import ROOT
from tests.support.servers import valkey


def run(benchmark: str, queue: str) -> None:
    main([benchmark, "--queues", queue, "--server", valkey(), "--scale", "0.002", "--rounds", "1"])


@pytest.mark.slow
@pytest.mark.parametrize(
    "benchmark, queue, column",
    [
        ("drain", "shampoo", "drain/s"),
        ("peers", "shampoo", "create/s"),
        ("production", "shampoo", "5 ms jobs/s"),
        ("latency", "shampoo-async", "p50 ms"),
        ("memory", "shampoo", "bytes per finished job"),
        ("depth", "shampoo", "instructions per job"),
        ("cost", "shampoo", "instructions per job"),
        ("lowering", "shampoo", "instructions after"),
        ("pump", "shampoo", "peak MiB"),
        ("scale", "shampoo", "node 3, µs per job"),
        ("http", "shampoo", "ratio"),
        ("resume", "shampoo", "server CPU µs"),
        ("pipelines", "shampoo", "pipelines finished"),
        ("workflows", "shampoo", "child µs"),
        ("typed", "shampoo", "ratio"),
        ("startup", "shampoo", "million instructions"),
        ("commands", "shampoo", "Git commands a task"),
    ],
)
def test_benchmark_prints_a_table(benchmark: str, queue: str, column: str, capsys: pytest.CaptureFixture[str]) -> None:
    run(benchmark, queue)
    lines = [line for line in capsys.readouterr().out.splitlines() if line.startswith("|")]
    headings, *_, last_row = ([cell.strip() for cell in line.split("|")] for line in lines)
    assert float(last_row[headings.index(column)].replace(",", "")) > 0


@pytest.mark.slow
def test_transactions_benchmark_compares_each_adapter_with_the_baseline(capsys: pytest.CaptureFixture[str]) -> None:
    options = ["--queues", "shampoo", "--server", valkey(), "--scale", "0.002", "--rounds", "1"]
    main(["transactions", *options, "--baseline", str(ROOT)])
    results = capsys.readouterr().out
    for adapter in ("SQLAlchemy", "Django"):
        assert re.search(rf"shampoo_queue, {adapter}( \| +-?[\d.,]+){{3}} \|\n", results)


@pytest.mark.slow
def test_batches_benchmark_publishes_each_step(page: Path) -> None:
    main(["batches", "--server", valkey(), "--scale", "0.0005", "--publish"])
    _, results = page.read_text("utf-8").split("<!-- results: batches -->")
    for step in (
        "load with create_many",
        "load as batch create does",
        "drain",
        "follow-up",
        "claim behind a cancelled batch",
        "cancel",
        "delete",
    ):
        assert re.search(rf"{step}( \| +[-\d.,]+){{3}} \| +\d+ \|", results)


@pytest.mark.slow
def test_width_benchmark_publishes_a_row_for_each_feature(page: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(BENCHMARKS, "width", partial(measure_width, features=FEATURES[:2]))
    main(["width", "--server", valkey(), "--scale", "0.002", "--publish"])
    _, results = page.read_text("utf-8").split("<!-- results: width -->")
    assert "| | work | library | command line | HTTP | MCP | dashboard | redis-cli |\n" in re.sub(" +", " ", results)
    for name in ("job_create", "job_claim"):
        assert re.search(rf"\| +{name} \| +constant( \| +[\d.,]+→[\d.,]+){{4}}( \| +-){{2}} \|\n", results)


@pytest.fixture
def page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The pages as one file, to which results are published."""
    copy = tmp_path / "results.md"
    copy.write_text("".join((report.DOCS / name).read_text("utf-8") for name in report.PAGES), "utf-8")
    (tmp_path / "images").mkdir()
    monkeypatch.setattr(report, "DOCS", tmp_path)
    monkeypatch.setattr(report, "PAGES", [copy.name])
    return copy


def test_each_table_stands_on_one_page(page: Path) -> None:
    tables = re.findall("<!-- results: (?!environment)(.*) -->", page.read_text("utf-8"))
    assert sorted(tables) == sorted(BENCHMARKS.keys() - {"production", "latency"})


def test_publishing_replaces_results_and_names_faster_peers(page: Path) -> None:
    row = {"create/s": 100.0, "p50 ms": 1.0}
    table = dict.fromkeys(QUEUES, row) | {"shampoo": row | {"bulk create/s": 1234}, "huey": row | {"p50 ms": 0.5}}
    for settings in ("First run.", "Second run."):
        report.publish("peers", table, report.Conditions("commit A.", settings))
    text = page.read_text("utf-8")
    assert (text.count("First run."), text.count("Second run.")) == (0, 1)
    assert "latency:** Huey (2.00 times as fast)\n" in text


@pytest.mark.parametrize("benchmark", ["transactions", "workflows"])
def test_comparison_with_database_queues_is_published_as_multiples_of_our_time(page: Path, benchmark: str) -> None:
    table = {"shampoo_queue": {"step µs": 300.0}, "peer": {"step µs": 1350.0}}
    report.publish(benchmark, table, report.Conditions("commit A.", ""))
    assert re.search(r"step time \|\n.*\n\| shampoo_queue \| +1 \|\n\| +peer \| +4\.5 \|", page.read_text("utf-8"))


def test_each_commit_is_stated_once_with_the_benchmarks_that_ran_on_it(page: Path) -> None:
    def publish(benchmark: str, commit: str) -> list[str]:
        report.publish(benchmark, {"threads": {"ratio": 1}}, report.Conditions(f"commit {commit}.", ""))
        return sorted(set(re.findall(r"commit [AB]\..*", page.read_text("utf-8"))))

    assert publish("latency", "A") == []  # it has no table of its own
    publish("http", "A")
    assert publish("typed", "B") == ["commit A. (Benchmarks: http.)", "commit B. (Benchmarks: typed.)"]
    assert publish("http", "B") == ["commit B. (Benchmarks: http, typed.)"]


@pytest.mark.parametrize(("size", "own_row"), [(907, {}), (1312, {"shampoo_queue, 200 tasks": "1,310"})])
def test_memory_is_published_in_whole_bytes_and_our_equal_setups_share_a_row(
    page: Path, size: int, own_row: Any
) -> None:
    sizes = {"shampoo": 915.2, "shampoo-async": size, "rq": 915, "celery": 0.0364, "huey": -0.2}
    report.publish("memory", {name: {"bytes": size} for name, size in sizes.items()}, report.Conditions("A.", ""))

    table = page.read_text("utf-8").partition("<!-- results: memory -->")[2].partition("<!-- end -->")[0]
    rows = dict(re.findall(r"^\| +([^|]+) \| +(-?[\d.,]+) \|$", table, re.MULTILINE))
    assert rows == {"shampoo_queue": "915", "RQ": "915", "Celery": "0", "Huey": "0", **own_row}


def test_drain_has_the_median_and_range_of_the_ratios_within_each_round(page: Path, tmp_path: Path) -> None:
    baseline = replace(QUEUES["shampoo"], checkout=ROOT)
    rates = {QUEUES["shampoo"]: [10, 40, 90], QUEUES["docket"]: [5, 40, 30], baseline: [20, 40, 90]}
    drains = Drains({queue: [{"drain/s": rate} for rate in rounds] for queue, rounds in rates.items()})
    assert re.search(r"baseline, 8 threads \| +40 \| +1 \(0.5 to 1\) \|", str(drains))
    report.publish("drain", drains, report.Conditions("A.", ""))

    text = page.read_text("utf-8")
    assert re.search(r"8 threads \| +40 \| +- \|\n.*50 tasks \| +30 \| +2 \(1 to 3\) \|\n\n", text)
    assert {"Docket", "30"} <= set(ElementTree.parse(tmp_path / "images/benchmarks.svg").getroot().itertext())


@pytest.mark.costly
def test_broken_peer_fails_the_benchmark(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(QUEUES, "broken", Queue("python -m missing_peer", "python -m missing_peer"))
    with pytest.raises(SystemExit, match="No module named missing_peer"):
        run("latency", "broken")


@pytest.mark.parametrize("rates", [{"1": 300, "8": 200}, {"1": 200, "8": 300}])
def test_dramatiq_gets_the_better_of_its_setups(monkeypatch: pytest.MonkeyPatch, rates: dict[str, int]) -> None:
    def measure(deployment: Deployment) -> Row:
        threads = deployment.queue.worker.split()[-1]
        return {"rate": rates[threads]}

    monkeypatch.setattr("benchmarks.queues.install", lambda _: Path())
    options = Options(valkey(), ["dramatiq"], 1, 1, None)
    table = comparison.run_rounds(options, 1, measure, median_row, score=lambda row: row["rate"])
    assert table == {"dramatiq": {"rate": 300}}
