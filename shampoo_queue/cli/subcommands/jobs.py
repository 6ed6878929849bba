"""Commands that inspect jobs, failures and lanes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from typing import Any

import click
from rich.console import RenderableType
from rich.text import Text

from shampoo_queue import Shampoo, contract
from shampoo_queue.cli import render, streams
from shampoo_queue.cli.invocation import Command, FilterOption, Group, current
from shampoo_queue.cli.job_filters import BATCH, FILTERS, KIND, PROJECT, reject_short_id, status_option
from shampoo_queue.cli.listing import PAGING, print_csv, print_listing
from shampoo_queue.cli.output import emit, is_interactive, progress, retry_during_outage
from shampoo_queue.cli.render import format_project, format_relative
from shampoo_queue.cli.shared_options import connect, inspect
from shampoo_queue.cli.subcommands import job_actions
from shampoo_queue.contract.errors import BatchNotFound
from shampoo_queue.contract.results import format_time
from shampoo_queue.contract.text import strip_colors
from shampoo_queue.operations.queries import triage
from shampoo_queue.operations.queries.records import STATUSES, Page, read_snippets
from shampoo_queue.operations.reports.explain import ClaimExplanation, JobExplanation
from shampoo_queue.util.masking import mask_credentials

ERROR_PREVIEW_LENGTH = 200
# How long each read of `job log --follow` waits for output. A closed stdout is only noticed between reads.
LOG_WAIT_SECONDS = 5

CSV_COLUMNS = (
    *("job_id", "status", "cancelled", "kind", "project", "batch_id", "group", "priority", "attempts"),
    *("created_at", "changed_at", "payload_preview", "result", "result_ref", "last_error"),
)
# A narrow terminal shows only the first four columns.
COLUMNS = {
    "job": ("job_id", "status", "kind", "project", "attempts", "owner", "changed_at"),
    "lane": ("lane_id", "state", "review_state", "merge_state", "project", "assignee", "created_at"),
}


@click.group(
    cls=Group,
    commands=[job_actions.job_retry, job_actions.job_run_now, job_actions.job_prioritize, job_actions.job_cancel],
)
def job() -> None:
    """List, show, retry, prioritize and cancel jobs, or read their logs.

    To create a job, run 'shampoo call job_enqueue --kind KIND --payload TEXT'.
    """


@job.command("list", params=[status_option(STATUSES), *FILTERS, *PAGING])
@click.option(
    "--csv", "as_csv", is_flag=True, help="Print CSV with each job's result and last error. Add --all for every job."
)
def job_list(as_csv: bool, **options: Any) -> None:
    """List jobs, most recently created first.

    With --status, claimed and expired jobs are ordered by the end of their lease, delayed and retrying jobs by due
    time, and blocked, failed, exhausted and damaged jobs by when they became so. In those orders, a job that changes
    during the listing may be skipped or appear twice.

    The preview of a payload and --search mask credentials in URLs and headers. In CSV, a cell that a spreadsheet would
    read as a formula starts with an apostrophe.
    """
    if as_csv:
        print_csv("job", partial(_fetch_csv_rows, inspect()), CSV_COLUMNS, **options)
    else:
        print_listing("job", partial(_fetch_jobs, inspect()), _describe_jobs, **options)


def _fetch_csv_rows(queue: Shampoo, **arguments: Any) -> Page[dict[str, Any]]:
    page = _fetch_jobs(queue, **arguments)
    for entry in page.entries:
        entry["result"] = entry["result"] and entry["result"].rstrip(" \t")  # time zones follow the JSON as white space
    return page


def _fetch_jobs(queue: Shampoo, **arguments: Any) -> Page[dict[str, Any]]:
    page = queue.ops.jobs(**arguments)
    snippets = queue.execute(read_snippets(queue.operator, page.entries))
    entries = tuple(_to_json(job) for job in page.entries)
    for entry in entries:
        entry["payload_preview"] = snippets[entry["job_id"]].payload
        if entry["lane"]:
            entry["lane"]["repo"] = mask_credentials(entry["lane"]["repo"])
    return Page(entries, page.cursor, page.now)


@job.command("show")
@click.argument("job_id", callback=reject_short_id)
@click.option("--payload", is_flag=True, help="Include the payload.")
def job_show(job_id: str, payload: bool) -> None:
    """Show a job, its result, its attempts, its last five errors and its newest traceback.

    'state' is the stored value. 'status' also reflects time and attempts, for example 'expired' or 'exhausted'.
    An exhausted job has no attempts left, but nobody reported an outcome, so unlike a failed job it is unfinished.
    """
    queue = connect()
    info = queue.ops.job(job_id, payload=payload)
    record = _to_json(info)
    if info.progress and is_interactive():
        record["progress"] = f"{info.progress.fraction:.0%} {info.progress.message}"
    for name in ("payload", "result"):
        if record.get(name) and is_interactive():  # time zones follow the JSON as white space, which would be escaped
            record[name] = record[name].rstrip(" \t")
    if info.batch_id and is_interactive():
        with suppress(BatchNotFound):  # retention may have deleted it
            record["batch_id"] += f" ({queue.ops.batch(info.batch_id).name})"
    if info.group:
        record["group_delayed_until"] = queue.ops.explain(job_id).group_delayed_until
    emit(record, _describe_record(record))


@job.command("log")
@click.argument("job_id", callback=reject_short_id)
@click.option("--follow", "-f", is_flag=True, help="Keep printing new output until the job ends.")
def job_log(job_id: str, follow: bool) -> None:
    """Print a job's output, with control characters escaped. A terminal still shows a progress bar.

    This is text even in a pipe; --json prints one entry per line. Notices of a new attempt and of dropped output go to
    stderr. It also works with a token.
    """
    entries = _read_log(job_id, follow)
    if current().json:
        for entry in entries:
            streams.write_json({"attempt": entry.attempt, "at": format_time(entry.at), "text": entry.text})
        return
    attempt = 1
    line_ending = ""  # a newline if the text printed last did not end with one
    is_empty = True
    for entry in entries:
        is_empty = False
        if entry.attempt != attempt:
            attempt = entry.attempt
            streams.write_text(line_ending)
            streams.log(f"[attempt {attempt}]")
        streams.write_text(_escape_output(entry.text))
        line_ending = "" if entry.text.endswith("\n") else "\n"
    streams.write_text(line_ending)
    if is_empty and is_interactive():
        streams.log("this job has no log: a function writes to it with job.log(), and print() goes to the worker")


def _escape_output(text: str) -> str:
    """Escape a job's output. On a terminal, drop its colors instead, and let a progress bar rewrite its own line."""
    if not is_interactive():
        return streams.escape_lines(text)
    return "\r".join(map(streams.escape_lines, strip_colors(text).split("\r")))


