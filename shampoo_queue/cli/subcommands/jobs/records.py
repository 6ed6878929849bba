"""`shampoo job`: listing jobs, and showing a job or its log."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any

import click
from rich.console import RenderableType

from shampoo_queue import Shampoo, contract
from shampoo_queue.cli import render, streams
from shampoo_queue.cli.invocation import FilterOption, Group, current
from shampoo_queue.cli.job_filters import FILTERS, parse_full_id, status_option
from shampoo_queue.cli.listing import ERROR_PREVIEW_LENGTH, PAGING, build_row, describe_fields, print_csv, print_listing
from shampoo_queue.cli.output import emit, is_interactive, retry_during_outage
from shampoo_queue.cli.render import format_relative
from shampoo_queue.cli.shared_options import connect, inspect
from shampoo_queue.cli.subcommands.jobs import actions, resuming
from shampoo_queue.contract.errors import BatchNotFound
from shampoo_queue.contract.results import format_time
from shampoo_queue.contract.text import strip_colors
from shampoo_queue.operations.queries.paging import Page
from shampoo_queue.operations.queries.records import STATUSES, JobListing
from shampoo_queue.operations.queries.saved import read_saved
from shampoo_queue.operations.queries.search import read_snippets
from shampoo_queue.util.durations import format_duration
from shampoo_queue.util.json_text import Part, lay_out
from shampoo_queue.util.masking import mask_credentials

# How long each read of `job log --follow` waits for output. A closed stdout is only noticed between reads.
LOG_WAIT_SECONDS = 5

CSV_COLUMNS = (
    *("job_id", "status", "cancelled", "kind", "project", "batch_id", "group", "priority", "attempts"),
    *("created_at", "changed_at", "payload_preview", "result", "result_ref", "last_error"),
)
COLUMNS = ("job_id", "status", "kind", "project", "attempts", "owner", "changed_at")
_ANY_MESSAGE = "\0"  # what --waiting stands for without a name; no argument can contain it


@click.group(
    cls=Group,
    commands=[
        actions.job_retry,
        actions.job_run_now,
        actions.job_prioritize,
        actions.job_cancel,
        actions.job_send,
        resuming.job_save,
        resuming.job_load,
        resuming.job_receive,
        resuming.job_wait,
    ],
)
def job() -> None:
    """List, show, retry, prioritize, cancel or message jobs, and read their logs.

    To create a job, run 'shampoo call job_enqueue --kind KIND --payload TEXT'.
    """


@job.command("list", params=[status_option(STATUSES), *FILTERS, *PAGING])
@click.option(
    "--waiting",
    cls=FilterOption,
    is_flag=False,
    flag_value=_ANY_MESSAGE,
    metavar="[NAME]",
    help="Only jobs that wait for a message, or for this one. The longest wait comes first.",
)
@click.option(
    "--csv", "as_csv", is_flag=True, help="Print CSV with each job's result and last error. Add --all for every job."
)
def job_list(
    as_csv: bool, waiting: str | None, limit: int | None, cursor: str | None, stream: bool, **filters: Any
) -> None:
    """List jobs, most recently created first.

    With --status, claimed and expired jobs are ordered by the end of their lease, delayed and retrying jobs by due
    time, and blocked, failed, exhausted and damaged jobs by when they became so. In those orders, a job that changes
    during the listing may be skipped or appear twice.

    The preview of a payload and --search mask credentials in URLs and headers. In CSV, a cell that a spreadsheet would
    read as a formula starts with an apostrophe.
    """
    queue = inspect()
    name = None if waiting == _ANY_MESSAGE else waiting
    listing = JobListing(queue.operator, waiting=waiting is not None, waiting_for=name, **filters)
    if as_csv:
        columns = CSV_COLUMNS if waiting is None else (*CSV_COLUMNS, "waiting_for", "waiting_since")
        print_csv("job", partial(_fetch_csv_rows, queue, listing), columns, limit, cursor, stream)
    else:
        print_listing("job", partial(_fetch_jobs, queue, listing), _describe_jobs, limit, cursor, stream)


def _fetch_csv_rows(queue: Shampoo, listing: JobListing, limit: int, cursor: str | None) -> Page[dict[str, Any]]:
    page = _fetch_jobs(queue, listing, limit, cursor)
    for entry in page.entries:
        entry["result"] = entry["result"] and entry["result"].rstrip(" \t")  # time zones follow the JSON as white space
    return page


def _fetch_jobs(queue: Shampoo, listing: JobListing, limit: int, cursor: str | None) -> Page[dict[str, Any]]:
    page = queue.execute(listing.read_page(limit, cursor))
    snippets = queue.execute(read_snippets(queue.operator, page.entries))
    entries = tuple(job.model_dump(mode="json") for job in page.entries)
    for entry in entries:
        entry["payload_preview"] = snippets[entry["job_id"]].payload
        if entry["lane"]:
            entry["lane"]["repo"] = mask_credentials(entry["lane"]["repo"])
    return Page(entries, page.cursor, page.now)


@job.command("show")
@click.argument("job_id", callback=parse_full_id)
@click.option("--payload", is_flag=True, help="Include the payload.")
@click.option("--unmasked", is_flag=True, help="Print its steps, values and messages as stored, with any credentials.")
def job_show(job_id: str, payload: bool, unmasked: bool) -> None:
    """Show a job, its result, its attempts, its last five errors and its newest traceback.

    Its steps, values and messages follow in the order in which they were stored, whole, with credentials masked.

    'state' is the stored value. 'status' also reflects time and attempts, for example 'expired' or 'exhausted'.
    An exhausted job has no attempts left, but nobody reported an outcome, so unlike a failed job it is unfinished.
    """
    queue = connect()
    info = queue.ops.job(job_id, payload=payload)
    record = info.model_dump(mode="json")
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
    has_saved = info.steps or info.values or info.messages
    saved = queue.execute(read_saved(queue.operator, job_id, unmasked=unmasked)).entries if has_saved else []
    record["saved"] = [
        {"type": entry.type, "name": entry.name, "text": entry.text, "masked": entry.masked} for entry in saved
    ]
    emit(record, _describe_record(record))


@job.command("log")
@click.argument("job_id", callback=parse_full_id)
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


def _describe_jobs(jobs: Sequence[Mapping[str, Any]], now: str) -> RenderableType:
    """Return a table with a line under each job for its due time or progress and its payload."""
    has_errors = any(entry["last_error"] for entry in jobs)
    rows = []
    for entry in jobs:
        row = build_row(COLUMNS, entry, now, omit=("project", "attempts", "owner") if has_errors else ())
        if entry["cancelled"]:
            row["status"] = "cancelled"
        if has_errors:
            row["reason"] = (entry["last_error"] or "")[:ERROR_PREVIEW_LENGTH]
        rows.append(row)
    table = render.table(rows, numeric={"attempts"}, flexible=list(rows[0])[1:])
    return render.NotedTable(table, {entry["job_id"]: _describe_snippet(entry, now) for entry in jobs})


def _describe_snippet(entry: Mapping[str, Any], now: str) -> str:
    parts = [f"{name} {entry[name]}" for name in ("group", "priority") if entry[name]]
    if entry["waiting_for"]:
        waited = datetime.fromisoformat(now) - datetime.fromisoformat(entry["waiting_since"])
        names = ", ".join([entry["waiting_for"], *entry["also_waiting_for"]])
        parts.append(f"has waited {format_duration(max(0, waited.total_seconds()))} for {names}")
    if entry["waiting_for_batch"]:
        parts.append(f"waits for batch {entry['waiting_for_batch']}")
    if entry["due_at"]:
        parts.append(f"due {format_relative(entry['due_at'], now)}")
    if entry["start_by"] and entry["state"] == "queued":
        parts.append(f"TTL ends {format_relative(entry['start_by'], now)}")
    if entry["progress"]:
        parts.append(f"{entry['progress']['fraction']:.0%} {entry['progress']['message'][:40]}".rstrip())
    if entry["payload_preview"]:
        parts.append(entry["payload_preview"])
    return "  ".join(parts)


def _describe_saved(entry: Mapping[str, Any]) -> Iterator[RenderableType]:
    """Yield an entry on one line, unless it has paragraphs. A bar marks those, so that they cannot pass for fields."""
    yield render.line(f"{entry['type']} {entry['name']}", "bold red" if entry["type"] == "failed step" else "bold")
    parts = lay_out(entry["text"])
    if not any(part.is_prose for part in parts):
        parts = [Part("", entry["text"])]
    for part in parts:
        if part.is_prose:
            yield from (render.line(f"  {part.indent}| {line}") for line in re.split(r"\r?\n", part.text))
        else:
            yield render.line(f"  {part.indent}{part.text}")
    if entry["masked"]:
        yield render.line("a part is masked as ***, because it looks like a credential; --unmasked shows it", "yellow")


def _describe_record(record: Mapping[str, Any]) -> Iterator[RenderableType]:
    yield describe_fields(record, omit=("errors", "attempt_log", "lane", "steps", "values", "messages", "saved"))
    for attempt in record.get("attempt_log", ()):
        caller = render.format_caller(attempt["owner"], attempt["holder"])
        yield render.line(f"attempt {attempt['attempt']} started at {attempt['started_at']} by {caller}")
    if record["saved"]:
        yield ""
    for entry in record["saved"]:
        yield from _describe_saved(entry)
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
