"""The models and the search reject impossible histories for the right reason, and accept similar valid ones."""

import random
from collections import Counter
from math import inf

import pytest

from tests.soak.helpers import CLAIMED, COMPLETED, LEASE_MS, NS_PER_MS, QUEUED, RELEASED, RENEWED, Timeline
from tests.soak.linearizability import Model, find_counterexample
from tests.soak.model import ACCEPTED, UNKNOWN, Call, Job, apply_to_job, apply_to_lane
from tests.soak.workload import ROLES


def explain(timeline: Timeline, model: Model = apply_to_job) -> str | None:
    """Return why the first blocked call cannot be ordered, or None if the history is linearizable."""
    counterexample = find_counterexample(timeline.calls, model)
    return counterexample.blocked[0][1] if counterexample else None


def reclaim(times: int) -> Timeline:
    timeline = QUEUED
    for attempt in range(1, times + 1):
        timeline = timeline.claim(LEASE_MS * attempt, "w1", attempt)
    return timeline


# Name to (invalid history, the reason, a similar valid history).
JOB_CASES = {
    "takeover 1 ms early": (CLAIMED.claim(11_999, "w2", 2), "held by w1", CLAIMED.claim(12_000, "w2", 2)),
    "takeover despite renewal": (RENEWED.claim(20_000, "w2", 2), "held by w1", RENEWED.claim(21_000, "w2", 2)),
    "claim after completion": (COMPLETED.claim(20_000, "w2", 2), "already finished", RELEASED.claim(20_000, "w2", 2)),
    "decreasing fence": (RELEASED.claim(4_000, "w2", 2, fence=1_999), "fence=4000", RELEASED.claim(4_000, "w2", 2)),
    "repeated fence": (
        CLAIMED.call(2_000, "w1", "release").claim(2_000, "w2", 2, fence=2_000),
        "fence=2001",
        CLAIMED.call(2_000, "w1", "release").claim(2_000, "w2", 2, fence=2_001),
    ),
    "sixth attempt": (reclaim(6), "no attempts left", reclaim(5)),
    "uncounted attempt": (RELEASED.claim(4_000, "w2", 1), "attempts=2", RELEASED.claim(4_000, "w2", 2)),
    "lost job": (QUEUED.amend(version=0), "accepted without an event", QUEUED),
    "completion after expiry": (
        CLAIMED.call(12_000, "w1", "completed"),
        "lease_expired",
        CLAIMED.call(11_999, "w1", "completed"),
    ),
    "completion after takeover": (
        CLAIMED.claim(12_000, "w2", 2).call(13_000, "w1", "completed", fence=2_000),
        "lease_expired",
        CLAIMED.claim(12_000, "w2", 2).call(13_000, "w1", "completed", "lease_expired", fence=2_000),
    ),
    "completion by another worker": (
        CLAIMED.call(3_000, "w2", "completed"),
        "job_not_claimed",
        CLAIMED.call(3_000, "c1", "completed"),
    ),
    "stale fence of the same owner": (
        CLAIMED.claim(12_000, "w1", 2).call(13_000, "w1", "completed", fence=2_000),
        "lease_expired",
        CLAIMED.claim(12_000, "w1", 2).call(13_000, "w1", "completed", fence=12_000),
    ),
    "changed outcome": (
        COMPLETED.call(4_000, "w1", "failed"),
        "job_already_terminal",
        COMPLETED.call(4_000, "w1", "completed", "idempotent"),
    ),
    "idempotent for another worker": (
        COMPLETED.call(4_000, "w2", "completed", "idempotent"),
        "job_already_terminal",
        COMPLETED.call(4_000, "c1", "completed", "idempotent"),
    ),
    "early lease_expired": (
        CLAIMED.call(3_000, "w1", "completed", "lease_expired"),
        "expected accepted",
        CLAIMED.call(3_000, "w1", "completed", "lease_expired", until=12_000),
    ),
    "job hidden from its owner": (
        CLAIMED.call(3_000, "w1", "completed", "job_not_found"),
        "expected accepted",
        CLAIMED.call(3_000, "outsider", "completed", "job_not_found"),
    ),
    "job revealed to an outsider": (
        CLAIMED.call(3_000, "outsider", "completed", "job_not_claimed"),
        "job_not_found",
        CLAIMED.call(3_000, "w2", "completed", "job_not_claimed"),
    ),
    "illegal write with a lost reply": (
        CLAIMED.call(3_000, "w2", "completed", UNKNOWN, until=inf),
        "job_not_claimed",
        CLAIMED.call(3_000, "w1", "completed", UNKNOWN, until=inf),
    ),
    "stale read": (
        CLAIMED.call(3_000, "c1", "read", ("queued", 0, 1_000)),
        "('claimed', 1, 2000)",
        CLAIMED.call(1_500, "c1", "read", ("queued", 0, 1_000), until=3_000),
    ),
    "read of a future write": (
        COMPLETED.call(2_500, "c1", "read", ("completed", 1, 3_000)),
        "('claimed', 1, 2000)",
        COMPLETED.call(2_500, "c1", "read", ("completed", 1, 3_000), until=4_000),
    ),
    "claim during the delay": (
        QUEUED.amend(argument=1_001).claim(2_000, "w1", 1),
        "not due",
        QUEUED.amend(argument=1_000).claim(2_000, "w1", 1),
    ),
    "renewal after expiry": (CLAIMED.call(12_000, "w1", "renew", fence=2_000), "lease_expired", RENEWED),
    "cancel after completion": (
        COMPLETED.call(4_000, "operator", "cancel"),
        "job_already_terminal",
        CLAIMED.call(4_000, "operator", "cancel"),
    ),
    "clock running backwards": (RELEASED.amend(earliest_ms=1_500, latest_ms=1_500), "already past 1500", RELEASED),
}

