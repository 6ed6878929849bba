"""Fill a queue for a measurement, from several processes, through the library's own batches.

What stands there afterwards is what the product itself wrote: its keys, its history, its counts.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from itertools import islice
from typing import Any, Self

from shampoo_queue import Client, Shampoo, ToolError
from shampoo_queue.contract import limit
from shampoo_queue.operations.batches import JobOutcome

BATCH = 500
PARTS = 3  # processes; the server's own thread is busy before they are
ALONE = 5_000  # what one process does sooner than several begin
HOUR = 3600

Make = Callable[["Filler", int, int], int]


@dataclass(frozen=True)
class Place:
    """Where a queue is to be filled."""

    url: str
    profile: str


@dataclass(frozen=True)
class Filler:
    """One process that fills, the ``part``-th: ``conductor`` creates, ``worker`` sees every project."""

    part: int
    conductor: Client
    worker: Client

    @classmethod
    def of(cls, queue: Shampoo, part: int) -> Self:
        conductor, worker = (queue.client(name, holder=f"fill/{part}") for name in ("conductor", "filler"))
        return cls(part, conductor, worker)

    def create(self, jobs: Iterable[Mapping[str, Any]]) -> int:
        """Create jobs, each given by the arguments of ``job_create``; give how many there are."""
        rest, made = iter(jobs), 0
        while batch := list(islice(rest, BATCH)):
            made += len(_sound(self.conductor.create_many(batch)))
        return made

    def complete(self, most: int) -> int:
        """Claim so many jobs and complete them."""
        return self._claimed(most, lambda claims: self.worker.complete_many((claim, "ref") for claim in claims))

    def fail(self, most: int) -> int:
        """Claim so many jobs and let them fail."""

        def fail(claims: list[Any]) -> list[Any]:
            return self.worker.end_many(JobOutcome(claim, "failed", reason="as it happens") for claim in claims)

        return self._claimed(most, fail)

    def lease(self, most: int, seconds: int = HOUR) -> int:
        """Claim so many jobs and keep them."""
        return self._claimed(most, lambda claims: claims, seconds)

    def exhaust(self, kind: str) -> int:
        """Claim and give back the jobs of a kind until none is claimable; give how many have no attempt left then."""
        spent = 0
        while claims := self.worker.claim_many(BATCH, kind=kind, lease_seconds=HOUR):
            spent += len(_sound(self.worker.end_many(JobOutcome(claim, "released") for claim in claims)))
        return spent // limit("attempts")

    def _claimed(self, most: int, then: Callable[[list[Any]], list[Any]], seconds: int = HOUR) -> int:
        done = 0
        while done < most and (claims := self.worker.claim_many(min(BATCH, most - done), lease_seconds=seconds)):
            done += len(_sound(then(claims)))
        return done


def _sound(results: list[Any]) -> list[Any]:
    """Stop at the first move that was refused: a queue that is not as full as it should be measures nothing."""
    for result in results:
        if isinstance(result, ToolError):
            raise result
    return results


def open_profile(place: Place, projects: Iterable[str]) -> None:
    """Register the two principals in whose names processes fill."""
    with Shampoo.connect(place.url, profile=place.profile) as queue:
        queue.registry.add_principal("conductor", conductor=True, grants=projects)
        queue.registry.add_principal("filler", grants=["*"])


def in_parts(place: Place, count: int, make: Make, parts: int = PARTS) -> float:
    """Let processes share ``count``, each running ``make(filler, first, share)``; give what was made a second.

    ``make`` is a function of a module, or a partial of one, and gives how many it made. Raises `RuntimeError` when
    that is not ``count`` in all.
    """
    parts = max(1, min(parts, count // ALONE))
    bounds = [count * part // parts for part in range(parts + 1)]
    began = time.monotonic()
    if parts == 1:
        made = _part(place, make, 0, 0, count)
    else:
        # The server comes first wherever there are fewer cores than processes: it is the scripts that are timed.
        with ProcessPoolExecutor(parts, initializer=os.nice, initargs=(19,)) as pool:
            shares = [
                pool.submit(_part, place, make, part, bounds[part], bounds[part + 1] - bounds[part])
                for part in range(parts)
            ]
            made = sum(share.result() for share in shares)
    if made != count:
        raise RuntimeError(f"{made:,} were made of {count:,}")
    return made / (time.monotonic() - began)


def _part(place: Place, make: Make, part: int, first: int, share: int) -> int:
    with Shampoo.connect(place.url, profile=place.profile) as queue:
        return make(Filler.of(queue, part), first, share)
