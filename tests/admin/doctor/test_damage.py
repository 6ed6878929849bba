"""Single keys damaged at random: found by doctor or verify, mended or named beyond repair, and the queue goes on."""

from __future__ import annotations

from collections import Counter

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.admin.doctor.names import PASSING
from shampoo_queue.client.maintenance import Maintenance
from shampoo_queue.contract.errors import EngineError, Internal
from tests.admin.doctor.damage import UNTOLD, Damage, Damager
from tests.admin.doctor.scene import Scene
from tests.conftest import REAL
from tests.support.queue import Engine

every_engine = pytest.mark.parametrize("engine", REAL, indirect=True)
SAMPLE, ALL = 10, 300  # on each engine


def harmless(damage: Damage, trimmed: bool) -> bool:
    """Tell whether nothing that damage of this kind changes can be observed in any state.

    Keys that expire by themselves hold answers to repeat and who is idle: `PASSING` says what losing one costs. What a
    caller gave and that stands in one field only has no second witness, and an edit of it leaves no trace: `UNTOLD`.
    Which project was served when orders the next claims and no more; where those claims are trimmed nothing tells it.
    """
    if damage.family == "turns" and trimmed:
        return True
    if damage.family in PASSING:
        return damage.what in (
            "delete",
            "append",
            "expire",
            "edit_field",
            "garble_field",
            "delete_field",
            "stray_field",
        )
    field, _, value = damage.detail.partition(" ")
    if damage.what == "delete_field" and value == "''":
        return True  # a field that is empty and one that is not there read alike
    return field in UNTOLD.get(damage.family, ())


def refused(stage: Scene) -> bool:
    """Tell whether every command refuses the profile as it opens it, because its schema seems to be a newer one."""
    try:
        Shampoo.connect(stage.queue.engine.url, profile=stage.queue.profile).close()
    except EngineError as error:
        return "schema" in str(error)
    return False


def hold(stage: Scene, seed: int, trimmed: bool) -> tuple[Damage, str]:
    """Damage one key, and follow it to the end; give what became of it."""
    damage = Damager(stage, seed).damage()
    found = stage.walk()
    try:
        differs = bool(stage.differences())
    except Internal:  # a key of another type under its feet, which the doctor names
        differs = False
    away = not found and not differs and refused(stage)
    assert found or differs or away or harmless(damage, trimmed), damage
    left = stage.repair()
    assert all(drift.beyond for drift in left), (damage, left)
    assert stage.end_all() == [], (damage, left)
    again = [drift for drift in stage.walk() if not drift.beyond]
    assert again == [], (damage, again)
    if left:
        return damage, "named beyond repair"
    if away:
        return damage, "refused at the start"
    return damage, "mended" if found else "only verify finds it" if differs else "harmless"


def trim(stage: Scene) -> None:
    """Let most of the history, and all jobs that ended but one, be kept no longer."""
    stage.shampoo.ops.change_setting("keep_history", 12)
    stage.shampoo.ops.change_setting("keep_jobs", 1)
    stage.shampoo.execute(Maintenance(stage.queue.profile).once())
    assert stage.command("XLEN", stage.key("history")) == 12
    assert stage.walk() == []


def hold_all(stage: Scene, seeds: range) -> Counter[tuple[str, str]]:
    """Damage the same profile over and over, a seed at a time; count outcomes by family."""
    saved, table = stage.save(), Counter[tuple[str, str]]()
    trimmed = bool(stage.command("HEXISTS", stage.key("profile"), "checkpoint"))
    for seed in seeds:
        stage.load(saved)
        damage, outcome = hold(stage, seed, trimmed)
        table[damage.family, outcome] += 1
    return table


def show(table: Counter[tuple[str, str]], capsys: pytest.CaptureFixture[str]) -> None:
    with capsys.disabled():
        print(f"\n{'family':<14}{'outcome':<24}{'how many':>8}")
        for (family, outcome), count in sorted(table.items()):
            print(f"{family:<14}{outcome:<24}{count:>8}")


@every_engine
def test_a_damaged_key_is_found_mended_or_named_and_the_queue_drains(stage: Scene, engine: Engine) -> None:
    first = 1000 * (1 + REAL.index(engine.name))
    assert sum(hold_all(stage, range(first, first + SAMPLE)).values()) == SAMPLE


@pytest.mark.parametrize("engine", REAL[:1], indirect=True)
def test_a_damaged_key_is_found_where_the_history_was_trimmed(stage: Scene) -> None:
    trim(stage)
    assert sum(hold_all(stage, range(3000, 3000 + SAMPLE // 2)).values()) == SAMPLE // 2


@pytest.mark.slow
@pytest.mark.timeout(900)
@every_engine
def test_three_hundred_damaged_keys(stage: Scene, capsys: pytest.CaptureFixture[str]) -> None:
    families = Damager(stage, 0).families(stage.queue.snapshot()).keys()
    found = hold_all(stage, range(ALL))
    show(found, capsys)
    assert {family for family, _ in found} >= families, "every family of keys was damaged"


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("engine", REAL[:1], indirect=True)
def test_a_hundred_damaged_keys_where_the_history_was_trimmed(stage: Scene, capsys: pytest.CaptureFixture[str]) -> None:
    trim(stage)
    show(hold_all(stage, range(4000, 4100)), capsys)
