"""The judge is judged: histories by hand that cannot be, each rejected for its reason, and close ones that can."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.soak.journal import Made
from tests.soak.reading import _joined
from tests.soak.story import LEASE, UNKNOWN, Story, inf, why

Told = Callable[[], Story]


def claimed(at: int = 2_000, who: str = "w1") -> Story:
    """A job that somebody holds; its fence is the instant of the claim."""
    return Story().create().claim(at, who, 1)


def lane(*moves: tuple[str, str, object]) -> Story:
    """A lane whose assignee is w1, and what was asked and accepted since."""
    story = Story().call(1_000, "boss", "create", given="w1")
    for n, (who, does, given) in enumerate(moves, 2):
        story.call(1_000 * n, who, does, given=given)
    return story


# Each: what it is, a history that cannot be, how the reason begins, and one close to it that can.
JOBS: dict[str, tuple[Told, str, Told]] = {
    "two live owners": (
        lambda: claimed().claim(5_000, "w2", 2),
        "heard (2, 5000, 15000) where 'w1 holds it' was due",
        lambda: claimed().claim(2_000 + LEASE, "w2", 2),
    ),
    "a takeover one millisecond too early": (
        lambda: claimed().claim(1_999 + LEASE, "w2", 2),
        "heard (2, 11999, 21999) where 'w1 holds it' was due",
        lambda: claimed().claim(2_000 + LEASE, "w2", 2),
    ),
    "a claim of a completed job": (
        lambda: claimed().call(3_000, "w1", "completed").claim(20_000, "w2", 2),
        "heard (2, 20000, 30000) where 'it has ended' was due",
        lambda: claimed().call(3_000, "w1", "release").claim(20_000, "w2", 2),
    ),
    "a fence that falls": (
        lambda: claimed().call(3_000, "w1", "release").claim(4_000, "w2", 2, fence=1_999),
        "heard (2, 1999, 14000) where (2, 4000, 14000) was due",
        lambda: claimed().call(3_000, "w1", "release").claim(4_000, "w2", 2, fence=4_000),
    ),
    "a fence that stays": (
        lambda: claimed().call(2_000, "w1", "release").claim(2_000, "w2", 2, fence=2_000),
        "heard (2, 2000, 12000) where (2, 2001, 12000) was due",
        lambda: claimed().call(2_000, "w1", "release").claim(2_000, "w2", 2, fence=2_001),
    ),
    "a sixth attempt": (
        lambda: attempts(6),
        "heard (6, 62000, 72000) where 'no attempt is left' was due",
        lambda: attempts(5),
    ),
    "an attempt that was not counted": (
        lambda: claimed().call(3_000, "w1", "release").claim(4_000, "w2", 1),
        "heard (1, 4000, 14000) where (2, 4000, 14000) was due",
        lambda: claimed().call(3_000, "w1", "release").claim(4_000, "w2", 2),
    ),
    "an acknowledged creation that is lost": (
        lambda: Story().call(1_000, "boss", "create", told=False),
        "it was accepted, and no event tells of it",
        lambda: Story().call(1_000, "boss", "create"),
    ),
    "a late completion, accepted after the lease": (
        lambda: claimed().call(2_000 + LEASE, "w1", "completed"),
        "heard '' where 'lease_expired' was due",
        lambda: claimed().call(1_999 + LEASE, "w1", "completed"),
    ),
    "a late completion, accepted after a takeover": (
        lambda: claimed().claim(12_000, "w2", 2).call(13_000, "w1", "completed", fence="2000"),
        "heard '' where 'lease_expired' was due",
        lambda: claimed().claim(12_000, "w2", 2).call(13_000, "w1", "completed", "lease_expired", fence="2000"),
    ),
    "a completion by who never held it": (
        lambda: claimed().call(3_000, "w2", "completed"),
        "heard '' where 'job_not_claimed' was due",
        lambda: claimed().call(3_000, "boss", "completed"),
    ),
    "an old fence of the same owner, accepted": (
        lambda: claimed().claim(12_000, "w1", 2).call(13_000, "w1", "completed", fence="2000"),
        "heard '' where 'lease_expired' was due",
        lambda: claimed().claim(12_000, "w1", 2).call(13_000, "w1", "completed", fence="12000"),
    ),
    "an end that changes": (
        lambda: claimed().call(3_000, "w1", "completed").call(4_000, "w1", "failed"),
        "heard '' where 'job_already_terminal' was due",
        lambda: claimed().call(3_000, "w1", "completed").call(4_000, "w1", "completed", "idempotent"),
    ),
    "a stranger whose repeat is taken for the owner's": (
        lambda: claimed().call(3_000, "w1", "completed").call(4_000, "w2", "completed", "idempotent"),
        "heard 'idempotent' where 'job_already_terminal' was due",
        lambda: claimed().call(3_000, "w1", "completed").call(4_000, "boss", "completed", "idempotent"),
    ),
    "a refusal that cannot be": (
        lambda: claimed().call(3_000, "w1", "completed", "lease_expired"),
        "heard 'lease_expired' where '' was due",
        lambda: claimed().call(3_000, "w1", "completed", "lease_expired", until=2_000 + LEASE),
    ),
    "a job that is denied to exist": (
        lambda: claimed().call(3_000, "w1", "completed", "job_not_found"),
        "heard 'job_not_found' where '' was due",
        lambda: claimed().call(3_000, "stranger", "completed", "job_not_found"),
    ),
    "a job that a stranger hears of": (
        lambda: claimed().call(3_000, "stranger", "completed", "job_not_claimed"),
        "heard 'job_not_claimed' where 'job_not_found' was due",
        lambda: claimed().call(3_000, "w2", "completed", "job_not_claimed"),
    ),
    "a lost answer to a call that cannot have been accepted": (
        lambda: claimed().call(3_000, "w2", "completed", UNKNOWN, until=inf),
        "heard None where 'job_not_claimed' was due",
        lambda: claimed().call(3_000, "w1", "completed", UNKNOWN, until=inf),
    ),
    "a look at what is over": (
        lambda: claimed().call(3_000, "boss", "look", ("queued", 0, 1_000)),
        "heard ('queued', 0, 1000) where ('claimed', 1, 2000) was due",
        lambda: claimed().call(1_500, "boss", "look", ("queued", 0, 1_000), until=3_000),
    ),
    "a delayed job that is claimed too early": (
        lambda: Story().create(delay=1_001).claim(2_000, "w1", 1),
        "heard (1, 2000, 12000) where 'it is not due' was due",
        lambda: Story().create(delay=1_000).claim(2_000, "w1", 1),
    ),
    "a renewal of what has expired": (
        lambda: claimed().call(12_000, "w1", "renew", given=22_000, fence="2000"),
        "heard '' where 'lease_expired' was due",
        lambda: claimed().call(11_000, "w1", "renew", given=21_000, fence="2000").claim(21_000, "w2", 2),
    ),
    "a takeover of what was renewed": (
        lambda: claimed().call(11_000, "w1", "renew", given=21_000, fence="2000").claim(20_000, "w2", 2),
        "heard (2, 20000, 30000) where 'w1 holds it' was due",
        lambda: claimed().call(11_000, "w1", "renew", given=21_000, fence="2000").claim(21_000, "w2", 2),
    ),
    "a cancellation of what had ended": (
        lambda: claimed().call(3_000, "w1", "completed").call(4_000, "ops", "cancel"),
        "heard '' where 'job_already_terminal' was due",
        lambda: claimed().call(4_000, "ops", "cancel"),
    ),
}

LANES: dict[str, tuple[Told, str, Told]] = {
    "a verdict on nothing": (
        lambda: lane(("boss", "review", "approve")),
        "heard '' where 'nothing_under_review' was due",
        lambda: lane(("boss", "review", "submit"), ("boss", "review", "approve")),
    ),
    "a verdict by who gives none": (
        lambda: lane(("w1", "review", "submit"), ("w1", "review", "approve")),
        "heard '' where 'denied' was due",
        lambda: lane(("w1", "review", "submit"), ("other", "review", "approve")),
    ),
    "a lane that goes back": (
        lambda: lane(("boss", "state", "in_progress"), ("boss", "state", "done"), ("boss", "state", "failed")),
        "heard '' where 'illegal_lane_transition' was due",
        lambda: lane(("boss", "state", "in_progress"), ("boss", "state", "done")),
    ),
    "a merge that nobody approved": (
        lambda: lane(("boss", "state", "in_progress"), ("boss", "state", "done"), ("boss", "merge", ("merged", "a"))),
        "heard '' where 'lane_not_mergeable' was due",
        lambda: lane(
            ("boss", "state", "in_progress"), ("boss", "state", "done"), ("boss", "merge", ("conflicted", ""))
        ),
    ),
}


def attempts(count: int) -> Story:
    """A job that is taken over whenever its lease is over."""
    story = Story().create()
    for n in range(1, count + 1):
        story.claim(2_000 + LEASE * n, "w1", n)
    return story


@pytest.mark.parametrize("what", JOBS)
def test_a_history_of_a_job_that_cannot_be_is_rejected_for_its_reason_and_a_close_one_is_not(what: str) -> None:
    bad, reason, good = JOBS[what]
    assert why(bad().judged_as_job()) == reason
    assert good().judged_as_job() is None


@pytest.mark.parametrize("what", LANES)
def test_a_history_of_a_lane_that_cannot_be_is_rejected_for_its_reason_and_a_close_one_is_not(what: str) -> None:
    bad, reason, good = LANES[what]
    assert why(bad().judged_as_lane()) == reason
    assert good().judged_as_lane() is None


# Order ------------------------------------------------------------------------------------------------------------


def test_calls_that_overlap_may_come_either_way() -> None:
    """A conductor's completion and a look that began before it and ended after it."""
    for seen in (("claimed", 1, 2_000), ("completed", 1, 3_000)):
        story = claimed().call(3_000, "boss", "completed")
        assert story.call(2_500, "w1", "look", seen, until=4_000).judged_as_job() is None


