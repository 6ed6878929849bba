"""``shampoo job`` and ``expire``: the operators' look at jobs, and their moves on one or on many."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any

import click

from shampoo_queue.cli import pages, progress
from shampoo_queue.cli.settings import Command, Group, current, given
from shampoo_queue.cli.terminal import answer
from shampoo_queue.contract.errors import JobNotFound

if TYPE_CHECKING:
    from shampoo_queue.client import Shampoo
    from shampoo_queue.operations.controls import BulkResult
    from shampoo_queue.operations.queries import Page

COLUMNS = ("job_id", "status", "kind", "project", "attempts", "owner", "changed_at")
OPEN = frozenset({"queued", "delayed", "claimed", "expired", "exhausted", "damaged"})
REFUSED = 1


@click.group(cls=Group)
def job() -> None:
    """Look at jobs, or move them as an operator."""


@job.command("list")
@click.option(
    "--status",
    help="Only jobs that stand so: queued, delayed, claimed, expired, exhausted, completed, failed or damaged.",
)
@click.option("--kind", callback=given, help="Only this kind.")
@click.option("--project", help="Only this project; '' is untagged jobs.")
@click.option("--lane", "lane_id", metavar="LANE_ID", callback=given, help="Only jobs of this lane.")
@click.option("--owner", metavar="CLIENT", callback=given, help="Only jobs that this principal holds or ended.")
@pages.options
def job_list(
    status: str | None,
    kind: str | None,
    project: str | None,
    lane_id: str | None,
    owner: str | None,
    asked: pages.Asked,
) -> None:
    """List jobs, newest change first.

    A job that moves while the list is read comes to the front, and may be missed or stand twice in it.
    """
    with current().look() as queue:
        pages.show(
            lambda limit, cursor: queue.ops.jobs(
                status=status,
                kind=kind,
                project=project,
                lane_id=lane_id,
                owner=owner,
                limit=limit,
                cursor=cursor,
            ),
            asked,
            "jobs",
            COLUMNS,
        )


@job.command("show")
@click.argument("job_id")
@click.option("--payload", is_flag=True, help="Show the payload too.")
@click.option("--history", "with_history", is_flag=True, help="Show what happened to it too.")
def job_show(job_id: str, payload: bool, with_history: bool) -> None:
    """Print a job with all that is stored of it.

    As in lists, 'status' is how it stands now, expired for instance, and 'state' how it is stored.
    """
    with current().open() as queue:
        stored = queue.ops.job(job_id)
        if stored is None:
            raise JobNotFound
        if payload:
            stored["payload"] = queue.ops.payload(job_id)
        pages.entity(queue, job_id, stored, with_history)


# Moves ----------------------------------------------------------------------------------------------------------


@job.command("requeue")
@click.argument("job_id", required=False)
@click.option("--exhausted", "status", flag_value="exhausted", help="All jobs that have no attempt left.")
@click.option("--failed", "status", flag_value="failed", help="All jobs that failed.")
@click.option("--kind", callback=given, help="Of these, only this kind.")
@click.option("--project", help="Of these, only this project; '' is untagged jobs.")
def job_requeue(job_id: str | None, status: str | None, kind: str | None, project: str | None) -> int | None:
    """Queue an exhausted or failed job again, with no attempt used; or all of them."""
    if (status is None) == (job_id is None):
        raise click.UsageError("Give either a JOB_ID, --exhausted or --failed.")
    if job_id is not None and (kind is not None or project is not None):
        raise click.UsageError("--kind and --project belong to --exhausted and --failed.")
    with current().open() as queue:
        if job_id is None:
            found = _pages(queue, status=status, kind=kind, project=project)
            return _in_bulk(found, lambda job_ids: queue.ops.requeue_many(job_ids), "requeued", OPEN | {"failed"})
        queue.ops.requeue(job_id)
        answer({"job_id": job_id, "state": "queued"}, moved=True)
        return None


@job.command("cancel")
@click.argument("job_id", required=False)
@click.option("--kind", callback=given, help="All jobs of this kind that have no outcome, claimed ones too.")
@click.option("--project", help="Of these, only this project; '' is untagged jobs.")
@click.option("--reason", required=True, help="Why, in 1 to 512 characters.")
def job_cancel(job_id: str | None, kind: str | None, project: str | None, reason: str) -> int | None:
    """End a job that has no outcome yet as failed; or all of a kind."""
    if (job_id is None) == (kind is None):
        raise click.UsageError("Give either a JOB_ID or --kind.")
    if job_id is not None and project is not None:
        raise click.UsageError("--project belongs to --kind.")
    with current().open() as queue:
        if job_id is None:
            found = _until_none_is_left(lambda: _pages(queue, status=None, kind=kind, project=project))
            return _in_bulk(found, lambda job_ids: queue.ops.cancel_many(job_ids, reason), "cancelled")
        queue.ops.cancel(job_id, reason)
        answer({"job_id": job_id, "state": "failed"}, moved=True)
        return None


def _pages(queue: Shampoo, **filters: Any) -> Iterator[Page]:
    """Give every job that fits, page by page. One that is moved comes to the front of the list, behind which this goes
    on; so none is met twice."""
    return pages.each(
        lambda limit, cursor: queue.ops.jobs(limit=limit, cursor=cursor, **filters), pages.Asked(None, None)
    )


def _until_none_is_left(walk: Callable[[], Iterator[Page]]) -> Iterator[Page]:
    """Walk again over what moved meanwhile, and so came to the front behind the walk, until no open job is there."""
    seen, met = 0, True
    while met:
        before, met = seen, False
        for page in walk():
            fresh = tuple(entry for entry in page.entries if entry["event"] > before)
            seen = max([seen, *(entry["event"] for entry in fresh)])
            met = met or any(entry["status"] in OPEN for entry in fresh)
            yield replace(page, entries=fresh)
            if int(page.cursor or 0) <= before:
                break


def _in_bulk(
    found: Iterator[Page], move: Callable[[list[str]], BulkResult], what: str, statuses: frozenset[str] = OPEN
) -> int | None:
    """Move the jobs that stand so, page by page. Those refused have moved on by themselves; they are counted by
    code."""
    moved, newest, refused, ended = 0, 0, Counter[str](), False
    try:
        with progress.shown() as show:
            for page in found:
                events = [entry["event"] for entry in page.entries]
                newest = newest or max([*events, int(page.cursor or 0)], default=0)
                done = move([entry["job_id"] for entry in page.entries if entry["status"] in statuses])
                moved += len(done.succeeded)
                refused.update(code for _, code in done.rejected)
                show("events looked through", newest - int(page.cursor or 0), newest)
        ended = True
    finally:
        if ended or moved or refused:  # whatever ended it, what was moved stands
            answer({what: moved, "refused": dict(refused)}, moved=True, finding=bool(refused))
    return REFUSED if refused else None


@click.command(cls=Command)
def expire() -> None:
    """Put back what the indexes miss.

    Every job is held against them; no state and no owner changes. A claim finds expired work without this.
    """
    with current().open() as queue:
        answer(asdict(queue.ops.expire()), moved=True)
