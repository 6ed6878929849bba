"""With many projects and different grants, every claim returns exactly the job that the model picks."""

from __future__ import annotations

import random
from typing import Any

import pytest

from tests.support.queue import Queue
from tests.system.model.harness import Harness

PROJECTS = ["", *(f"p{n:02}" for n in range(48)), "p:1%", "é"]
KINDS = ("build", "ship", "a:b", "%3A")


def generate_grants(rng: random.Random) -> dict[str, tuple[str, ...]]:
    """Return the grants of ten clients."""
    partial = {f"some-{n}": tuple(rng.sample(PROJECTS, n)) for n in (1, 2, 5, 10, 30)}
    special = {"star": ("*",), "star-and-some": ("*", "p01", ""), "untagged": ("",), "all": tuple(PROJECTS), "none": ()}
    return partial | special


class Workload:
    """Random operations by those clients."""

    def __init__(self, queue: Queue, seed: int) -> None:
        self.harness, self.rng = Harness(queue), random.Random(seed)
        self.grants = generate_grants(self.rng)
        self.harness.operate("add_principal", "creator", True, PROJECTS)
        for name, grants in self.grants.items():
            self.harness.operate("add_principal", name, False, grants)

    def pick_client(self) -> str:
        return self.rng.choice(list(self.grants))

    def claim(self, client_id: str, kind: str | None, lease_seconds: int) -> Any:
        return self.harness.call(client_id, "job_claim", {"kind": kind, "lease_seconds": lease_seconds})

    def pick_kind(self) -> str | None:
        return self.rng.choice((None, None, *KINDS))

    def run_round(self) -> None:
        """Create, claim, release and complete some jobs, and abandon a few leases."""
        rng = self.rng
        self.harness.advance(rng.choice((0, 0, 1, 1, 7, 400, 1000)))
        busy = rng.sample(PROJECTS, 12)
        for _ in range(rng.randrange(20)):
            self.harness.call("creator", "job_create", {"kind": rng.choice(KINDS), "project": rng.choice(busy)})
        for _ in range(rng.randrange(3)):
            self.harness.finish_and_claim(
                self.pick_client(), (), rng.randrange(6), self.pick_kind(), rng.choice((1, 2, 3600))
            )
        for _ in range(rng.randrange(10)):
            client_id = self.pick_client()
            claim = self.claim(client_id, self.pick_kind(), rng.choice((1, 1, 2, 3600)))
            if claim["claimed"] and rng.random() < 0.6:
                self.harness.advance(rng.choice((0, 0, 0, 1)))
                self.finish(client_id, claim["job_id"])

    def finish(self, client_id: str, job_id: str) -> None:
        if self.rng.random() < 0.7:
            self.harness.call(client_id, "job_release", {"job_id": job_id})
        else:
            self.harness.call(
                client_id, "job_complete", {"job_id": job_id, "outcome": self.rng.choice(("completed", "failed"))}
            )

    def drain(self) -> int:
        """Claim until no client finds a job, and return the number of claims."""
        claimed, active = 0, set(self.grants)
        while active:
            client_id = self.rng.choice(sorted(active))
            kind = self.pick_kind()
            if self.claim(client_id, kind, 3600)["claimed"]:
                claimed += 1
            elif kind is None:
                active.discard(client_id)
            self.harness.advance(self.rng.choice((0, 0, 1)))
        return claimed


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_claims_follow_round_robin_order(queue: Queue, seed: int) -> None:
    workload = Workload(queue, seed)
    for _ in range(30):
        workload.run_round()
    workload.harness.advance(1500)  # some leases expire now, others during the drain
    assert workload.drain() > 100
    workload.harness.advance(3_600_000)
    assert workload.drain() > 50
    assert not any(
        workload.claim(client_id, kind, 1)["claimed"] for client_id in workload.grants for kind in (None, *KINDS)
    )
    workload.harness.compare_state()


@pytest.mark.parametrize("kind", [None, "build"])
def test_wildcard_grant_considers_the_64_longest_waiting_projects(queue: Queue, kind: str | None) -> None:
    harness, rng = Harness(queue), random.Random(7)
    projects = [f"p{n:03}" for n in range(90)]
    for name, conductor, grants in (("creator", True, projects), ("star", False, ["*"]), ("all", False, projects)):
        harness.operate("add_principal", name, conductor, grants)
    waiting = rng.sample(projects, 90)
    for project in waiting * 2:
        harness.call("creator", "job_create", {"kind": rng.choice(("build", "build", "ship")), "project": project})
        harness.advance(rng.choice((0, 0, 1)))

    def claim_project(client_id: str) -> str:
        claim = harness.call(client_id, "job_claim", {"kind": kind, "lease_seconds": 3600})
        return harness.model.jobs[claim["job_id"]].project if claim["claimed"] else ""

    if kind is None:
        assert claim_project("star") == min(waiting[:64]) != "p000"
        assert claim_project("all") == "p000"
    while claim_project(rng.choice(("star", "star", "all"))):
        harness.advance(rng.choice((0, 1)))
    assert not claim_project("star")
    assert not claim_project("all")
    harness.compare_state()
