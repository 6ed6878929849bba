"""The benchmark of flatness, in its tiniest form, so that its code cannot rot. Its figures mean nothing here."""

from __future__ import annotations

import json
import shutil
from functools import partial
from typing import Any

import pytest

from benchmarks import flat, flat_claims
from benchmarks.fill import Place, in_parts, open_profile
from benchmarks.flat_rows import Run, Size
from tests.conftest import IN_CI, REAL
from tests.support.queue import Queue

TINY = Size(
    depths=(20, 40),
    finished=10,
    exhausted=10,
    leased=10,
    foreign=10,
    projects=(1, 2),
    kinds=(1, 2),
    each=10,
    lanes=(100, 120),
    quorums=4,
    joined=(1, 2),
    calls=4,
    batches=2,
)


@pytest.mark.skipif(not IN_CI and not shutil.which("redis-server"), reason="there is no redis-server on PATH")
def test_a_tiny_run_measures_every_case_and_gives_its_ratio() -> None:
    found = json.loads(json.dumps(flat.run(TINY, "redis", list(flat.PARTS), quiet=True)))
    cases: dict[str, list[str]] = {}
    for row in found["rows"]:
        cases.setdefault(row["group"], []).append(row["case"])
        assert 0 < row["us_least"] <= row["us_median"]
        assert row["commands"] > 2  # with the script itself
    assert cases["depth, any kind"] == ["20 queued", "40 queued"]
    assert cases["beside, one kind"] == ["nothing", "10 finished", "10 exhausted", "10 leased", "10 foreign"]
    assert cases["4 together, depth, one kind"] == cases["depth, one kind"]
    assert cases["2 granted"] == cases["star"] == ["1 with work", "2 with work"]
    assert cases["lane_list, joined 2"] == ["100 lanes", "120 lanes"]
    first, second = (row for row in found["rows"] if row["group"] == "depth, one kind")
    assert (first["x_us"], first["x_commands"]) == (1.0, 1.0)
    assert second["x_us"] == pytest.approx(second["us_least"] / first["us_least"], abs=0.006)
    assert second["x_commands"] == pytest.approx(second["commands"] / first["commands"], abs=0.006)
    assert {row["what"] for row in found["filled"]} == {"queued", "finished", "exhausted", "leased", "foreign", "lanes"}
    assert not found["left_out"]
    assert {row["group"] for row in found["rows"] if row["may_grow"]} == {
        f"{many}{who}" for many in ("", "4 together, ") for who in ("1 granted", "2 granted", "star")
    }
    assert all(one["script"] in flat.text(found) for one in found["long"])
    assert all(row["case"] in flat.text(found) for row in found["rows"])


def test_what_needs_more_memory_than_is_free_is_left_out_with_the_reason() -> None:
    run = Run(TINY, "redis", lambda _line: None)
    with run.scene("all the world", 1e12) as scene:
        assert scene is None
    assert "all the world" in run.left_out


def test_what_is_not_flat_or_slow_is_named_unless_it_may_grow() -> None:
    even: dict[str, Any] = {"x_us": 1.0, "x_commands": 1.2, "us_least": 2_000.0, "may_grow": False}
    rows = [
        even | {"group": "depth, any kind", "case": "few"},
        even | {"group": "depth, any kind", "case": "many", "x_us": 1.21},
        even | {"group": "lane_list, joined 100", "case": "few", "us_least": 2_001.0},
        even | {"group": "lane_list, joined 1,000", "case": "few", "us_least": 2_001.0},
        even | {"group": "star", "case": "many", "x_commands": 3.0, "may_grow": True},
        even | {"group": "kinds, any kind", "case": "many", "x_commands": 3.0},
    ]
    assert flat.verdict(rows) == [
        "slow: lane_list, joined 100, few: 2,001 µs",
        "not flat: kinds, any kind, many: 3.0 × the commands of the smallest case",
    ]


@pytest.mark.skipif(not IN_CI and not shutil.which("redis-server"), reason="there is no redis-server on PATH")
def test_a_script_that_is_long_whenever_it_is_tried_is_named_and_one_that_was_long_once_is_not() -> None:
    run = Run(TINY, "redis", lambda _line: None)
    with run.scene("scene", 1) as scene:
        assert scene is not None
        client, tries = scene.client, iter(range(1_000))
        sha = client.script_load("for n = 1, ARGV[1] do local _ = n * n end return 1")
        scene.measure("group", "always", lambda: client.evalsha(sha, 0, "2000000"))
        once = lambda: client.evalsha(sha, 0, "2000000" if next(tries) == 2 else "1")  # noqa: E731
        scene.measure("group", "once", once)
        client.evalsha(sha, 0, "2000000")
        scene.filled("things", 1, 1.0)
    assert len(run.long) == TINY.calls * TINY.batches
    assert {one["where"] for one in run.long} == {"group, always"}
    assert [one["where"] for one in run.long_filling] == ["filling scene"]
    assert [row.longest_ms > 5.0 for row in run.rows] == [True, False]


@pytest.mark.parametrize("engine", REAL, indirect=True)
def test_a_filled_queue_is_sound_and_stands_as_it_was_asked_for(queue: Queue) -> None:
    place = Place(queue.engine.url, queue.profile)
    foreign = [f"foreign-{number:02}" for number in range(flat_claims.FOREIGN)]
    open_profile(place, [*(flat_claims.project_name(number) for number in range(flat_claims.PROJECTS)), *foreign])
    makes = (flat_claims.finish, flat_claims.exhaust, flat_claims.lease, flat_claims.foreign)
    for count, make in zip((30, 20, 25, 15), makes, strict=True):
        assert in_parts(place, count, make) > 0
    in_parts(place, 40, partial(flat_claims.queue, kinds=5))

    jobs = queue.shampoo.ops.status().jobs
    wanted = {"ended": 30, "exhausted": 20, "claimed": 25, "queued": 55}
    assert {name: jobs[name] for name in wanted} == wanted
    page = queue.shampoo.ops.doctor_page()
    while page.cursor:
        assert not page.drifts
        page = queue.shampoo.ops.doctor_page(page.cursor)
    assert not page.drifts
    verified = queue.shampoo.ops.verify_page(events=10_000, payloads=True)
    while verified.cursor:
        verified = queue.shampoo.ops.verify_page(verified)
    assert (verified.found, verified.done) == (0, verified.total)


def test_a_fill_that_makes_too_few_is_an_error(tmp_path_factory: pytest.TempPathFactory) -> None:
    place = Place(f"embedded://{tmp_path_factory.mktemp('fill')}", "few")
    with pytest.raises(RuntimeError, match="9 were made of 10"):
        in_parts(place, 10, lambda _filler, _first, share: share - 1)


def test_the_table_of_the_page_is_that_of_the_recorded_run() -> None:
    page = flat.README.read_text("utf-8")
    assert flat.documented(page, json.loads(flat.KEPT.read_text("utf-8"))) == page
