"""The invariant checks, on hand-built histories."""

from __future__ import annotations

import pytest

from tests.soak.checker import check_history
from tests.soak.helpers import CLAIMED, COMPLETED, NS_PER_MS, QUEUED, RELEASED, RENEWED, Timeline, build_job_history
from tests.soak.history import EmptyClaim
from tests.soak.invariants import check_events_match_calls, check_job_lifecycle

VIOLATIONS = {
    "two live owners: w2 claimed 7000 ms before the lease expired": CLAIMED.claim(5_000, "w2", 2),
    "two live owners: w2 claimed 1 ms before the lease expired": RENEWED.claim(20_999, "w2", 2),
    "fence 1999 is not above 2000": RELEASED.claim(4_000, "w2", 2, fence=1_999),
    "attempt 3 follows attempt 1": RELEASED.claim(4_000, "w2", 3),
    "job.claimed after job.completed": COMPLETED.claim(20_000, "w2", 2),
    "the job never finished": RELEASED,
}


@pytest.mark.parametrize("message", VIOLATIONS)
def test_lifecycle_violation_is_reported(message: str) -> None:
    assert next(check_job_lifecycle(VIOLATIONS[message].to_job())) == message


def test_valid_lifecycle_passes() -> None:
    timeline = RENEWED.claim(21_000, "w2", 2).call(22_000, "w2", "release").claim(22_000, "w1", 3)
    assert check_history(build_job_history(job=timeline.call(23_000, "w1", "completed"))).violations == []


def test_every_event_needs_a_matching_call() -> None:
    job = COMPLETED.to_job()
    completion = job.calls.pop()
    assert list(check_events_match_calls(job)) == ["job.completed by w1 has no call"]
    job.calls.append(completion._replace(client="w2"))
    assert list(check_events_match_calls(job)) == ["job.completed by w1 does not match its call, completed by w2"]


CLAIMED_LATER = QUEUED.claim(5_000, "w1", 1)
# The read proves that the server's clock reached the end of the lease.
EXPIRED = CLAIMED.call(12_000, "c1", "read", ("claimed", 1, 2_000)).claim(20_000, "w2", 2)
NEVER_CREATED = Timeline().call(1_000, "c1", "completed", "job_not_found")


@pytest.mark.parametrize(
    "job, start, end, kind, is_violation",
    [
        pytest.param(CLAIMED_LATER, 2_000, 3_000, "k", True, id="same kind"),
        pytest.param(CLAIMED_LATER, 2_000, 3_000, "", True, id="any kind"),
        pytest.param(CLAIMED_LATER, 2_000, 3_000, "other", False, id="other kind"),
        pytest.param(CLAIMED_LATER, 1_000, 3_000, "k", False, id="overlaps the create"),
        pytest.param(CLAIMED_LATER, 3_000, 5_001, "k", False, id="overlaps another claim"),
        pytest.param(EXPIRED, 11_000, 11_500, "k", False, id="live lease"),
        pytest.param(EXPIRED, 13_000, 14_000, "k", True, id="expired lease"),
        pytest.param(NEVER_CREATED, 2_000, 3_000, "k", False, id="never created"),
    ],
)
def test_empty_claim(job: Timeline, start: int, end: int, kind: str, is_violation: bool) -> None:
    history = build_job_history(job=job)
    history.empty_claims.append(EmptyClaim(start * NS_PER_MS, end * NS_PER_MS, kind))
    assert any(violation.subject == "empty claim" for violation in check_history(history).violations) == is_violation