def _read_log(job_id: str, follow: bool) -> Iterator[contract.LogEntry]:
    """Yield a log's entries from the start, until there are no more or, with `follow`, the job has ended."""
    queue = connect()
    read = queue.client().job_log if queue.remote else queue.ops.job_log
    page = read(job_id, cursor="0")
    while True:
        is_last = not page.entries and (page.ended or not follow)
        # A log that was evicted sets `dropped` on every read. Skip empty polls, so that the notice is not repeated.
        if page.dropped and (page.entries or is_last):
            streams.log("[earlier output was dropped]")
        yield from page.entries
        if is_last or streams.wait_for_hangup(0):
            return
        if follow:
            page = retry_during_outage(partial(read, job_id, cursor=page.cursor, wait_seconds=LOG_WAIT_SECONDS))
        else:
            page = read(job_id, cursor=page.cursor)


@click.command(cls=Command, params=[KIND, PROJECT, BATCH])
@click.option("--status", cls=FilterOption, help=f"Filter by status: {', '.join(triage.FAILURE_STATUSES)}.")
@click.option("--all", "everything", is_flag=True, help=f"Read all, not only {triage.MAX_GROUPED:,} of each status.")
def failures(everything: bool, **filters: Any) -> None:
    """Group retrying, exhausted and failed jobs by kind and error.

    Errors that differ only in IDs, numbers or quoted values are one cause, unless they name different hosts or their
    jobs have different labels, as Django's tasks do. Read a traceback with 'shampoo job show JOB_ID'. Start a group's
    retrying jobs with 'shampoo job run-now --cause CAUSE', and the others with 'shampoo job retry --cause CAUSE'.
    """
    queue = inspect()
    with progress() as report:
        limit = None if everything else triage.MAX_GROUPED
        result = queue.execute(triage.group_failures(queue.operator, limit=limit, report=report, **filters))
    rows = []
    for group in result.groups:
        latest = _to_json(group.jobs[0])
        example = {name: latest[name] for name in ("kind", "label", "last_error", "cancelled", "job_id", "changed_at")}
        counts = {"jobs": group.count, "retrying": group.retrying, "exhausted": group.exhausted}
        rows.append({"cause": group.cause, **counts, **example})
    view = _failures_view(rows) if rows and render.terminal_width() >= render.WIDE_TERMINAL else None
    emit({"causes": rows, "count": len(rows), "partial": result.partial}, view)
    if result.partial:
        streams.log(f"only {sum(row['jobs'] for row in rows):,} were counted; use --all or --kind")


