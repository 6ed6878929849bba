"""A real round is sound; each way to damage what was recorded of it is found, where it was done."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from shampoo_queue import Shampoo, ToolError
from tests.soak import client, soak
from tests.soak.journal import Made, Recorded
from tests.soak.reading import Roles, events_of, history_of
from tests.soak.settling import drained
from tests.soak.verdict import Judged, judge, recorded
from tests.support.servers import wait_until

ROLES = Roles(frozenset(soak.CONDUCTORS), frozenset([client.STRANGER]), "operator")
CROWD = (("create", "boss-1"), ("turn", "w1"), ("single", "w1"), ("review", "boss-1"), ("review", "boss-2"))
NAME, ENTITY, ACTOR, AT, ATTEMPTS, FENCE, REQUEST = 1, 3, 7, 11, 17, 19, 21  # places in an event of the feed


@dataclass
class Round:
    """What was recorded: the calls, and the feed as it is stored. `job` and `lane` were worked on by hand."""

    made: list[Made]
    feed: list[Any]
    job: str
    lane: str

    def judged(self) -> Judged:
        return judge(history_of(self.made, events_of(self.feed), ROLES))

    # Finding and damaging -----------------------------------------------------------------------------------------

    def heard(self, script: str, entity_id: str, answer: Callable[[Any], Any], last: bool = False) -> None:
        """Change what the first, or the last, call of a script on a job or lane heard."""
        places = [n for n, one in enumerate(self.made) if one.script == script and entity_id in _about(one)]
        n = places[-1 if last else 0]
        self.made[n] = self.made[n]._replace(reply=answer(self.made[n].reply))

    def place(self, name: str, entity_id: str) -> int:
        """Give the place of the first event of a name of a job or lane."""
        wanted = (name.encode(), entity_id.encode())
        return next(n for n, (_, fields) in enumerate(self.feed) if (fields[NAME], fields[ENTITY]) == wanted)

    def told(self, name: str, entity_id: str, field: int, value: str) -> None:
        """Change what an event tells."""
        number, fields = self.feed[n := self.place(name, entity_id)]
        self.feed[n] = (number, [*fields[:field], value.encode(), *fields[field + 1 :]])


def _about(one: Made) -> tuple[Any, ...]:
    won = one.script == "job_claim" and isinstance(one.reply, list) and one.reply[0]
    return (*one.arguments, won.decode()) if won else one.arguments


# The round --------------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Round]:
    """A round on the embedded server: five roles at once, and before them a job and a lane by hand."""
    folder = tmp_path_factory.mktemp("journals")
    url = f"embedded://{tmp_path_factory.mktemp('soak')}"
    with Shampoo.connect(url, profile="soak") as shampoo:
        soak.register(shampoo)
        ours, theirs = (shampoo.registry.open_quorum("p", [*soak.CONDUCTORS, *soak.WORKERS]) for _ in range(2))
        with Recorded.open(url, "soak", folder / "hand.journal") as by_hand:
            job, lane = one_job(by_hand), one_lane(by_hand, ours)
        order = {"url": url, "profile": "soak", "uri": "", "quorum_id": theirs, "assignee": "w1"}
        crowd = [
            client.Round({**order, "seed": str(n), "journal": str(folder / f"{n}.journal")}) for n in range(len(CROWD))
        ]
        threads = [
            threading.Thread(target=client.ROLES[role], args=(one, who))
            for one, (role, who) in zip(crowd, CROWD, strict=True)
        ]
        for thread in threads:
            thread.start()
        wait_until(lambda: shampoo.ops.keeping().seq > 1_000, "enough has happened")
        for one in crowd:
            one.stopped.set()
        for thread in threads:
            thread.join()
        assert drained(url, "soak", folder / "last.journal") == []
        yield Round(*recorded(folder, url, "soak", 0), job, lane)


def one_job(shampoo: Recorded) -> str:
    """Claim a job twice, renew and look at it, complete it; a stranger and a late caller are refused."""
    boss, worker, other = shampoo.client("boss-1"), shampoo.client("w1"), shampoo.client("w2")
    job_id = boss.job_create(kind="hand", project="p").job_id
    first = worker.job_claim(kind="hand")
    worker.renew(first)
    boss.job(job_id)
    worker.release(first)
    second = other.job_claim(kind="hand")
    for late, claim in ((worker, first), (shampoo.client(client.STRANGER), second)):
        with pytest.raises(ToolError):
            late.complete(claim)
    other.complete(second)
    return job_id


def one_lane(shampoo: Recorded, quorum_id: str) -> str:
    boss = shampoo.client("boss-1")
    lane_id = boss.lane_create(quorum_id=quorum_id, assignee_client_id="w1").lane_id
    shampoo.client("w1").lane_review(lane_id=lane_id, decision="submit")
    boss.lane_review(lane_id=lane_id, decision="approve")
    boss.lane_set_state(lane_id=lane_id, state="in_progress")
    boss.lane_set_state(lane_id=lane_id, state="done")
    boss.lane_merge(lane_id=lane_id, outcome="merged", result_commit="abc")
    return lane_id


def test_a_real_round_is_sound(whole: Round) -> None:
    judged = whole.judged()
    assert judged.violations == []
    assert judged.calls > judged.events > 1_000
    assert judged.overlapping and judged.refusals and judged.lanes


# The damage -------------------------------------------------------------------------------------------------------


def drop(name: str, family: str = "job") -> Callable[[Round], None]:
    return lambda it: it.feed.pop(it.place(name, getattr(it, family)))


def heard(script: str, answer: Any, last: bool = False, family: str = "job") -> Callable[[Round], None]:
    change = answer if callable(answer) else lambda _reply: answer
    return lambda it: it.heard(script, getattr(it, family), change, last)


def told(name: str, field: int, value: str, family: str = "job") -> Callable[[Round], None]:
    return lambda it: it.told(name, getattr(it, family), field, value)


def part(at: int, change: Callable[[int], Any]) -> Callable[[list[Any]], list[Any]]:
    """Change one number of an answer."""
    return lambda reply: [*reply[:at], str(change(int(reply[at]))).encode(), *reply[at + 1 :]]


def swap(it: Round) -> None:
    one, other = it.place("job.released", it.job), it.place("job.completed", it.job)
    it.feed[one], it.feed[other] = it.feed[other], it.feed[one]


def repeat(it: Round) -> None:
    """Let the job be completed once more."""
    number, fields = it.feed[it.place("job.completed", it.job)]
    it.feed.append((number, [*fields[:REQUEST], b"~another.1.1", *fields[REQUEST + 1 :]]))


def second_owner(it: Round) -> None:
    """Let somebody claim the job while its first lease runs, and hear of it."""
    at = it.place("job.claimed", it.job)
    number, fields = it.feed[at]
    fence = str(int(fields[FENCE]) + 1).encode()
    again = [*fields[:ACTOR], b"w3", *fields[ACTOR + 1 : ATTEMPTS], b"2", fields[18], fence, fields[20], b"~w3.1.1"]
    it.feed.insert(at + 1, (number, [*again, *fields[REQUEST + 1 :]]))
    n, claim = next((n, one) for n, one in enumerate(it.made) if it.job in _about(one) and one.script == "job_claim")
    reply = [*claim.reply[:4], b"2", fence, *claim.reply[6:]]
    it.made.insert(n + 1, claim._replace(arguments=("w3", "", "~w3.1.1", *claim.arguments[3:]), reply=reply))


def forget(it: Round) -> None:
    """Lose a call that was accepted."""
    it.made.remove(next(one for one in it.made if one.script == "job_release" and it.job in one.arguments))


DAMAGE: dict[str, Callable[[Round], None]] = {
    "a creation is missing from the history": drop("job.created"),
    "a claim is missing": drop("job.claimed"),
    "a release is missing": drop("job.released"),
    "a completion is missing": drop("job.completed"),
    "two events changed places": swap,
    "a job is completed twice": repeat,
    "a second owner": second_owner,
    "a call of which an event tells was never made": forget,
    "an event of somebody else": told("job.claimed", ACTOR, "w3"),
    "an event of something else": told("job.completed", NAME, "job.failed"),
    "an event at another time": told("job.released", AT, "1"),
    "an attempt too many": told("job.claimed", ATTEMPTS, "2"),
    "a fence that is none": told("job.claimed", FENCE, "0"),
    "a claim heard another fence": heard("job_claim", part(5, lambda fence: fence + 1)),
    "a claim heard another attempt": heard("job_claim", part(4, lambda attempts: attempts + 1)),
    "a claim heard of a longer lease": heard("job_claim", part(3, lambda until: until + 1)),
    "a look saw another state": heard("job_get", lambda reply: [*reply[:3], b"completed", *reply[4:]]),
    "a look saw another attempt": heard("job_get", part(4, lambda attempts: attempts + 1)),
    "an accepted completion was refused": heard("job_complete", "lease_expired", last=True),
    "a late completion was accepted": heard("job_complete", [b"completed"]),
    "an accepted release was refused": heard("job_release", "job_not_claimed"),
    "an accepted creation was refused": heard("job_create", "quota_exceeded"),
    "a renewal was refused": heard("job_renew", "lease_expired"),
    "a failure of the server": heard("job_create", "internal"),
}
DAMAGE_TO_LANES: dict[str, Callable[[Round], None]] = {
    "a lane was never opened": drop("lane.created", "lane"),
    "a review is missing": drop("lane.reviewed", "lane"),
    "a merge is missing": drop("lane.merged", "lane"),
    "an accepted review was refused": heard("lane_review", "review_closed", family="lane"),
    "an accepted merge was refused": heard("lane_merge", "lane_not_mergeable", family="lane"),
    "an accepted move of a lane was refused": heard("lane_set_state", "illegal_lane_transition", family="lane"),
}


@pytest.mark.parametrize("what", [*DAMAGE, *DAMAGE_TO_LANES])
def test_damage_is_found_where_it_was_done(whole: Round, what: str) -> None:
    damaged = Round(list(whole.made), list(whole.feed), whole.job, whole.lane)
    (DAMAGE | DAMAGE_TO_LANES)[what](damaged)
    found = [one.get("job") or one.get("lane") for one in damaged.judged().violations]
    # A claim that found nothing may tell of it too, and is of no job.
    assert {one for one in found if one} == {whole.job if what in DAMAGE else whole.lane}
