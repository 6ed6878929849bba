"""What must never be is found without the judge's search too, by hand-made histories; and claims that found nothing."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

import pytest

from tests.soak.invariants import broken, untold
from tests.soak.reading import Clock, History
from tests.soak.story import LEASE, Story
from tests.soak.verdict import judge, overlapping


def claimed() -> Story:
    return Story().create().claim(2_000, "w1", 1)


NEVER = {
    "two live owners: w2 claims it 7000 ms before the lease is over": claimed().claim(5_000, "w2", 2),
    "fence 1999 is not above 2000": claimed().call(3_000, "w1", "release").claim(4_000, "w2", 2, fence=1_999),
    "attempt 3 follows attempt 1": claimed().call(3_000, "w1", "release").claim(4_000, "w2", 3),
    "job.claimed follows its end as completed": claimed().call(3_000, "w1", "completed").claim(20_000, "w2", 2),
}


@pytest.mark.parametrize("says", NEVER)
def test_what_no_job_may_do_is_found(says: str) -> None:
    story = NEVER[says]
    assert list(broken(story.events(), story.calls)) == [says]


def test_a_sound_life_breaks_nothing() -> None:
    story = claimed().call(11_000, "w1", "renew", given=21_000, fence="2000").claim(21_000, "w2", 2)
    story.call(22_000, "w2", "release").claim(22_000, "w1", 3).call(23_000, "w1", "completed")
    assert [*broken(story.events(), story.calls), *untold(story.events(), story.calls)] == []


def test_every_event_is_of_a_call_that_asked_for_it() -> None:
    story = claimed().call(3_000, "w1", "completed")
    events = story.events()
    assert list(untold(events, story.calls[:-1])) == ["event 103, job.completed by w1, is of no call"]
    story.but(who="w2")
    assert list(untold(events, story.calls)) == ["event 103 tells of job.completed by w1, and w2 made a completed"]


# Claims that found nothing ----------------------------------------------------------------------------------------


def recorded(**jobs: Story) -> History:
    """The history of a queue in which these jobs, all of kind k, are all there was."""
    calls = {name: story.calls for name, story in jobs.items()}
    events = {name: story.events() for name, story in jobs.items()}
    told = [(call.began, call.ended, call.earliest) for story in calls.values() for call in story]
    lanes: dict[str, list[Any]] = defaultdict(list)
    return History(
        calls={"job": defaultdict(list, calls), "lane": lanes},
        events={"job": defaultdict(list, events), "lane": lanes},
        kinds=dict.fromkeys(jobs, "k"),
        clock=Clock(told),
    )


def found(story: Story, began: int, ended: int, kind: str = "k") -> list[str]:
    """Judge a claim that found nothing between two instants, beside one job."""
    history = recorded(j=story)
    history.found_nothing.append((began * 1_000_000, ended * 1_000_000, kind))
    return [says for violation in judge(history).violations for says in violation["says"]]


OVER = ("w1", "completed")


def test_a_claim_finds_what_is_claimable_all_the_while() -> None:
    story = Story().create().claim(5_000, "w1", 1).call(6_000, *OVER)
    assert found(story, 2_000, 3_000) == ["a claim of k found nothing, and a job was claimable all the while"]
    assert found(story, 2_000, 3_000, "") == [
        "a claim of any kind found nothing, and a job was claimable all the while"
    ]
    assert found(story, 2_000, 3_000, "other") == []


def test_a_claim_may_find_nothing_while_a_job_comes_or_goes() -> None:
    story = Story().create().claim(5_000, "w1", 1).call(6_000, *OVER)
    assert found(story, 1_000, 3_000) == found(story, 3_000, 5_001) == found(story, 5_500, 5_600) == []


def test_a_lease_or_a_delay_that_is_over_makes_a_job_claimable() -> None:
    """As soon as some call has shown that the server's clock has come so far."""
    expired = claimed().call(2_000 + LEASE, "boss", "look", ("claimed", 1, 2_000)).claim(20_000, "w2", 2)
    assert found(expired.call(21_000, "w2", "completed"), 11_000, 11_500) == []
    assert len(found(expired, 13_000, 14_000)) == 1


def test_a_job_that_no_accepted_call_is_known_of_was_never_claimable() -> None:
    """Its creation never arrived, and somebody was refused for its id."""
    nothing = Story().call(1_000, "boss", "completed", "job_not_found")
    assert found(nothing, 0, 10_000) == []
    assert overlapping([]) == 0
