"""The `width` benchmark: its rows work, and it fails on a row that is idle or grows too fast."""

from collections.abc import Iterator

import pytest

from benchmarks.harness import BenchmarkError, Options
from benchmarks.width import cases, programs
from benchmarks.width.features import FEATURES, Feature
from benchmarks.width.meter import Cost, Work, find_excess
from benchmarks.width.run import MIN_JOBS, measure_row, measure_width, select_rows
from benchmarks.width.site import Site, open_site
from benchmarks.width.ways import library
from shampoo_queue import Shampoo
from tests.support.programs import require
from tests.support.servers import valkey

USUAL = Cost(ms=100, cpu_ms=100, commands=100, mib=100)


@pytest.mark.parametrize("work, allowed", [("constant", 200), ("linear", 2_000)])
@pytest.mark.parametrize("figure, unit", [("cpu_ms", "ms of CPU time"), ("commands", "Redis commands"), ("mib", "MiB")])
def test_figure_may_grow_twice_as_fast_as_the_work(work: Work, allowed: int, figure: str, unit: str) -> None:
    assert find_excess(work, USUAL, USUAL._replace(**{figure: allowed})) == []
    assert find_excess(work, USUAL, USUAL._replace(**{figure: allowed + 1})) == [f"from 100 to {allowed + 1:,} {unit}"]


def test_noise_and_a_busy_machine_are_not_growth() -> None:
    assert find_excess("constant", Cost(1, 1, 5, 0), Cost(900, 12, 20, 2)) == []


def test_rows_are_selected_by_feature_and_interface() -> None:
    rows = select_rows(FEATURES, "job_c(reate|laim), MCP")
    assert [(feature.name, interface) for feature, interface in rows] == [("job_create", "MCP"), ("job_claim", "MCP")]
    with pytest.raises(BenchmarkError, match="matches none of: job_create"):
        select_rows(FEATURES, "job_make")


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    require("redis-cli")
    with open_site(valkey(), MIN_JOBS) as opened:
        yield opened


@pytest.mark.slow
@pytest.mark.parametrize("feature", FEATURES, ids=lambda feature: feature.name)
def test_feature_works_through_each_interface(site: Site, feature: Feature) -> None:
    for interface in feature.ways:
        assert measure_row(site, feature, interface, rounds=1).ms > 0


@pytest.mark.slow
@pytest.mark.parametrize("feature", FEATURES, ids=lambda feature: feature.name)
def test_call_that_does_nothing_fails_its_row(site: Site, feature: Feature) -> None:
    idle = feature._replace(ways=library(lambda _queue, _case: None))
    with pytest.raises(BenchmarkError, match=r"the output lacks|did not do its work"):
        measure_row(site, idle, "library", rounds=1)


@pytest.mark.integration
def test_benchmark_names_only_the_rows_that_grow_too_fast() -> None:
    def hold_the_square(queue: Shampoo, _case: cases.Case) -> list[str]:
        job_ids = programs.list_ids(queue)
        assert b"x" * (50 * len(job_ids) ** 2)
        return job_ids

    scan = library(lambda queue, _case: programs.list_ids(queue))
    features = [
        Feature("scan", "linear", cases.all_jobs, scan),
        Feature("lookup", "constant", cases.all_jobs, scan),
        Feature("square", "linear", cases.all_jobs, library(hold_the_square)),
    ]
    with pytest.raises(BenchmarkError) as raised:
        measure_width(Options(valkey(), [], scale=0, rounds=3), features)

    lines = str(raised.value).splitlines()[1:]
    assert {line.partition(",")[0].strip() for line in lines} == {"lookup", "square"}
    assert any("lookup" in line and line.endswith("Redis commands") for line in lines)
    assert any("square" in line and line.endswith("MiB") for line in lines)
