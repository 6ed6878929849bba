"""The library's batches and what takes several claims at once, in the sizes whose commands are counted."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from benchmarks.situations import SITUATIONS, Call, Situation
from benchmarks.stage import KIND, LEASE, Stage, job
from shampoo_queue import Client, ToolError
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.operations.batches import JobOutcome

SIZES, TURNS = (1, 10, 100), (1, 10, 25)
PAYLOAD = "x" * 100


def _sound(results: Iterable[Any], count: int) -> None:
    """Insist that every part of a batch did what it was to do."""
    met = list(results)
    if len(met) != count or any(isinstance(one, ToolError) for one in met):
        raise AssertionError(f"of {count} there were {met[:3]}")


def _create_many(stage: Stage, count: int) -> Call:
    jobs = [job(payload=PAYLOAD)] * count
    return lambda: _sound(stage.conductor.create_many(jobs), count)


def _claim_many(stage: Stage, count: int, kind: str | None = None) -> Call:
    stage.create(count + 1, payload=PAYLOAD)
    return lambda: _sound(stage.worker.claim_many(count, kind=kind, lease_seconds=LEASE), count)


def _claim_many_again(stage: Stage, count: int) -> Call:
    """The batch before was full, so this one asks for all at once."""
    stage.create(2 * count + 1, payload=PAYLOAD)
    stage.worker.claim_many(count, lease_seconds=LEASE)
    return lambda: _sound(stage.worker.claim_many(count, lease_seconds=LEASE), count)


def _of_claims(act: Callable[[Client, list[JobClaimResult]], list[Any]]) -> Callable[[Stage, int], Call]:
    """Act on so many claims of the worker, while as many jobs stand queued."""

    def begin(stage: Stage, count: int) -> Call:
        claims = stage.claims(count)
        stage.create(count)
        return lambda: _sound(act(stage.worker, claims), count)

    return begin


def _turn(stage: Stage, count: int, kind: str | None = None) -> Call:
    """End so many claims and claim as many of the jobs behind."""
    claims = stage.claims(count)
    stage.create(count + 1, payload=PAYLOAD)
    endings = [JobOutcome(claim, "completed") for claim in claims]

    def turn() -> None:
        for results in stage.worker.turn(endings, count, kind=kind, lease_seconds=LEASE):
            _sound(results, count)

    return turn


_BATCHES: dict[str, Callable[[Stage, int], Call]] = {
    "create_many": _create_many,
    "claim_many": _claim_many,
    "claim_many, a kind given": partial(_claim_many, kind=KIND),
    "claim_many, after a full one": _claim_many_again,
    "complete_many": _of_claims(lambda worker, claims: worker.complete_many((claim, "verdict:1") for claim in claims)),
    "end_many, released": _of_claims(
        lambda worker, claims: worker.end_many(JobOutcome(claim, "released") for claim in claims)
    ),
    "end_many, failed": _of_claims(
        lambda worker, claims: worker.end_many(JobOutcome(claim, "failed") for claim in claims)
    ),
    "renew_many": _of_claims(lambda worker, claims: worker.renew_many(claims)),
}
_TURNS: dict[str, Callable[[Stage, int], Call]] = {"turn": _turn, "turn, a kind given": partial(_turn, kind=KIND)}


def _sized(begin: Callable[[Stage, int], Call], count: int) -> Situation:
    return lambda stage: begin(stage, count)


for _batches, _sizes in ((_BATCHES, SIZES), (_TURNS, TURNS)):
    for _move, _begin in _batches.items():
        SITUATIONS[_move] = {f"of {_count}": _sized(_begin, _count) for _count in _sizes}
