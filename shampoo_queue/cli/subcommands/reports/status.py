"""`shampoo status`, `top` and `who`, which read a profile's status and workers."""

import time
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping
from dataclasses import asdict, replace
from functools import partial
from itertools import islice
from typing import Any

import click
from click.core import ParameterSource
from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from shampoo_queue import Shampoo
from shampoo_queue.cli import render, streams, values
from shampoo_queue.cli.invocation import Command, ExitStatus, Invocation, current
from shampoo_queue.cli.output import emit, is_interactive, retry_during_outage
from shampoo_queue.cli.profiles import call_each, select_profiles
from shampoo_queue.cli.render import MAX_ROWS
from shampoo_queue.cli.shared_options import inspect, warn_if_unused
from shampoo_queue.cli.subcommands.reports.status_view import Layout, overview, retention_warnings, workers_table
from shampoo_queue.contract.errors import EngineError, Unavailable
from shampoo_queue.operations.jobs.workers import WORKER_STATUSES, Workers
from shampoo_queue.operations.reports.stats import Status

# Without --every, `top` sleeps after each read for at least the read's duration times this factor, up to
# MAX_REST_SECONDS. So `top` uses at most about a fifth of the server's time, unless reads are very slow.
REST_FACTOR = 4
# Caps that sleep. Otherwise a read that an outage delayed by 10 s would freeze `top` for another 40 s.
MAX_REST_SECONDS = 6.0
OPTIONAL_PARTS = ("wrapped kinds", "server", "projects", "trends")  # in the order in which `top` leaves them out


@click.command(cls=Command, several_profiles=True)
def status() -> int:
    """Show job counts, throughput and server health.

    If --profile is repeated, the JSON has the status of each under "profiles". Those that cannot be read are listed
    under "unavailable" and on stderr, and the exit status is 3.
    """
    queues = select_profiles()
    url = queues[0].url
    futures = call_each(partial(_read_status, invocation=current()), queues)
    if len(queues) == 1:
        snapshot = futures[0].result()
        emit(_as_json(snapshot, url), overview(snapshot, url, Layout()))
        return ExitStatus.OK
    snapshots = []
    problems = {}
    for queue, future in zip(queues, futures, strict=True):
        try:
            snapshots.append(future.result())
        except (Unavailable, EngineError) as error:
            # After a failure to connect, show the exception's first note, which has the address and the cause.
            problems[queue.profile] = getattr(error, "__notes__", [str(error)])[0]
    unavailable = [{"profile": profile, "error": problem} for profile, problem in problems.items()]
    view = (Group(*overview(snapshot, url, Layout()), "") for snapshot in snapshots)
    profiles = [_as_json(snapshot, url) for snapshot in snapshots]
    emit({"profiles": profiles, "unavailable": unavailable}, view, failed=bool(problems))
    for profile, problem in problems.items():
        streams.log(f"unavailable: profile {profile}: {problem}")
    return ExitStatus.UNAVAILABLE if problems else ExitStatus.OK


def _read_status(queue: Shampoo, invocation: Invocation) -> Status:
    warn_if_unused(queue, invocation)
    snapshot = queue.ops.status()
    if not any(snapshot.jobs.values()):
        invocation.note_nothing_found()
    return snapshot


@click.command(cls=Command)
def who() -> None:
    """List live workers and other lease holders.

    To list the jobs of one, run 'shampoo job list --status claimed --holder HOLDER'.
    """
    listing = inspect().ops.workers()
    count = len(listing.workers)
    emit({**asdict(listing), "count": count}, [workers_table(listing, Layout(max_rows=count))])
    if is_interactive():
        for name in sorted({worker["status"] for worker in listing.workers} - {"live"}):
            streams.log(f"{name.replace('_', ' ')}: {WORKER_STATUSES[name]}")


@click.command(cls=Command, context_settings={"show_default": True})
@click.option("--every", type=values.duration, default=1, help="Time between refreshes, from 0.2 seconds to an hour.")
@click.option("--count", type=click.IntRange(min=1), help="Exit after this many refreshes.")
def top(every: float, count: int | None) -> None:
    """Watch the queue live.

    If stdout is not a terminal, prints the status and the workers as one line of JSON per refresh.
    Without --every, it rests for up to six seconds after a slow read, to leave Redis to the workers.
    """
    every = min(max(every, 0.2), 3_600)
    queue = inspect()
    if not is_interactive():
        for snapshot, listing in islice(_poll(queue, every, streams.log), count):
            workers = {"workers": listing.workers, "more_workers": listing.more}
            streams.write_json(_as_json(snapshot, queue.url) | workers)
        return
    console = render.make_console()
    # With --count, stay off the alternate screen so that the last frame remains visible.
    with Live(
        console=console, screen=count is None, auto_refresh=False, redirect_stdout=False, redirect_stderr=False
    ) as live:
        samples = _poll(queue, every, lambda message: live.update(Text(message, "bold red"), refresh=True))
        for snapshot, listing in islice(samples, count):
            live.update(_fit_screen(console, snapshot, queue.url, listing), refresh=True)


def _fit_screen(console: Console, snapshot: Status, url: str, listing: Workers) -> Group:
    """Draw `top` in the largest layout that fits, or else in the smallest."""

    def draw(layout: Layout) -> Group:
        return Group(*overview(snapshot, url, layout), "", workers_table(listing, layout))

    def fits(layout: Layout) -> bool:
        return len(console.render_lines(draw(layout))) < console.height  # the cursor needs a line too

    # List the layouts from largest to smallest: drop the optional parts one by one, then shorten the tables, and then
    # the list of warnings.
    lengths = range(MAX_ROWS - 1, 1, -1)
    layouts = [Layout(OPTIONAL_PARTS[:count]) for count in range(len(OPTIONAL_PARTS) + 1)]
    layouts += [replace(layouts[-1], max_rows=length) for length in lengths]
    layouts += [replace(layouts[-1], max_unserved=length) for length in lengths]
    first_that_fits = bisect_left(layouts, True, hi=len(layouts) - 1, key=fits)
    return draw(layouts[first_that_fits])


def _poll(queue: Shampoo, interval_seconds: float, report: Callable[[str], None]) -> Iterator[tuple[Status, Workers]]:
    may_rest = click.get_current_context().get_parameter_source("every") is ParameterSource.DEFAULT
    while True:
        started_at = time.monotonic()
        sample = retry_during_outage(lambda: (queue.ops.status(thorough=False), queue.ops.workers()), report)
        ended_at = time.monotonic()
        yield sample
        next_at = started_at + interval_seconds
        if may_rest:
            rest_seconds = min(REST_FACTOR * (ended_at - started_at), MAX_REST_SECONDS)
            next_at = max(next_at, ended_at + rest_seconds)
        if streams.wait_for_hangup(max(0.0, next_at - time.monotonic())):
            return


def _as_json(snapshot: Status, url: str) -> dict[str, Any]:
    result = {"url": url, **asdict(snapshot)}
    result["throughput"]["minutes"] = list(filter(_has_activity, result["throughput"]["minutes"]))
    result["retention"]["warnings"] = list(retention_warnings(snapshot.retention))
    return result


def _has_activity(minute: Mapping[str, Any]) -> bool:
    return any(count for name, count in minute.items() if name != "at")
