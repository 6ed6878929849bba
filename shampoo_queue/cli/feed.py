"""``shampoo history``: every accepted move, a page of them or as it happens."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from shampoo_queue import contract
from shampoo_queue.cli import streams
from shampoo_queue.cli.settings import Command, current, number
from shampoo_queue.cli.terminal import cell, for_people, printed

if TYPE_CHECKING:
    from shampoo_queue.client import Shampoo
    from shampoo_queue.operations.history import Event

PAGE = contract.limit("history_page")
USUAL = 100
POLL_SECONDS = 1.0
_COLOUR_OF = {
    **dict.fromkeys(("created", "requeued", "resumed"), "cyan"),
    **dict.fromkeys(("claimed", "reclaimed", "released"), "yellow"),
    **dict.fromkeys(("completed", "merged", "reviewed"), "green"),
    **dict.fromkeys(("failed", "disabled", "paused", "drained", "revoked"), "red"),
}


@click.command(cls=Command)
@click.argument("entity_id", metavar="[ID]", required=False)
@click.option("--after", metavar="NUMBER", help="Begin after the event of this id.")
@click.option("--all", "whole_history", is_flag=True, help="With --follow: begin with the first event that is kept.")
@click.option("--since", metavar="WHEN", help="Begin so long ago (90s, 15m, 2h, 7d), or at an instant in ISO-8601.")
@click.option("--limit", metavar="NUMBER", help=f"How many events; {USUAL} unless given, no end with --follow.")
@click.option("--follow", is_flag=True, help="Wait for new events and print them, until interrupted.")
def history(
    entity_id: str | None, after: str | None, whole_history: bool, since: str | None, limit: str | None, follow: bool
) -> None:
    """Print what happened, oldest first.

    Events of the profile, or of the job, lane, principal, quorum or task ID: from the beginning, or with --follow
    only those that are still to come, unless --after, --since or --all says where to begin. When standard output is no
    terminal, one JSON document of the events; with --follow one JSON object a line.
    """
    if sum([after is not None, since is not None, whole_history]) > 1:
        raise click.UsageError("Give one of --after, --since and --all.")
    most = None if limit is None and follow else number("limit", str(USUAL) if limit is None else limit, 1)
    with current().look() as queue:
        if since is not None:
            after = queue.ops.event_before(since)
        elif follow and after is None and not whole_history:
            after = str(queue.ops.history_head()[0])
        if follow:
            for event in _events(queue, entity_id, after, most, follow):
                _show(event) if for_people() else streams.document(event)
        else:
            _page(queue, entity_id, after, most or USUAL)


def _page(queue: Shampoo, entity_id: str | None, after: str | None, most: int) -> None:
    """Print so many events, and say when there are more."""
    found = list(_events(queue, entity_id, after, most + 1, False))
    shown = found[:most]
    if for_people():
        for event in shown:
            _show(event)
    else:
        streams.document({"events": shown, "count": len(shown)})
    if len(found) > most:
        streams.note(f"more: --after {shown[-1]['id']}")


def _events(
    queue: Shampoo, entity_id: str | None, after: str | None, most: int | None, follow: bool
) -> Iterator[Event]:
    """Give events, page by page, until there are no more, or as many as asked for."""
    while most is None or most > 0:
        size = PAGE if most is None else min(most, PAGE)
        page = queue.history(entity_id, after, size)
        yield from page
        after = str(page[-1]["id"]) if page else after
        most = None if most is None else most - len(page)
        if len(page) < size and (not follow or streams.reader_gone(POLL_SECONDS)):
            return


def _show(event: Event) -> None:
    shown = cell(line(event))
    shown.highlight_words([event["event"]], _COLOUR_OF.get(event["event"].partition(".")[2], "bold"))
    streams.text(printed(shown))


def line(event: Event) -> str:
    """Tell one event in one line."""
    moved = f"{event.from_ or ''} -> {event.to}".lstrip() if event.to else ""
    by = f"by {event.actor} ({event.holder})" if event.holder else f"by {event.actor}"
    facts = [f"{name} {event[name]}" for name in ("project", "attempts", "fence", "reason") if event.get(name)]
    return " ".join(filter(None, [f"{event.id} {event.at} {event.event} {event.entity_id}", moved, by, *facts]))
