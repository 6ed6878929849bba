"""Every short sequence of operations on two jobs, and every sequence on one lane, matches the model.

The state counts keep a search from shrinking unnoticed. They are minimums, because random job IDs break ties.
"""

from collections.abc import Hashable, Iterator
from functools import partial
from itertools import product

import pytest

from tests.support.queue import Queue
from tests.system.model.explorer import Explorer, Step
from tests.system.model.harness import Harness
from tests.system.model.lanes import REVIEWS, STATES
from tests.system.model.model import IDEMPOTENCY_WINDOW_MS, Model
from tests.system.model.registry import Fields

pytestmark = pytest.mark.costly

LEASE_MS = 10_000
LEASE: Fields = {"lease_seconds": LEASE_MS // 1000}
CLIENTS = ("conductor", "worker")
JOBS: list[Fields] = [{"kind": "k", "project": "p"}, {"kind": "l", "project": "q"}]
MISSING = "missing"

integration = partial(pytest.param, marks=pytest.mark.integration)
slow = partial(pytest.param, marks=pytest.mark.slow)


@pytest.fixture
def harness(queue: Queue) -> Harness:
    harness = Harness(queue)
    for client_id in CLIENTS:
        harness.operate("add_principal", client_id, client_id == "conductor", ("p", "q"))
    return harness


def find_job(harness: Harness, spec: Fields) -> tuple[str, int]:
    """Return the ID and fence of one of `JOBS`, with placeholders before it is created or claimed."""
    for job in harness.model.jobs.values():
        if job.project == spec["project"]:
            return job.job_id, job.fence or 7
    return MISSING, 7


def tool_steps(harness: Harness) -> Iterator[Step]:
    for client_id, kind in product(CLIENTS, (None, "k", "l")):
        yield partial(harness.call, client_id, "job_claim", LEASE | {"kind": kind})
    for spec in JOBS:
        job_id, current = find_job(harness, spec)
        if job_id == MISSING:
            yield from (partial(harness.call, client_id, "job_create", spec) for client_id in CLIENTS)
        for client_id, fence in product(CLIENTS, (None, current, current - 1)):
            call = partial(harness.call, client_id, fence=fence)
            yield partial(call, "job_release", {"job_id": job_id})
            for outcome in ("completed", "failed"):
                yield partial(call, "job_complete", {"job_id": job_id, "outcome": outcome})
    yield from operator_and_clock_steps(harness)
    yield from registry_steps(harness)


def delay_and_renewal_steps(harness: Harness) -> Iterator[Step]:
    delay: Fields = {"delay": LEASE_MS // 2}
    for client_id, kind in product(CLIENTS, (None, "k")):
        yield partial(harness.call, client_id, "job_claim", LEASE | {"kind": kind})
    for spec in JOBS:
        job_id, current = find_job(harness, spec)
        if job_id == MISSING:
            yield partial(harness.call, "conductor", "job_create", spec)
            yield partial(harness.call_method, "conductor", "job_create", spec | delay)
        for client_id, fence in (("worker", current), ("worker", current - 1), ("conductor", current)):
            yield partial(harness.call_method, client_id, "job_renew", LEASE | {"job_id": job_id}, fence)
        yield partial(harness.call_method, "worker", "job_release", delay | {"job_id": job_id}, current)
        yield partial(harness.call, "worker", "job_complete", {"job_id": job_id, "outcome": "failed"})
    yield from (partial(harness.operate, "limit_kind", "k", limit) for limit in (1, None))
    yield from operator_and_clock_steps(harness)


def group_steps(harness: Harness) -> Iterator[Step]:
    yield partial(harness.finish_and_claim, "worker", (), 2, None, **LEASE)
    for job_id, job in harness.model.jobs.items():
        yield partial(harness.call, "worker", "job_claim", LEASE | {"kind": job.kind})
        yield partial(harness.call, "worker", "job_release", {"job_id": job_id})
        yield partial(harness.operate, "cancel", job_id, "obsolete")
        yield partial(harness.operate, "retry", job_id)
        for options in ({"delay": LEASE_MS}, {"group": "other"}):
            yield partial(harness.call_method, "worker", "job_defer", {"job_id": job_id, **options}, job.fence or 7)
    yield from (partial(harness.advance, ms) for ms in (LEASE_MS, -LEASE_MS))


def retention_steps(harness: Harness) -> Iterator[Step]:
    yield harness.prune
    yield partial(harness.call, "worker", "job_claim", LEASE)
    for job_id in [*harness.model.deleted, *harness.model.jobs]:
        yield partial(harness.call, "worker", "job_complete", {"job_id": job_id, "outcome": "completed"})
        yield partial(harness.operate, "cancel", job_id, "obsolete")
        yield partial(harness.operate, "retry", job_id)


def request_id_steps(harness: Harness) -> Iterator[Step]:
    job_id, fence = find_job(harness, JOBS[0])
    for client_id, request_id in (("conductor", "r1"), ("worker", "r1"), ("worker", "r2")):
        yield partial(harness.call, client_id, "job_claim", LEASE, request_id=request_id)
        yield partial(harness.call, client_id, "job_release", {"job_id": job_id}, request_id=request_id)
    yield partial(harness.call, "conductor", "job_create", JOBS[1], request_id="r1")
    reuse = partial(harness.call, "worker", request_id="r1")
    yield partial(reuse, "job_claim", LEASE, holder="other")
    yield partial(reuse, "job_claim", LEASE | {"kind": "k"})
    yield partial(reuse, "job_release", {"job_id": job_id}, fence=fence)
    yield partial(reuse, "job_complete", {"job_id": job_id, "outcome": "completed"})
    yield partial(harness.call, "worker", "job_complete", {"job_id": job_id, "outcome": "failed"})
    yield from (partial(harness.advance, ms) for ms in (LEASE_MS, IDEMPOTENCY_WINDOW_MS - LEASE_MS))
    yield from registry_steps(harness)


def operator_and_clock_steps(harness: Harness) -> Iterator[Step]:
    for spec in JOBS:
        job_id, _ = find_job(harness, spec)
        yield partial(harness.operate, "retry", job_id)
        yield partial(harness.operate, "cancel", job_id, "obsolete")
    yield harness.expire
    yield from (partial(harness.advance, ms) for ms in (LEASE_MS // 2, LEASE_MS))


def registry_steps(harness: Harness) -> Iterator[Step]:
    for action, value in (("revoke", "p"), ("grant", "p"), ("set_live", False), ("set_live", True)):
        yield partial(harness.operate, action, "worker", value)


def fingerprint_jobs(model: Model) -> Hashable:
    """Return everything that affects later job operations, without IDs, fences or absolute times."""
    jobs = model.jobs.values()
    ready = sorted((job for job in jobs if job.is_ready()), key=lambda job: job.rank)
    return (
        frozenset((job.kind, job.state, job.owner, job.attempts, bool(job.fence), job.group) for job in jobs),
        frozenset((job.kind, job.timer - model.now) for job in jobs if job.timer),
        tuple(job.kind for job in ready),
        tuple((principal.live, frozenset(principal.grants)) for principal in model.principals.values()),
        tuple(model.limits.items()),
        frozenset(fingerprint_idempotency_records(model)),
        frozenset(model.create_records),
    )


def fingerprint_idempotency_records(model: Model) -> Iterator[Hashable]:
    for key, (expires_at, (holder, tool, fence, fields), response) in model.idempotency_records.items():
        if expires_at > model.now:
            job = model.jobs[response.result["job_id"]]
            call = (holder, tool, fence and fence == job.fence, fields.get("kind"), job.project)
            yield key, expires_at - model.now, call, response.fence == job.fence


@pytest.mark.parametrize("depth, states", [(2, 15), integration(3, 60), slow(5, 350)])
def test_new_jobs(harness: Harness, depth: int, states: int) -> None:
    assert Explorer(harness, tool_steps, fingerprint_jobs).explore(depth) >= states


@pytest.mark.parametrize("depth, states", [(1, 8), integration(2, 50), slow(3, 190)])
def test_jobs_with_one_attempt_left(harness: Harness, depth: int, states: int) -> None:
    for spec in JOBS:
        job_id = harness.call("conductor", "job_create", spec)["job_id"]
        for _ in range(4):
            harness.call("worker", "job_claim", {"kind": spec["kind"]})
            harness.call("worker", "job_release", {"job_id": job_id})
    assert Explorer(harness, tool_steps, fingerprint_jobs).explore(depth) >= states


@pytest.mark.parametrize("depth, states", [(2, 45), integration(3, 254), slow(4, 960)])
def test_repeated_and_reused_request_ids(harness: Harness, depth: int, states: int) -> None:
    harness.call("conductor", "job_create", JOBS[0])
    assert Explorer(harness, request_id_steps, fingerprint_jobs).explore(depth) >= states


@pytest.mark.parametrize("depth, states", [(2, 18), integration(3, 55), slow(5, 260)])
def test_delays_renewals_and_limits(harness: Harness, depth: int, states: int) -> None:
    assert Explorer(harness, delay_and_renewal_steps, fingerprint_jobs).explore(depth) >= states


@pytest.mark.parametrize("depth, states", [(2, 15), integration(3, 25), slow(5, 50)])
def test_two_kinds_in_one_group(harness: Harness, depth: int, states: int) -> None:
    shared = {"project": "p", "group": "g"}
    harness.create_many(
        "conductor", [{"kind": "k", "max_attempts": 1, **shared}, {"kind": "l", "priority": 1, **shared}]
    )
    assert Explorer(harness, group_steps, fingerprint_jobs).explore(depth) >= states


def fingerprint_dependencies(model: Model) -> Hashable:
    return frozenset((job.kind, job.status, job.is_held, bool(job.blocked_by)) for job in model.jobs.values())


@pytest.mark.parametrize("option", ["after", "after_any"])
def test_parent_and_dependent_under_deletion(harness: Harness, option: str) -> None:
    for setting in ("keep_jobs", "keep_failed"):
        harness.operate("change_setting", setting, 0)
    parent_id = harness.call("conductor", "job_create", JOBS[0])["job_id"]
    harness.call_method("conductor", "job_create", {"kind": "l", "project": "p", option: [parent_id]})
    states = Explorer(harness, retention_steps, fingerprint_dependencies).explore(depth=10)
    assert states >= (16 if option == "after" else 18)


def lane_steps(harness: Harness) -> Iterator[Step]:
    (lane_id,) = harness.model.lanes

    def call(client_id: str, tool: str, **arguments: str | None) -> None:
        if not isinstance(harness.call(client_id, tool, {"lane_id": lane_id, **arguments}), str):
            harness.call("member", "lane_list", {})
            harness.advance(1)  # so that the next update has a different changed_at

    for client_id in harness.model.principals:
        yield from (partial(call, client_id, "lane_set_state", state=state) for state in (*STATES, "", "Open"))
        yield from (partial(call, client_id, "lane_review", decision=decision) for decision in REVIEWS)
        for outcome, commit in product(("merged", "conflicted", "skipped"), (None, "abc", "def")):
            yield partial(call, client_id, "lane_merge", outcome=outcome, result_commit=commit)


def fingerprint_lane(model: Model) -> Hashable:
    (lane,) = model.lanes.values()
    return lane["state"], lane["review_state"], lane["merge_state"], lane["result_commit"]


@pytest.mark.slow
def test_every_reachable_lane_state(harness: Harness) -> None:
    for client_id, grant in (("member", "p"), ("outsider", "p"), ("wildcard", "*")):
        harness.operate("add_principal", client_id, False, (grant,))
    quorum_id = harness.quorum_open("p", "worker", "member")
    harness.call("conductor", "lane_create", {"quorum_id": quorum_id, "assignee_client_id": "worker"})

    commits, review_states, later_states = 3, 4, 4
    while_open = 1 + commits  # no merge outcome, or skipped
    once_started = 1 + 2 * commits  # also conflicted
    merged = commits - 1  # only done and approved, and only with a commit
    reachable = review_states * (while_open + later_states * once_started) + merged
    assert Explorer(harness, lane_steps, fingerprint_lane).explore(depth=reachable) == reachable
