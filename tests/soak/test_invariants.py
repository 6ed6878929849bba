"""The invariant checks, on hand-built histories."""

from typing import Any

import pytest

from tests.soak.checker import check_history
from tests.soak.decoding import SUSPECT_REASON
from tests.soak.helpers import CLAIMED, COMPLETED, NS_PER_MS, QUEUED, RELEASED, RENEWED, Timeline, build_job_history
from tests.soak.history import EmptyClaim, History
from tests.soak.invariants import check_events_match_calls
from tests.soak.model import Options
from tests.soak.workload import CLAIMS_PER_SECOND, RATED_KIND


def create(**options: Any) -> Timeline:
    return QUEUED.amend(options=Options(**options))


def find_messages(history: History) -> set[str]:
    return {message for violation in check_history(history).violations for message in violation.messages}


UNFINISHED = "the job never finished"
LAST_ATTEMPT = create(max_attempts=1).claim(2_000, "w1", 1)
CANCELLED_EARLY = create(run_at_ms=4_004).call(2_000, "operator", "cancel")
VIOLATIONS = {
    "claimed 1 ms before it was due": QUEUED.amend(argument=1_001).claim(2_000, "w1", 1),
    "claimed 2 ms before it was due": create(run_at_ms=2_002).claim(2_000, "w1", 1),
    "claimed 3 ms before it was due": CLAIMED.call(3_000, "w1", "defer", argument=1_003).claim(4_000, "w1", 1),
    "claimed 4 ms before it was due": CANCELLED_EARLY.call(3_000, "operator", "requeue").claim(4_000, "w1", 1),
    "attempt 2 exceeds max_attempts 1": LAST_ATTEMPT.claim(12_000, "w2", 2),
    "attempt 2 follows attempt 0": CLAIMED.call(3_000, "w1", "defer").claim(4_000, "w1", 2),
    "job.requeued after job.completed": COMPLETED.call(4_000, "operator", "requeue"),
    "two live owners: w2 claimed 7000 ms before the lease expired": CLAIMED.claim(5_000, "w2", 2),
    "two live owners: w2 claimed 1 ms before the lease expired": RENEWED.claim(20_999, "w2", 2),
    "fence 1999 is not above 2000": RELEASED.claim(4_000, "w2", 2, fence=1_999),
    "attempt 3 follows attempt 1": RELEASED.claim(4_000, "w2", 3),
    "job.claimed after job.completed": COMPLETED.claim(20_000, "w2", 2),
    "a tick made the job due after job.claimed": CLAIMED.call(3_000, "c1", "expedite"),
    UNFINISHED: RELEASED,
}


@pytest.mark.parametrize("message", VIOLATIONS)
def test_lifecycle_violation_is_reported(message: str) -> None:
    assert message in find_messages(build_job_history(job=VIOLATIONS[message]))


def test_valid_lifecycle_passes() -> None:
    timeline = RENEWED.claim(21_000, "w2", 2).call(22_000, "w2", "release").claim(22_000, "w1", 3)
    assert check_history(build_job_history(job=timeline.call(23_000, "w1", "completed"))).violations == []


def test_tick_may_end_a_backoff() -> None:
    timeline = RELEASED.amend(argument=60_000).call(4_000, "c1", "expedite").claim(5_000, "w1", 2)
    assert find_messages(build_job_history(job=timeline)) == {UNFINISHED}


def test_defer_and_requeue_return_attempts() -> None:
    timeline = LAST_ATTEMPT.call(3_000, "w1", "defer").claim(4_000, "w1", 1).call(14_000, "operator", "requeue")
    assert find_messages(build_job_history(job=timeline.claim(15_000, "w1", 1))) == {UNFINISHED}


@pytest.mark.parametrize("expiries", [1, 2])
def test_only_a_job_whose_lease_has_expired_twice_is_a_suspect(expiries: int) -> None:
    second_claim = (CLAIMED if expiries == 2 else RELEASED).claim(12_000, "w1", 2)
    history = build_job_history(job=second_claim.claim(22_000, "w1", 3).call(22_001, "w1", "defer"))
    events = history.jobs["job"].events
    events[-1] = events[-1]._replace(reason=SUSPECT_REASON)
    assert ("deferred as a suspect after 1 of 2 expired leases" in find_messages(history)) == (expiries == 1)


