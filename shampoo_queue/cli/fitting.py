"""Lay tables out for a terminal of any width: numbers are never cut, names are, and some columns may be left out."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING

from shampoo_queue.cli.terminal import width

if TYPE_CHECKING:
    from rich.table import Table
    from rich.text import Text

    # A cell: text, or what draws it as wide as its column is.
    Cell = str | Text | Callable[[int], Text]

GAP = 2


@dataclass(frozen=True, slots=True)
class Column:
    """One column: numbers stand to the right.

    Where room is short, a column with ``least`` is cut down to that width, and then those that leave are left out, the
    highest ``leaves`` first. ``most`` bounds what is drawn.
    """

    name: str
    right: bool = False
    least: int | None = None
    leaves: int = 0
    most: int | None = None


def fitted(columns: Sequence[Column], rows: Iterable[Sequence[Cell]], room: int | None = None) -> Table:
    """Make a table that is no wider than the room, the terminal's width unless given."""
    from rich.table import Table

    cells, room = list(rows), width() if room is None else room
    wanted = [_wanted(column, [row[n] for row in cells]) for n, column in enumerate(columns)]
    widths = _widths(columns, wanted, room)
    table = Table(box=None, padding=(0, GAP, 0, 0), pad_edge=False, header_style="bold")
    kept = [n for n in range(len(columns)) if widths[n]]
    for n in kept:
        justify = "right" if columns[n].right else "left"
        table.add_column(columns[n].name, justify=justify, width=widths[n], no_wrap=True, overflow="ellipsis")  # type: ignore[arg-type]
    for row in cells:
        table.add_row(*(_drawn(row[n], widths[n]) for n in kept))
    return table


def fits(columns: Sequence[Column], rows: Sequence[Sequence[Cell]]) -> bool:
    """Tell whether a table fits with every column in it."""
    least = [_least(column, _wanted(column, [row[n] for row in rows])) for n, column in enumerate(columns)]
    return _sum(least) <= width()


def _wanted(column: Column, cells: Sequence[Cell]) -> int:
    """Give the width at which nothing is cut."""
    from rich.cells import cell_len

    drawn = [column.most or 0 if callable(cell) else cell_len(str(cell)) for cell in cells]
    return max([cell_len(column.name), *drawn])


def _least(column: Column, wanted: int) -> int:
    return wanted if column.least is None else min(wanted, max(column.least, len(column.name)))


def _sum(widths: Sequence[int]) -> int:
    kept = [one for one in widths if one]
    return sum(kept) + GAP * max(0, len(kept) - 1)


def _widths(columns: Sequence[Column], wanted: Sequence[int], room: int) -> list[int]:
    """Share the room out: 0 for a column that is left out."""
    least = [_least(column, one) for column, one in zip(columns, wanted, strict=True)]
    while _sum(least) > room:
        leaving = [n for n in range(len(columns)) if columns[n].leaves and least[n]]
        if not leaving:
            break
        least[max(leaving, key=lambda n: columns[n].leaves)] = 0
    widths = [one if kept else 0 for one, kept in zip(wanted, least, strict=True)]
    while _sum(widths) > room:
        # The widest gives first, of those that may.
        giving = [n for n in range(len(columns)) if widths[n] > least[n]]
        if not giving:
            break
        widths[max(giving, key=lambda n: widths[n])] -= 1
    return widths


def _drawn(cell: Cell, wide: int) -> str | Text:
    return cell(wide) if callable(cell) else cell


def moment(now: str, instant: str) -> str:
    """Write an instant as short as it is clear: the time of today, else the day with the time, or the year too."""
    if not instant:
        return ""
    at, present = datetime.fromisoformat(instant), datetime.fromisoformat(now)
    if at.date() == present.date():
        return f"{at:%H:%M:%S}"
    return f"{at:%b %d %H:%M}" if at.year == present.year else f"{at:%Y-%m-%d}"