def test_a_call_that_had_ended_cannot_come_behind_one_that_began_later() -> None:
    story = claimed().call(3_000, "boss", "completed").call(2_500, "w1", "look", ("completed", 1, 3_000))
    assert why(story.judged_as_job()) == "heard ('completed', 1, 3000) where ('claimed', 1, 2000) was due"


def test_two_looks_cannot_see_a_job_go_back() -> None:
    """Each alone overlaps with the completion and is explained; in their order they are not."""
    story = claimed().call(3_000, "w1", "completed", until=9_000)
    story.call(4_000, "boss", "look", ("completed", 1, 3_000)).call(6_000, "boss", "look", ("claimed", 1, 2_000))
    assert why(story.judged_as_job()) == "heard ('claimed', 1, 2000) where ('completed', 1, 3000) was due"


def test_the_history_has_the_last_word_on_the_order_of_accepted_moves() -> None:
    """Both orders explain the answers; the feed tells one, and a call that had ended cannot stand behind the other."""
    story = Story().call(1_000, "boss", "create", given="w1")
    story.call(2_000, "boss", "review", given="submit").call(3_000, "boss", "state", given="in_progress")
    assert story.judged_as_lane() is None
    first, second = story.calls[1:]
    story.calls[1:] = [first._replace(turn=3), second._replace(turn=2)]
    assert why(story.judged_as_lane()) == "the history has it as move 3, not 2"


