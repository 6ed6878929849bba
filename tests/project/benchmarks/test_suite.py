"""The suite: its table can be computed again from what was counted, by rules that stand here and not in its code."""

from __future__ import annotations

import json
import math
import shutil
from collections.abc import Callable
from pathlib import Path
from statistics import mean, median
from typing import Any

import pytest

from benchmarks import doors, throughput, wake
from benchmarks.contestants import BARE, LOOP, PEERS, ours, ours_draining
from benchmarks.environments import Environments
from benchmarks.figures import FIGURES, Figure, held, publish, text, verdict
from benchmarks.plan import FULL, QUICK, Size, minutes, planned
from benchmarks.servers import slow_noted, started
from benchmarks.suite import RESULTS, run
from tests.conftest import IN_CI

TINY = Size(
    throughput.Size(1, 50, 600, 400, 0.02, (300, 500), 250, 1, 100),
    wake.Size(1, 3, 0.01, 0.0, 0.0, 0, 0, 0, 0.0),
    2,
    doors.Size(1, 40, 4, 0.005),
)
Found = dict[str, Any]
ROUNDED = {"memory": 0.5, "doors": 0.005}  # half of the last digit


@pytest.fixture(scope="module")
def found() -> Found:
    """The published run."""
    published: Found = json.loads(RESULTS.read_text("utf-8"))
    return published


def tiny(folder: Path) -> Found:
    """Give what a tiny run of this project's forms finds, as read from its file; its figures mean nothing."""
    if shutil.which("redis-server") is None and not IN_CI:
        pytest.skip("there is no redis-server on PATH")
    forms = [one for one in ours_draining("redis") if one.name.split()[1] in ("worker-thread", "batch", LOOP)]
    waking = [one for one in ours("redis") if one.name.endswith(("sync", "worker-thread"))]
    found = run(TINY, forms, waking, Environments(folder))
    given: Found = json.loads(json.dumps(found | {"command": "python -m benchmarks.suite"}))
    return given


# How each figure follows from what was counted; README.md says the same in words. ---------------------------------


def floor(turn: Found, name: str) -> float:
    return float(mean(one[name] for one in turn["floors"]))


def x_floor(row: Found) -> float:
    return float(median(turn["jobs"] / turn["seconds"] / floor(turn, "rate") for turn in row["turns"]))


def client_us(row: Found) -> float:
    return float(median(turn["client_cpu_us"] / turn["jobs"] for turn in row["turns"]))


def both_us(row: Found) -> float:
    halves = ("created", "drained")
    return float(
        median(sum(turn[half]["server_cpu_us"] / turn[half]["jobs"] for half in halves) for turn in row["turns"])
    )


def quantile(row: Found, share: float) -> float:
    starts: list[float] = sorted(start for turn in row["turns"] for start in turn["starts_ms"])
    return starts[math.ceil(share * len(starts)) - 1]


def weighed(row: Found, when: str) -> float:
    of = row["weighed"]
    grown = of[when]["used_memory"] - of["base"]["used_memory"]
    replay = of[when]["families"].get("replay", 0) - of["base"]["families"].get("replay", 0)
    return float((grown - replay) / of["jobs"])


def deep(found: Found, row: Found, of: Callable[[Found], float]) -> float:
    """Give a figure at this depth over the same at the least depth."""
    same = [one for one in found["throughput"]["depth"] if one["name"] == row["name"]]
    return of(row) / of(min(same, key=lambda one: int(one["depth"])))


def server_us(row: Found) -> float:
    return float(median(turn["server_cpu_us"] / turn["jobs"] for turn in row["turns"]))


def x_bare(found: Found, row: Found) -> float:
    turns = found["doors"]["turns"]
    pairs = zip(turns[row["name"]], turns["(bare route)"], strict=True)
    return float(median(one["calls"] / one["seconds"] / (bare["calls"] / bare["seconds"]) for one, bare in pairs))


def again(found: Found, part: str, column: str, row: Found) -> float:
    """Compute a figure of a row from what was counted."""
    match part, column:
        case "create" | "bulk" | "drain" | "contract", "x_floor":
            return x_floor(row)
        case "drain", "client_us":
            return client_us(row)
        case "both", "server_us":
            return both_us(row)
        case "latency", "p50_ms" | "p99_ms":
            return quantile(row, float(column[1:3]) / 100)
        case "memory", "queued" | "ended":
            return weighed(row, column)
        case "depth", "rate_x_least":
            return deep(found, row, x_floor)
        case "depth", "server_x_least":
            return deep(found, row, server_us)
        case "doors", "x_bare":
            return x_bare(found, row)
    raise AssertionError(f"nobody knows how to compute {column} of {part}")


def rows_of(found: Found, part: str) -> dict[str, Found]:
    """Give the rows of a part on Redis by name, at the greatest depth where there are several."""
    where: Found = {"latency": found["wake"], "doors": found["doors"]}.get(part) or found["throughput"]
    rows = [row for row in where.get(part, []) if row.get("engine", "redis") == "redis"]
    return {row["name"]: row for row in sorted(rows, key=lambda row: int(row.get("depth", 0)))}


def check(found: Found) -> int:
    """Compute every value of the table again; give how many there were."""
    checked = 0
    for line in found["summary"]:
        rows = rows_of(found, line["part"])
        ours_ = {line["form"]: line["shampoo"], **line["also"]}
        told = {f"shampoo {form}".strip(): value for form, value in ours_.items()}
        told |= {line["which"]: line["best in Python"], "bullmq-node": line["BullMQ on Node"]}
        for name, value in told.items():
            if value is not None:
                wanted = again(found, line["part"], line["column"], rows[name])
                rounded = ROUNDED.get(line["part"], 0.0005)
                assert value == pytest.approx(wanted, rel=1e-9, abs=1.01 * rounded), line
                checked += 1
    return checked


