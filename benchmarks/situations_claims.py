"""Claiming a job and waiting for one, in the situations whose commands are counted."""

from __future__ import annotations

from functools import partial
from typing import Any

from benchmarks.situations import MINE, SITUATIONS, Call, Situation, again, refused, situation
from benchmarks.stage import KIND, LEASE, PROJECT, Stage, job
from shampoo_queue import Client
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.operations.claims import new_waiter

PAYLOAD = "x" * 100


# job_claim --------------------------------------------------------------------------------------------------------


def _claiming(client: Client, found: bool = True, **facts: Any) -> Call:
    """Make a claim that must find a job, or none."""

    def claim() -> JobClaimResult:
        claimed = client.job_claim(lease_seconds=LEASE, **facts)
        if claimed.claimed != found:
            raise AssertionError(f"claimed: {claimed.claimed}")
        return claimed

    return claim


def _claiming_of(jobs: int, found: bool = True, **facts: Any) -> Situation:
    """Claim as one of a project, with so many jobs there."""

    def begin(stage: Stage) -> Call:
        stage.create(jobs)
        return _claiming(stage.worker, found, **facts)

    return begin


SITUATIONS["job_claim"] = {
    "nothing there": _claiming_of(0, found=False),
    "nothing there, a kind given": _claiming_of(0, found=False, kind=KIND),
    "the only job": _claiming_of(1),
    "the only job, its kind given": _claiming_of(1, kind=KIND),
    "one of ten jobs": _claiming_of(10),
    "one of ten jobs, its kind given": _claiming_of(10, kind=KIND),
    "under a request id of the caller": _claiming_of(10, request_id=MINE),
}


@situation("job_claim", "with a payload")
def _claim_payload(stage: Stage) -> Call:
    stage.create(2, payload=PAYLOAD)
    return _claiming(stage.worker)


def _spread(stage: Stage, projects: int) -> list[str]:
    """Create two jobs in each of so many projects; give their names."""
    names = [f"project-{number:04}" for number in range(projects)]
    stage.principal("spreader", *names, conductor=True)
    spreader = stage.queue.client("spreader", holder="h")
    spreader.create_many(job(project=name) for name in names * 2)
    return names


def _claiming_among(projects: int, star: bool = False, **facts: Any) -> Situation:
    def begin(stage: Stage) -> Call:
        names = _spread(stage, projects)
        return _claiming(stage.principal("caller", *(["*"] if star else names)), **facts)

    return begin


for _many in (2, 20, 1_000):
    SITUATIONS["job_claim"] |= {
        f"{_many:,} grants, all with work": _claiming_among(_many),
        f"{_many:,} grants, all with work, a kind given": _claiming_among(_many, kind=KIND),
        f"star, {_many:,} projects with work": _claiming_among(_many, star=True),
        f"star, {_many:,} projects with work, a kind given": _claiming_among(_many, star=True, kind=KIND),
    }


@situation("job_claim", "20 grants, one with work")
def _claim_one_of_twenty(stage: Stage) -> Call:
    stage.create(2)
    return _claiming(stage.principal("caller", PROJECT, *(f"idle-{number}" for number in range(19))))


@situation("job_claim", "a takeover of a lapsed lease")
def _claim_takeover(stage: Stage) -> Call:
    stage.claim()
    stage.advance(LEASE)
    return _claiming(stage.principal("other", PROJECT))


@situation("job_claim", "the last attempt")
def _claim_last_attempt(stage: Stage) -> Call:
    claim = stage.claim()
    for _ in range(3):
        stage.worker.release(claim)
        claim = stage.worker.job_claim(lease_seconds=LEASE)
    stage.worker.release(claim)
    return _claiming(stage.worker)


@situation("job_claim", "a job that was delayed")
def _claim_delayed(stage: Stage) -> Call:
    stage.create(delay_seconds=1)
    stage.advance(1)
    return _claiming(stage.worker)


@situation("job_claim", "where the kind has a limit not reached")
def _claim_under_limit(stage: Stage) -> Call:
    stage.queue.ops.limit_kind(KIND, 5)
    stage.create(2)
    return _claiming(stage.worker)


@situation("job_claim", "past a kind whose limit is reached")
def _claim_past_limit(stage: Stage) -> Call:
    stage.queue.ops.limit_kind(KIND, 1)
    stage.claim()
    stage.create(2)
    stage.create(2, kind="other")
    return _claiming(stage.worker)


@situation("job_claim", "of a kind whose limit is reached")
def _claim_at_limit(stage: Stage) -> Call:
    stage.queue.ops.limit_kind(KIND, 1)
    stage.claim()
    stage.create(2)
    return _claiming(stage.worker, found=False, kind=KIND)


@situation("job_claim", "past a project that is drained")
def _claim_past_drained(stage: Stage) -> Call:
    names = _spread(stage, 2)
    stage.queue.ops.drain("project", names[0])
    return _claiming(stage.principal("caller", *names))


@situation("job_claim", "of two that were due together, while another waits")
def _claim_before_a_waiter(stage: Stage) -> Call:
    other = stage.principal("other", PROJECT)
    stage.create(2, delay_seconds=1)
    stage.waits(other)
    stage.advance(1)
    return _claiming(stage.worker)


@situation("job_claim", "by a token")
def _claim_by_token(stage: Stage) -> Call:
    stage.create(2)
    return _claiming(stage.presented("worker"))


@situation("job_claim", "repeated")
def _claim_repeated(stage: Stage) -> Call:
    return again(_claiming_of(2, request_id=MINE)(stage))


@situation("job_claim", "repeated after its end")
def _claim_repeated_late(stage: Stage) -> Call:
    stage.create(2)
    claim = stage.worker.job_claim(request_id=MINE, lease_seconds=LEASE)
    stage.worker.complete(claim)
    return _claiming(stage.worker, found=False, request_id=MINE)


@situation("job_claim", "refused as unauthenticated")
def _claim_by_nobody(stage: Stage) -> Call:
    stage.create()
    return refused("unauthenticated", stage.queue.client("nobody", holder="h").job_claim)


# wait_for_work ----------------------------------------------------------------------------------------------------


@situation("wait_for_work", "work is there")
def _wait_for_what_is_there(stage: Stage) -> Call:
    stage.create()
    return partial(stage.worker.wait_for_work, new_waiter(), [], 60.0)


@situation("wait_for_work", "work is there, 20 grants")
def _wait_with_grants(stage: Stage) -> Call:
    caller = stage.principal("caller", *_spread(stage, 20))
    return partial(caller.wait_for_work, new_waiter(), [], 60.0)


@situation("wait_for_work", "begun, nothing there")
def _wait_begun(stage: Stage) -> Call:
    return partial(stage.waits, stage.worker)


@situation("wait_for_work", "begun, something due soon")
def _wait_for_what_is_due(stage: Stage) -> Call:
    stage.create(delay_seconds=2)
    return partial(stage.waits, stage.worker)


@situation("wait_for_work", "given up")
def _wait_given_up(stage: Stage) -> Call:
    stage.waits(stage.worker)
    return partial(stage.worker.wait_for_work, "waiter-worker", [], 0.0)
