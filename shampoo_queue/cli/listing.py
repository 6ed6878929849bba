"""The paging options and the output of commands that list records."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import chain
from typing import Any

import click
from rich.console import RenderableType

from shampoo_queue.cli import render, streams
from shampoo_queue.cli.invocation import current
from shampoo_queue.cli.output import emit, is_interactive
from shampoo_queue.operations.queries.records import Page

PAGE_SIZE = 100
DEFAULT_LIMIT = 50
PAGING = (
    click.Option(["--limit"], type=click.IntRange(min=1), help=f"Maximum entries. Default: {DEFAULT_LIMIT}."),
    click.Option(["--cursor"], help="Continue from the cursor of a previous listing."),
    click.Option(["--all", "stream"], is_flag=True, help="Print every entry, one JSON object per line."),
)


def print_listing(
    noun: str,
    fetch: Callable[..., Page[Any]],
    describe: Callable[[Sequence[Mapping[str, Any]], str], RenderableType],
    limit: int | None,
    cursor: str | None,
    stream: bool,
    **filters: Any,
) -> None:
    """Print the entries that `fetch` returns page by page. `describe` lays them out, given the server's time."""
    if stream and limit:
        raise click.UsageError("--all cannot be combined with --limit.")
    entries: list[Mapping[str, Any]] = []
    limit = limit or DEFAULT_LIMIT
    found = 0
    # With `stream`, entries are printed instead of collected, so the loop runs until the last page.
    while len(entries) < limit:
        page_size = PAGE_SIZE if stream else min(limit - len(entries), PAGE_SIZE)
        page = fetch(limit=page_size, cursor=cursor, **filters)
        found += len(page.entries)
        for entry in page.entries:
            if stream:
                streams.write_json(entry)
            else:
                entries.append(entry)
        cursor = page.cursor
        if not cursor:
            break
    if not stream:
        tables = (describe(rows, page.now) for rows in [entries] if rows)
        view = chain(tables, [render.pluralize(len(entries), noun)])
        emit({render.to_plural(noun): entries, "count": len(entries), "cursor": cursor}, view)
    if not found:
        current().note_nothing_found()
    if cursor and is_interactive():
        streams.log(f"more: --cursor {cursor}")