def test_every_value_of_a_run_follows_from_what_was_counted(tmp_path: Path) -> None:
    found = tiny(tmp_path)
    assert found["left_out"] == {}
    assert [line["figure"] for line in found["summary"]] == [figure.title for figure in FIGURES]
    assert check(found) >= len(FIGURES) + 6  # with those of the other forms


def test_every_published_value_follows_from_what_was_counted(found: Found) -> None:
    assert check(found) >= len(FIGURES) + 6


def test_a_value_that_does_not_follow_is_noticed(found: Found) -> None:
    for line in found["summary"]:
        wrong = {**line, "shampoo": line["shampoo"] * 1.02 + 2}
        with pytest.raises(AssertionError):
            check(found | {"summary": [wrong]})


def test_a_page_shows_the_table_of_its_file(found: Found, tmp_path: Path) -> None:
    results, page = tmp_path / "results.json", tmp_path / "page.md"
    results.write_text(json.dumps(found))
    page.write_text("before\n<!-- figures: suite -->\nold\n<!-- figures: end -->\nafter\n")
    for _ in range(2):  # writing again changes nothing
        publish(results, page)
        shown = page.read_text()
        assert shown.startswith("before\n<!-- figures: suite -->\n")
        assert shown.endswith("\n<!-- figures: end -->\nafter\n")
        assert shown.count(text(found)) == 1
        assert "\nold\n" not in shown
    assert all(f"{line['shampoo']:.3g}" in shown for line in found["summary"] if isinstance(line["shampoo"], float))
    assert "  also" in shown


def test_a_page_without_the_marker_is_left_alone(tmp_path: Path) -> None:
    results, page = tmp_path / "results.json", tmp_path / "page.md"
    results.write_text("{}")
    page.write_text("nothing here\n")
    with pytest.raises(ValueError, match="has no line"):
        publish(results, page)
    assert page.read_text() == "nothing here\n"


def test_aims_go_the_right_way_and_may_follow_a_peer() -> None:
    form, huey = {"name": "shampoo x", "p50_ms": 0.9}, {"name": "huey", "p50_ms": 0.8}
    node, bare = {"name": "bullmq-node", "p50_ms": 0.7}, {"name": "(bare list)", "p50_ms": 0.1}
    line = held(Figure("t", "latency", "p50_ms", 1.0, form="shampoo x", of="huey"), [form, huey, node, bare])
    assert (line["aim"], line["reached"], line["which"]) == (0.8, False, "huey")
    assert line["BullMQ on Node"] == 0.7
    assert held(Figure("t", "latency", "p50_ms", 1.0, form="shampoo x", of="huey"), [form])["aim"] is None
    for aim, more_is_better, reached in (
        (0.9, False, True),
        (0.89, False, False),
        (0.9, True, True),
        (0.95, True, False),
    ):
        figure = Figure("t", "latency", "p50_ms", aim, more_is_better, "shampoo x")
        assert held(figure, [form])["reached"] is reached


def test_the_form_that_counts_is_the_one_named_before_the_run_however_fast_another_is() -> None:
    rows = [{"name": "shampoo fast", "rate": 9.0}, {"name": "shampoo named", "rate": 1.0}]
    line = held(Figure("t", "drain", "rate", 5.0, True, "shampoo named"), rows)
    assert (line["shampoo"], line["form"], line["reached"]) == (1.0, "named", False)
    assert line["also"] == {"fast": 9.0}
    assert held(Figure("t", "drain", "rate", 5.0, True, "shampoo gone"), rows)["reached"] is None


def test_scripts_that_take_too_long_are_named_with_their_times(found: Found) -> None:
    names = [("job_claim", 7.25), ("", 9.0), *(("jobs_create", 6.0 + n) for n in range(12))]
    slow = [{"where": "Redis 7", "script": script, "ms": ms} for script, ms in names]
    claimed, created = verdict(found | {"slow": slow})
    assert claimed == "long: Redis 7: job_claim: 7.25 ms"
    assert created.startswith("long: Redis 7: jobs_create: 17.0 ms, 16.0 ms, ")
    assert created.endswith(" 8.0 ms, and 2 more")
    told = text(found | {"slow": slow})
    assert claimed in told and created in told
    assert "other queues over 5 ms: 1, the longest 9.0 ms" in told
    assert verdict(found | {"slow": []}) == []


@pytest.mark.parametrize("engine", ["redis", "embedded"])
def test_every_server_logs_scripts_over_five_milliseconds(engine: str) -> None:
    if engine == "redis" and shutil.which("redis-server") is None and not IN_CI:
        pytest.skip("there is no redis-server on PATH")
    loop = "for n = 1, 3e6 do local _ = n * n end return 1"
    with slow_noted() as noted:
        with started(engine) as server, server.client() as client:
            client.eval(loop, 0)
            assert not noted
        (slow,) = (one for one in noted if not one["script"])
        assert slow["ms"] > 5.0


def test_a_plan_of_a_full_run_with_every_peer_takes_less_than_half_an_hour() -> None:
    field = [*ours_draining("redis"), *ours_draining("embedded"), BARE, *(peer for peer in PEERS if peer.drain)]
    waking = [*ours("redis"), *PEERS]
    full, quick = (minutes(size, field, waking) for size in (FULL, QUICK))
    assert 15 < sum(full.values()) < 30
    assert sum(quick.values()) < 5
    assert all(step in planned(full) for step in ("create, drain, contract", "depth", "memory", "latency", "doors"))
