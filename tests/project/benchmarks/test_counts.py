"""What a move costs, command by command, against what is kept: work that grew is seen on any machine."""

from __future__ import annotations

import copy
import shutil

import pytest

from benchmarks import counts
from benchmarks.situations import SITUATIONS
from tests.conftest import IN_CI

COUNTED = 100  # situations at least, so that the table cannot shrink unnoticed


@pytest.mark.skipif(not IN_CI and not shutil.which("redis-server"), reason="there is no redis-server on PATH")
@pytest.mark.parametrize("engine", counts.ENGINES)
def test_every_move_costs_exactly_the_commands_that_are_kept(engine: str) -> None:
    lines = list(counts.differences(counts.of_engine(counts.read(), engine), counts.measure(engine, times=1)))
    assert not lines, "\n".join(["moves cost other than they did:", *lines, counts.ACCEPT])


def test_the_table_holds_every_tool_and_every_situation() -> None:
    commands = counts.read()["commands"]
    assert {move: list(cases) for move, cases in commands.items()} == {
        move: list(cases) for move, cases in SITUATIONS.items()
    }
    tools = {f"job_{verb}" for verb in ("create", "claim", "complete", "release")}
    tools |= {f"lane_{verb}" for verb in ("create", "set_state", "review", "merge", "list")}
    assert tools | {"renew", "wait_for_work", "create_many", "claim_many", "complete_many"} <= commands.keys()
    assert sum(map(len, commands.values())) >= COUNTED


def test_a_command_more_is_named_with_what_was_and_what_is() -> None:
    was, now = counts.read(), copy.deepcopy(counts.read())
    plain = counts.of_engine(was, "redis")["commands"]["job_create"]["plain"]
    now["commands"]["job_create"]["plain"] = plain | {"zadd": plain["zadd"] + 1, "get": 0}
    now["round_trips"]["job_create"]["plain"] = 2
    total = sum(plain.values())
    get = plain.get("get", 0)
    assert list(counts.differences(was, now)) == [
        f"job_create, plain: {_change(total, total + 1 - get)} commands: was {total}, is {total + 1 - get} ("
        + (f"get was {get}, is 0; " if get else "")
        + f"zadd was {plain['zadd']}, is {plain['zadd'] + 1})",
        "job_create, plain: 1 more round_trips: was 1, is 2",
    ]


def _change(was: int, now: int) -> str:
    return "other" if was == now else f"{abs(now - was)} {'more' if now > was else 'fewer'}"


def test_a_situation_that_is_new_or_gone_is_named() -> None:
    was: counts.Found = {"commands": {"move": {"old": {"get": 1}}}, "round_trips": {}}
    now: counts.Found = {"commands": {"move": {"new": {"get": 1}}}, "round_trips": {}}
    assert list(counts.differences(was, now)) == ["move, old: is gone (commands)", "move, new: is new (commands)"]


def test_where_engines_differ_the_table_has_both() -> None:
    def found(gets: int) -> counts.Found:
        return {"commands": {"move": {"case": {"get": gets}}}, "round_trips": {"move": {"case": 1}}}

    both = counts.merged({"redis": found(1), "embedded": found(2)})
    assert both["commands"]["move"]["case"] == {"redis": {"get": 1}, "embedded": {"get": 2}}
    assert both["round_trips"]["move"]["case"] == 1
    assert counts.of_engine(both, "embedded") == found(2)
    assert "case (embedded)" in counts.text(both)
