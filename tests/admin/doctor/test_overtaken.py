"""What comes between a walk's steps, pruning, trimming, another doctor, another server, makes no drift and no mend."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue.admin.doctor import Drift
from shampoo_queue.admin.doctor.holding import Held
from shampoo_queue.client.maintenance import Maintenance
from shampoo_queue.contract.errors import Unavailable
from tests.admin.doctor.scene import Scene
from tests.conftest import REAL
from tests.support.cli import Cli
from tests.support.queue import Engine
from tests.support.retention import Pruner
from tests.support.servers import Server, redis

every_engine = pytest.mark.parametrize("engine", REAL, indirect=True)
Between = Callable[[dict[str, Any]], object]


def walk(stage: Scene, repair: bool, between: Between) -> tuple[list[Drift], int]:
    """Walk once, and do something between the steps; give the drifts, and how much was not judged."""
    found, unjudged, cursor = list[Drift](), 0, None
    while True:
        page = stage.shampoo.ops.doctor_page(cursor, repair=repair)
        found, unjudged, cursor = [*found, *page.drifts], unjudged + page.unjudged, page.cursor
        if cursor is None:
            return found, unjudged
        between(cursor)


def prune(stage: Scene) -> None:
    """Prune and trim without the lease, as an older version may."""
    ops = stage.shampoo.ops
    page = ops.jobs_to_prune()
    ops.prune_jobs(page)
    while ops.trim_history(ops.events_to_trim()):
        pass


class Once:
    """Do something once, when a walk has come to a stage, and some way into it."""

    def __init__(self, stage: str, act: Callable[[], object]) -> None:
        self._stage, self._act, self.done = stage, act, False

    def __call__(self, cursor: dict[str, Any]) -> None:
        begun = cursor.get("count" if self._stage == "counts" else "feed")
        if cursor["stage"] == self._stage and begun and not self.done:
            self.done = True
            self._act()


@pytest.fixture
def many(stage: Scene) -> Scene:
    """So many jobs that counting them takes several steps."""
    for n in range(0, 500, 100):
        stage.queue.create(stage.shampoo.client("boss"), 100, kind=f"many{n}", project="q:r", payload="y")
    return stage


@every_engine
@pytest.mark.parametrize("repair", [False, True])
@pytest.mark.parametrize("setting", ["keep_jobs", "keep_history"])
@pytest.mark.parametrize("where", ["feed", "counts"])
def test_a_walk_that_pruning_overtakes_names_and_mends_nothing(
    many: Scene, where: str, setting: str, repair: bool
) -> None:
    many.shampoo.ops.change_setting(setting, 1)

    def end_and_prune() -> None:
        claim = many.shampoo.client("star").job_claim(kind="many0")
        many.shampoo.client("star").job_complete(job_id=claim.job_id or "", outcome="completed")
        prune(many)

    act = Once(where, end_and_prune)
    found, _ = walk(many, repair, act)
    assert act.done
    assert found == []
    assert many.queue.problems() == []
    assert many.walk() == []


@every_engine
def test_a_second_doctor_that_mends_is_refused_and_told_who_is_at_it(stage: Scene) -> None:
    stage.command("HSET", stage.key("backlog"), "jobs:p", 5)
    page = stage.shampoo.ops.doctor_page(repair=True)
    with pytest.raises(Held, match=r"doctor [0-9a-f]{32} keeps"):
        stage.shampoo.ops.doctor_page(repair=True)
    assert stage.shampoo.ops.doctor_page().cursor is not None
    while page.cursor is not None:
        page = stage.shampoo.ops.doctor_page(page.cursor, repair=True)
    assert stage.command("EXISTS", stage.key("maintenance")) == 0
    assert stage.walk() == []


@every_engine
def test_a_counter_that_was_mended_meanwhile_is_not_mended_twice(many: Scene) -> None:
    many.command("HSET", many.key("backlog"), "jobs:p", 5)

    def other() -> None:
        many.command("DEL", many.key("maintenance"))  # as if the lease had expired
        many.repair()

    act = Once("counts", other)
    walk(many, True, act)
    assert act.done
    assert many.walk() == []
    assert many.queue.problems() == []


@every_engine
def test_nothing_is_pruned_while_the_doctor_walks(stage: Scene) -> None:
    stage.shampoo.ops.change_setting("keep_jobs", 0)
    before = stage.jobs().keys()
    page = stage.shampoo.ops.doctor_page()
    stage.shampoo.execute(Maintenance(stage.queue.profile).once())
    assert stage.jobs().keys() == before
    while page.cursor is not None:
        page = stage.shampoo.ops.doctor_page(page.cursor)
    stage.shampoo.execute(Maintenance(stage.queue.profile).once())
    assert stage.jobs().keys() < before


@every_engine
def test_a_step_that_fails_gives_the_lease_back(stage: Scene) -> None:
    page = stage.shampoo.ops.doctor_page(repair=True)
    assert page.cursor is not None
    stage.shampoo.ops.doctor_page(page.cursor, repair=True)
    with pytest.raises(KeyError):
        stage.shampoo.ops.doctor_page({"stage": "indexes", "lease": page.cursor["lease"]}, repair=True)
    assert stage.command("EXISTS", stage.key("maintenance")) == 0


@every_engine
def test_a_paused_profile_is_walked_and_not_mended(stage: Scene) -> None:
    stage.command("HSET", stage.key("backlog"), "jobs:p", 5)
    stage.shampoo.ops.pause_profile("moving")
    before = stage.queue.contents()
    assert stage.codes() == {"counter_differs"}
    with stage.queue.connect(retry_seconds=0) as hasty:
        with pytest.raises(Unavailable, match="paused"):
            hasty.ops.doctor_page(repair=True)
        stage.command("RENAME", stage.key("history"), stage.key("kept"))
        stage.command("SET", stage.key("history"), "x")
        with pytest.raises(Unavailable, match="paused"):
            hasty.execute(stage.doctor._operator.run_script("doctor_clear", "history", "stream"))
    assert stage.command("TYPE", stage.key("history")) in (b"string", "string")
    stage.command("RENAME", stage.key("kept"), stage.key("history"))
    assert stage.queue.contents() == before


@every_engine
@pytest.mark.parametrize("name", ["profile", "history"])
def test_a_slower_doctor_takes_no_good_key_away(stage: Scene, name: str) -> None:
    kind = stage.command("TYPE", stage.key(name)).decode()
    before = stage.queue.contents()
    assert stage.shampoo.execute(stage.doctor._operator.run_script("doctor_clear", name, kind)) == 0
    assert stage.queue.contents() == before


@pytest.mark.parametrize("engine", REAL[:1], indirect=True)
def test_the_command_waits_and_says_for_whom(stage: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.cli.doctor.WAIT_SECONDS", 0.3)
    Pruner(stage.shampoo).acquire_lock("somebody", 60)
    for arguments in (("doctor", "--repair"),):
        ended = Cli(stage.queue).run(*arguments)
        assert ended.status == 3
        assert "waiting: " in ended.err
        assert "somebody keeps this profile's maintenance" in ended.err
    Pruner(stage.shampoo).release_lock("somebody", 0, 0)


# Another server -------------------------------------------------------------------------------------------------


@pytest.fixture
def restarting(tmp_path: Path) -> Iterator[tuple[Server, Scene]]:
    """A profile on a server of its own that writes everything down."""
    program = redis()
    assert program is not None
    server = Server(program, tmp_path, "--appendonly", "yes", "--appendfsync", "always")
    server.start()
    try:
        opened = Scene(Engine("restarting", server.url, server.stop))
        opened.fill()
        opened.queue.create(opened.shampoo.client("boss"), 700, kind="many", project="q:r", payload="y")
        yield server, opened
        opened.shampoo.close()
    finally:
        server.stop()


def restart(server: Server) -> None:
    server.stop()
    server.start()


def test_a_server_that_begins_anew_makes_no_counter_wrong(restarting: tuple[Server, Scene]) -> None:
    server, scene = restarting
    act = Once("counts", lambda: restart(server))
    found, unjudged = walk(scene, True, act)
    assert act.done
    assert (found, unjudged) == ([], 0)
    assert scene.queue.problems() == []
