"""Draw a profile's status and workers for a terminal."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from rich.columns import Columns
from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from shampoo_queue.cli import render, streams
from shampoo_queue.cli.render import MAX_ROWS, STATE_COLORS, format_bytes, format_project
from shampoo_queue.operations.jobs.workers import Workers, WorkerSummary
from shampoo_queue.operations.reports.counts import UNFINISHED_STATUSES, count_unfinished
from shampoo_queue.operations.reports.stats import Status
from shampoo_queue.operations.reports.unserved import UnservedKind
from shampoo_queue.util.durations import format_duration

BAR_WIDTH = 16
SPARKLINE_MINUTES = 45
_WORKER_COLORS = {"live": "green", "no_heartbeat": "dim", "silent": "red", "disabled": "red"}


@dataclass(frozen=True)
class Layout:
    """How much of the status to show. `top` goes below these defaults when the screen is too short."""

    omitted: tuple[str, ...] = ()  # from `OPTIONAL_PARTS`
    max_rows: int = MAX_ROWS  # of each table
    # How many "no worker serves" warnings to show. If there are more, an extra line gives their number.
    max_unserved: int = MAX_ROWS


def retention_warnings(retention: Mapping[str, Any]) -> Iterator[str]:
    """Yield each problem with its remedy."""
    if retention["error"]:
        yield (
            f"deletion of old jobs fails: {retention['error']}; "
            "a client's ACL may be outdated: update the rules as docs/how-to/acls.md says, "
            "and run 'shampoo doctor'"
        )
    if retention["over_limits"]:
        excesses = [
            f"{name} by {_format_excess(name, excess)}" for name, excess in sorted(retention["over_limits"].items())
        ]
        yield f"over the retention limits: {', '.join(excesses)}; run 'shampoo prune'"
    if retention["keep_jobs_too_low"]:
        yield (
            f"keep_jobs covers only {retention['keep_jobs_covers_seconds']:.0f} s of traffic, so a late retry or "
            "result may find its job deleted; raise it with 'shampoo settings' to cover a minute, if maxmemory has room"
        )


def _format_excess(setting: str, excess: int) -> str:
    if setting.endswith("_bytes"):
        return format_bytes(excess)
    if setting.endswith("_seconds"):
        return format_duration(excess)
    return f"{excess:,}"


def overview(snapshot: Status, url: str, layout: Layout) -> Iterator[RenderableType]:
    yield from _server_lines(snapshot, url, with_details="server" not in layout.omitted)
    if snapshot.rejection:
        yield Text("the queue rejects new work: {reason}; {advice}".format_map(snapshot.rejection), style="bold red")
    yield from _control_lines(snapshot.controls)
    yield from _unserved_lines(snapshot.unserved, layout.max_unserved)
    for warning in retention_warnings(snapshot.retention):
        yield Text(streams.escape(warning), style="yellow")
    yield ""
    yield from _count_lines(snapshot)
    if "trends" not in layout.omitted:
        yield Group("", _throughput_table(snapshot.throughput))
    if snapshot.kinds:
        yield Group("", _kinds_table(snapshot, layout.max_rows))
    if snapshot.projects and "projects" not in layout.omitted:
        yield Group("", _projects_table(snapshot, layout.max_rows))


def _server_lines(snapshot: Status, url: str, with_details: bool) -> Iterator[Text]:
    """Without details, yield only the heading and the lines that warn of data loss."""
    versions = f"schema {snapshot.schema or '?'}, scripts {snapshot.scripts}"
    yield Text.assemble((snapshot.profile, "bold"), f"  {snapshot.now[11:19]} UTC  {versions}")
    if with_details:
        yield Text(streams.escape(url))
    engine = snapshot.engine
    if engine["name"] is None:  # INFO is not available
        return
    role = {"master": "primary", "slave": "replica"}.get(snapshot.replication["role"], "unknown role")
    replicas = render.pluralize(snapshot.replication["replicas"] or 0, "replica")
    if with_details:
        yield Text.assemble(
            (f"{engine['name']} {engine['version']}", "green"),
            f" {engine['mode']}, {role} with {replicas}, up {format_duration(engine['uptime_seconds'] or 0)}",
        )
    if with_details or not snapshot.persistence["aof"]:
        yield _persistence_line(snapshot.persistence)
    if with_details or snapshot.memory["eviction"] != "noeviction":
        yield _memory_line(snapshot.memory)


def _persistence_line(persistence: Mapping[str, Any]) -> Text:
    line = Text()
    if persistence["aof"]:
        line.append(f"AOF {persistence['appendfsync'] or 'on'}")
    else:
        line.append("no AOF", "yellow")
    if persistence["save"] == "":
        line.append(", no snapshots")
    else:
        line.append(f", snapshots {persistence['save'] or '?'}")
    return line


def _memory_line(memory: Mapping[str, Any]) -> Text:
    line = Text(f"memory {format_bytes(memory['used_bytes'] or 0)}")
    if memory["max_bytes"]:
        line.append(f" of {format_bytes(memory['max_bytes'])}, ")
    else:
        line.append(", no limit, ")
    if memory["eviction"] == "noeviction":
        line.append("noeviction")
    else:
        line.append(str(memory["eviction"]), "red")
    if memory["bytes_per_job"]:
        line.append(f", {format_bytes(memory['bytes_per_job'])} per job record")
    return line


def _control_lines(controls: Mapping[str, Any]) -> Iterator[Text]:
    if controls["paused"] is not None:
        message = "PAUSED, all writes are rejected"
        if controls["paused"] not in ("", "1"):
            message += f": {streams.escape(controls['paused'])}"
        yield Text(message, style="bold red")
    paused = {f"paused {target}": names for target, names in controls["drained"].items()}
    for label, names in {"paused kinds": controls["paused_kinds"], **paused}.items():
        if names:
            line = f"{label}: {', '.join(map(format_project, names[:MAX_ROWS]))}"
            if len(names) > MAX_ROWS:
                line += f" and {len(names) - MAX_ROWS} more"
            yield Text(line, style="yellow")


def _unserved_lines(kinds: Sequence[UnservedKind], max_rows: int) -> Iterator[Text]:
    for entry in kinds[:max_rows]:
        where = format_project(entry["projects"][0])
        if len(entry["projects"]) > 1:
            where = render.pluralize(len(entry["projects"]), "project")
        jobs = render.pluralize(entry["jobs"], "job")
        problem = "only paused workers serve" if entry.get("paused") else "no worker serves"
        yield Text(f"{problem} {streams.escape(entry['kind'])} in {where}: {jobs} waiting", style="red")
    if len(kinds) > max_rows:
        yield Text(f"and {len(kinds) - max_rows:,} more without a worker", style="red")


def _count_lines(snapshot: Status) -> Iterator[RenderableType]:
    counts = [
        Text(f"{count:,} {name}", style=f"bold {STATE_COLORS.get(name, 'green')}" if count else "dim")
        for name, count in snapshot.jobs.items()
        if name != "finished"
    ]
    yield Columns(counts, padding=render.PADDING)
    if snapshot.oldest_since:
        yield Text(f"the oldest queued job has waited {format_duration(snapshot.oldest_seconds)}", style="dim")
    if waiting := sum(row["waiting"] for row in snapshot.kinds):
        yield Text(f"{waiting:,} waiting for a message: see 'shampoo job list --waiting'", style="dim")
    if snapshot.partial:
        yield Text("partial counts: some jobs and kinds are not included", style="yellow")


def _throughput_table(throughput: Mapping[str, Any]) -> Table:
    periods = {"last full minute": throughput["minute"], "last hour": throughput["hour"]}
    recent = throughput["minutes"][-min(SPARKLINE_MINUTES, render.terminal_width() // 3) :]
    rows = []
    for name, color in (("created", "cyan"), ("completed", "green"), ("retried", "yellow"), ("failed", "red")):
        totals = {period: f"{total[name]:,}" for period, total in periods.items()}
        rows.append({"jobs": name, **totals, "trend": _sparkline([minute[name] for minute in recent], color)})
    return render.table(rows, numeric=periods, flexible={"trend"})


def _sparkline(counts: Sequence[float], color: str) -> Text:
    levels = "▁▂▃▄▅▆▇█" if streams.supports_unicode() else "_.:-=+*#"
    peak = max(counts, default=0) or 1
    return Text("".join(levels[round(count / peak * (len(levels) - 1))] for count in counts), style=color)


def _kinds_table(snapshot: Status, max_rows: int) -> Table:
    # Sort by unfinished plus failed jobs. A kind whose jobs all fail has few unfinished jobs, and could otherwise be
    # cut off the end of the table.
    kinds: Sequence[Mapping[str, Any]] = sorted(
        snapshot.kinds, key=lambda kind: count_unfinished(kind) + kind["failed"], reverse=True
    )
    largest = max(map(count_unfinished, kinds)) or 1
    bar_width = min(BAR_WIDTH, render.terminal_width() // 10)
    # Always show these three columns. To save width, show the other statuses only if some job has them.
    usual = ("queued", "delayed", "claimed")
    statuses = [name for name in (*UNFINISHED_STATUSES, "failed") if name in usual or snapshot.jobs[name]]
    rows = []
    for kind in kinds:
        bar = Text(overflow="crop")
        counts = {}
        for name in statuses:
            if name != "failed":  # the bar shows the backlog
                bar.append(render.bar(kind[name] / largest, bar_width, STATE_COLORS[name]))
            counts[name] = Text(f"{kind[name]:,}", STATE_COLORS[name]) if kind[name] else Text("-", "dim")
        limits = ", ".join(str(limit) for limit in (kind["limit"], kind["rate"]) if limit)
        rows.append({"kind": kind["kind"], "": bar, **counts, "limit": "paused" if kind["paused"] else limits})
    return render.table(rows, numeric={*statuses, "limit"}, flexible={"kind", ""}, limit=max_rows)


def _projects_table(snapshot: Status, max_rows: int) -> Table:
    largest = max(project["jobs"] for project in snapshot.projects) or 1
    rows = [
        {
            "project": _label_project(project),
            "": render.bar(project["jobs"] / largest, BAR_WIDTH, "cyan"),
            "jobs": f"{project['jobs']:,}",
            "payloads": format_bytes(project["bytes"]),
        }
        for project in snapshot.projects
    ]
    return render.table(rows, numeric={"jobs", "payloads"}, flexible={"project", ""}, limit=max_rows)


def _label_project(project: Mapping[str, Any]) -> str:
    name = format_project(project["project"])
    if project["drained"]:
        return f"paused: {name}"
    return name


def _format_load(worker: WorkerSummary) -> str:
    running, concurrency = worker["running"], worker["concurrency"]
    if worker["status"] == "silent":
        return f"{running:,} held"
    # Jobs beyond the worker's concurrency were claimed ahead, and are waiting for a free slot.
    if concurrency and running > concurrency:
        return f"{concurrency:,}/{concurrency:,} +{running - concurrency:,} waiting"
    if concurrency:
        return f"{running:,}/{concurrency:,}"
    return f"{running:,}"


def workers_table(listing: Workers, layout: Layout) -> RenderableType:
    if not listing.workers:
        return "no workers (callers of job_claim are listed only while they hold a job)"
    # On a short screen, cut each worker's kinds to one line. Wrapped, fifty kinds would fill the screen.
    is_one_line = "wrapped kinds" in layout.omitted
    rows = [
        {
            "worker": render.format_caller(worker["principal"], worker["holder"]),
            "status": Text(worker["status"].replace("_", " "), _WORKER_COLORS.get(worker["status"], "yellow")),
            "running": _format_load(worker),
            "expired": f"{worker['expired']:,}",
            "last seen": render.format_relative(worker["last_seen"], listing.now),
            "kinds": Text(streams.escape(", ".join(worker["kinds"])), no_wrap=is_one_line),
        }
        for worker in listing.workers
    ]
    table = render.table(
        rows, numeric={"running", "expired", "last seen"}, flexible={"worker", "kinds"}, limit=layout.max_rows
    )
    if listing.more:
        return Group(table, "partial list: there may be more workers")
    return table
