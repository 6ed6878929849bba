"""A listing by kind or project reads only the jobs that match, and is complete whatever the state of its index."""

import random
from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.admin import doctor
from shampoo_queue.operations.calls.caller import Caller
from tests.operations.helpers import PROJECT_A, WILDCARD, all_jobs, count_commands
from tests.support.queue import Queue
from tests.support.retention import profile_fields, prune_jobs, set_retention
from tests.support.sample_jobs import add_principals, stored_jobs


def create(client: Client, count: int, project: str, kind: str) -> list[str]:
    return [job.job_id for job in client.create_many([{"kind": kind, "project": project}] * count)]


def list_ids(queue: Queue, caller: Caller = WILDCARD, **filters: Any) -> list[str]:
    return [job.job_id for job in all_jobs(queue, caller, **filters)]


def measure(queue: Queue, caller: Caller, **filters: Any) -> tuple[list[str], int]:
    """Return the IDs that a listing finds, and how many commands it takes."""
    before = count_commands(queue)
    return list_ids(queue, caller, **filters), count_commands(queue) - before


def index_key(queue: Queue) -> str:
    return queue.key("listing")


@pytest.mark.costly
@pytest.mark.parametrize(
    ("caller", "filters"),
    [
        (WILDCARD, {"kind": "rare"}),
        (WILDCARD, {"project": "a"}),
        (WILDCARD, {"project": "a", "kind": "rare"}),
        (WILDCARD, {"kind": "rare", "status": "queued"}),
        (PROJECT_A, {"kind": "rare"}),
        (PROJECT_A, {}),
    ],
)
def test_other_jobs_add_nothing_to_the_cost(queue: Queue, caller: Caller, filters: dict[str, str]) -> None:
    boss = add_principals(queue)["boss"]
    wanted = []
    for _ in range(5):
        wanted += create(boss, 1, "a", "rare")
        create(boss, 100, "b", "k")
    found, cost = measure(queue, caller, **filters)
    assert found == wanted[::-1]
    assert cost < 30
    create(boss, 300, "b", "k")
    assert measure(queue, caller, **filters) == (found, cost)


@pytest.mark.costly
def test_hidden_jobs_of_the_same_kind_change_neither_cost_nor_cursor(queue: Queue) -> None:
    boss = add_principals(queue)["boss"]
    own = create(boss, 100, "a", "k")
    cost = measure(queue, PROJECT_A, kind="k")[1]
    create(boss, 500, "b", "k")
    assert measure(queue, PROJECT_A, kind="k") == (own[::-1], cost)
    assert measure(queue, PROJECT_A, project="b") == measure(queue, PROJECT_A, project="none")
    assert list_ids(queue, PROJECT_A, project="*") == list_ids(queue, WILDCARD, project="*") == []


def test_listings_match_the_stored_jobs_while_jobs_come_and_go(queue: Queue) -> None:
    rng = random.Random(0)
    projects, kinds = ["", "a", "a:b", "a b"], ["b:k", "k", "k%3A", "k 1"]
    boss = queue.principal("boss", *projects, conductor=True)
    queue.principal("star", "*")
    queue.principal("a", "a", "a b")
    set_retention(queue, keep_jobs=20, keep_failed=20)
    created = []
    for _ in range(12):
        jobs = [{"project": rng.choice(projects), "kind": rng.choice(kinds)} for _ in range(rng.choice([1, 30, 150]))]
        created += [job.job_id for job in boss.create_many(jobs)]
        claims = boss.claim_many(40, kind=rng.choice(kinds))
        boss.finish_many(JobOutcome(claim, rng.choice(["completed", "failed"])) for claim in claims)
    stored = stored_jobs(queue)
    assert len(stored) < len(created)
    fields = profile_fields(queue)
    assert int(fields["listed"]) == queue.command("ZCOUNT", queue.key("jobs"), 0, fields["listed_to"]) > 100
    cases: list[dict[str, Any]] = [{}, {"project": "a", "kind": "b:k"}, {"project": "a:b", "kind": "k"}]
    for filters in [*cases, *({"project": name} for name in projects), *({"kind": name} for name in kinds)]:
        expected = [
            job_id for job_id in created[::-1] if job_id in stored and filters.items() <= stored[job_id].items()
        ]
        assert list_ids(queue, limit=37, **filters) == expected
        visible = [job_id for job_id in expected if stored[job_id]["project"] in ("a", "a b")]
        assert list_ids(queue, PROJECT_A, **filters) == visible