def _failures_view(causes: Sequence[Mapping[str, Any]]) -> Iterator[RenderableType]:
    """Yield a table in which errors wrap, so that causes and job IDs stay whole."""
    rows = []
    for cause in causes:
        error = render.cell(cause["last_error"] or "-")
        error.truncate(ERROR_PREVIEW_LENGTH, overflow="ellipsis")
        if cause["label"]:
            error = render.cell(f"{cause['label']}: ") + error
            # Wrap long words instead of cutting them. A label can be a dotted path, whose end matters most.
            error.overflow = "fold"
        if cause["cancelled"]:
            error.append(" (cancelled)", "dim")
        for status in ("retrying", "exhausted"):
            if cause[status]:
                error.append(f" ({cause[status]:,} {status})", "dim")
        rows.append({name: cause[name] for name in ("cause", "jobs", "kind", "job_id")} | {"last_error": error})
    yield render.table(rows, numeric=["jobs"], flexible=["kind", "last_error"])
    yield render.pluralize(len(rows), "cause")


@click.group(cls=Group)
def lane() -> None:
    """List and show lanes.

    To review, merge or change a lane, use the lane tools of 'shampoo call'.

    \b
    To create a lane, first open a quorum for its project:
      shampoo init --project shop
      shampoo quorum open shop
      shampoo call lane_create --quorum-id QUORUM_ID
    """


@lane.command("list", params=[PROJECT, *PAGING])
@click.option("--state", cls=FilterOption, help="Filter by state: open, in_progress, done, failed, cancelled.")
@click.option("--quorum-id", cls=FilterOption, help="Filter by quorum.")
@click.option("--assignee", cls=FilterOption, metavar="PRINCIPAL", help="Filter by assignee.")
def lane_list(**options: Any) -> None:
    """List lanes, newest first."""
    print_listing("lane", inspect().ops.lanes, _describe_lanes, **options)


@lane.command("show")
@click.argument("lane_id", callback=reject_short_id)
def lane_show(lane_id: str) -> None:
    """Show a lane with all its notes.

    It also works with a token.
    """
    queue = connect()
    record = _read_lane(queue, lane_id, notes_after=0)
    while len(record["notes"]) < record["note_count"]:
        page = _read_lane(queue, lane_id, notes_after=len(record["notes"]))
        if not page["notes"]:  # the notes have expired since the first read
            break
        record["notes"] += page["notes"]
    emit(record, _describe_record(record))