def test_the_servers_clock_never_goes_back() -> None:
    story = claimed(at=5_000).call(4_000, "w1", "release").but(began=6_000_000_000, ended=7_000_000_000)
    assert why(story.judged_as_job()) == "the server's clock had passed 4000"


def test_a_lost_answer_may_have_been_given_long_after() -> None:
    """A release without an answer takes place at any time since it was sent; here when others have come and gone."""
    story = Story().create().claim(2_000, "w1", 1)
    story.call(9_000, "w1", "release", UNKNOWN, until=inf).but(began=2_500_000_000)
    story.call(3_000, "boss", "look", ("claimed", 1, 2_000)).claim(9_500, "w2", 2)
    assert story.judged_as_job() is None


def test_many_calls_at_once_are_judged_in_time() -> None:
    """Forty looks that overlap with everything: what was tried is remembered."""
    story = claimed().call(3_000, "w1", "completed")
    for _ in range(20):
        story.call(900, "boss", "look", ("claimed", 1, 2_000), until=4_000)
        story.call(900, "boss", "look", ("completed", 1, 3_000), until=4_000)
    assert story.judged_as_job() is None
    story.call(900, "boss", "look", ("failed", 1, 3_000), until=4_000)
    assert story.judged_as_job()


def test_a_call_that_is_made_again_under_its_ids_is_one_call() -> None:
    asked = ("w", "h", "~a.0.3", "a.0", "-", "", "", "1000", "1")
    unheard, heard = (
        Made(1, inf, "jobs_turn", asked, None),
        Made(5, 6, "jobs_turn", asked, [[], [], b"", b"", b"replay"]),
    )
    assert list(_joined([unheard, heard])) == [heard._replace(began=1)]
