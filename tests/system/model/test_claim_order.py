"""Under a dense mix of job options, limits and clock steps, every claim returns a job that the model allows."""

from collections import Counter
from copy import deepcopy

import pytest

from tests.support.queue import Queue
from tests.system.model.harness import Harness
from tests.system.model.workload import PROJECTS, Workload

RARE_EVENTS = {"job.reclaimed", "job.deferred", "job.requeued"}
MAX_ROUNDS, STEPS_PER_ROUND = 5, 600


@pytest.mark.parametrize(
    "project_count", [1, *(pytest.param(count, marks=pytest.mark.integration) for count in (3, 20))]
)
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 5))])
def test_random_workload_matches_the_model(queue: Queue, project_count: int, seed: int) -> None:
    workload = Workload(queue, project_count, seed)
    # Some seeds need a second round to reach a rare event.
    for _ in range(MAX_ROUNDS):
        for _ in range(STEPS_PER_ROUND):
            workload.step()
        workload.harness.compare_state()
        events = Counter(event["event"] for event in workload.model.events)
        missing = RARE_EVENTS - events.keys()
        if not missing:
            break
    assert not missing
    assert events["job.claimed"] > 50
    assert workload.model.coverage["call deletes jobs"] >= 3


@pytest.mark.parametrize("kind", [None, "build"])
@pytest.mark.integration
def test_one_rotation_serves_every_project(queue: Queue, kind: str | None) -> None:
    harness = Workload(queue, len(PROJECTS)).harness
    for project in PROJECTS:
        harness.create_many("conductor", [{"kind": "build", "project": project}] * 2)
    claims = [harness.call("star", "job_claim", {"kind": kind}) for _ in PROJECTS]
    assert [harness.model.jobs[claim["job_id"]].project for claim in claims] == PROJECTS


@pytest.mark.costly
def test_group_with_many_kinds_stays_in_order(queue: Queue) -> None:
    harness = Workload(queue, 2).harness
    jobs = [{"kind": f"k{n:02}", "project": "", "group": "g"} for n in reversed(range(40))]
    for job in harness.create_many("conductor", jobs):
        (claim,) = harness.finish_and_claim("star", (), 2, None, 60)
        assert claim["job_id"] == job["job_id"]
        harness.call("star", "job_complete", {"job_id": job["job_id"], "outcome": "completed"})


def test_claim_that_is_full_keeps_no_group_slot_for_its_kind(queue: Queue) -> None:
    harness = Workload(queue, 2).harness
    harness.create_many("conductor", [{"kind": kind, "project": "", "group": "g", "group_limit": 2} for kind in "aab"])
    for kind in "ab":
        assert harness.call("star", "job_claim", {"kind": kind})["claimed"]


def reserve_slot(queue: Queue, resource: str, claim_age_ms: int = 0) -> tuple[Harness, str]:
    """Free a slot that another queue's claim was refused. Return that queue's kind; "untagged" is behind it."""
    harness = Workload(queue, 2).harness
    if resource == "limit":
        harness.operate("limit_kind", "a", 1)
        own, rival = {"kind": "a", "project": ""}, {"kind": "a", "project": PROJECTS[0]}
    else:
        own, rival = ({"kind": kind, "project": "", "group": "g"} for kind in "ab")
    harness.create_many("conductor", [own, rival, own])
    claim = harness.call("untagged", "job_claim", {"kind": "a"})
    assert not harness.call("star", "job_claim", {"kind": rival["kind"]})["claimed"]
    harness.advance(claim_age_ms)
    harness.call("untagged", "job_complete", {"job_id": claim["job_id"], "outcome": "completed"})
    return harness, rival["kind"]


def assert_slot_is_free(harness: Harness) -> None:
    """The model must not accept an empty claim either."""
    assert deepcopy(harness.model).call("untagged", "job_claim", {"kind": "a"}).result["claimed"]
    assert harness.call("untagged", "job_claim", {"kind": "a"})["claimed"]


@pytest.mark.parametrize("resource", ["limit", "group"])
def test_plain_claim_gets_its_reserved_slot(queue: Queue, resource: str) -> None:
    harness, rival_kind = reserve_slot(queue, resource)
    assert not harness.call("untagged", "job_claim", {"kind": "a"})["claimed"]
    assert harness.call("star", "job_claim", {"kind": rival_kind})["claimed"]


@pytest.mark.parametrize("resource", ["limit", "group"])
def test_reservation_lasts_five_seconds(queue: Queue, resource: str) -> None:
    harness, _ = reserve_slot(queue, resource)
    for ms in (0, 4999):
        harness.advance(ms)
        assert not harness.call("untagged", "job_claim", {"kind": "a"})["claimed"]
    harness.advance(1)
    assert_slot_is_free(harness)


@pytest.mark.parametrize("resource", ["limit", "group"])
def test_no_slot_is_reserved_without_a_recent_claim(queue: Queue, resource: str) -> None:
    harness, _ = reserve_slot(queue, resource, claim_age_ms=30_000)
    assert_slot_is_free(harness)


def test_claim_of_any_kind_can_spend_a_limited_kinds_turn(queue: Queue) -> None:
    harness = Workload(queue, 2).harness
    harness.operate("limit_kind", "a", 1)
    for project in PROJECTS[:2]:
        harness.create_many("conductor", [{"kind": "a", "project": project}])
    harness.create_many("conductor", [{"kind": "b", "project": PROJECTS[0], "priority": 1}] * 3)
    claims = [harness.call("star", "job_claim", {}) for _ in range(3)]
    jobs = [harness.model.jobs[claim["job_id"]] for claim in claims]
    assert [(job.project, job.kind) for job in jobs] == [(PROJECTS[0], "b"), (PROJECTS[0], "b"), (PROJECTS[1], "a")]


def test_batch_of_any_kind_shares_a_limit_between_projects(queue: Queue) -> None:
    harness = Workload(queue, 2).harness
    harness.operate("limit_kind", "a", 2)
    for project in PROJECTS[:2]:
        harness.create_many("conductor", [{"kind": "a", "project": project}] * 2)
    claims = harness.finish_and_claim("star", (), 2, None, 60)
    assert [harness.model.jobs[claim["job_id"]].project for claim in claims] == PROJECTS[:2]
