"""The doctor makes what is known of each quorum's newest lane right again, in bounded steps, on a queue at work."""

from __future__ import annotations

import random
from collections.abc import Callable

import pytest

from shampoo_queue.admin.doctor import DoctorPage, Drift
from shampoo_queue.contract import LANE_STATES
from shampoo_queue.storage.commands import Operation
from tests.admin.doctor.scene import Scene
from tests.conftest import REAL

every_engine = pytest.mark.parametrize("engine", REAL, indirect=True)
QUORUMS = 130  # more than one step goes through


@pytest.fixture
def many(stage: Scene) -> Scene:
    """A profile as a version before left it: many quorums, two lanes in each, and nothing known of them."""
    boss = stage.shampoo.client("boss")
    for n in range(QUORUMS):
        quorum_id = stage.shampoo.registry.open_quorum("p")
        for _ in range(2):
            lane_id = boss.lane_create(quorum_id=quorum_id).lane_id
        if n % 2 == 0:
            boss.lane_set_state(lane_id=lane_id, state="cancelled")
    stage.command("DEL", stage.key("newest"))
    return stage


def lane_of_before(stage: Scene, quorum_id: str) -> None:
    """Create a lane as a process of a version before does."""
    newest = stage.command("DUMP", stage.key("newest"))
    stage.shampoo.client("boss").lane_create(quorum_id=quorum_id)
    stage.command("DEL", stage.key("newest"))
    if newest is not None:
        stage.command("RESTORE", stage.key("newest"), 0, newest)


def quorums_of(stage: Scene) -> list[str]:
    """Give the quorums in which a lane can be created."""
    return [quorum.quorum_id for quorum in stage.shampoo.registry.quorums() if quorum.open]


def walk(stage: Scene, between: Callable[[str], object], repair: bool = True) -> tuple[list[Drift], int]:
    """Walk once, doing something after each step; give the drifts, and how many steps went to what is held here."""
    page = stage.shampoo.ops.doctor_page(repair=repair)
    found, steps = list(page.drifts), 0
    while page.cursor is not None:
        page = stage.shampoo.ops.doctor_page(page.cursor, repair=repair)
        found += page.drifts
        steps += page.stage == "newest"
        between(page.stage)
    return found, steps


@every_engine
def test_all_that_lags_is_one_drift_and_is_written_anew_in_steps(many: Scene) -> None:
    (named,) = many.walk()
    assert (named.code, named.mended) == ("newest_lags", False)
    assert f"knows of 0 lanes, there are {2 * QUORUMS + 2}" in named.says
    found, steps = walk(many, lambda stage: None)
    assert [(drift.code, drift.mended) for drift in found] == [("newest_lags", True)]
    assert steps > 4
    assert many.walk() == []
    assert many.queue.problems() == []


@every_engine
def test_lanes_that_come_meanwhile_are_known_too(many: Scene) -> None:
    """Of the version before and of this one, in quorums that the walk has been through and in new ones."""
    quorums = quorums_of(many)
    boss, made = many.shampoo.client("boss"), [0]

    def create(stage: str) -> None:
        if stage == "newest" and made[0] < 4:
            made[0] += 1
            lane_of_before(many, quorums[made[0]])
            boss.lane_create(quorum_id=quorums[-made[0]])
            lane_of_before(many, many.shampoo.registry.open_quorum("p"))

    found, _ = walk(many, create)
    assert made == [4]
    assert [(drift.code, drift.mended) for drift in found] == [("newest_lags", True)]
    assert many.walk() == []
    assert many.queue.problems() == []


def disturbed(step: Operation[DoctorPage], disturb: Callable[[], object]) -> Operation[DoctorPage]:
    """Take a step, doing something before each of its sendings."""
    sent = next(step)
    while True:
        disturb()
        reply = yield sent
        try:
            sent = step.send(reply)
        except StopIteration as ended:
            page: DoctorPage = ended.value
            return page


@every_engine
@pytest.mark.parametrize("seed", [1, 2, *(pytest.param(n, marks=pytest.mark.slow) for n in range(3, 12))])
def test_it_never_says_that_it_knows_of_a_lane_that_it_does_not(many: Scene, seed: int) -> None:
    """A version before creates lanes between any two looks of the walk, too."""
    chance, left = random.Random(seed), [60]
    quorums = [name for name in quorums_of(many) if chance.random() < 0.5]

    def disturb() -> None:
        if left[0] and chance.random() < 0.7:
            left[0] -= 1
            lane_of_before(many, chance.choice(quorums))

    page = many.shampoo.ops.doctor_page(repair=True)
    while page.cursor is not None:
        step = many.doctor.doctor_page(page.cursor, repair=True)
        disturbs = page.cursor["stage"] == "newest"
        page = many.shampoo.execute(disturbed(step, disturb) if disturbs else step)
        lanes = sum(many.command("ZCARD", many.key("lanes", state, "all", "")) for state in LANE_STATES)
        said = many.command("ZSCORE", many.key("newest"), "")
        assert said is None or int(said) != lanes or many.queue.problems() == []
    assert left[0] < 50, "hardly any came between"
    many.repair()
    assert many.queue.problems() == []


@every_engine
def test_a_lane_that_comes_while_all_is_known_is_no_drift(many: Scene) -> None:
    many.repair()
    boss, quorum_id = many.shampoo.client("boss"), many.shampoo.registry.open_quorum("p")
    found, _ = walk(many, lambda stage: boss.lane_create(quorum_id=quorum_id), repair=False)
    assert found == []
    assert many.queue.problems() == []
