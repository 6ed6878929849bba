"""`shampoo status`, `top` and `who`."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict
from itertools import islice
from typing import Any

import click
from rich.columns import Columns
from rich.console import Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from shampoo_queue import Shampoo
from shampoo_queue.cli import render, streams
from shampoo_queue.cli.options import Command, current
from shampoo_queue.cli.output import is_interactive
from shampoo_queue.cli.render import MAX_ROWS, STATE_COLORS, format_bytes, format_duration, format_project
from shampoo_queue.operations.stats import UNFINISHED_STATUSES, Status, count_unfinished
from shampoo_queue.operations.workers import Workers

BAR_WIDTH = 16
SPARKLINE_MINUTES = 45
OVERVIEW_LINES = 22  # the height of `top` without the rows of its three variable tables


@click.command(cls=Command)
def status() -> None:
    """Show job counts, throughput and server health."""
    with current().inspect() as queue:
        snapshot = queue.ops.status()
    if is_interactive():
        render.show(*_overview(snapshot, MAX_ROWS))
    else:
        streams.write_json(_as_json(snapshot))


@click.command(cls=Command)
def who() -> None:
    """List live workers and other lease holders."""
    with current().inspect() as queue:
        listing = queue.ops.workers()
    if is_interactive():
        render.show(_workers_table(listing, len(listing.workers)))
    else:
        streams.write_json({**asdict(listing), "count": len(listing.workers)})


@click.command(cls=Command)
@click.option(
    "--every",
    type=click.FloatRange(0.2, 3600, clamp=True),
    metavar="SECONDS",
    default=1,
    show_default=True,
    help="Refresh interval.",
)
@click.option("--count", type=click.IntRange(min=1), help="Exit after this many refreshes.")
def top(every: float, count: int | None) -> None:
    """Watch the queue live.

    If stdout is not a terminal, prints the status and the workers as one line of JSON per refresh.
    """
    with current().inspect() as queue:
        samples = islice(_poll(queue, every), count)
        if not is_interactive():
            for snapshot, listing in samples:
                streams.write_json({**_as_json(snapshot), "workers": listing.workers, "more_workers": listing.more})
            return
        console = render.make_console()
        # With --count, stay off the alternate screen so that the last frame remains visible.
        with Live(
            console=console, screen=count is None, auto_refresh=False, redirect_stdout=False, redirect_stderr=False
        ) as live:
            for snapshot, listing in samples:
                max_rows = max(2, min(MAX_ROWS, (console.height - OVERVIEW_LINES) // 3))
                live.update(Group(*_overview(snapshot, max_rows), "", _workers_table(listing, max_rows)), refresh=True)


def _poll(queue: Shampoo, interval_seconds: float) -> Iterator[tuple[Status, Workers]]:
    while True:
        next_at = time.monotonic() + interval_seconds
        yield queue.ops.status(thorough=False), queue.ops.workers()
        if streams.wait_for_hangup(max(0.0, next_at - time.monotonic())):
            return


def _as_json(snapshot: Status) -> dict[str, Any]:
    result = asdict(snapshot)
    result["throughput"]["minutes"] = [minute for minute in result["throughput"]["minutes"] if minute["events"]]
    return result


def _overview(snapshot: Status, max_rows: int) -> Iterator[RenderableType]:
    yield from _server_lines(snapshot)
    yield from _control_lines(snapshot.controls)
    yield ""
    yield from _count_lines(snapshot)
    yield Group("", _throughput_table(snapshot.throughput))
    if snapshot.kinds:
        yield Group("", _kinds_table(snapshot, max_rows))
    if snapshot.projects:
        yield Group("", _projects_table(snapshot, max_rows))


def _server_lines(snapshot: Status) -> Iterator[Text]:
    versions = f"schema {snapshot.schema or '?'}, scripts {snapshot.scripts}"
    yield Text.assemble((snapshot.profile, "bold"), f"  {snapshot.now[11:19]} UTC  {versions}")
    engine, memory, persistence = snapshot.engine, snapshot.memory, snapshot.persistence
    if engine["name"] is None:  # INFO is not available
        return
    role = {"master": "primary", "slave": "replica"}.get(snapshot.replication["role"], "unknown role")
    replicas = render.pluralize(snapshot.replication["replicas"] or 0, "replica")
    yield Text.assemble(
        (f"{engine['name']} {engine['version']}", "green"),
        f" {engine['mode']}, {role} with {replicas}, up {format_duration(engine['uptime_seconds'] or 0)}",
    )
    yield Text.assemble(
        f"AOF {persistence['appendfsync'] or 'on'}" if persistence["aof"] else ("no AOF", "yellow"),
        ", no snapshots" if persistence["save"] == "" else f", snapshots {persistence['save'] or '?'}",
    )
    yield Text.assemble(
        f"memory {format_bytes(memory['used_bytes'] or 0)}",
        f" of {format_bytes(memory['max_bytes'])}, " if memory["max_bytes"] else ", no limit, ",
        (str(memory["eviction"]), "" if memory["eviction"] == "noeviction" else "red"),
        f", {format_bytes(memory['bytes_per_job'])} per job record" if memory["bytes_per_job"] else "",
    )


def _control_lines(controls: Mapping[str, Any]) -> Iterator[Text]:
    if controls["paused"] is not None:
        reason = "" if controls["paused"] in ("", "1") else f": {streams.escape(controls['paused'])}"
        yield Text(f"PAUSED, all writes are rejected{reason}", style="bold red")
    drained = {f"drained {target}": names for target, names in controls["drained"].items()}
    for label, names in {"paused kinds": controls["paused_kinds"], **drained}.items():
        if names:
            more = f" and {len(names) - MAX_ROWS} more" if len(names) > MAX_ROWS else ""
            yield Text(f"{label}: {', '.join(map(format_project, names[:MAX_ROWS]))}{more}", style="yellow")


def _count_lines(snapshot: Status) -> Iterator[RenderableType]:
    counts = [
        Text(f"{count:,} {name}", style=f"bold {STATE_COLORS.get(name, 'green')}" if count else "dim")
        for name, count in snapshot.jobs.items()
        if name != "finished"
    ]
    yield Columns(counts, padding=render.PADDING)
    if snapshot.oldest_since:
        yield Text(f"the oldest claimable job has waited {format_duration(snapshot.oldest_seconds)}", style="dim")
    if snapshot.partial:
        yield Text("partial counts: some jobs and kinds are not included", style="yellow")


def _format_total(totals: Mapping[str, Any], name: str) -> str:
    return f"{'' if totals['exact'] else '~'}{totals[name]:,}"


def _throughput_table(throughput: Mapping[str, Any]) -> Table:
    minute, hour = throughput["minute"], throughput["hour"]
    recent = throughput["minutes"][-min(SPARKLINE_MINUTES, render.terminal_width() // 3) :]
    rows = [
        (name, _format_total(minute, name), _format_total(hour, name), _sparkline([row[name] for row in recent], color))
        for name, color in (("created", "cyan"), ("completed", "green"), ("failed", "red"))
    ]
    numeric = ("last full minute", "last hour")
    return render.table(("jobs", *numeric, "trend"), rows, numeric=numeric, flexible={"trend"})


def _sparkline(counts: Sequence[float], color: str) -> Text:
    levels = "▁▂▃▄▅▆▇█" if streams.supports_unicode() else "_.:-=+*#"
    peak = max(counts, default=0) or 1
    return Text("".join(levels[round(count / peak * (len(levels) - 1))] for count in counts), style=color)


def _kinds_table(snapshot: Status, max_rows: int) -> Table:
    kinds: Sequence[Mapping[str, Any]] = snapshot.kinds
    largest = max(map(count_unfinished, kinds)) or 1
    bar_width = min(BAR_WIDTH, render.terminal_width() // 10)
    # Most profiles use no dependencies, and a narrow terminal needs the space.
    statuses = [name for name in UNFINISHED_STATUSES if name != "blocked" or snapshot.jobs[name]]
    rows = []
    for kind in kinds[:max_rows]:
        bar, counts = Text(overflow="crop"), []
        for name in statuses:
            bar.append(render.bar(kind[name] / largest, bar_width, STATE_COLORS[name]))
            counts.append(Text(f"{kind[name]:,}", STATE_COLORS[name]) if kind[name] else Text("-", "dim"))
        limits = ", ".join(str(limit) for limit in (kind["limit"], kind["rate"]) if limit)
        rows.append((kind["kind"], bar, *counts, "paused" if kind["paused"] else limits))
    numeric = (*statuses, "limit")
    return _note_omitted(render.table(("kind", "", *numeric), rows, numeric=numeric, flexible={"kind", ""}), len(kinds))


def _projects_table(snapshot: Status, max_rows: int) -> Table:
    largest = max(project["jobs"] for project in snapshot.projects) or 1
    rows = [
        (
            ("drained: " if project["drained"] else "") + format_project(project["project"]),
            render.bar(project["jobs"] / largest, BAR_WIDTH, "cyan"),
            f"{project['jobs']:,}",
            format_bytes(project["bytes"]),
        )
        for project in snapshot.projects[:max_rows]
    ]
    numeric = ("jobs", "payloads")
    table = render.table(("project", "", *numeric), rows, numeric=numeric, flexible={"project", ""})
    return _note_omitted(table, len(snapshot.projects))


def _workers_table(listing: Workers, max_rows: int) -> RenderableType:
    if not listing.workers:
        return "no workers"
    rows = [
        (
            render.format_caller(worker["client_id"], worker["holder"]),
            f"{worker['running']:,}" + (f"/{worker['concurrency']:,}" if worker["concurrency"] else ""),
            f"{worker['expired']:,}",
            render.format_relative(worker["last_seen"], listing.now),
            ", ".join(worker["kinds"]),
        )
        for worker in listing.workers[:max_rows]
    ]
    numeric = ("running", "expired", "last seen")
    table = render.table(("worker", *numeric, "kinds"), rows, numeric=numeric, flexible={"worker", "kinds"})
    if listing.more:
        table.caption = "partial list: there may be more workers"
    return _note_omitted(table, len(listing.workers))


def _note_omitted(table: Table, total: int) -> Table:
    if total > table.row_count:
        table.caption = f"and {total - table.row_count:,} more"
    return table
