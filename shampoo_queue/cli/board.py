"""Draw how a queue stands: counts as bars, rates as a line of blocks, kinds, projects and holders as tables."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from shampoo_queue.cli import streams
from shampoo_queue.cli.fitting import GAP, Column, fitted
from shampoo_queue.cli.terminal import width

if TYPE_CHECKING:
    from rich.console import RenderableType
    from rich.table import Table
    from rich.text import Text

    from shampoo_queue.cli.fitting import Cell
    from shampoo_queue.operations.queries import Holders
    from shampoo_queue.operations.stats import Status

COLOURS = {
    "queued": "cyan",
    "delayed": "blue",
    "claimed": "yellow",
    "expired": "magenta",
    "exhausted": "red",
    "damaged": "bold red",
}
BAR, LEAST_BAR = 24, 6
ROWS = 12
SPARKS, LEAST_SPARKS = 45, 12  # minutes
_UNICODE, _ASCII = "▁▂▃▄▅▆▇█", "_.:-=+*#"
_SIZES = ("B", "KiB", "MiB", "GiB", "TiB")


def status(found: Status, *, rows: int = ROWS) -> list[RenderableType]:
    """Draw a status, with at most so many kinds and projects."""
    drawn: list[RenderableType] = [_head(found), *_held(found.controls), _counts(found), _pace(found.throughput)]
    if found.kinds:
        drawn.append(_kinds(found, rows))
    if found.projects:
        drawn.append(_projects(found, rows))
    return drawn


def holders(found: Holders, *, rows: int = ROWS) -> list[RenderableType]:
    """Draw who holds claims."""
    if not found.holders:
        return []
    columns = (
        *(Column("holder", least=8), Column("jobs", right=True), Column("expired", right=True)),
        *(Column("lease ends", right=True, leaves=2), Column("kinds", least=6, leaves=1)),
    )
    drawn: list[Sequence[Cell]] = []
    for row in found.holders[:rows]:
        name = f"{row['client_id']} ({row['holder']})" if row["holder"] else row["client_id"]
        ends = between(found.now, row["earliest_lease_until"]) if row["earliest_lease_until"] else "-"
        kinds = ", ".join(row["kinds"])
        drawn.append((shown(name), f"{row['claimed']:,}", f"{row['expired']:,}", ends, shown(kinds)))
    return [_table(columns, drawn, _rest(len(found.holders) - rows, "holders", found.more))]


# Parts ----------------------------------------------------------------------------------------------------------


def _head(found: Status) -> Text:
    from rich.text import Text

    engine, memory = found.engine, found.memory
    head = Text.assemble(
        (shown(found.profile), "bold"),
        f"  {found.now[11:19]} UTC  schema {found.schema or '?'}, scripts {found.scripts}",
    )
    if engine["name"] is None:
        return head
    head.append(f"\n{engine['name']} {engine['version']}", style="green")
    role = {"master": "primary", "slave": "replica"}.get(found.replication["role"], "of unknown role")
    head.append(f" {engine['mode']}, {role}")
    head.append(
        f" with {plural(found.replication['replicas'] or 0, 'replica')}, up {length(engine['uptime_seconds'] or 0)}"
    )
    kept = found.persistence
    durable = f"AOF {kept['appendfsync'] or 'on'}" if kept["aof"] else "no AOF"
    saves = "no snapshots" if kept["save"] == "" else f"snapshots {kept['save']}" if kept["save"] else "snapshots ?"
    head.append("\n")
    head.append(durable, style="" if kept["aof"] else "yellow").append(f", {saves}  ")
    used, most = memory["used_bytes"] or 0, memory["max_bytes"] or 0
    head.append(f"memory {size(used)}" + (f" of {size(most)}" if most else ", no limit"))
    head.append(f" {memory['eviction']}", style="" if memory["eviction"] == "noeviction" else "red")
    if memory["bytes_per_job"]:
        head.append(f"  {size(memory['bytes_per_job'])} a job beside indexes and history")
    return head


def _held(held: Mapping[str, Any]) -> list[RenderableType]:
    """Say what operators hold back, as lines that catch the eye; nothing where they hold nothing back."""
    from rich.text import Text

    lines = []
    if held["paused"] is not None:
        reason = "" if held["paused"] == "1" else f": {held['paused']}"
        lines.append(Text(f"PAUSED, every write is refused{shown(reason)}", style="bold red"))
    parts = {"paused kinds": held["paused_kinds"], **{f"drained {what}": n for what, n in held["drained"].items()}}
    for what, names in parts.items():
        if names:
            more = f" and {len(names) - ROWS} more" if len(names) > ROWS else ""
            lines.append(Text(f"{what}: {', '.join(map(named, names[:ROWS]))}{more}", style="yellow"))
    return [Text("\n").join(lines)] if lines else []


def _counts(found: Status) -> Text:
    from rich.text import Text

    line = Text()
    for name, count in found.jobs.items():
        if count is not None:
            line.append(f"{count:,}", style=f"bold {COLOURS.get(name, 'green')}" if count else "dim")
            line.append(f" {name}   ", style="" if count else "dim")
    notes = [f"oldest claimable for {length(found.oldest_seconds)}"] if found.oldest_since else []
    notes += ["partial: some jobs are not counted"] if found.partial else []
    return line.append("\n" + ", ".join(notes), style="dim") if notes else line


def _pace(throughput: Mapping[str, Any]) -> Table:
    from rich.table import Table
    from rich.text import Text

    table = Table.grid(padding=(0, GAP, 0, 0))
    minute, hour = throughput["minute"], throughput["hour"]
    about = "" if hour["exact"] else "about "
    rows = [
        (name, colour, f"{minute[name]:,} in the last full minute, {about}{hour[name]:,} in the last hour")
        for name, colour in (("created", "cyan"), ("completed", "green"), ("failed", "red"))
    ]
    # The sentences come first; what they leave is for the blocks.
    left = width() - max(len(name) for name, *_ in rows) - max(len(told) for *_, told in rows) - 3 * GAP
    many = min(SPARKS, left) if left >= LEAST_SPARKS else 0
    for name, colour, told in rows:
        marks = spark([part[name] for part in throughput["minutes"][-many:]]) if many else ""
        table.add_row(*(Text(name, style="dim"), *([Text(marks, style=colour)] if many else []), Text(told)))
    return table


_BARS = Column("", least=LEAST_BAR, leaves=9, most=BAR)


def _kinds(found: Status, rows: int) -> RenderableType:
    counted = [name for name in COLOURS if name != "damaged"]
    columns = (
        *(Column("kind", least=8), _BARS, *(Column(name, right=True) for name in counted)),
        Column("limit", right=True, leaves=1),
    )
    largest = max(map(_sum, found.kinds)) or 1
    drawn: list[Sequence[Cell]] = []
    for row in found.kinds[:rows]:
        limit = "paused" if row["paused"] else "" if row["limit"] is None else f"{row['limit']:,}"
        counts = [_count(row[name], name) for name in counted]
        drawn.append((shown(row["kind"]), partial(bar, row, largest), *counts, limit))
    return _table(columns, drawn, _rest(len(found.kinds) - rows, "kinds", found.partial))


def _projects(found: Status, rows: int) -> RenderableType:
    columns = (Column("project", least=8), _BARS, Column("jobs", right=True), Column("payloads", right=True, leaves=1))
    largest = found.projects[0]["jobs"] or 1
    drawn: list[Sequence[Cell]] = []
    for row in found.projects[:rows]:
        name = ("drained: " if row["drained"] else "") + named(row["project"])
        marks = partial(blocks, row["jobs"], largest, "cyan")
        drawn.append((name, marks, f"{row['jobs']:,}", size(row["bytes"])))
    return _table(columns, drawn, _rest(len(found.projects) - rows, "projects", False))


def bar(row: Mapping[str, Any], largest: int, wide: int) -> Text:
    """Draw a kind's jobs by status, as long as its share of the largest kind."""
    from rich.text import Text

    drawn = Text()
    for name, colour in COLOURS.items():
        if name in row:
            drawn.append(blocks(row[name], largest, colour, wide))
    return drawn


