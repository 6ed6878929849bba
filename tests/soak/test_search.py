"""The judge's search agrees with trying every order at every instant, on small histories made by chance."""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

from tests.soak.judge import Call, Job, job, unexplained
from tests.soak.story import ROLES

LEASE = 4  # milliseconds, so that every instant can be tried
WHO = ("w1", "w2", "boss", "stranger")
DOES = ("claim", "completed", "failed", "release", "look", "renew")


def history(dice: random.Random) -> list[Call]:
    """Ask the model in one order, let the calls overlap, and sometimes change an answer."""
    stands, now, turns, calls = None, 10, 0, list[Call]()
    for does in ("create", *(dice.choice(DOES) for _ in range(dice.randrange(2, 6)))):
        now += dice.randrange(4)
        who = dice.choice(WHO)
        given: Any = {"claim": (LEASE, False), "renew": now + LEASE}.get(does, 0)
        fence = str(stands.fence) if stands and dice.random() < 0.7 else ""
        asked = Call(now * 10, now * 10 + 5, who, ROLES.get(who, "worker"), does, given, fence, None, now, now, 0)
        said, after = job(stands, asked, now)
        if does == "claim" and after is stands:
            continue  # it found nothing, and is no call on this job
        told = after is not stands and does != "renew"
        turns += told
        slack = 0 if told or does == "renew" else dice.randrange(4)
        began, ended = asked.began - dice.randrange(30), asked.ended + dice.randrange(30)
        calls.append(
            asked._replace(
                began=began, ended=ended, said=said, earliest=now - slack, latest=now + slack, turn=turns if told else 0
            )
        )
        stands = after
    if dice.random() < 0.6:
        n = dice.randrange(len(calls))
        said = dice.choice(["", "lease_expired", "job_not_claimed", "job_already_terminal", "idempotent", None])
        calls[n] = calls[n]._replace(said=said)
    return calls


def has_an_order(left: list[Call], stands: Job | None = None, now: int = 0, turn: int = 0) -> bool:
    """Try every call that may be next at every instant at which it may have been answered."""
    if not left:
        return True
    for call in left:
        if any(other.ended < call.began for other in left):
            continue
        for instant in range(max(now, call.earliest), int(call.latest) + 1):
            said, after = job(stands, call, instant)
            changed = after is not stands
            fits = call.said == said or (call.said is None and changed)
            if call.turn:
                fits = fits and changed and call.turn == turn + 1
            elif changed:
                fits = fits and call.does == "renew"
            rest = [other for other in left if other is not call]
            if fits and has_an_order(rest, after, instant, call.turn or turn):
                return True
    return False


def test_the_search_agrees_with_trying_everything() -> None:
    dice, found = random.Random(1), Counter[bool]()
    for _ in range(2_000):
        calls = history(dice)
        sound = has_an_order(calls)
        assert (unexplained(calls, job) is None) == sound, calls
        found[sound] += 1
    assert min(found.values()) > 300
