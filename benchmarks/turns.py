"""Let contestants take turns, and leave out who fails."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import TypeVar

import redis

from benchmarks.contestants import Contestant

FAILURES = (RuntimeError, redis.RedisError, ValueError)  # of one contestant, which is left out then
T = TypeVar("T")


def in_turns(
    contestants: Sequence[Contestant], rounds: int, turn: Callable[[Contestant, int], T]
) -> tuple[dict[Contestant, list[T]], dict[str, str]]:
    """Let each take one turn a round, shuffled anew in each; give what each turn gave, and who failed and why.

    ``turn`` is given the contestant and the number of the round, from 1 on.
    """
    turns: dict[Contestant, list[T]] = {contestant: [] for contestant in contestants}
    failed: dict[str, str] = {}
    for number in range(1, rounds + 1):
        for contestant in random.sample(contestants, len(contestants)):
            if contestant in turns:
                try:
                    turns[contestant].append(turn(contestant, number))
                except FAILURES as error:
                    failed[contestant.label] = str(error)
                    del turns[contestant]
    return turns, failed


def one_by_one(contestants: Sequence[Contestant], turn: Callable[[Contestant], T]) -> tuple[list[T], dict[str, str]]:
    """Let each take one turn in this order; give what those of them gave who did not fail, and who failed and why."""
    turns, failed = {}, {}
    for contestant in contestants:
        try:
            turns[contestant] = turn(contestant)
        except FAILURES as error:
            failed[contestant.label] = str(error)
    return list(turns.values()), failed