OPEN = Timeline().call(1_000, "c1", "create", argument="w1")
SUBMITTED = OPEN.call(2_000, "w1", "review", argument="submit")
DONE = OPEN.call(2_000, "c1", "set_state", argument="in_progress").call(3_000, "c1", "set_state", argument="done")
APPROVED = SUBMITTED.call(3_000, "c2", "review", argument="approve")
LANE_CASES = {
    "approval before submit": (OPEN.call(2_000, "c1", "review", argument="approve"), "nothing_under_review", APPROVED),
    "approval by a worker": (SUBMITTED.call(3_000, "w1", "review", argument="approve"), "denied", APPROVED),
    "leaving a final state": (DONE.call(4_000, "c1", "set_state", argument="failed"), "illegal_lane_transition", DONE),
    "merge without approval": (
        DONE.call(4_000, "c1", "merge", argument=("merged", "abc")),
        "lane_not_mergeable",
        DONE.call(4_000, "c1", "merge", argument=("conflicted", "")),
    ),
    "events out of order": (
        SUBMITTED.amend(version=3).call(3_000, "c1", "set_state", argument="in_progress").amend(version=2),
        "has event 3, expected event 2",
        SUBMITTED.call(3_000, "c1", "set_state", argument="in_progress"),
    ),
}


@pytest.mark.parametrize("invalid, reason, valid", JOB_CASES.values(), ids=JOB_CASES)
def test_job_history(invalid: Timeline, reason: str, valid: Timeline) -> None:
    assert reason in str(explain(invalid))
    assert explain(valid) is None


@pytest.mark.parametrize("invalid, reason, valid", LANE_CASES.values(), ids=LANE_CASES)
def test_lane_history(invalid: Timeline, reason: str, valid: Timeline) -> None:
    assert reason in str(explain(invalid, apply_to_lane))
    assert explain(valid, apply_to_lane) is None


def test_reads_during_a_slow_write_cannot_go_backwards() -> None:
    timeline = CLAIMED.call(3_000, "w1", "completed", until=9_000).call(4_000, "c1", "read", ("completed", 1, 3_000))
    assert explain(timeline.call(6_000, "c1", "read", ("claimed", 1, 2_000))) == "expected ('completed', 1, 3000)"


def test_call_without_a_reply_may_take_effect_much_later() -> None:
    timeline = CLAIMED.call(9_000, "w1", "release", UNKNOWN, until=inf).amend(start=2_500 * NS_PER_MS)
    assert explain(timeline.call(3_000, "c1", "read", ("claimed", 1, 2_000)).claim(9_500, "w2", 2)) is None


def test_search_terminates_with_forty_concurrent_reads() -> None:
    timeline = COMPLETED
    for result in [("claimed", 1, 2_000), ("completed", 1, 3_000)] * 20:
        timeline = timeline.call(900, "c1", "read", result, until=4_000)
    assert explain(timeline) is None
    assert explain(timeline.call(900, "c1", "read", ("failed", 1, 3_000), until=4_000))


def generate_calls(rng: random.Random) -> list[Call]:
    """Run the model sequentially, widen the calls so that they overlap, and sometimes corrupt a result."""
    job, now, version, calls = None, 10, 0, []
    actions = rng.choices(("claim", "completed", "failed", "release", "read", "renew"), k=rng.randrange(2, 6))
    for action in ("create", *actions):
        now += rng.randrange(4)
        client = rng.choice(("w1", "w2", "c1", "outsider"))
        lease_ms = 4 if action in ("claim", "renew") else 0
        fence = job.fence if job and rng.random() < 0.7 else 0
        start, end = now * 10 - rng.randrange(30), now * 10 + 5 + rng.randrange(30)
        call = Call(start, end, client, ROLES[client], action, lease_ms, fence, UNKNOWN, now, now, 0)
        result, updated = apply_to_job(job, call, now)
        if action == "renew":
            calls.append(call._replace(result=result))
        elif updated is not job:
            version += 1
            calls.append(call._replace(result=result, version=version))
        elif action != "claim":  # an empty claim belongs to no job
            slack = rng.randrange(4)
            calls.append(call._replace(result=result, earliest_ms=now - slack, latest_ms=now + slack))
        job = updated
    if rng.random() < 0.6:
        index = rng.randrange(len(calls))
        results = [ACCEPTED, UNKNOWN, "lease_expired", "job_not_claimed", "job_already_terminal", "idempotent"]
        calls[index] = calls[index]._replace(result=rng.choice(results))
    return calls


def brute_force(calls: list[Call], job: Job | None = None, now: int = 0, version: int = 0) -> bool:
    """Decide linearizability by trying every order at every server time."""
    for call in calls:
        if any(other.end < call.start for other in calls):
            continue
        rest = [other for other in calls if other is not call]
        for at in range(max(now, call.earliest_ms), int(call.latest_ms) + 1):
            expected, updated = apply_to_job(job, call, at)
            changed = updated is not job
            result_fits = call.result == expected or (call.result is UNKNOWN and changed)
            event_fits = call.version == (version + 1 if changed and call.action != "renew" else 0)
            if result_fits and event_fits and brute_force(rest, updated, at, call.version or version):
                return True
    return not calls


@pytest.mark.costly
def test_search_agrees_with_brute_force() -> None:
    rng, verdicts = random.Random(1), Counter[bool]()
    for _ in range(2_000):
        calls = generate_calls(rng)
        linearizable = brute_force(calls)
        assert (find_counterexample(calls, apply_to_job) is None) == linearizable, calls
        verdicts[linearizable] += 1
    assert verdicts[True] > 300 and verdicts[False] > 300
