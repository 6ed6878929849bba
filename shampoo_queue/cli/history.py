"""`shampoo history`."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import islice

import click
from rich.text import Text

from shampoo_queue import Event, Shampoo, contract
from shampoo_queue.cli import render, streams
from shampoo_queue.cli.options import Command, inspect
from shampoo_queue.cli.output import emit, emit_list, retry_during_outage
from shampoo_queue.operations.history import list_events

PAGE_SIZE = contract.limit("history_page")
DEFAULT_LIMIT = 100
POLL_SECONDS = 1.0
DETAILS = ("project", "attempts", "fence", "delay_ms", "group", "group_delay_ms", "reason")
EVENT_COLORS = {
    **dict.fromkeys(("created", "requeued", "resumed", "group_resumed"), "cyan"),
    **dict.fromkeys(("claimed", "reclaimed", "released", "deferred"), "yellow"),
    **dict.fromkeys(("completed", "merged", "reviewed"), "green"),
    **dict.fromkeys(("failed", "disabled", "paused", "drained", "revoked"), "red"),
}


@click.command(cls=Command)
@click.argument("entity_id", metavar="[ID]", required=False)
@click.option("--after", metavar="EVENT_ID", help="Start after this event.")
@click.option("--since", metavar="WHEN", help="Start this long ago (90s, 15m, 2h, 7d) or at an ISO 8601 time.")
@click.option("--all", "from_start", is_flag=True, help="With --follow, start at the oldest retained event.")
@click.option("--limit", type=click.IntRange(1, 10**12), help=f"Default: {DEFAULT_LIMIT} events, or all with --follow.")
@click.option("--follow", is_flag=True, help="Print new events as they happen.")
def history(
    entity_id: str | None, after: str | None, since: str | None, from_start: bool, limit: int | None, follow: bool
) -> None:
    """Show or follow the event history.

    Lists the events of the profile, or of the job, lane, principal, quorum or task ID, oldest first. JSON output is a
    single document, or one event per line with --follow.
    """
    if sum([after is not None, since is not None, from_start]) > 1:
        raise click.UsageError("Specify at most one of --after, --since, --all.")
    queue = inspect()
    if since is not None:
        after = queue.ops.event_before(since)
    elif follow and after is None and not from_start:
        after = str(_newest_event(queue))
    events = iter_events(queue, entity_id, after, follow=follow)
    if follow:
        for event in islice(events, limit):
            emit(event, [_describe_event(event)])
        return
    page = list(islice(events, limit or DEFAULT_LIMIT))
    emit_list("events", page, map(_describe_event, page))
    if next(events, None):
        streams.log(f"more: --after {page[-1].id}")


def iter_events(
    queue: Shampoo, entity_id: str | None = None, after: int | str | None = None, *, follow: bool = False
) -> Iterator[Event]:
    """Yield events, oldest first. With `follow`, poll for new ones until stdout is closed."""
    while True:
        read_page = partial(queue.history, entity_id, after, PAGE_SIZE)
        page = retry_during_outage(read_page) if follow else read_page()
        yield from page
        if page:
            after = page[-1].id
        elif follow and (newest := retry_during_outage(partial(_newest_event, queue))) < int(after or 0):
            streams.log(f"warning: the history ends before event {after}, so Redis may have lost writes; continuing")
            after = newest
        if len(page) < PAGE_SIZE and (not follow or streams.wait_for_hangup(POLL_SECONDS)):
            return


def _newest_event(queue: Shampoo) -> int:
    entries = queue.execute(list_events(queue.operator, limit=1)).entries
    return entries[0].id if entries else 0


def _describe_event(event: Event) -> Text:
    parts = [f"{event.id} {event.at} {event.event} {event.entity_id}"]
    if event.to:
        parts.append(f"{event.from_ or ''} -> {event.to}".lstrip())
    parts.append(f"by {render.format_caller(event.actor, event.holder)}")
    parts += [f"{name} {event[name]}" for name in DETAILS if event.get(name)]
    line = Text(streams.escape(" ".join(parts)))
    line.highlight_words([event.event], EVENT_COLORS.get(event.event.partition(".")[2], "bold"))
    return line