def blocks(count: int, largest: int, colour: str, wide: int) -> Text:
    """Draw a count, the largest so wide; the smallest that is no zero is one block."""
    from rich.text import Text

    many = max(1, round(count / largest * wide)) if count else 0
    return Text(("█" if streams.is_unicode_terminal() else "#") * many, style=colour)


def spark(counts: Sequence[float]) -> str:
    """Draw numbers as one line of blocks."""
    marks = _UNICODE if streams.is_unicode_terminal() else _ASCII
    most = max(counts, default=0) or 1
    return "".join(marks[min(len(marks) - 1, round(count / most * (len(marks) - 1)))] for count in counts)


# Words ----------------------------------------------------------------------------------------------------------


def shown(stored: str) -> str:
    """Give text that may stand on a terminal, cut where it is very long."""
    visible = streams.visible(stored)
    return visible if len(visible) <= 60 else visible[:57] + "..."


def named(project: str) -> str:
    """Give a project's name; untagged work has none."""
    return shown(project) or "(untagged)"


def plural(count: int, name: str) -> str:
    return f"{count:,} {name}" + ("" if count == 1 else "s")


def size(many: float) -> str:
    """Write bytes for people."""
    unit = 0
    while many >= 1024 and unit < len(_SIZES) - 1:
        many, unit = many / 1024, unit + 1
    return f"{many:,.0f} {_SIZES[unit]}" if unit == 0 or many >= 100 else f"{many:.1f} {_SIZES[unit]}"


def length(seconds: float) -> str:
    """Write a length of time for people, in its two largest units."""
    left, parts = int(seconds), list[str]()
    if seconds < 10:
        return f"{seconds:.1f} s"
    for unit, many in (("d", 86_400), ("h", 3_600), ("min", 60), ("s", 1)):
        if left >= many and len(parts) < 2:
            parts.append(f"{left // many} {unit}")
            left %= many
    return " ".join(parts)


def between(now: str, instant: str) -> str:
    """Write how far an instant is from now."""
    from datetime import datetime

    seconds = (datetime.fromisoformat(instant) - datetime.fromisoformat(now)).total_seconds()
    return f"in {length(seconds)}" if seconds >= 0 else f"{length(-seconds)} ago"


def _sum(row: Mapping[str, Any]) -> int:
    return sum(row[name] for name in COLOURS if name in row)


def _count(count: int, name: str) -> Text:
    from rich.text import Text

    return Text(f"{count:,}" if count else "-", style=COLOURS[name] if count else "dim")


def _table(columns: Sequence[Column], rows: Sequence[Sequence[Cell]], rest: str) -> RenderableType:
    """Lay rows out, and below them what says that there are more."""
    from rich.console import Group
    from rich.text import Text

    table = fitted(columns, rows)
    return Group(table, Text(rest, style="dim")) if rest else table


def _rest(more: int, what: str, some: bool) -> str:
    """Say how many rows were left out, or that there may be others."""
    return f"and {more:,} more {what}" if more > 0 else f"there may be more {what}" if some else ""
