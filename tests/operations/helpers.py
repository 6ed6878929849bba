"""Shared helpers for the query, retention and claim tests."""

import re
from collections.abc import Callable, Mapping, Sequence
from itertools import count
from typing import Any, NamedTuple

from shampoo_queue import Client, JobOutcome
from shampoo_queue.contract.results import JobClaimResult, JobInfo
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.jobs import bulk
from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from shampoo_queue.operations.queries.paging import Page
from shampoo_queue.operations.queries.records import list_jobs
from shampoo_queue.storage.protocol import Operation
from tests.support.queue import Queue

# The principals of add_principals.
WILDCARD = Caller("star")
PROJECT_A = Caller("a")

MISSING_ID = "6f2f1a52-0000-4000-8000-000000000000"


def read_pages[T](read: Callable[..., Page[T]], **filters: Any) -> list[T]:
    """Return the entries of every page of a listing."""
    entries: list[T] = []
    cursor = None
    while cursor != "":
        page = read(cursor=cursor, **filters)
        assert page.cursor != cursor
        entries += page.entries
        cursor = page.cursor
    return entries


def all_jobs(queue: Queue, caller: Caller, **filters: Any) -> list[JobInfo]:
    """Return every job that a principal can list."""
    return read_pages(lambda **options: queue.shampoo.execute(list_jobs(caller, brief=True, **options)), **filters)


def count_commands(queue: Queue) -> int:
    """Return how many commands the server has run on data, those inside scripts included."""
    stats = queue.command("INFO", "commandstats").decode()
    return sum(map(int, re.findall(r"^cmdstat_(?!hello)[hzx]\w+:calls=(\d+)", stats, re.MULTILINE)))


def after_each_step[T](operation: Operation[T], callback: Callable[[int], object]) -> Operation[T]:
    """Run an operation, passing each step's index to ``callback`` once its reply has arrived."""
    reply, steps = None, count()
    while True:
        try:
            step = operation.send(reply)
        except StopIteration as stop:
            result: T = stop.value
            return result
        reply = yield step
        callback(next(steps))


class WorkerReply(NamedTuple):
    """The reply to a worker's call."""

    results: list[Any]
    claims: list[JobClaimResult]
    cursor: str | None
    poll_seconds: float | None
    suspects_due_seconds: float

    @property
    def job_ids(self) -> list[str]:
        return [claim.job_id for claim in self.claims]

    @property
    def kinds(self) -> list[str]:
        return [claim.kind for claim in self.claims]

    @property
    def projects(self) -> list[str]:
        return [claim.meta.project for claim in self.claims]


def worker_claim(
    client: Client,
    kinds: list[str],
    count: int = 1,
    *,
    full: Sequence[str] = (),
    free: Mapping[str, int] | None = None,
    ahead: Mapping[str, int] | None = None,
    outcomes: Sequence[JobOutcome] = (),
    waiter: str | None = None,
    cursor: str = "",
    **fields: Any,
) -> WorkerReply:
    """Make a worker's call.

    Args:
        full: The kinds that have no free slot.
        free: Instead of `full`, the free slots of each kind. A kind that is left out has none.
        ahead: How many jobs of each kind to claim beyond its slots.
        fields: Other fields of `ClaimSpec`.
    """
    if full:
        free = {kind: count for kind in kinds if kind not in full}
    if free is not None:
        fields["free"] = tuple(free.get(kind, 0) for kind in kinds)
    if ahead is not None:
        fields["ahead"] = tuple(ahead.get(kind, 0) for kind in kinds)
    fields.setdefault("lease_seconds", (300,) * len(kinds))
    spec = ClaimSpec(count, tuple(kinds), **fields)
    return WorkerReply(*client.execute(bulk.worker_finish_and_claim(client.caller, outcomes, spec, waiter, cursor)))
