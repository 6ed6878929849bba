"""Claims by a principal with many grants, which take a different path through the indexes."""

from contextlib import closing
from random import Random

import pytest

from shampoo_queue import JobOutcome
from tests.contract.helpers import claim_ids
from tests.operations.helpers import worker_claim
from tests.operations.waiters import Waiters
from tests.support.queue import Clock, Engine, Queue

PROJECTS = [f"p{n:02}" for n in range(20)]


def test_ungranted_project_is_not_claimed(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", *PROJECTS, "q", conductor=True), queue.principal("w", *PROJECTS)
    (foreign,) = queue.create(conductor, project="q")
    clock.advance(1)
    (own,) = queue.create(conductor, project=PROJECTS[-1])
    assert claim_ids(worker) == [own]
    assert not worker.job_claim(kind="k")
    assert claim_ids(conductor) == [foreign]


def test_paused_project_is_skipped(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", *PROJECTS, conductor=True)
    paused, other = (queue.create(conductor, project=project)[0] for project in PROJECTS[:2])
    queue.shampoo.ops.pause("project", PROJECTS[0])
    assert claim_ids(conductor) == [other]
    assert not conductor.job_claim(kind="k")
    queue.shampoo.ops.resume("project", PROJECTS[0])
    assert claim_ids(conductor) == [paused]


def test_paused_kind_is_skipped(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", *PROJECTS, conductor=True)
    (paused,) = queue.create(conductor, project=PROJECTS[0], kind="paused")
    clock.advance(1)
    (free,) = queue.create(conductor, project=PROJECTS[1])
    queue.shampoo.ops.pause("kind", "paused")
    assert claim_ids(conductor) == [free]
    queue.shampoo.ops.resume("kind", "paused")
    assert claim_ids(conductor) == [paused]


def test_projects_are_served_round_robin(queue: Queue, clock: Clock) -> None:
    conductor, first = queue.principal("c", *PROJECTS, conductor=True), queue.principal("f", PROJECTS[0])
    created = [queue.create(conductor, 3, project=project) for project in PROJECTS]
    assert claim_ids(conductor, 20) == [jobs[0] for jobs in created]
    assert claim_ids(first, 1) == [created[0][1]]
    assert claim_ids(conductor, 20) == [*(jobs[1] for jobs in created[1:]), created[0][2]]


@pytest.mark.costly
def test_job_is_found_behind_hundreds_of_other_projects(queue: Queue, clock: Clock) -> None:
    others = [f"o{n}" for n in range(300)]
    conductor, worker = queue.principal("c", *PROJECTS, *others, conductor=True), queue.principal("w", *PROJECTS)
    conductor.create_many({"kind": "k", "project": project} for project in others)
    clock.advance(1)
    (own,) = queue.create(conductor, project=PROJECTS[0])
    assert claim_ids(worker) == [own]


def test_new_grant_reaches_a_job_that_earlier_claims_have_passed(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", "q", conductor=True), queue.principal("w", *PROJECTS)
    (job_id,) = queue.create(conductor, project="q")
    assert not worker.job_claim(kind="k")
    queue.shampoo.registry.grant("w", "q")
    assert worker.job_claim(kind="k").job_id == job_id


def test_revoked_grant_hides_a_job_that_earlier_claims_have_seen(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", *PROJECTS, "q", conductor=True), queue.principal("w", *PROJECTS)
    _, first, _ = (queue.create(conductor, project=project)[0] for project in ("q", *PROJECTS[:2]))
    assert worker.job_claim(kind="k").job_id == first
    queue.shampoo.registry.revoke("w", PROJECTS[1])
    assert not worker.job_claim(kind="k")


def test_idle_worker_is_woken_for_a_newly_granted_project(queue: Queue, clock: Clock) -> None:
    conductor, waiters = queue.principal("c", "q", conductor=True), Waiters(queue)
    queue.principal("w", *PROJECTS)
    assert waiters.waits("w", "idle", "k")
    queue.shampoo.registry.grant("w", "q")
    assert waiters.waits("w", "idle", "k")
    queue.create(conductor, project="q")
    assert waiters.notifications("idle") == 1


def test_parked_project_is_served_when_its_limit_has_a_slot(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", *PROJECTS, conductor=True)
    queue.shampoo.ops.limit_kind("k", 1)
    _, second = queue.create(conductor, 2, project=PROJECTS[0])
    claim = conductor.job_claim()
    assert not conductor.job_claim()  # it parks the project
    conductor.complete(claim)
    assert worker_claim(conductor, ["k", "l"]).job_ids == [second]


def run_random_claims(engine: Engine, seed: int, strangers: int) -> list[list[str]]:
    """Return the payloads of each claim's jobs, while this many other projects get and lose jobs of the same kinds."""
    rng, other_rng = Random(seed), Random(-seed)
    kinds, others = ["a", "b", "c"], [f"o{n}" for n in range(strangers)]
    busy = PROJECTS[: rng.choice((2, 20))]
    chunks = []
    with closing(Queue(engine)) as queue:
        queue.stop_clock()
        client, stranger = (
            queue.principal("c", *PROJECTS, conductor=True),
            queue.principal("o", *others, conductor=True),
        )
        for step in range(60):
            crowd = other_rng.sample(others, other_rng.choice((0, 0, min(2, strangers), strangers // 10, strangers)))
            stranger.create_many({"kind": other_rng.choice(kinds[:2]), "project": project} for project in crowd)
            worker_claim(stranger, kinds, other_rng.randint(1, 5))
            client.create_many(
                {
                    "kind": rng.choice(kinds),
                    "project": rng.choice(busy),
                    "priority": rng.choice((0, 0, 1)),
                    "payload": f"{step}.{n}",
                }
                for n in range(rng.choice((0, 0, 1, 3, 15)))
            )
            if rng.random() < 0.1:
                rng.choice((queue.shampoo.ops.pause, queue.shampoo.ops.resume))("project", busy[0])
            named = rng.choice((None, None, tuple(PROJECTS[1:])))
            reply = worker_claim(client, rng.choice((kinds, kinds, ["a"], [""])), rng.choice((1, 2, 9)), projects=named)
            client.finish_many(JobOutcome(claim, rng.choice(("completed", "released"))) for claim in reply.claims)
            chunks.append([claim.payload for claim in reply.claims])
    return chunks


@pytest.mark.costly
@pytest.mark.parametrize(
    ("seed", "strangers"),
    [(1, 30), *(pytest.param(seed, 400, marks=pytest.mark.integration) for seed in range(1, 6))],
)
def test_other_projects_change_no_claim(engine: Engine, seed: int, strangers: int) -> None:
    alone = run_random_claims(engine, seed, strangers=0)
    assert sum(map(len, alone)) > 60
    assert run_random_claims(engine, seed, strangers) == alone