IN_GROUP = create(group="g").claim(2_000, "w1", 1)
CANCELLED_IN_GROUP = IN_GROUP.call(3_000, "operator", "cancel")
DEFERRED_TO_GROUP = CLAIMED.call(3_000, "w1", "defer").amend(options=Options(group="g"))


@pytest.mark.parametrize(
    "first, at, is_violation",
    [
        pytest.param(IN_GROUP, 11_999, True, id="live lease"),
        pytest.param(IN_GROUP, 12_000, False, id="expired"),
        pytest.param(IN_GROUP.call(3_000, "w1", "renew", argument=10_000, fence=2_000), 12_000, True, id="renewed"),
        pytest.param(CANCELLED_IN_GROUP, 11_999, True, id="cancelled"),
        pytest.param(CANCELLED_IN_GROUP, 12_000, False, id="cancelled and expired"),
        pytest.param(IN_GROUP.call(3_000, "c1", "failed"), 5_000, False, id="failed"),
        pytest.param(DEFERRED_TO_GROUP.claim(4_000, "w1", 1), 5_000, True, id="joined by defer"),
        pytest.param(create(group="other").claim(2_000, "w1", 1), 5_000, False, id="other group"),
    ],
)
def test_group_limit(first: Timeline, at: int, is_violation: bool) -> None:
    history = build_job_history(first=first, second=create(group="g").claim(at, "w2", 1))
    history.jobs["second"].kind = "other"
    assert ("group p/g exceeds its limit of 1" in find_messages(history)) == is_violation


@pytest.mark.parametrize("at", [4_999, 5_000])
def test_cancelled_job_frees_its_group_slot_when_it_has_stopped(at: int) -> None:
    history = build_job_history(first=CANCELLED_IN_GROUP, second=create(group="g").claim(at, "w2", 1))
    history.jobs["first"].stopped_at[2_000] = 5_000
    assert ("group p/g exceeds its limit of 1" in find_messages(history)) == (at < 5_000)


@pytest.mark.parametrize("at", [11_999, 12_000])
def test_unique_key_is_held_until_the_last_lease_expires(at: int) -> None:
    first = create(unique_key="u", max_attempts=1).claim(2_000, "w1", 1)
    second = Timeline().call(at, "c1", "create").amend(options=Options(unique_key="u"))
    history = build_job_history(first=first.call(at, "c2", "duplicate", argument=("p", "k", "u")), second=second)
    expected = "has the unique key of unfinished job first" if at < 12_000 else "not linearizable"
    assert find_messages(history) == {UNFINISHED, expected}


@pytest.mark.parametrize(
    "outcome, message",
    [("completed", "failed although no parent had"), ("failed", "claimed before its parents had completed")],
)
def test_dependents_follow_their_parent(outcome: str, message: str) -> None:
    dependent = create(after=["parent"])
    history = build_job_history(
        parent=CLAIMED.call(3_000, "w1", outcome),
        claimed=dependent.claim(4_000, "w1", 1),
        failed=dependent.call(4_000, "operator", "cancel").amend(client="system"),
    )
    assert find_messages(history) == {UNFINISHED, message}


@pytest.mark.parametrize("at", [4_500, 5_500])
def test_completed_parent_outlasts_its_dependents(at: int) -> None:
    history = build_job_history(
        parent=COMPLETED.call(at, "operator", "delete"),
        dependent=create(after=["parent"]).claim(4_000, "w1", 1).call(5_000, "w1", "completed"),
    )
    early = {"its completed parent parent was deleted before it had finished"}
    assert find_messages(history) == (early if at < 5_000 else set())


@pytest.mark.parametrize("at", [3_500, 4_500])
def test_only_a_deleted_parent_is_missing(at: int) -> None:
    history = build_job_history(
        parent=COMPLETED.call(4_000, "operator", "delete"),
        rejected=Timeline().call(at, "c1", "create", "job_not_found").amend(options=Options(after=["parent"])),
    )
    assert find_messages(history) == ({"rejected although no parent had been deleted"} if at < 4_000 else set())


