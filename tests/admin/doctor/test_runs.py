"""The events of one script are a run under one link: the doctor believes none of a run that may have been altered."""

from __future__ import annotations

import pytest

from shampoo_queue.admin.doctor import Drift
from tests.admin.doctor.scene import Scene
from tests.conftest import REAL

one = pytest.mark.parametrize("engine", ["embedded"], indirect=True)
real = pytest.mark.parametrize("engine", REAL, indirect=True)


def batch(stage: Scene, size: int = 4) -> list[str]:
    """Create jobs as one run, the newest of the history."""
    stage.shampoo.client("boss").create_many([{"kind": "run", "project": "p"}] * size)
    entries = stage.command("XREVRANGE", stage.key("history"), "+", "-", "COUNT", size)
    return [fields[3].decode() for _, fields in reversed(entries)]


def newest(stage: Scene) -> int:
    return int(stage.command("HGET", stage.key("profile"), "seq"))


def alter(stage: Scene, number: int, **facts: str) -> None:
    """Write the feed anew with one event altered."""
    entries = stage.command("XRANGE", stage.key("history"), "-", "+")
    stage.command("DEL", stage.key("history"))
    for entry_id, fields in entries:
        named = dict(zip(fields[::2], fields[1::2], strict=True))
        if entry_id == b"%d-0" % number:
            named |= {name.encode(): value.encode() for name, value in facts.items()}
        stage.command("XADD", stage.key("history"), entry_id, *(part for pair in named.items() for part in pair))


def said(drifts: list[Drift], code: str) -> set[str]:
    return {drift.says for drift in drifts if drift.code == code}


@real
def test_runs_are_no_drift(stage: Scene) -> None:
    batch(stage)
    assert stage.walk() == []
    for _ in range(4):
        batch(stage, 90)  # more than one page of the feed
    assert stage.walk() == []
    assert stage.queue.problems() == []


@one
def test_an_altered_run_is_named_whole_and_restores_no_job(stage: Scene) -> None:
    first, *_ = batch(stage)
    last = newest(stage)
    batch(stage)
    alter(stage, last - 1, holder="somebody else")
    stage.command("DEL", stage.key("job", first))
    left = stage.repair()
    named = {f"event {n} is not what was written" for n in (last - 2, last - 1, last, last + 1)}
    assert said(left, "event_altered") == named
    assert all(drift.beyond for drift in left if drift.code in ("event_altered", "head_differs"))


@one
def test_the_newest_run_is_held_against_the_head_and_neither_is_written_over(stage: Scene) -> None:
    batch(stage)
    last, head = newest(stage), stage.command("HGET", stage.key("profile"), "head")
    alter(stage, last, actor="b0ss")  # as long as it was, lest bytes that are counted be mended
    left = stage.repair()
    assert said(left, "event_altered") == {f"event {n} is not what was written" for n in (last - 2, last - 1, last)}
    assert said(left, "head_differs")
    assert stage.command("HGET", stage.key("profile"), "head") == head
    stage.shampoo.client("boss").job_create(kind="run", project="p")
    assert stage.differences() == 1


@real
def test_a_lost_head_is_set_to_that_of_the_newest_run(stage: Scene) -> None:
    batch(stage)
    for command in ("HDEL", "HSET"):
        stage.command(command, stage.key("profile"), "head", *(["x"] if command == "HSET" else []))
        assert stage.codes() == {"head_differs"}
        assert stage.repair() == []
        assert stage.differences() == 0
        batch(stage)


@one
def test_a_counter_inside_the_newest_run_is_set(stage: Scene) -> None:
    batch(stage)
    stage.command("HSET", stage.key("profile"), "seq", newest(stage) - 2)
    assert "seq_differs" in stage.codes()
    assert stage.repair() == []
    assert stage.differences() == 0
