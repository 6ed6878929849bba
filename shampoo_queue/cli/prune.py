"""``shampoo prune``: delete what is kept no longer, and archive it first when asked."""

from __future__ import annotations

import os
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any

import click

from shampoo_queue.admin.export import event_line, job_line
from shampoo_queue.cli import streams
from shampoo_queue.cli.export import encoded, end_last_line, named, to_stdout
from shampoo_queue.cli.progress import Show, shown
from shampoo_queue.cli.settings import Command, current
from shampoo_queue.cli.terminal import answer
from shampoo_queue.clock import now
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.operations.retention import Retention

if TYPE_CHECKING:
    from shampoo_queue.client import Shampoo
    from shampoo_queue.operations.retention import EventBatch, JobBatch

DONE, FOUND = 0, 1
LEASE_SECONDS = 60.0
WAIT_SECONDS = 30.0  # for a pass of the maintenance that is under way
Archive = Callable[[Iterable[Mapping[str, Any]]], None]


@dataclass(slots=True)
class Tally:
    """What is gone, or would be."""

    jobs: int = 0
    job_bytes: int = 0
    events: int = 0
    event_bytes: int = 0


@click.command(cls=Command)
@click.option("--only", type=click.Choice(["jobs", "history"]), help="Only jobs that ended, or only events.")
@click.option("--archive", metavar="FILE|-", help="Write what goes as JSON lines first, behind what the file holds.")
@click.option("--dry-run", is_flag=True, help="Only tell how much would go.")
def prune(only: str | None, archive: str | None, dry_run: bool) -> int:
    """Delete what is kept no longer.

    What 'shampoo settings' lets be kept stays: jobs that ended and events, by age, number and bytes. Nothing live is
    ever deleted. Events go once the checkpoint carries what they told, so that 'shampoo verify' still holds. Every
    batch is in the archive, and the archive on the disk, before the batch is deleted.
    """
    tally = Tally()
    with _archive(None if dry_run else archive) as keep, current().open() as queue, shown() as show:
        if dry_run:
            broken = _look(queue, only, tally, show)
        else:
            broken = _prune(queue, only, keep, tally, show)
    told = {**asdict(tally), "dry_run": dry_run}
    if archive == "-":
        streams.note(f"pruned {tally.jobs:,} jobs and {tally.events:,} events")
    else:
        answer(told, moved=not dry_run, finding=bool(broken))
    for sentence in broken:
        streams.note(f"{sentence}; 'shampoo verify' tells more")
    return FOUND if broken else DONE


def _look(queue: Shampoo, only: str | None, tally: Tally, show: Show) -> list[str]:
    """Count what would go; say why jobs or events could not, if so."""
    state, jobs, events = queue.execute(Retention(queue.operator, queue.profile).usage()), None, None
    while only != "history" and (jobs is None or jobs.more):
        jobs = queue.execute(Retention(queue.operator, queue.profile).jobs_to_prune(jobs))
        _count_jobs(tally, len(jobs.jobs), sum(job.bytes for job in jobs.jobs))
        show("jobs", tally.jobs, state.finished_jobs)
    while only != "jobs" and (events is None or events.more):
        events = queue.execute(Retention(queue.operator, queue.profile).events_to_trim(events))
        _count_events(tally, events)
        show("events", tally.events, state.seq - state.checkpoint)
    return _broken(jobs, events)


def _prune(queue: Shampoo, only: str | None, keep: Archive, tally: Tally, show: Show) -> list[str]:
    """Delete what is due, batch by batch; say why jobs or events could not be, if so."""
    jobs: JobBatch | None = None
    events: EventBatch | None = None
    state = queue.execute(Retention(queue.operator, queue.profile).usage())
    with _lease(queue, tally) as hold:
        more = only != "history"
        while more:
            jobs = queue.execute(Retention(queue.operator, queue.profile).jobs_to_prune(full=keep is not _nowhere))
            keep(map(job_line, jobs.jobs))
            gone = (
                queue.execute(Retention(queue.operator, queue.profile).prune_jobs(jobs))
                if jobs.upto > jobs.after
                else None
            )
            _count_jobs(tally, gone.jobs if gone else 0, gone.bytes if gone else 0)
            show("jobs", tally.jobs, state.finished_jobs)
            more = jobs.more
            hold()
        more = only != "jobs"
        while more:
            events = queue.execute(Retention(queue.operator, queue.profile).events_to_trim())
            keep(map(event_line, events.events))
            if queue.execute(Retention(queue.operator, queue.profile).trim_history(events)):
                _count_events(tally, events)
            show("events", tally.events, state.seq - state.checkpoint)
            more = events.more
            hold()
    return _broken(jobs, events)


def _broken(jobs: JobBatch | None, events: EventBatch | None) -> list[str]:
    found = {
        "jobs are not pruned": jobs.error if jobs else "",
        "history is not trimmed": events.error if events else "",
    }
    return [f"{what}: {why}" for what, why in found.items() if why]


def _count_jobs(tally: Tally, jobs: int, size: int) -> None:
    tally.jobs, tally.job_bytes = tally.jobs + jobs, tally.job_bytes + size


def _count_events(tally: Tally, page: EventBatch) -> None:
    tally.events, tally.event_bytes = tally.events + len(page.events), tally.event_bytes + page.bytes


# One at a time ----------------------------------------------------------------------------------------------------


@contextmanager
def _lease(queue: Shampoo, tally: Tally) -> Iterator[Callable[[], None]]:
    """Hold the lease under which one at a time prunes, and tell in history at the end what is gone.

    Gives what keeps it held. Raises `Unavailable` when somebody else keeps it.
    """
    name, until, renewed = uuid.uuid4().hex, now() + WAIT_SECONDS, now()
    while not queue.execute(Retention(queue.operator, queue.profile).acquire_lock(name, LEASE_SECONDS)):
        if now() > until:
            raise Unavailable("somebody else prunes this profile at the moment")
        time.sleep(0.2)

    def hold() -> None:
        nonlocal renewed
        if now() - renewed > LEASE_SECONDS / 4:
            if not queue.execute(Retention(queue.operator, queue.profile).acquire_lock(name, LEASE_SECONDS)):
                raise Unavailable("somebody else has begun to prune this profile")
            renewed = now()

    try:
        yield hold
    finally:
        queue.execute(Retention(queue.operator, queue.profile).release_lock(name, tally.jobs, tally.events))


# The archive ------------------------------------------------------------------------------------------------------


def _nowhere(_: Iterable[Mapping[str, Any]]) -> None:
    pass


@contextmanager
def _archive(name: str | None) -> Iterator[Archive]:
    """Give what writes lines so that they last: on the disk when it comes back."""
    if name is None:
        yield _nowhere
        return
    if name == "-":
        yield _to_stdout
        return
    with named(name):
        end_last_line(name)
        file = os.fdopen(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab")
    with named(name), file:

        def keep(lines: Iterable[Mapping[str, Any]]) -> None:
            file.write(encoded(lines))
            file.flush()
            os.fsync(file.fileno())

        yield keep


def _to_stdout(lines: Iterable[Mapping[str, Any]]) -> None:
    to_stdout(lines)
    with suppress(OSError):  # a pipe has no disk behind it
        os.fsync(1)
