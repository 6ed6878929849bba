"""``shampoo doctor`` and ``migrate`` as an operator and as a program see them."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import orjson
import pytest

from tests.admin.doctor.scene import Scene
from tests.conftest import REAL
from tests.support.cli import Cli

pytestmark = pytest.mark.parametrize("engine", REAL[:1], indirect=True)


@pytest.fixture
def cli(stage: Scene) -> Cli:
    return Cli(stage.queue)


def lines(out: bytes) -> list[dict[str, Any]]:
    return [json.loads(line) for line in out.splitlines()]


def test_a_whole_profile_is_clean(cli: Cli) -> None:
    assert cli.done("doctor") == {"found": 0, "mended": 0, "beyond_repair": 0, "not_judged": 0, "walks": 1}


def test_a_drift_is_a_line_and_the_status_is_1(stage: Scene, cli: Cli) -> None:
    stage.command("DEL", stage.key("exhausted"))
    ended = cli.run("doctor")
    drift, summary = lines(ended.out)
    assert ended.status == 1
    assert (drift["code"], drift["key"], drift["mended"]) == ("open_without_index", "exhausted", False)
    assert drift["mend"] == "entry put back"
    assert summary == {"found": 1, "mended": 0, "beyond_repair": 0, "not_judged": 0, "walks": 1}


def test_a_dry_run_says_what_a_repair_would_do_and_does_nothing(stage: Scene, cli: Cli) -> None:
    stage.command("DEL", stage.key("exhausted"))
    before = stage.queue.contents()
    assert cli.run("doctor", "--dry-run").status == 1
    assert stage.queue.contents() == before
    assert cli.run("doctor", "--repair", "--dry-run").error == "2 invalid_argument"


def test_a_repair_mends_walks_again_and_is_done_when_nothing_is_left(stage: Scene, cli: Cli) -> None:
    stage.command("DEL", stage.key("exhausted"), stage.key("projects"))
    ended = cli.run("doctor", "--repair")
    *mended, summary = lines(ended.out)
    assert ended.status == 0, ended.err
    assert all(drift["mended"] for drift in mended)
    assert summary == {"found": 0, "mended": len(mended), "beyond_repair": 0, "not_judged": 0, "walks": 2}
    event = stage.shampoo.history(limit=1000)[-1]
    assert (event["event"], event["actor"]) == ("profile.repaired", "operator")
    assert "projects: shows it again" in event["reason"]


def test_what_is_beyond_repair_is_named_with_what_to_do(stage: Scene, cli: Cli) -> None:
    stage.command("SET", stage.key("notes"), "mine")
    ended = cli.run("doctor", "--repair")
    drift, summary = lines(ended.out)
    assert ended.status == 1
    assert (drift["key"], drift["mended"]) == ("notes", False)
    assert "UNLINK it" in drift["beyond_repair"]
    assert summary["beyond_repair"] == 1


def test_a_walk_is_taken_up_where_its_file_says(stage: Scene, cli: Cli, tmp_path: Path) -> None:
    stage.command("DEL", stage.key("exhausted"))
    kept = tmp_path / "walk"
    page = stage.shampoo.ops.doctor_page()
    while page.stage != "counts" and page.cursor is not None and page.cursor["stage"] != "counts":
        page = stage.shampoo.ops.doctor_page(page.cursor)
    kept.write_text(json.dumps(page.cursor))
    assert cli.done("doctor", "--resume", str(kept))["found"] == 0  # what came before was said before
    assert not kept.exists()
    counted = {"found": 2, "mended": 0, "beyond": 1, "unjudged": 0}
    kept.write_text(json.dumps({**(page.cursor or {}), "counted": counted}))  # as the command does
    ended = cli.run("doctor", "--resume", str(kept))
    assert (ended.status, ended.json["found"], ended.json["beyond_repair"]) == (1, 2, 1)
    kept.write_text(json.dumps({"stage": "nowhere"}))
    assert cli.run("doctor", "--resume", str(kept)).error == "2 invalid_argument"


def test_a_walk_may_be_laid_aside_after_every_step(stage: Scene) -> None:
    stage.command("HSET", stage.key("profile"), "ended", 77)
    page, found = stage.shampoo.ops.doctor_page(), list[str]()
    while page.cursor is not None:
        page = stage.shampoo.ops.doctor_page(orjson.loads(orjson.dumps(page.cursor)))
        found += [drift.code for drift in page.drifts]
    assert found == ["counter_differs"]
