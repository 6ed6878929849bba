"""Slots of many profiles move between the nodes of a cluster, all of them at work: every job ends exactly once."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.contract.errors import Unavailable
from tests.project.deploy.test_moving import move_atomically
from tests.support.cluster import move_slot
from tests.support.load import Load, add_principals, open_queue
from tests.support.programs import require
from tests.support.queue import Queue
from tests.support.servers import Cluster, valkey
from tests.support.writes import TOOL_WRITES, Scenario, Session, Write, noop

Move = Callable[[Cluster, Queue], None]


@pytest.fixture(scope="module")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], Cluster]]:
    """One cluster of each kind, started when a test first asks for it."""
    started: dict[str, Cluster] = {}

    def start(kind: str) -> Cluster:
        program = valkey() if kind == "valkey" else require("redis-server")
        if kind not in started:
            started[kind] = Cluster(program, tmp_path_factory.mktemp(kind))
            started[kind].start()
        return started[kind]

    yield start
    for cluster in started.values():
        cluster.stop()


def whole(cluster: Cluster, queue: Queue) -> None:
    move_atomically(cluster, queue.slot)


def paused(cluster: Cluster, queue: Queue) -> None:
    queue.shampoo.ops.pause_profile("its slot moves")
    move_slot(cluster, queue.slot)
    queue.shampoo.ops.resume_profile()


def unprepared(cluster: Cluster, queue: Queue) -> None:
    move_slot(cluster, queue.slot, batch_size=20)


def moved(cluster: Cluster, move: Move, profiles: int, rounds: int, threads: int) -> None:
    """Move the slot of each profile so many times, with so many threads at work in each; then judge all of them."""
    with ExitStack() as stack:
        queues = [open_queue(cluster.url) for _ in range(profiles)]
        for queue in queues:
            stack.callback(queue.close)
            add_principals(queue)
        loads = [Load(cluster.url, queue.profile, threads) for queue in queues]
        with ExitStack() as working:
            for load in loads:
                working.enter_context(load)
            for _ in range(rounds):
                for queue in queues:
                    move(cluster, queue)
                for load in loads:
                    load.wait_for_progress()
        for queue, load in zip(queues, loads, strict=True):
            load.drain_and_check(queue)


WAYS = {
    "whole": ("valkey", whole),
    "redis-paused": ("redis", paused),
    "valkey-paused": ("valkey", paused),
    "redis-unprepared": ("redis", unprepared),
    "valkey-unprepared": ("valkey", unprepared),
}


def ways(*names: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("kind, move", [WAYS[name] for name in names], ids=names)


@ways("whole", "redis-paused")
def test_slots_of_six_profiles_at_work_move_and_every_job_ends_once(
    clusters: Callable[[str], Cluster], kind: str, move: Move
) -> None:
    moved(clusters(kind), move, profiles=6, rounds=1, threads=1)


@pytest.mark.parametrize("kind", ["valkey", "redis"])
def test_no_call_meets_half_a_profile_while_its_slot_moves_key_by_key(
    clusters: Callable[[str], Cluster], kind: str
) -> None:
    """Nobody paused it: whichever keys have gone, the server refuses, and nothing is told that is not so."""
    cluster = clusters(kind)
    queue = open_queue(cluster.url)
    scenario, refusals = Scenario(queue), Counter[str]()
    scenario.claim_job()
    scenario.start_lane()
    before = queue.contents()
    mode = Session(Shampoo.connect(cluster.url, retry_seconds=0, profile=queue.profile))

    def every_tool() -> None:
        for case in [
            *TOOL_WRITES,
            Write("lane_list", noop, lambda session, _: session.conductor.lane_list(), noop, []),
        ]:
            with pytest.raises(Unavailable, match="is moving to another node") as refused:
                case.run(mode, scenario)
            assert (refused.value.retryable, refused.value.outcome_unknown) == (True, False)
            refusals[case.name] += 1

    move_slot(cluster, queue.slot, batch_size=1, between_batches=every_tool)
    assert set(refusals.values()) == {len(before) + 1}
    assert queue.contents() == before
    assert scenario.worker.job_complete(job_id=scenario.job, outcome="completed").state == "completed"
    mode.shampoo.close()
    queue.close()


@pytest.mark.slow
@pytest.mark.timeout(600)
@ways(*WAYS)
def test_slots_of_twelve_profiles_at_work_move_and_every_job_ends_once(
    clusters: Callable[[str], Cluster], kind: str, move: Move
) -> None:
    moved(clusters(kind), move, profiles=12, rounds=2, threads=1)
