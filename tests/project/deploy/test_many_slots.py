"""Slots of many profiles move between the nodes of a cluster, all of them at work: every job ends exactly once."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from shampoo_queue import admin
from shampoo_queue.contract.errors import Unavailable
from tests.project.deploy.load import Load, every_event, opened, peopled
from tests.project.deploy.test_moving import move_atomically
from tests.support.programs import require
from tests.support.queue import Queue
from tests.support.servers import Cluster, valkey
from tests.system.faults.cases import TOOLS, Stage
from tests.system.faults.flavours import Blocking
from tests.system.faults.test_round_trips import LISTING
from tests.system.faults.test_script_cache import move_slot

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
    move_slot(cluster, queue.slot, at_once=20)


def moved(cluster: Cluster, move: Move, profiles: int, rounds: int, threads: int) -> None:
    """Move the slot of each profile so many times, with so many threads at work in each; then judge all of them."""
    with ExitStack() as stack:
        queues = [opened(cluster.url) for _ in range(profiles)]
        for queue in queues:
            stack.callback(queue.close)
            peopled(queue)
        loads = [Load(cluster.url, queue.profile, threads) for queue in queues]
        with ExitStack() as working:
            for load in loads:
                working.enter_context(load)
            for _ in range(rounds):
                for queue in queues:
                    move(cluster, queue)
                for load in loads:
                    load.go_on()
        for queue, load in zip(queues, loads, strict=True):
            judge(queue, load)


def judge(queue: Queue, load: Load) -> None:
    """Complete what is left, then demand one creation and one completion of every job, and a sound profile."""
    worker = queue.shampoo.client("w")
    while left := worker.claim_many(100, kind="load", lease_seconds=60):
        for claim in left:
            worker.complete(claim)
    load.check(queue)
    count = Counter((event["event"], event["entity_id"]) for event in every_event(queue))
    known = {job_id for name, job_id in count if name == "job.created"}
    assert known == set(load.created) and len(load.created) == len(known) > 0
    assert [job_id for job_id in known if count["job.completed", job_id] != 1] == []
    assert admin.doctor(queue.shampoo) == []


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
    queue = opened(cluster.url)
    stage, refusals = Stage(queue), Counter[str]()
    stage.claimed()
    stage.in_progress()
    before = queue.contents()
    mode = Blocking(queue, cluster.url, retry_seconds=0)

    def every_tool() -> None:
        for case in [*TOOLS, LISTING]:
            with pytest.raises(Unavailable, match="is moving to another node") as refused:
                case.act(mode, stage)
            assert (refused.value.retryable, refused.value.outcome_unknown) == (True, False)
            refusals[case.name] += 1

    move_slot(cluster, queue.slot, at_once=1, meanwhile=every_tool)
    assert set(refusals.values()) == {len(before) + 1}
    assert queue.contents() == before
    assert stage.worker.job_complete(job_id=stage.job, outcome="completed").state == "completed"
    mode.close()
    queue.close()


@pytest.mark.slow
@pytest.mark.timeout(600)
@ways(*WAYS)
def test_slots_of_twelve_profiles_at_work_move_and_every_job_ends_once(
    clusters: Callable[[str], Cluster], kind: str, move: Move
) -> None:
    moved(clusters(kind), move, profiles=12, rounds=2, threads=1)
