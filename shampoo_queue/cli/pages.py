"""Show a list of any size page by page: as one document, as a stream of lines, or as a table for people."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import click

from shampoo_queue import contract
from shampoo_queue.cli import streams
from shampoo_queue.cli.fitting import Column, fits, fitted, moment
from shampoo_queue.cli.settings import number
from shampoo_queue.cli.terminal import answer, cell, fields, for_people, printed, width

if TYPE_CHECKING:
    from rich.text import Text

    from shampoo_queue.client import Shampoo
    from shampoo_queue.operations.history import Event
    from shampoo_queue.operations.queries import Page

    Shown = dict[str, object]

PAGE = 100
USUAL = 50
INDENT = 2
HISTORY = contract.limit("history_page")

More = Callable[[int, str | None], "Page"]


@dataclass(frozen=True, slots=True)
class Asked:
    """How much of a list is asked for: ``most`` entries behind the cursor, None for all."""

    most: int | None
    cursor: str | None


def options(command: Callable[..., None]) -> Callable[..., None]:
    """Give a command the options of a list; it gets them as ``asked``."""

    @click.option("--limit", metavar="NUMBER", help=f"How many; {USUAL} unless given.")
    @click.option("--cursor", metavar="CURSOR", help="Go on behind a list that ended with this cursor.")
    @click.option("--all", "everything", is_flag=True, help="All of them, as JSON objects, one a line.")
    @functools.wraps(command)
    def run(*given: Any, limit: str | None, cursor: str | None, everything: bool, **others: Any) -> None:
        if everything and limit is not None:
            raise click.UsageError("Give either --limit or --all.")
        most = number("limit", str(USUAL) if limit is None else limit, 1)
        asked = Asked(None if everything else most, cursor)
        command(*given, asked=asked, **others)

    return run


def each(more: More, asked: Asked) -> Iterator[Page]:
    """Give page after page, at most as many entries as asked for."""
    cursor, left = asked.cursor, asked.most
    while True:
        page = more(PAGE if left is None else min(left, PAGE), cursor)
        yield page
        cursor = page.cursor
        left = None if left is None else left - len(page.entries)
        if not cursor or left == 0:
            return


def show(more: More, asked: Asked, name: str, columns: Sequence[str]) -> None:
    """Print a list: all of it as a stream of lines, so many of it as one document or as a table."""
    if asked.most is None:
        for page in each(more, asked):
            for entry in page.entries:
                streams.document(entry)
        return
    entries: list[Shown] = []
    cursor = now = ""
    for page in each(more, asked):
        entries += page.entries
        cursor, now = page.cursor, page.now
    if not for_people():
        streams.document({name: entries, "count": len(entries), "cursor": cursor})
        return
    if entries:
        streams.text(_table(entries, columns, now))
    streams.text(f"{len(entries):,} {name if len(entries) != 1 else name.removesuffix('s')}\n")
    if cursor:
        streams.note(f"more: --cursor {cursor}")


def _table(entries: Sequence[Shown], names: Sequence[str], now: str) -> str:
    """Lay a list out: a line for each entry where there is room, else one for its id and one for all else."""
    columns = [_column(name) for name in names]
    rows = [[_cell(name, entry[name], now) for name in names] for entry in entries]
    if fits(columns, rows):
        return printed(fitted(columns, rows))
    from rich.console import Group
    from rich.padding import Padding

    told = fitted(columns[1:], [row[1:] for row in rows], width() - INDENT)
    ids = fitted(columns[:1], [row[:1] for row in rows])
    lines = printed(Padding(told, (0, 0, 0, INDENT))).splitlines()
    heads = printed(Group(ids)).splitlines()
    return "".join(f"{head}\n{line}\n" for head, line in zip(heads, lines, strict=True))


def _column(name: str) -> Column:
    if name.endswith("_at"):
        return Column(f"{name.removesuffix('_at')} UTC")
    if name == "attempts":
        return Column(name, right=True)
    return Column(name, least=6 if name in ("kind", "project", "owner", "assignee") else None)


def _cell(name: str, value: Any, now: str) -> str | Text:
    return moment(now, value) if name.endswith("_at") else cell(value)


def entity(queue: Shampoo, entity_id: str, stored: Shown, with_history: bool) -> None:
    """Print one entry as it is stored, and what happened to it where that is asked for."""
    events = list(events_of(queue, entity_id)) if with_history else []
    if not for_people():
        answer({**stored, **({"history": events} if with_history else {})})
        return
    streams.text(fields(stored))
    if events:
        from shampoo_queue.cli.feed import line

        streams.text("\n" + "".join(printed(cell(line(event))) for event in events))


def events_of(queue: Shampoo, entity_id: str) -> Iterator[Event]:
    """Give the events of one entity, page by page."""
    after: str | None = None
    while True:
        page = queue.history(entity_id, after, HISTORY)
        yield from page
        if len(page) < HISTORY:
            return
        after = str(page[-1]["id"])
