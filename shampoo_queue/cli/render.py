"""Terminal tables, bars and value formatting."""

import io
import json
import os
import shutil
import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TimeRemainingColumn
from rich.segment import Segment, Segments
from rich.style import Style
from rich.table import Table
from rich.text import Text

from shampoo_queue.cli import streams
from shampoo_queue.util.durations import format_duration

MIN_WIDTH = 10
MAX_VALUE_LENGTH = 2_000
MAX_ROWS = 12
# In a narrower terminal, lists omit some columns, so that IDs are never truncated.
WIDE_TERMINAL = 100
PADDING = (0, 2, 0, 0)
STATE_COLORS = {
    **dict.fromkeys(("queued", "open"), "cyan"),
    **dict.fromkeys(("claimed", "in_progress", "pending", "running"), "yellow"),
    **dict.fromkeys(("completed", "done", "approved", "merged"), "green"),
    **dict.fromkeys(("failed", "exhausted", "damaged", "cancelled", "conflicted", "changes_requested"), "red"),
    **dict.fromkeys(("delayed", "blocked"), "blue"),
    **dict.fromkeys(("retrying", "expired"), "magenta"),
}


def terminal_width() -> int:
    """Return the number of columns available."""
    return max(MIN_WIDTH, shutil.get_terminal_size((100, 25)).columns)


def make_console(**options: Any) -> Console:
    """Create a console that prints stored text literally, without interpreting markup."""
    return Console(highlight=False, markup=False, emoji=False, **options)


def show(*parts: RenderableType) -> None:
    """Print renderables to stdout."""
    color = sys.stdout.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM", "") not in ("", "dumb")
    buffer = io.StringIO()
    console = make_console(
        file=buffer, width=terminal_width(), force_terminal=color, color_system="standard" if color else None
    )
    console.print(Group(*parts), crop=False)
    streams.write_text("\n".join(line.rstrip() for line in buffer.getvalue().split("\n")))


def show_line(text: str, style: str = "") -> None:
    """Print one `line` to stdout."""
    show(line(text, style))


def line(text: str, style: str = "") -> Segments:
    """Escape a line and leave its wrapping to the terminal, so that it can be copied in one piece."""
    return Segments([Segment(streams.escape(text), Style.parse(style)), Segment.line()])


def layout(result: Mapping[str, Any]) -> list[RenderableType]:
    """Lay out a JSON result. A list becomes a table, or one block per entry if the table would not fit."""
    if set(result) == {"result", "meta"}:
        return [*layout(result["result"]), fields(result["meta"])]
    if "count" not in result:
        return [fields(result)]
    name, entries = next((name, value) for name, value in result.items() if isinstance(value, list))
    footer = _count_entries(name, len(entries))
    if not entries:
        return [footer]
    entries = [{key: "-" if value is None else value for key, value in entry.items()} for entry in entries]
    rows = table(entries)
    if make_console(width=10_000, height=1).measure(rows).maximum <= terminal_width():
        return [rows, footer]
    blocks = [fields({key: value for key, value in entry.items() if value != ""}) for entry in entries]
    return [*(Group(block, "") for block in blocks), footer]


def _count_entries(plural: str, count: int) -> str:
    if count != 1:
        return f"{count:,} {plural}"
    if plural.endswith("ies"):
        return f"1 {plural.removesuffix('ies')}y"
    return f"1 {plural.removesuffix('s')}"


def fields(values: Mapping[str, Any]) -> Table:
    """Build a two-column table of names and values."""
    grid = Table.grid(padding=PADDING)
    grid.add_column(style="bold", overflow="fold")
    grid.add_column(overflow="fold")
    for name, value in values.items():
        grid.add_row(streams.escape(name), cell(value))
    return grid


def table(
    rows: Sequence[Mapping[str, Any]], *, numeric: Collection[str] = (), flexible: Collection[str] = (), limit: int = 0
) -> Table:
    """Build a table of one or more rows, keyed by column header. Rows beyond `limit` are only counted.

    `numeric` columns are right-aligned; `flexible` columns shrink on a narrow terminal.
    """
    result = Table(box=None, padding=PADDING, pad_edge=False, header_style="bold", caption_justify="left")
    for header in rows[0]:
        result.add_column(header, justify="right" if header in numeric else "left", no_wrap=header not in flexible)
    for row in rows[: limit or None]:
        result.add_row(*map(cell, row.values()))
    omitted = len(rows) - result.row_count
    if omitted:
        result.caption = f"and {omitted:,} more"
    return result


