"""``shampoo status``, ``top`` and ``who``: how the queue and its server stand, once or live."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

import click

from shampoo_queue.cli import streams
from shampoo_queue.cli.settings import Command, current, number
from shampoo_queue.cli.terminal import for_people, printed
from shampoo_queue.contract.errors import InvalidArgument

if TYPE_CHECKING:
    from rich.console import RenderableType

    from shampoo_queue.client import Shampoo
    from shampoo_queue.operations.queries import Holders
    from shampoo_queue.operations.stats import Status

SHORTEST = 0.2  # seconds between two looks of `top`


@click.command(cls=Command)
def status() -> None:
    """Tell how the queue and its server stand.

    Jobs by status, kind and project; the oldest; what moved lately; memory, durability, replication; what operators
    hold back.
    """
    from rich.console import Group

    with current().look() as queue:
        found = queue.ops.status()
    if for_people():
        from shampoo_queue.cli import board

        streams.text(printed(Group(*_apart(board.status(found)))))
    else:
        streams.document(_document(found))


def _document(found: Status) -> dict[str, Any]:
    """Give a status for programs; of its minutes those in which something happened."""
    told = asdict(found)
    told["throughput"]["minutes"] = [one for one in told["throughput"]["minutes"] if one["events"]]
    return told


@click.command(cls=Command)
def who() -> None:
    """Tell who holds claims, and when the first lease of each ends."""
    with current().look() as queue:
        found = queue.ops.holders()
    if for_people():
        from rich.console import Group

        from shampoo_queue.cli import board

        drawn = board.holders(found, rows=len(found.holders))
        streams.text(printed(Group(*drawn)) if drawn else "nobody holds a claim\n")
    else:
        streams.document({**asdict(found), "count": len(found.holders)})


@click.command(cls=Command)
@click.option("--every", metavar="SECONDS", default="1", show_default=True, help="How long between two looks.")
@click.option("--count", metavar="NUMBER", help="How many looks; no end unless given.")
def top(every: str, count: str | None) -> None:
    """Watch the queue live.

    When standard output is no terminal, one JSON document a look and line: the status, and the holders.
    """
    pause, looks = _seconds(every), None if count is None else number("count", count, 1)
    with current().look() as queue:
        if for_people():
            _watch(queue, pause, looks)
            return
        for found, holders in _looks(queue, pause, looks):
            streams.document({**_document(found), "holders": holders.holders, "more_holders": holders.more})


def _looks(queue: Shampoo, pause: float, looks: int | None) -> Iterator[tuple[Status, Holders]]:
    """Look again and again, as long as somebody reads."""
    while True:
        begun = time.monotonic()
        yield queue.ops.status(thorough=False), queue.ops.holders()
        looks = None if looks is None else looks - 1
        if looks == 0 or streams.reader_gone(max(0.0, begun + pause - time.monotonic())):
            return


def _watch(queue: Shampoo, pause: float, looks: int | None) -> None:
    from rich.console import Console
    from rich.live import Live

    from shampoo_queue.cli.board import ROWS

    console = Console(highlight=False, markup=False, emoji=False)
    # A view without end has the screen for itself; one of so many looks leaves its last one standing.
    fills = looks is None
    with Live(
        console=console,
        screen=fills,
        auto_refresh=False,
        vertical_overflow="crop" if fills else "visible",
        redirect_stdout=False,
        redirect_stderr=False,
    ) as live:
        for found, holders in _looks(queue, pause, looks):
            # The head, the counts and the rates take about sixteen lines; three tables share the rest.
            rows = max(2, min(ROWS, (console.height - 22) // 3))
            live.update(_board(found, holders, rows), refresh=True)


def _board(found: Status, holders: Holders, rows: int) -> RenderableType:
    from rich.console import Group

    from shampoo_queue.cli import board

    return Group(*_apart([*board.status(found, rows=rows), *board.holders(holders, rows=rows)]))


def _apart(parts: list[Any]) -> Iterator[Any]:
    """Put an empty line between parts."""
    for n, part in enumerate(parts):
        if n:
            yield ""
        yield part


def _seconds(given: str) -> float:
    try:
        return min(max(SHORTEST, float(given)), 3_600.0)
    except ValueError:
        raise InvalidArgument("every must be a number of seconds") from None