@pytest.mark.parametrize("at", [2_999, 3_000])
def test_rate_limit(at: int) -> None:
    history = build_job_history(**{str(n): CLAIMED for n in range(CLAIMS_PER_SECOND)}, last=QUEUED.claim(at, "w1", 1))
    for job in history.jobs.values():
        job.kind = RATED_KIND
    assert (f"more than {CLAIMS_PER_SECOND} claims in one second" in find_messages(history)) == (at < 3_000)


@pytest.mark.parametrize("at", [1_999, 2_000])
def test_one_job_per_tick(at: int) -> None:
    history = build_job_history(first=QUEUED, second=Timeline().call(at, "c1", "create"))
    for job in history.jobs.values():
        job.events[0] = job.events[0]._replace(holder="schedule/every-second")
    assert ("a second job for one tick" in find_messages(history)) == (at < 2_000)


def test_kind_limit() -> None:
    history = build_job_history(**dict.fromkeys("abcd", CLAIMED))
    for job in history.jobs.values():
        assert find_messages(history) == {UNFINISHED}
        job.kind = "limited"
    assert "kind limited exceeds its limit of 3" in find_messages(history)


@pytest.mark.parametrize("reason", [SUSPECT_REASON, "the handler asked for it"])
def test_deferred_suspect_holds_no_slot(reason: str) -> None:
    deferred = create().claim(1_999, "w1", 1).call(2_001, "w1", "defer")
    history = build_job_history(deferred=deferred, **dict.fromkeys("abc", CLAIMED))
    for job in history.jobs.values():
        job.kind = "limited"
    events = history.jobs["deferred"].events
    events[-1] = events[-1]._replace(reason=reason)
    assert ("kind limited exceeds its limit of 3" in find_messages(history)) == (reason != SUSPECT_REASON)


@pytest.mark.parametrize("priority", [0, 1])
def test_priority(priority: int) -> None:
    messages = find_messages(build_job_history(waiting=create(priority=priority), claimed=CLAIMED))
    assert ("claimed ahead of a job with a higher priority" in messages) == (priority > 0)


@pytest.mark.parametrize(
    ("reason", "is_same_call", "may_pass"),
    [(SUSPECT_REASON, True, True), (SUSPECT_REASON, False, False), ("not started", True, False)],
)
def test_only_the_call_that_deferred_a_suspect_may_pass_it(reason: str, is_same_call: bool, may_pass: bool) -> None:
    urgent = create(priority=1).claim(1_998, "w1", 1).call(1_999, "w1", "defer")
    history = build_job_history(urgent=urgent, claimed=CLAIMED)
    request_id = history.jobs["claimed"].events[-1].request_id if is_same_call else "another call"
    events = history.jobs["urgent"].events
    events[-1] = events[-1]._replace(reason=reason, request_id=request_id)
    assert ("claimed ahead of a job with a higher priority" in find_messages(history)) != may_pass


@pytest.mark.parametrize("reached, messages", [(2_500, set()), (2_499, {"claimed 1 ms before it was due"})])
def test_clock_step_excuses_a_claim_only_if_the_job_had_become_due(reached: int, messages: set[str]) -> None:
    history = build_job_history(job=create(run_at_ms=2_500).claim(2_000, "w1", 1))
    history.repeated.add(2_200, reached)
    history.repeated.add(1_900, 2_300)
    assert find_messages(history) - {UNFINISHED} == messages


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


@pytest.mark.parametrize("kind, group", [("limited", ""), (RATED_KIND, ""), ("k", "g")])
def test_claim_may_be_empty_because_a_free_slot_is_reserved(kind: str, group: str) -> None:
    history = build_job_history(job=create(group=group).claim(5_000, "w1", 1).call(6_000, "w1", "completed"))
    history.jobs["job"].kind = kind
    history.empty_claims.append(EmptyClaim(2_000 * NS_PER_MS, 3_000 * NS_PER_MS, kind))
    assert check_history(history).violations == []