@pytest.mark.costly
def test_a_project_with_more_kinds_than_a_listing_merges_is_complete(queue: Queue) -> None:
    jobs = add_principals(queue)["boss"].create_many({"project": "a", "kind": f"k{n}"} for n in range(300))
    assert list_ids(queue, project="a") == [job.job_id for job in reversed(jobs)]


@pytest.mark.costly
def test_the_index_is_small_and_goes_with_the_last_job(queue: Queue) -> None:
    boss = add_principals(queue)["boss"]
    for _ in range(60):
        create(boss, 5, "a", "k")
    assert 0 < queue.command("ZCARD", index_key(queue)) <= 8
    boss.finish_many(JobOutcome(claim, "completed") for claim in boss.claim_many(300))
    set_retention(queue, keep_jobs=0)
    prune_jobs(queue)
    assert not queue.command("EXISTS", index_key(queue))


@pytest.mark.costly
def test_jobs_that_finished_out_of_order_leave_the_index(queue: Queue) -> None:
    boss = add_principals(queue)["boss"]
    create(boss, 190, "a", "k")
    claims = boss.claim_many(190)
    # Deletion leaves the first segment, returns to a job between two deleted ones, and later runs across its end.
    order = [10, 30, 188, 20, 189, *range(40, 188)]
    for n in order:
        boss.complete(claims[n])
    set_retention(queue, keep_jobs=0)
    prune_jobs(queue)
    indexed = {event for segment in queue.command("ZRANGE", index_key(queue), 0, -1) for event in segment.split()[1:]}
    assert len(indexed) == 190 - len(order)


@pytest.mark.costly
@pytest.mark.parametrize("damage", ["missing", "wrong type", "job removed", "job inserted"])
def test_an_index_that_is_out_of_step_is_ignored_and_built_anew(unaudited: Queue, damage: str) -> None:
    queue, boss = unaudited, add_principals(unaudited)["boss"]
    wanted = create(boss, 3, "a", "rare")
    event = int(float(queue.command("ZSCORE", queue.key("jobs"), wanted[0])))
    if damage == "job inserted":
        queue.command("ZREM", queue.key("jobs"), wanted[0])
    create(boss, 500, "b", "k")
    if damage == "missing":
        queue.command("DEL", index_key(queue))
    elif damage == "wrong type":
        queue.command("SET", index_key(queue), "x")
    elif damage == "job removed":
        queue.command("ZREM", queue.key("jobs"), wanted.pop(0))
    else:
        queue.command("ZADD", queue.key("jobs"), event, wanted[0])
    assert list_ids(queue, kind="rare") == wanted[::-1]

    wanted += create(boss, 1, "a", "rare")
    create(boss, 100, "b", "k")  # its step lists only some of the older jobs
    assert list_ids(queue, kind="rare") == wanted[::-1]
    prune_jobs(queue)
    found, cost = measure(queue, WILDCARD, kind="rare")
    assert found == wanted[::-1]
    assert cost < 30
    assert not [problem for problem in queue.problems() if "listing" in problem]


@pytest.mark.costly
def test_doctor_finds_a_job_that_the_index_lacks(queue: Queue) -> None:
    boss = add_principals(queue)["boss"]
    wanted = create(boss, 1, "a", "rare")
    create(boss, 100, "b", "k")
    queue.command("ZREMRANGEBYLEX", index_key(queue), "(*:rare:", "(*:rare;")
    assert [(finding.code, finding.key) for finding in doctor(queue.shampoo)] == [("index_missing", "listing")]
    doctor(queue.shampoo, repair=True)
    assert list_ids(queue, kind="rare") == wanted
    prune_jobs(queue)
    assert doctor(queue.shampoo) == []
