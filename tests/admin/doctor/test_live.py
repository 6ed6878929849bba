"""The doctor on a queue at work: it never names a drift that is not there, and its counters come out right."""

from __future__ import annotations

import random
import threading
import time
from contextlib import suppress

import pytest

from shampoo_queue import Client
from shampoo_queue.contract.errors import QuotaExceeded, ToolError
from tests.admin.doctor.scene import Scene
from tests.conftest import REAL

every_engine = pytest.mark.parametrize("engine", REAL, indirect=True)


class Load:
    """Callers who create, claim, release, complete, renew, requeue and cancel until told to stop."""

    def __init__(self, stage: Scene, callers: int = 3) -> None:
        self.stage, self.stop = stage, threading.Event()
        self.moves, self.failed = 0, list[BaseException]()
        self._threads = [threading.Thread(target=self._run, args=(seed,)) for seed in range(callers)]

    def __enter__(self) -> Load:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *ended: object) -> None:
        self.stop.set()
        for thread in self._threads:
            thread.join()

    def _run(self, seed: int) -> None:
        chance = random.Random(seed)
        boss, star = self.stage.shampoo.client("boss"), self.stage.shampoo.client("star")
        try:
            while not self.stop.is_set():
                self._move(chance, boss, star)
                self.moves += 1
        except BaseException as error:
            self.failed.append(error)

    def _move(self, chance: random.Random, boss: Client, star: Client) -> None:
        kind, project = chance.choice(("build", "test", "odd:kind", "new")), chance.choice(("p", "q:r", ""))
        if chance.random() < 0.5:
            with suppress(QuotaExceeded):  # which the rich profile has
                boss.job_create(kind=kind, project=project, payload="x" * chance.randrange(60))
            return
        claim = star.job_claim(lease_seconds=chance.choice((1, 60)))
        if not claim.claimed or claim.job_id is None:
            return
        try:
            way = chance.random()
            if way < 0.6:
                star.job_complete(job_id=claim.job_id, outcome=chance.choice(("completed", "failed")))
                if chance.random() < 0.3:
                    self.stage.shampoo.ops.requeue(claim.job_id)
            elif way < 0.8:
                star.job_release(job_id=claim.job_id)
            elif way < 0.9:
                self.stage.shampoo.ops.cancel(claim.job_id, "no more")
        except ToolError as error:
            if error.code not in ("lease_expired", "job_not_claimed", "job_already_terminal"):
                raise
        except Exception as error:
            if getattr(error, "code", "") != "job_not_requeueable":
                raise


def watch(stage: Scene, seconds: float) -> None:
    with Load(stage) as load:
        until, walks = time.monotonic() + seconds, 0
        while time.monotonic() < until:
            assert stage.walk() == []
            walks += 1
    assert load.failed == []
    assert walks and load.moves > 20
    assert stage.walk() == []


@every_engine
def test_a_queue_at_work_shows_no_drift(stage: Scene) -> None:
    watch(stage, 1.0)


@pytest.mark.slow
@every_engine
def test_a_queue_long_at_work_shows_no_drift(stage: Scene) -> None:
    watch(stage, 40)


@every_engine
def test_counters_are_mended_exactly_while_the_queue_goes_on(stage: Scene) -> None:
    with Load(stage) as load:
        # Above nothing: a counter that has fallen below stays at 0 meanwhile, and the next walk finds the rest.
        stage.command("HSET", stage.key("profile"), "ended", 1000)
        stage.command("HSET", stage.key("backlog"), "jobs:p", 500, "bytes:p", 9)
        left = stage.repair(walks=20)
    assert load.failed == []
    assert left == []
    assert stage.walk() == []