@dataclass(frozen=True, slots=True)
class NotedTable:
    """A table with a full-width line under some rows. `notes` is keyed by the first cell, which must be one word."""

    table: Table
    notes: Mapping[str, str]

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        note: list[Text] = []
        for segments in console.render_lines(self.table, options, pad=False):
            key = "".join(segment.text for segment in segments).partition(" ")[0]
            if key:  # a row starts, and is not the continuation of a wrapped cell
                yield from note
                note = self._format_note(key, options.max_width)
            yield Segments([*segments, Segment.line()])
        yield from note

    def _format_note(self, key: str, width: int) -> list[Text]:
        if not self.notes.get(key):
            return []
        text = Text(streams.escape(f"  {self.notes[key]}"), "dim", no_wrap=True, overflow="ignore")
        text.truncate(width, overflow="ellipsis" if streams.supports_unicode() else "crop")
        return [text]


def cell(value: Any) -> Text:
    """Format a value as escaped text, with one line per item for a list. `Text` is passed through."""
    if isinstance(value, Text):
        return value
    if isinstance(value, list | tuple):
        return Text("\n".join(streams.escape(str(item)) or '""' for item in value))
    raw = value if isinstance(value, str) else json.dumps(value)
    text = streams.escape(raw[:MAX_VALUE_LENGTH])
    if len(raw) > MAX_VALUE_LENGTH:
        text += f"... ({len(raw):,} characters; --json shows all)"
    return Text(text, style=STATE_COLORS.get(text, ""))


def bar(fraction: float, width: int, style: str) -> Text:
    """Draw `fraction` of a bar that is `width` blocks long. Any non-zero value gets at least one block."""
    if not fraction:
        return Text()
    blocks = max(1, round(fraction * width))
    return Text(("█" if streams.supports_unicode() else "#") * blocks, style=style)


@contextmanager
def progress_bar() -> Iterator[Callable[[str, int, int], None]]:
    """Yield a callback that updates a bar on stderr. Other output erases the bar until its next update."""
    columns = ("{task.description}", BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    display = Progress(
        *columns, console=make_console(stderr=True), transient=True, redirect_stdout=False, redirect_stderr=False
    )
    task = display.add_task("", total=None)

    def update(label: str, completed: int, total: int) -> None:
        display.update(task, description=label, completed=completed, total=max(completed, total) if total else None)
        display.start()

    streams.before_write.append(display.live.stop)
    try:
        yield update
    finally:
        streams.before_write.remove(display.live.stop)
        display.live.stop()


def pluralize(count: int, noun: str) -> str:
    """Format a count, such as "1 job" or "1,200 jobs"."""
    if count == 1:
        return f"1 {noun}"
    return f"{count:,} {to_plural(noun)}"


def to_plural(noun: str) -> str:
    """Return the plural of a regular noun, such as "jobs" or "batches"."""
    return noun + ("es" if noun.endswith("ch") else "s")


def format_project(project: str) -> str:
    """Format a project name. The empty name means untagged work."""
    return streams.escape(project) or "(untagged)"


def format_caller(principal: str, holder: str | None) -> str:
    """Format a principal and its holder, such as "worker (host/12)"."""
    if holder:
        return streams.escape(f"{principal} ({holder})")
    return streams.escape(principal)


def format_bytes(size: float) -> str:
    """Format a size, such as "1.5 MiB"."""
    for unit in ("B", "KiB", "MiB", "GiB"):
        if size < 100 and unit != "B":
            return f"{size:.1f} {unit}"
        if size < 1024:
            return f"{size:,.0f} {unit}"
        size /= 1024
    return f"{size:,.1f} TiB"


def format_relative(timestamp: str, now: str) -> str:
    """Format an ISO 8601 timestamp relative to `now`, such as "in 30 s" or "5 min ago"."""
    if not timestamp:
        return "-"
    seconds = (datetime.fromisoformat(timestamp) - datetime.fromisoformat(now)).total_seconds()
    if seconds > 0:
        return f"in {format_duration(seconds)}"
    return f"{format_duration(abs(seconds))} ago"