def _read_lane(queue: Shampoo, lane_id: str, *, notes_after: int) -> dict[str, Any]:
    if queue.remote:
        return queue.client().lane(lane_id, notes_after=notes_after).model_dump(mode="json")
    return dict(queue.ops.lane(lane_id, notes_after=notes_after))


def _to_json(job: contract.JobInfo) -> dict[str, Any]:
    return job.model_dump(mode="json")


def _build_row(noun: str, entry: Mapping[str, Any], now: str, omit: Sequence[str] = ()) -> dict[str, Any]:
    columns: tuple[str, ...] = COLUMNS[noun]
    if render.terminal_width() < render.WIDE_TERMINAL:
        columns = columns[:4]
    row = {name: "" if entry[name] is None else entry[name] for name in columns if name not in omit}
    row |= {name: format_relative(entry[name], now) for name in columns if name.endswith("_at")}
    return {name.removesuffix("_at").removesuffix("_state"): value for name, value in row.items()}


def _describe_lanes(lanes: Sequence[Mapping[str, Any]], now: str) -> RenderableType:
    """Return a table with a line under each lane that has a branch."""
    rows = [_build_row("lane", entry, now) for entry in lanes]
    table = render.table(rows, flexible=list(rows[0])[1:])
    return render.NotedTable(table, {entry["lane_id"]: entry["branch"] for entry in lanes})


def _describe_jobs(jobs: Sequence[Mapping[str, Any]], now: str) -> RenderableType:
    """Return a table with a line under each job for its due time or progress and its payload."""
    has_errors = any(entry["last_error"] for entry in jobs)
    rows = []
    for entry in jobs:
        row = _build_row("job", entry, now, omit=("project", "attempts", "owner") if has_errors else ())
        if entry["cancelled"]:
            row["status"] = "cancelled"
        if has_errors:
            row["reason"] = (entry["last_error"] or "")[:ERROR_PREVIEW_LENGTH]
        rows.append(row)
    table = render.table(rows, numeric={"attempts"}, flexible=list(rows[0])[1:])
    return render.NotedTable(table, {entry["job_id"]: _describe_snippet(entry, now) for entry in jobs})


def _describe_snippet(entry: Mapping[str, Any], now: str) -> str:
    parts = []
    if entry["due_at"]:
        parts.append(f"due {format_relative(entry['due_at'], now)}")
    if entry["start_by"] and entry["state"] == "queued":
        parts.append(f"TTL ends {format_relative(entry['start_by'], now)}")
    if entry["progress"]:
        parts.append(f"{entry['progress']['fraction']:.0%} {entry['progress']['message'][:40]}".rstrip())
    if entry["payload_preview"]:
        parts.append(entry["payload_preview"])
    return "  ".join(parts)


def _describe_record(record: Mapping[str, Any]) -> Iterator[RenderableType]:
    shown = {name: value for name, value in record.items() if value not in ("", None, [])}
    if "repo" in shown:
        shown["repo"] = mask_credentials(shown["repo"])
    nested = ("errors", "attempt_log", "lane", "notes")
    yield render.fields({name: value for name, value in shown.items() if name not in nested})
    for note in record.get("notes", ()):
        label = f" ({note['key']})" if note["key"] else ""
        yield ""
        yield render.line(f"note {note['number']}{label} by {note['author']} at {note['at']}", "bold")
        for line in note["text"].expandtabs().splitlines():
            yield render.line(f"  {line}")
    for attempt in record.get("attempt_log", ()):
        caller = render.format_caller(attempt["owner"], attempt["holder"])
        yield render.line(f"attempt {attempt['attempt']} started at {attempt['started_at']} by {caller}")
    for error in record.get("errors", ()):
        heading = f"attempt {error['attempt']} failed at {error['at']}"
        if error["deferred"]:
            heading = f"deferred without using an attempt at {error['at']}"
        if error["duration_ms"] is not None:
            heading += f" after {error['duration_ms']:,} ms"
        if error["status"] is not None:
            heading += f" with status {error['status']}"
        yield ""
        yield render.line(heading, "bold yellow" if error["deferred"] else "bold red")
        for line in f"{error['type']}: {error['message']}\n{error['detail']}".expandtabs().splitlines():
            yield render.line(f"  {line}")


