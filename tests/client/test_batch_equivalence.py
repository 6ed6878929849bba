"""Batches must produce the same results and stored data as the equivalent single calls."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import zip_longest
from typing import Any

import pytest

from tests.client.equivalence import PROJECTS, Action, ActionGenerator, BatchDriver, Driver, SingleDriver
from tests.support.queue import Engine, Queue

SLOW_SEEDS = [pytest.param(n, marks=pytest.mark.slow) for n in range(3, 10)]


class Pair:
    """Applies each action through both drivers and compares the effects."""

    def __init__(self, singles: Driver, batches: Driver) -> None:
        self.singles, self.batches = singles, batches
        self.actions: list[Action] = []
        self.claimed = self.finished = self.rejected = 0

    def apply(self, action: Action, with_waiters: bool = False) -> None:
        """Apply an action and compare the results. With `with_waiters`, also compare which waiters were woken."""
        self.actions.append(action)
        drivers = (self.singles, self.batches)
        for driver in drivers if with_waiters else ():
            driver.register_waiters()
        single, batch = (driver.apply(action) for driver in drivers)
        self._assert_equal("results", single, batch)
        self._count(single)
        if with_waiters:
            single, batch = (driver.count_wakeups() for driver in drivers)
            self._assert_equal("woken", single, batch)

    def compare(self) -> None:
        """Fail if the two profiles store different data."""
        single, batch = self.singles.read_keys(), self.batches.read_keys()
        differences = {key: (single.get(key), batch.get(key)) for key in single | batch}
        differences = {key: (left, right) for key, (left, right) in differences.items() if left != right}
        if differences:
            pytest.fail(f"{self._recent_actions()}\nkeys differ (single, batch): {differences}", pytrace=False)

    def _assert_equal(self, label: str, single: object, batch: object) -> None:
        if single != batch:
            differences = [
                (left, right) for left, right in zip_longest(_iterate(single), _iterate(batch)) if left != right
            ]
            pytest.fail(
                f"{self._recent_actions()}\n{len(differences)} {label} differ (single, batch): {differences}",
                pytrace=False,
            )

    def _count(self, output: object) -> None:
        for entry in output if isinstance(output, list) else ():
            self.rejected += isinstance(entry, str)
            self.claimed += isinstance(entry, dict) and "claimed" in entry
            self.finished += isinstance(entry, dict) and entry.get("state") in ("completed", "failed")

    def _recent_actions(self) -> str:
        return "\n".join(map(str, self.actions[-3:]))


def _iterate(output: Any) -> Iterable[Any]:
    return output.items() if isinstance(output, dict) else output if isinstance(output, list) else [output]


@contextmanager
def open_pair(engine: Engine) -> Iterator[Pair]:
    """Open two profiles, then compare and audit their keys on exit."""
    queues = [Queue(engine), Queue(engine)]
    try:
        pair = Pair(SingleDriver(queues[0]), BatchDriver(queues[1]))
        yield pair
        pair.compare()
        assert [queue.problems() for queue in queues] == [[], []]
    finally:
        for queue in queues:
            queue.close()


@pytest.mark.parametrize("seed", [1, 2, *SLOW_SEEDS])
def test_random_actions(engine: Engine, seed: int) -> None:
    generator = ActionGenerator(seed)
    with open_pair(engine) as pair:
        for n in range(60):
            action = generator.action()
            claims = action[0] == "finish_and_claim" and action[1]["count"] > 0
            pair.apply(action, with_waiters=not claims and generator.rng.random() < 0.5)
            if n % 20 == 19:
                pair.compare()
        assert min(pair.claimed, pair.finished, pair.rejected) > 5


@pytest.mark.parametrize("kinds", [["k"], ["k", "k", "l", "k"], [f"k{n}" for n in range(120)]], ids=len)
@pytest.mark.parametrize("count", [13, 90])
def test_round_robin_over_uneven_backlogs(engine: Engine, kinds: list[str], count: int) -> None:
    deep, shallow = PROJECTS[:2], PROJECTS[2:14]
    jobs = [{"kind": kinds[n % len(kinds)], "project": deep[n % 2]} for n in range(120)]
    jobs += [{"kind": kinds[0], "project": project} for project in shallow]
    with open_pair(engine) as pair:
        pair.apply(("create", {"client_id": "boss", "jobs": jobs}))
        pair.apply(
            (
                "finish_and_claim",
                {"client_id": "all", "finishes": [], "count": count, "kind": None, "lease_seconds": 60},
            )
        )
        assert pair.claimed == count


def test_project_at_its_kind_limit_is_skipped(engine: Engine) -> None:
    with open_pair(engine) as pair:
        pair.apply(("operator", {"namespace": "ops", "method": "limit_kind", "args": ("l", 1)}))
        jobs = [{"kind": "l", "project": "p"}, {"kind": "l", "project": "p0"}]
        jobs += [{"kind": "k", "project": project} for project in ("a:b", "a:b", "p1", "p2")]
        pair.apply(("create", {"client_id": "boss", "jobs": jobs}))
        pair.apply(
            ("finish_and_claim", {"client_id": "all", "finishes": [], "count": 3, "kind": None, "lease_seconds": 60})
        )
        assert pair.claimed == 3


def test_quarantined_job_does_not_affect_the_round_robin(engine: Engine) -> None:
    with open_pair(engine) as pair:
        jobs = [{"kind": "k", "project": project, "payload": "x"} for project in "ppppqqqq"]
        pair.apply(("create", {"client_id": "boss", "jobs": jobs}))
        drivers = (pair.singles, pair.batches)
        for driver in drivers:
            driver.queue.command("DEL", driver.queue.key("payload", next(iter(driver.jobs))))
        pair.apply(
            ("finish_and_claim", {"client_id": "all", "finishes": [], "count": 5, "kind": None, "lease_seconds": 60})
        )
        pair.compare()
        for driver in drivers:
            driver.queue.command("SET", driver.queue.key("payload", next(iter(driver.jobs))), "x")
            assert driver.queue.shampoo.ops.expire().reindexed == 1


def test_waiters_are_woken_for_unused_capacity(engine: Engine) -> None:
    """Capacity that one call frees and takes again must not wake a waiter."""
    with open_pair(engine) as pair:
        pair.apply(("operator", {"namespace": "ops", "method": "limit_kind", "args": ("k", 2)}))
        pair.apply(("create", {"client_id": "boss", "jobs": [{"kind": "k", "project": "p"}] * 9}))
        finishes = [{"n": n, "fields": {"outcome": "completed"}} for n in range(2)]
        for count, woken in ((2, 0), (1, 1), (0, 2)):
            pair.apply(
                ("finish_and_claim", {"client_id": "all", "finishes": [], "count": 2, "kind": "k", "lease_seconds": 60})
            )
            for driver in (pair.singles, pair.batches):
                driver.register_waiters()
            pair.apply(
                (
                    "finish_and_claim",
                    {"client_id": "all", "finishes": finishes, "count": count, "kind": "k", "lease_seconds": 60},
                )
            )
            assert sum(pair.batches.count_wakeups().values()) == woken
            pair.singles.count_wakeups()
