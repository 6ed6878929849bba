"""The benchmark of scaling out, in its tiniest form, so that its code cannot rot; and its page, against its figures."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from benchmarks.cluster import SLOTS, slot_of
from benchmarks.scale import MEASURED, PAGE, Size, run
from benchmarks.scale_cluster import judged
from benchmarks.scale_docs import SECTIONS, about, carried, documented, lease_seconds, tables
from benchmarks.scale_processes import Case
from benchmarks.scale_slots import FOUND, Way
from tests.conftest import no_redis
from tests.support.servers import redis

TINY = Size(
    jobs=60,
    callers=4,
    idle_seconds=8.5,  # longer than the longest time between two looks
    calls=10,
    profiles=6,
    load_seconds=0.3,
    live_profiles=4,
    slot_moves=4,
)


def measured(*steps: str) -> dict[str, Any]:
    if redis() is None:
        no_redis()
    ways = (Way("whole", "valkey"), Way("paused", "redis"))
    given: dict[str, Any] = json.loads(json.dumps(run(TINY, steps, (Case(2),), ways)))
    return given


@pytest.fixture(scope="module")
def found() -> dict[str, Any]:
    """A run of all steps but the one that must wait for idle callers to look."""
    return measured("processes", "cluster", "slots")


def test_a_tiny_run_measures_every_figure_of_worker_processes(found: dict[str, Any]) -> None:
    for row in found["processes"]:
        assert row["jobs"] == TINY.jobs and min(row["redis_us_create"], row["redis_us_drain"], row["client_us"]) > 0
        assert row["scripts_a_job"] >= 0.02
        assert row["bytes_in"] > 100 and row["bytes_out"] > 100
        wanted = 1e6 / (row["redis_us_create"] + row["redis_us_drain"])
        assert row["saturates_at"] == pytest.approx(wanted, rel=0.01)


@pytest.mark.slow
def test_a_tiny_run_measures_every_figure_of_callers() -> None:
    found = measured("callers")
    callers = found["callers"]
    assert 0.1 <= callers["looks_a_caller_second"] <= 0.5
    assert callers["woken_a_job"] >= 1
    assert min(callers["renewal_us"], callers["single_job_us"], callers["bytes_a_connection"]) > 0
    assert [row["form"] for row in found["connections"]] == ["async", "thread", "process"]
    assert all(1 <= row["idle"] <= row["busy"] <= 4 for row in found["connections"])


def test_a_thousand_names_spread_over_the_nodes_as_evenly_as_chance(found: dict[str, Any]) -> None:
    for row in found["cluster"]["spread"]:
        assert sum(row["by_node"]) == row["profiles"] == 1_000
        # Bounds that names drawn at random go beyond once in some million runs.
        assert row["chi2_nodes"]["value"] < row["chi2_nodes"]["mean"] + 14 * row["chi2_nodes"]["deviation"]
        assert row["chi2_ranges"]["value"] < row["chi2_ranges"]["mean"] + 7 * row["chi2_ranges"]["deviation"]
        assert row["distinct_slots"] > 900
    assert sum(row["profiles"] for row in found["cluster"]["nodes"]) == TINY.profiles
    for row in found["cluster"]["nodes"]:
        assert bool(row["moves_a_second"]) == bool(row["profiles"])


def test_slots_that_move_lose_nothing(found: dict[str, Any]) -> None:
    for row in found["slots"]:
        assert row["jobs"] > 0 and row["moves"] == TINY.slot_moves
        assert {name: row[name] for name in FOUND if name not in ("jobs", "claimed_again")} == {
            "lost": 0,
            "twice": 0,
            "untold": 0,
            "findings": 0,
        }
        assert row["refused"] == {}


def test_what_was_measured_is_laid_out_and_what_was_not_is_left_out(found: dict[str, Any]) -> None:
    of_callers = ("short", "costs", "connections", "fleet", "leases")
    assert tables(found).count("\n| --- |") == len(SECTIONS) - len(of_callers)
    assert tables(json.loads(MEASURED.read_text("utf-8"))).count("\n| --- |") == len(SECTIONS)


def test_the_page_says_what_was_measured() -> None:
    page = PAGE.read_text("utf-8")
    assert documented(page, json.loads(MEASURED.read_text("utf-8"))) == page, "run python -m benchmarks.scale --docs"
    with pytest.raises(KeyError, match="places for costs"):
        documented(page.replace("<!-- scale: costs -->", ""), json.loads(MEASURED.read_text("utf-8")))
    assert re.findall(r"<!-- scale: (\w+) -->", page).count("end") == len(SECTIONS) + 1


def test_what_follows_from_a_cost() -> None:
    assert carried(100, nodes=1, profiles=30) == carried(100, nodes=12, profiles=1) == 5_000
    assert 12_000 < carried(100, nodes=3, profiles=1_000) < 15_000
    assert carried(100, nodes=3, profiles=10_000) > carried(100, nodes=3, profiles=1_000)
    # 10,000 renewals of 100 µs in a third of the lease are a fifth of five seconds.
    assert lease_seconds(10_000, 1, 100) == 15
    assert lease_seconds(1, 1, 100) == 1
    assert [about(value) for value in (0, 7.4, 123, 9_960, 123_456)] == ["0", "7", "120", "10,000", "120,000"]


def test_chi_square_is_nothing_for_an_even_spread_and_large_for_one_slot() -> None:
    assert judged([5, 5, 5]) == {"value": 0.0, "mean": 2, "deviation": 2.0}
    assert judged([15, 0, 0])["value"] == 30.0
    assert 0 <= slot_of("default") < SLOTS
