"""The paging options and the output of commands that list or show records."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any

import click
from rich.console import RenderableType

from shampoo_queue.cli import csv_output, render, streams
from shampoo_queue.cli.invocation import current
from shampoo_queue.cli.output import emit, is_interactive, progress
from shampoo_queue.operations.queries.paging import Page
from shampoo_queue.util.masking import mask_credentials

ERROR_PREVIEW_LENGTH = 200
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
    entries: list[Mapping[str, Any]] = []
    for page in _read_pages(fetch, limit, cursor, stream, filters):
        if stream:
            for entry in page.entries:
                streams.write_json(entry)
        else:
            entries += page.entries
    if not stream:
        tables = (describe(rows, page.now) for rows in [entries] if rows)
        view = chain(tables, [render.pluralize(len(entries), noun)])
        emit({render.to_plural(noun): entries, "count": len(entries), "cursor": page.cursor}, view)
    if page.cursor and is_interactive():
        streams.log(f"more: --cursor {page.cursor}")


def print_csv(
    noun: str,
    fetch: Callable[..., Page[Any]],
    columns: Sequence[str],
    limit: int | None,
    cursor: str | None,
    stream: bool,
    **filters: Any,
) -> None:
    """Like `print_listing`, but print a header and then these columns of each entry as CSV."""
    if current().json:
        raise click.UsageError("--csv cannot be combined with --json.")
    count = 0
    with progress() as report:
        for number, page in enumerate(_read_pages(fetch, limit, cursor, stream, filters)):
            if number == 0:  # only now, so that a rejected filter prints nothing
                csv_output.write_header(columns)
            for entry in page.entries:
                csv_output.write_row(entry[name] for name in columns)
            count += len(page.entries)
            report(f"{render.to_plural(noun)} listed", count, 0)
    if page.cursor:
        streams.log(f"listed only {render.pluralize(count, noun)}; use --all, or go on with --cursor {page.cursor}")


def _read_pages(
    fetch: Callable[..., Page[Any]], limit: int | None, cursor: str | None, stream: bool, filters: Mapping[str, Any]
) -> Iterator[Page[Any]]:
    """Yield at least one page, and go on until there are `limit` entries or, with `stream`, until the last page."""
    if stream and limit:
        raise click.UsageError("--all cannot be combined with --limit.")
    limit = limit or DEFAULT_LIMIT
    found = 0
    while stream or found < limit:
        page = fetch(limit=PAGE_SIZE if stream else min(limit - found, PAGE_SIZE), cursor=cursor, **filters)
        found += len(page.entries)
        yield page
        cursor = page.cursor
        if not cursor:
            break
    if not found:
        current().note_nothing_found()


def build_row(columns: Sequence[str], entry: Mapping[str, Any], now: str, omit: Sequence[str] = ()) -> dict[str, Any]:
    """Return an entry's cells, with times relative to `now`. A narrow terminal gets only the first four columns."""
    if render.terminal_width() < render.WIDE_TERMINAL:
        columns = columns[:4]
    row = {name: "" if entry[name] is None else entry[name] for name in columns if name not in omit}
    row |= {name: render.format_relative(entry[name], now) for name in columns if name.endswith("_at")}
    return {name.removesuffix("_at").removesuffix("_state"): value for name, value in row.items()}


def describe_fields(record: Mapping[str, Any], omit: Sequence[str]) -> RenderableType:
    """Lay out the fields of a record that are not empty, with the credentials of its repository masked."""
    shown = {name: value for name, value in record.items() if name not in omit and value not in ("", None, [])}
    if "repo" in shown:
        shown["repo"] = mask_credentials(shown["repo"])
    return render.fields(shown)