@click.command(cls=Command)
@click.argument("job_id", required=False, callback=reject_short_id)
@click.option("--claim", "principal", metavar="PRINCIPAL", help="Explain a claim by this principal instead of a job.")
@click.option("--kind", cls=FilterOption, help="Kind that the claim requests. Default: any.")
@click.option("--holder", help="Process that makes the claim.")
def explain(job_id: str | None, principal: str | None, kind: str | None, holder: str | None) -> None:
    """Explain why a job is not claimable or a claim finds nothing.

    Prints a reason code, a description and, if waiting will resolve it, the time at which it does.
    """
    if (job_id is None) == (principal is None):
        raise click.UsageError("Specify exactly one of JOB_ID, --claim.")
    if job_id is not None and (kind is not None or holder is not None):
        raise click.UsageError("--kind and --holder require --claim.")
    if principal is None:
        job = inspect().ops.explain(str(job_id))
        emit(job.model_dump(), [*_describe_verdict(job), "", _describe_job(job)])
    else:
        claim = inspect().ops.explain_claim(principal, kind, holder)
        emit(asdict(claim), [*_describe_verdict(claim), "", *_describe_claim(claim)])
        # If no URL is configured, point out that this used the embedded queue. People run `explain --claim` when a
        # claim finds nothing, and their jobs may be on another server.
        current().note_nothing_found()


def _describe_verdict(result: JobExplanation | ClaimExplanation) -> Iterator[RenderableType]:
    if isinstance(result, JobExplanation) and result.unserved:
        yield Text("claimable, but no worker serves it", "bold yellow")
    elif result.claimable:
        yield Text("claimable", "bold green")
    else:
        yield Text(f"not claimable: {result.reason}", "bold yellow")
    yield result.message
    if result.until:
        until = f"until {result.until}, {format_relative(result.until, result.now)}"
        if result.reason in ("group_full", "kind_full"):
            until += " at the latest, unless renewed"
        yield until


def _describe_job(job: JobExplanation) -> RenderableType:
    details = {
        "kind": job.kind,
        "project": format_project(job.project),
        "attempts": f"{job.attempts} of {job.max_attempts}",
        "priority": job.priority,
        "group": job.group and f"{job.group}, limited to {render.pluralize(job.group_limit, 'lease')}",
        "group delayed until": job.group_delayed_until,
        "deferred": job.deferred and "by its last holder, which did not use an attempt",
        "held by": job.reason == "leased" and render.format_caller(job.owner, job.holder),
        "due since": job.since and f"{job.since}, with {job.jobs_ahead:,} ahead of it in its kind and project",
        "claimable by": job.claimable and job.claimable_by,
        "waiting for": job.reason == "blocked" and job.blocked_by,
        "other reasons": job.other_reasons,
        "partial": job.partial and "only the first 1,000 principals were checked",
    }
    return render.fields({name: value for name, value in details.items() if value})


def _describe_claim(claim: ClaimExplanation) -> Iterator[RenderableType]:
    kind = "any kind" if claim.kind is None else f"kind {claim.kind}"
    yield streams.escape(f"{claim.principal} claiming {kind}")
    later = "delayed, retrying or claimed"
    totals = {"due": claim.due, later: claim.later, "exhausted": claim.exhausted, "damaged": claim.damaged}
    counts = [f"{count:,} {label}" for label, count in totals.items()]
    summary = f"jobs in its projects: {', '.join(counts)}"
    if claim.partial:
        summary += " (partial counts)"
    yield summary
    rows = [
        {**pair, "project": format_project(pair["project"]), "until": format_relative(pair["until"], claim.now)}
        for pair in claim.pairs
        if pair["reason"]
    ]
    if rows:
        yield ""
        yield render.table(rows, numeric={"due", "later"}, flexible={"project", "kind"}, limit=render.MAX_ROWS)
