"""Smoke tests of ``python -m benchmarks`` at a tiny scale, without installing peers."""

import re
import shutil
from functools import partial
from pathlib import Path
from xml.etree import ElementTree

import pytest

from benchmarks import comparison, report
from benchmarks.__main__ import BENCHMARKS, main
from benchmarks.harness import Options, Row, median_row
from benchmarks.queues import QUEUES, Deployment, Queue
from benchmarks.width.features import FEATURES
from benchmarks.width.run import measure_width
from scripts.generate import ROOT
from tests.support.servers import valkey


def run(benchmark: str, queue: str) -> None:
    main([benchmark, "--queues", queue, "--server", valkey(), "--scale", "0.002", "--rounds", "1"])


@pytest.mark.slow
@pytest.mark.timeout(600)  # `startup` starts Python under Valgrind several times
@pytest.mark.parametrize(
    "benchmark, queue, column",
    [
        ("peers", "shampoo", "drain/s"),
        ("ratios", "shampoo", "drain/s"),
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
        ("workflows", "shampoo", "child µs"),
        ("typed", "shampoo", "ratio"),
        ("startup", "shampoo", "CPU ratio"),
        ("commands", "shampoo", "Git commands a task"),
    ],
)
def test_benchmark_prints_a_table(benchmark: str, queue: str, column: str, capsys: pytest.CaptureFixture[str]) -> None:
    run(benchmark, queue)
    lines = [line for line in capsys.readouterr().out.splitlines() if line.startswith("|")]
    headings, *_, last_row = ([cell.strip() for cell in line.split("|")] for line in lines)
    assert float(last_row[headings.index(column)].replace(",", "")) > 0


@pytest.mark.slow
def test_transactions_benchmark_compares_each_adapter_with_the_baseline(page: Path) -> None:
    options = ["--queues", "shampoo", "--server", valkey(), "--scale", "0.002", "--rounds", "1"]
    main(["transactions", *options, "--baseline", str(ROOT), "--publish"])
    _, results = page.read_text("utf-8").split("<!-- results: transactions -->")
    for adapter in ("SQLAlchemy", "Django"):
        assert re.search(rf"shampoo_queue, {adapter}( \| +-?[\d.,]+){{3}} \|\n", results)
    assert "--scale 0.002" in results.partition("<!-- end -->")[0]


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
        assert re.search(rf"{step} \|.* \d+ \|\n", results)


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
    """A copy of the page, to which results are published."""
    copy = Path(shutil.copy(report.DOCS / "performance.md", tmp_path))
    (tmp_path / "images").mkdir()
    monkeypatch.setattr(report, "DOCS", tmp_path)
    return copy


def test_publishing_replaces_results_and_names_faster_peers(page: Path, tmp_path: Path) -> None:
    row = {"create/s": 100.0, "drain/s": 100.0, "p50 ms": 1.0}
    table = dict.fromkeys(QUEUES, row) | {"shampoo": row | {"bulk create/s": 1234}, "huey": row | {"p50 ms": 0.5}}
    for settings in ("First run.", "Second run."):
        report.publish("peers", table, report.Conditions("commit A.", settings))
    text = page.read_text("utf-8")
    assert (text.count("First run."), text.count("Second run.")) == (0, 1)
    assert "latency:** Huey (2.00 times as fast)\n" in text
    assert {"Docket", "1,230"} <= set(ElementTree.parse(tmp_path / "images/benchmarks.svg").getroot().itertext())


def test_each_commit_is_stated_once_with_the_benchmarks_that_ran_on_it(page: Path) -> None:
    def publish(benchmark: str, commit: str) -> list[str]:
        report.publish(benchmark, {"threads": {"ratio": 1}}, report.Conditions(f"commit {commit}.", ""))
        return re.findall(r"commit [AB]\..*", page.read_text("utf-8"))

    assert publish("latency", "A") == []  # it has no table of its own
    publish("http", "A")
    assert publish("typed", "B") == ["commit A. (Benchmarks: http.)", "commit B. (Benchmarks: typed.)"]
    assert publish("http", "B") == ["commit B. (Benchmarks: http, typed.)"]


def test_memory_is_published_in_whole_bytes_and_our_equal_setups_share_a_row(page: Path) -> None:
    sizes = {"shampoo": 915.2, "shampoo-raw": 907, "shampoo-async": 1312, "rq": 915, "celery": 0.0364, "huey": -0.2}
    report.publish("memory", {name: {"bytes": size} for name, size in sizes.items()}, report.Conditions("A.", ""))

    table = page.read_text("utf-8").partition("<!-- results: memory -->")[2].partition("<!-- end -->")[0]
    rows = dict(re.findall(r"^\| +([^|]+) \| +(-?[\d.,]+) \|$", table, re.MULTILINE))
    assert rows == {
        "shampoo_queue": "915",
        "shampoo_queue, 200 tasks": "1,310",
        "RQ": "915",
        "Celery": "0",
        "Huey": "0",
    }


def test_ratios_are_medians_of_the_ratios_within_each_round(page: Path) -> None:
    table = comparison.compare_rounds({"shampoo": [10, 40, 90], "bullmq": [5, 40, 30]})
    report.publish("ratios", table, report.Conditions("A.", ""))

    text = page.read_text("utf-8")
    assert re.search(r"\| drain/s \| x BullMQ \|\n.*\n.*8 threads \| +40 \| +2 \|\n.*Node \| +30 \| +- \|", text)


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
    table = comparison._run_rounds(options, 1, measure, median_row, score=lambda row: row["rate"])
    assert table == {"dramatiq": {"rate": 300}}
