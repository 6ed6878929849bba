"""Find the jobs that wait for their own batch, through other jobs and batches.

A create or a wait refuses such a cycle, but follows only 1,000 links in search of it. Every cycle goes through a batch,
because a job's parents are older than the job.
"""

from collections import defaultdict
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from itertools import batched

from shampoo_queue.admin.checks.reads import WRONG_TYPE, decode, key
from shampoo_queue.admin.checks.scan import Scanner

_PAGE_SIZE = 200
_MAX_NAMED = 10
_AWAITED_PENDING = "0"  # `Batches.AWAITED` in batches.lua


def check_cycles(scanner: Scanner) -> bool:
    """Follow the dependents of all unfinished batches, and report each cycle among them."""
    # By the ID of a job or batch: what waits for it. Each has the job that makes it wait, which may be itself.
    waiting: dict[str, dict[str, str]] = defaultdict(dict)
    unvisited = [
        batch_id for status in ("open", "running") for batch_id in _list_members(scanner, key("batches", status, "*"))
    ]
    seen = set(unvisited)
    while parents := unvisited:
        unvisited = []
        for parent_id in _keep_those_with_dependents(scanner, parents):
            for source, target, job_id in _list_links(scanner, parent_id):
                waiting[source].setdefault(target, job_id)
                if target not in seen:
                    seen.add(target)
                    unvisited.append(target)
    _report_cycles(scanner, waiting)
    return False


def _list_members(scanner: Scanner, name: str) -> Iterator[str]:
    if decode(scanner.command("TYPE", name)) != "zset":
        return
    cursor = None
    while cursor != "0":
        cursor, page = decode(scanner.command("ZSCAN", name, cursor or "0", "COUNT", _PAGE_SIZE))
        yield from page[::2]


def _keep_those_with_dependents(scanner: Scanner, parent_ids: list[str]) -> Iterator[str]:
    for page in batched(parent_ids, _PAGE_SIZE, strict=False):
        found = scanner.read(*(("EXISTS", key("dependents", parent_id)) for parent_id in page))
        yield from (parent_id for parent_id, exists in zip(page, found, strict=True) if exists)


def _list_links(scanner: Scanner, parent_id: str) -> Iterator[tuple[str, str, str]]:
    """Yield what is waited for, what waits for it, and the job that is responsible, for a parent and its dependents.

    A dependent that has no dependents itself is replaced with its batch, so that a large batch takes no memory.
    """
    for page in batched(_list_members(scanner, key("dependents", parent_id)), _PAGE_SIZE, strict=False):
        fields = ("state", "blocked_by", "batch_id", "has_dependents", "fence", "waiting_for_batch")
        for each, row in zip(page, scanner.read(*(("HMGET", key("job", each), *fields) for each in page)), strict=True):
            values = ["?"] * len(fields) if row == WRONG_TYPE else row
            state, blocked_by, batch_id, has_dependents, fence, wait = values
            if not state:  # a batch, which may wait for the job whose duplicate it has skipped
                if scanner.read(("ZSCORE", key("batch_jobs", each, "awaited"), parent_id)) == [_AWAITED_PENDING]:
                    yield parent_id, each, parent_id
            elif state == "queued" and (parent_id in (blocked_by or "") or wait == f"{fence} {parent_id}"):
                if has_dependents:
                    yield parent_id, each, each
                if batch_id:
                    yield parent_id, batch_id, each


def _report_cycles(scanner: Scanner, waiting: dict[str, dict[str, str]]) -> None:
    """Report a cycle, remove one of its links, and search again."""
    while True:
        try:
            TopologicalSorter(waiting).prepare()
        except CycleError as error:
            cycle: list[str] = error.args[1]
        else:
            return
        job_id = waiting[cycle[1]].pop(cycle[0])
        names = ", ".join(cycle[:-1][:_MAX_NAMED])
        message = f"can never run, because it is in a cycle of jobs and batches that wait for each other: {names}"
        advice = f"cancel a job of the cycle, as with 'shampoo job cancel {job_id}'"
        scanner.report_damage("dependency_cycle", key("job", job_id), message, advice)
