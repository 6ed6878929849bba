"""Batches do what the same moves do one after another.

Two fresh profiles on clocks that stand still are told the same actions: one of them job by job, the other in batches.
Every answer must be the same, and so must everything that is stored, but for what is drawn at random.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import zip_longest
from typing import Any

import pytest

from tests.client.flavours import THREE
from tests.client.sides import PROJECTS, Action, Batches, Script, Side, Singles
from tests.support.queue import Engine, Queue

SLOW = [pytest.param(n, marks=pytest.mark.slow) for n in range(4, 60)]


class Both:
    """The two sides, and what they were told."""

    def __init__(self, singles: Side, batches: Side) -> None:
        self.singles, self.batches = singles, batches
        self.told: list[Action] = []
        self.claimed = self.ended = self.refused = self.woken = 0

    def act(self, action: Action, waited_for: bool = False) -> None:
        """Tell both one action, with idle callers beside it when ``waited_for``; they must answer alike."""
        self.told.append(action)
        sides = (self.singles, self.batches)
        for side in sides if waited_for else ():
            side.enlist()
        alone, together = (side.act(action) for side in sides)
        self._same("answers", alone, together)
        self._count(alone)
        if waited_for:
            alone, together = (side.woken() for side in sides)
            self._same("woken", alone, together)
            self.woken += sum(alone.values())

    def compare(self) -> None:
        """Hold all that is stored on one side against the other."""
        alone, together = self.singles.stored(), self.batches.stored()
        differ = {key: (alone.get(key), together.get(key)) for key in alone | together}
        differ = {key: (one, other) for key, (one, other) in differ.items() if one != other}
        if differ:
            pytest.fail(f"{self._story()}\nstored alone, and together: {differ}", pytrace=False)

    def _same(self, what: str, alone: object, together: object) -> None:
        if alone != together:
            differ = [(one, other) for one, other in zip_longest(_each(alone), _each(together)) if one != other]
            pytest.fail(f"{self._story()}\n{len(differ)} {what} alone, and together: {differ}", pytrace=False)

    def _count(self, said: object) -> None:
        for each in said if isinstance(said, list) else ():
            self.refused += isinstance(each, str)
            self.claimed += isinstance(each, dict) and "claimed" in each
            self.ended += isinstance(each, dict) and each.get("state") in ("completed", "failed")

    def _story(self) -> str:
        return "\n".join(map(str, self.told[-3:]))


def _each(said: Any) -> Iterable[Any]:
    return said.items() if isinstance(said, dict) else said if isinstance(said, list) else [said]


@contextmanager
def both(engine: Engine) -> Iterator[Both]:
    """Open two fresh profiles, and audit their raw keys at the end."""
    queues = [Queue(engine), Queue(engine)]
    try:
        opened = Both(Singles(queues[0]), Batches(queues[1]))
        yield opened
        opened.compare()
        assert [queue.problems() for queue in queues] == [[], []]
    finally:
        for queue in queues:
            queue.close()


@pytest.mark.parametrize("number", [1, 2, 3, *SLOW])
@THREE
def test_the_same_actions_alone_and_in_batches_end_alike(engine: Engine, number: int) -> None:
    script = Script(number)
    with both(engine) as pair:
        for n in range(60):
            action = script.action()
            claims = action[0] == "turn" and action[1]["count"] > 0
            pair.act(action, waited_for=not claims and script.dice.random() < 0.5)
            if n % 20 == 19:
                pair.compare()
        assert min(pair.claimed, pair.ended, pair.refused) > 5


@pytest.mark.parametrize("kinds", [["k"], ["k", "k", "l", "k"], [f"k{n}" for n in range(120)]], ids=len)
@pytest.mark.parametrize("count", [13, 25, 90])
@THREE
def test_deep_projects_take_turns_until_all_that_was_asked_for_is_claimed(
    engine: Engine, kinds: list[str], count: int
) -> None:
    deep, shallow = PROJECTS[:2], PROJECTS[2:14]
    jobs = [{"kind": kinds[n % len(kinds)], "project": deep[n % 2]} for n in range(120)]
    jobs += [{"kind": kinds[0], "project": project} for project in shallow]
    with both(engine) as pair:
        pair.act(("create", {"who": "boss", "jobs": jobs}))
        pair.act(("turn", {"who": "all", "ends": [], "count": count, "kind": None, "lease_seconds": 60}))
        assert pair.claimed == count


@THREE
def test_a_project_whose_only_kind_is_full_gives_its_turn_to_the_next(engine: Engine) -> None:
    with both(engine) as pair:
        pair.act(("operator", {"of": "ops", "move": "limit_kind", "given": ("l", 1)}))
        jobs = [{"kind": "l", "project": "p"}, {"kind": "l", "project": "p0"}]
        jobs += [{"kind": "k", "project": project} for project in ("a:b", "a:b", "p1", "p2")]
        pair.act(("create", {"who": "boss", "jobs": jobs}))
        pair.act(("turn", {"who": "all", "ends": [], "count": 3, "kind": None, "lease_seconds": 60}))


@THREE
def test_a_job_set_aside_takes_no_turn_from_its_project(engine: Engine) -> None:
    with both(engine) as pair:
        jobs = [{"kind": "k", "project": project, "payload": "x"} for project in "ppppqqqq"]
        pair.act(("create", {"who": "boss", "jobs": jobs}))
        sides = (pair.singles, pair.batches)
        for side in sides:
            side.queue.command("DEL", side.queue.key("payload", next(iter(side.jobs))))
        pair.act(("turn", {"who": "all", "ends": [], "count": 5, "kind": None, "lease_seconds": 60}))
        pair.compare()
        for side in sides:
            side.queue.command("SET", side.queue.key("payload", next(iter(side.jobs))), "x")
            assert side.queue.shampoo.ops.expire().reindexed == 1


@THREE
def test_whoever_waits_is_woken_for_what_a_turn_leaves_behind(engine: Engine) -> None:
    """A place that is freed and taken in one turn is no room; a place that stays free wakes one who waits for it."""
    with both(engine) as pair:
        pair.act(("operator", {"of": "ops", "move": "limit_kind", "given": ("k", 2)}))
        pair.act(("create", {"who": "boss", "jobs": [{"kind": "k", "project": "p"}] * 9}))
        ends = [{"n": n, "how": {"outcome": "completed"}} for n in range(2)]
        for count, woken in ((2, 0), (1, 1), (0, 2)):
            pair.act(("turn", {"who": "all", "ends": [], "count": 2, "kind": "k", "lease_seconds": 60}))
            for side in (pair.singles, pair.batches):
                side.enlist()
            pair.act(("turn", {"who": "all", "ends": ends, "count": count, "kind": "k", "lease_seconds": 60}))
            assert sum(pair.batches.woken().values()) == woken
            pair.singles.woken()
