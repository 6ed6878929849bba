"""Commands that inspect jobs, failures and lanes, and retry or cancel jobs."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict
from functools import partial
from typing import Any

import click
from rich.console import RenderableType
from rich.text import Text

from shampoo_queue import Shampoo, contract
from shampoo_queue.cli import render, streams
from shampoo_queue.cli.history import iter_events, print_event
from shampoo_queue.cli.options import Command, Group, current, reject_empty
from shampoo_queue.cli.output import ExitStatus, emit, is_interactive, progress
from shampoo_queue.contract.errors import UnknownLane
from shampoo_queue.operations.controls import BulkResult, check_reason
from shampoo_queue.operations.explain import ClaimExplanation, JobExplanation
from shampoo_queue.operations.queries import STATUSES, Page, get_job
from shampoo_queue.operations.triage import (
    CANCEL_REASON,
    MAX_GROUPED,
    JobFilter,
    Selection,
    group_failures,
    select_jobs,
)

PAGE_SIZE = 100
DEFAULT_LIMIT = 50
ERROR_PREVIEW_LENGTH = 200

# A terminal narrower than WIDE_TERMINAL shows only the first four columns, so that ids are never truncated.
WIDE_TERMINAL = 100
COLUMNS = {
    "job": ("job_id", "status", "kind", "project", "attempts", "owner", "changed_at"),
    "lane": ("lane_id", "state", "review_state", "merge_state", "project", "assignee", "created_at"),
}

FetchPage = Callable[..., Page[Any]]  # takes `limit` and `cursor`

_project_option = click.option("--project", help="Filter by project ('' for untagged work).")
_history_option = click.option("--history", is_flag=True, help="Include its events.")


def _paging_options() -> list[click.Parameter]:
    return [
        click.Option(["--limit"], type=click.IntRange(min=1), help=f"Maximum entries. Default: {DEFAULT_LIMIT}."),
        click.Option(["--cursor"], help="Continue from the cursor of a previous listing."),
        click.Option(["--all", "stream"], is_flag=True, help="Print every entry, one JSON object per line."),
    ]


def _filter_options() -> list[click.Parameter]:
    option = partial(click.Option, callback=reject_empty)
    return [
        click.Option(["--status"], help=f"Filter by status: {', '.join(STATUSES)}."),
        option(["--kind"], help="Filter by kind."),
        click.Option(["--project"], help="Filter by project ('' for untagged work)."),
        option(["--lane", "lane_id"], metavar="LANE_ID", help="Filter by lane."),
        option(["--owner"], metavar="CLIENT", help="Filter by current or final owner."),
    ]


def _bulk_options() -> list[click.Parameter]:
    return [
        *_filter_options(),
        click.Option(["--cause"], callback=reject_empty, help="Filter by a cause that 'shampoo failures' lists."),
        click.Option(["--error"], callback=reject_empty, help="Filter by text in the last error, ignoring case."),
        click.Option(["--yes", "-y"], is_flag=True, help="Do not ask to confirm the number of matching jobs."),
    ]


@click.group(cls=Group)
def job() -> None:
    """List, show, retry and cancel jobs."""


@job.command("list", params=[*_filter_options(), *_paging_options()])
def job_list(limit: int | None, cursor: str | None, stream: bool, **filters: Any) -> None:
    """List jobs, most recently changed first.

    With --status, claimed and expired jobs are ordered by the end of their lease, and delayed jobs by due time.
    A job that changes during the listing may be skipped or appear twice.
    """
    with current().inspect() as queue:
        _print_listing("job", partial(queue.ops.jobs, **filters), limit, cursor, stream)


@job.command("show")
@click.argument("job_id")
@click.option("--payload", is_flag=True, help="Include the payload.")
@_history_option
def job_show(job_id: str, payload: bool, history: bool) -> None:
    """Show a job, its result and the tracebacks of its failed attempts.

    'state' is the stored value. 'status' also reflects time and attempts, for example 'expired' or 'exhausted'.
    """
    with current().connect() as queue:
        detail = queue.execute(
            get_job(queue.operator, job_id, payload_bytes=contract.limit("payload") if payload else 0)
        )
        record = {**detail.job, "result": detail.result, "errors": [asdict(error) for error in detail.errors]}
        if report := detail.progress:
            record["progress"] = f"{report.fraction:.0%} {report.message}" if is_interactive() else asdict(report)
        _print_record(queue, job_id, {**record, "payload": detail.payload} if payload else record, history)


@click.command(cls=Command)
@click.option("--kind", callback=reject_empty, help="Filter by kind.")
@_project_option
@click.option("--all", "everything", is_flag=True, help=f"Read all failures instead of the latest {MAX_GROUPED:,}.")
def failures(kind: str | None, project: str | None, everything: bool) -> None:
    """Group failed and exhausted jobs by kind and error.

    Errors that differ only in IDs or numbers are one cause. Read a traceback with 'shampoo job show JOB_ID', and
    retry a group with 'shampoo job retry --cause CAUSE'.
    """
    with current().inspect() as queue, progress() as report:
        limit = None if everything else MAX_GROUPED
        result = queue.execute(group_failures(queue.operator, kind=kind, project=project, limit=limit, report=report))
    rows = []
    for group in result.groups:
        latest: Mapping[str, Any] = group.jobs[0]
        example = {name: latest[name] for name in ("kind", "last_error", "cancelled", "job_id", "changed_at")}
        rows.append({"cause": group.cause, "jobs": group.count, "exhausted": group.exhausted, **example})
    emit({"causes": rows, "count": len(rows), "partial": result.partial})
    if result.partial:
        streams.log(
            f"only the latest {sum(group.count for group in result.groups):,} were counted; use --all or --kind"
        )


@job.command("run-now")
@click.argument("job_id")
def job_run_now(job_id: str) -> None:
    """End a job's delay. Pauses and limits still apply."""
    with current().connect() as queue:
        queue.ops.run_now(job_id)
        emit({"job_id": job_id, "state": "queued"}, committed=True)


@job.command("retry", params=_bulk_options())
@click.argument("job_id", required=False)
def job_retry(job_id: str | None, yes: bool, **filters: str | None) -> ExitStatus:
    """Queue failed or exhausted jobs again, with all their attempts.

    Takes JOB_ID or filters. Cancelled jobs are retried only by JOB_ID or --cause.
    """
    where = _parse_filter(job_id, filters)
    with current().connect() as queue:
        if job_id is None:
            return _apply_in_bulk("retried", queue.ops.requeue_many, _confirm(queue, "retry", where, yes))
        queue.ops.requeue(job_id)
        emit({"job_id": job_id, "state": "queued"}, committed=True)
        return ExitStatus.OK


@job.command("cancel", params=_bulk_options())
@click.argument("job_id", required=False)
@click.option("--reason", default=CANCEL_REASON, help="Reason to record (1 to 512 characters).")
def job_cancel(job_id: str | None, reason: str, yes: bool, **filters: str | None) -> ExitStatus:
    """Mark unfinished jobs as failed, even if they are claimed.

    Takes JOB_ID or filters.
    """
    where = _parse_filter(job_id, filters)
    with current().connect() as queue:
        if job_id is None:
            cancel = partial(queue.ops.cancel_many, reason=check_reason(reason, min_length=1))
            return _apply_in_bulk("cancelled", cancel, _confirm(queue, "cancel", where, yes))
        queue.ops.cancel(job_id, reason)
        emit({"job_id": job_id, "state": "failed"}, committed=True)
        return ExitStatus.OK


def _parse_filter(job_id: str | None, filters: Mapping[str, str | None]) -> JobFilter:
    where = JobFilter(**filters)
    if (job_id is None) == (where == JobFilter()):
        raise click.UsageError("Specify either JOB_ID or filters, such as --kind, --status or --cause.")
    return where


def _confirm(queue: Shampoo, action: str, where: JobFilter, yes: bool) -> Selection:
    """Select the jobs and ask to confirm their number. Jobs that match only later are not included."""
    with progress() as report:
        selection = queue.execute(select_jobs(queue.operator, action, where, report=report))
    if selection.events and not yes:
        count = render.pluralize(len(selection.events), "job")
        if not (sys.stdin and sys.stdin.isatty()):
            raise click.UsageError(f"This would {action} {count}. Add --yes to confirm.")
        click.confirm(f"{action.capitalize()} {count}?", abort=True, err=True)
    return selection


def _apply_in_bulk(label: str, action: Callable[[dict[str, int]], BulkResult], selection: Selection) -> ExitStatus:
    """Apply `action` to the selected jobs. Print the count, and the rejections by error code."""
    succeeded = 0
    rejected: Counter[str] = Counter()
    finished = False
    try:
        with progress() as report:
            for batch in selection.batches():
                result = action(batch)
                succeeded += len(result.succeeded)
                rejected.update(code for _, code in result.rejected)
                report(f"jobs {label}", succeeded, len(selection.events))
        finished = True
    finally:
        if finished or succeeded or rejected:  # earlier batches stay committed after an error or Ctrl-C
            emit({label: succeeded, "rejected": dict(rejected)}, committed=True, failed=bool(rejected))
    return ExitStatus.FAILED if rejected else ExitStatus.OK


@click.command(cls=Command)
def expire() -> None:
    """Process due delays and expired leases now.

    Also releases or fails the dependents of jobs that have ended. You do not need to schedule this: claims do the same.
    """
    with current().connect() as queue:
        emit({"processed": queue.ops.expire()}, committed=True)


@click.group(cls=Group)
def lane() -> None:
    """List and show lanes."""


@lane.command("list", params=_paging_options())
@click.option("--state", help="Filter by state: open, in_progress, done, failed, cancelled.")
@_project_option
@click.option("--quorum-id", callback=reject_empty, help="Filter by quorum.")
@click.option("--assignee", metavar="CLIENT", callback=reject_empty, help="Filter by assignee.")
def lane_list(limit: int | None, cursor: str | None, stream: bool, **filters: Any) -> None:
    """List lanes, newest first."""
    with current().inspect() as queue:
        _print_listing("lane", partial(queue.ops.lanes, **filters), limit, cursor, stream)


@lane.command("show")
@click.argument("lane_id")
@_history_option
def lane_show(lane_id: str, history: bool) -> None:
    """Show a lane."""
    with current().connect() as queue:
        record = queue.ops.lane(lane_id)
        if record is None:
            raise UnknownLane
        _print_record(queue, lane_id, record, history)


def _iter_pages(fetch: FetchPage, cursor: str | None = None, limit: int | None = None) -> Iterator[Page[Any]]:
    """Yield at least one page, and at most `limit` entries in total."""
    fetched = 0
    while True:
        page = fetch(limit=PAGE_SIZE if limit is None else min(limit - fetched, PAGE_SIZE), cursor=cursor)
        yield page
        cursor = page.cursor
        fetched += len(page.entries)
        if not cursor or fetched == limit:
            return


def _print_listing(noun: str, fetch: FetchPage, limit: int | None, cursor: str | None, stream: bool) -> None:
    if stream:
        if limit is not None:
            raise click.UsageError("--all cannot be combined with --limit.")
        for page in _iter_pages(fetch, cursor):
            for entry in page.entries:
                streams.write_json(entry)
        return
    entries: list[Mapping[str, Any]] = []
    for page in _iter_pages(fetch, cursor, limit or DEFAULT_LIMIT):
        entries += page.entries
    if not is_interactive():
        streams.write_json({f"{noun}s": entries, "count": len(entries), "cursor": page.cursor})
        return
    if entries:
        render.show(_listing_table(entries, COLUMNS[noun], page.now))
    render.show(render.pluralize(len(entries), noun))
    if page.cursor:
        streams.log(f"more: --cursor {page.cursor}")


def _listing_table(entries: Sequence[Mapping[str, Any]], columns: Sequence[str], now: str) -> RenderableType:
    if render.terminal_width() < WIDE_TERMINAL:
        columns = columns[:4]
    if any(entry.get("last_error") for entry in entries):
        columns = [*columns[:3], *columns[6:], "reason"]  # it needs the room of project, attempts and owner
        entries = [
            {
                **job,
                "status": "cancelled" if job["cancelled"] else job["status"],
                "reason": job["last_error"][:ERROR_PREVIEW_LENGTH],
            }
            for job in entries
        ]
    headers = [name.removesuffix("_at").removesuffix("_state") for name in columns]
    rows = [
        [render.format_relative(entry[name], now) if name.endswith("_at") else entry[name] for name in columns]
        for entry in entries
    ]
    return render.table(headers, rows, numeric={"attempts"}, flexible=headers[1:])


def _print_record(queue: Shampoo, entity_id: str, record: Mapping[str, Any], history: bool) -> None:
    events = list(iter_events(queue, entity_id)) if history else []
    if not is_interactive():
        streams.write_json({**record, "history": events} if history else record)
        return
    render.show(render.fields({name: value for name, value in record.items() if value != "" and name != "errors"}))
    for error in record.get("errors", ()):
        _print_error(error)
    if events:
        render.show("")
    for event in events:
        print_event(event)


def _print_error(error: Mapping[str, Any]) -> None:
    heading = f"attempt {error['attempt']} failed at {error['at']}"
    if error["duration_ms"] is not None:
        heading += f" after {error['duration_ms']:,} ms"
    if error["status"] is not None:
        heading += f" with status {error['status']}"
    lines = f"{error['type']}: {error['message']}\n{error['detail']}".expandtabs().splitlines()
    render.show(
        "", Text(streams.escape(heading), "bold red"), *(f"  {streams.escape(line)}" for line in lines), wrap=False
    )


@click.command(cls=Command)
@click.argument("job_id", required=False)
@click.option("--claim", "client_id", metavar="CLIENT", help="Explain a claim by this principal instead of a job.")
@click.option("--kind", callback=reject_empty, help="Kind that the claim requests. Default: any.")
@click.option("--holder", callback=reject_empty, help="Process that makes the claim.")
def explain(job_id: str | None, client_id: str | None, kind: str | None, holder: str | None) -> None:
    """Explain why a job is not claimable or a claim finds nothing.

    Prints a reason code, a description and, if waiting will resolve it, the time at which it does.
    """
    if (job_id is None) == (client_id is None):
        raise click.UsageError("Specify exactly one of JOB_ID, --claim.")
    if job_id is not None and (kind is not None or holder is not None):
        raise click.UsageError("--kind and --holder require --claim.")
    with current().inspect() as queue:
        result = (
            queue.ops.explain(str(job_id)) if client_id is None else queue.ops.explain_claim(client_id, kind, holder)
        )
    if not is_interactive():
        streams.write_json(result.model_dump() if isinstance(result, JobExplanation) else asdict(result))
        return
    heading = "claimable" if result.claimable else f"not claimable: {result.reason}"
    render.show(Text(heading, "bold green" if result.claimable else "bold yellow"), result.message)
    if result.until:
        caveat = " at the latest, unless renewed" if result.reason in ("group_full", "kind_full") else ""
        render.show(f"until {result.until}, {render.format_relative(result.until, result.now)}{caveat}")
    render.show("", *(_describe_job(result) if isinstance(result, JobExplanation) else _describe_claim(result)))


def _describe_job(job: JobExplanation) -> Iterator[RenderableType]:
    project = render.format_project(job.project)
    yield f"kind {streams.escape(job.kind)}, project {project}, attempts {job.attempts} of {job.attempts_max}"
    if job.priority:
        yield f"priority {job.priority}"
    if job.group:
        yield f"group {streams.escape(job.group)}, limited to {render.pluralize(job.group_limit, 'lease')}"
    if job.deferred:
        yield "deferred by its last holder, which did not use an attempt"
    if job.reason == "leased":
        yield f"held by {render.format_caller(job.owner, job.holder)}"
    if job.since:
        yield f"due since {job.since}, with {job.jobs_ahead:,} ahead of it in its kind and project"
    if job.claimable and job.claimable_by:
        yield f"{streams.escape(job.claimable_by)} can claim it"
    if job.reason == "blocked":
        yield streams.escape(f"waiting for: {', '.join(job.blocked_by)}")
    if job.partial:
        yield "only the first 1,000 principals were checked"
    if job.other_reasons:
        yield Text(f"other reasons: {', '.join(job.other_reasons)}", style="yellow")


def _describe_claim(claim: ClaimExplanation) -> Iterator[RenderableType]:
    kind = "any kind" if claim.kind is None else f"kind {claim.kind}"
    yield streams.escape(f"{claim.client_id} claiming {kind}")
    later = "delayed or claimed"
    totals = {"due": claim.due, later: claim.later, "exhausted": claim.exhausted, "damaged": claim.damaged}
    counts = [f"{count:,} {label}" for label, count in totals.items()]
    yield f"jobs in its projects: {', '.join(counts)}{' (partial counts)' if claim.partial else ''}"
    rows = [
        (
            render.format_project(pair["project"]),
            pair["kind"],
            f"{pair['due']:,}",
            f"{pair['later']:,}",
            pair["reason"],
            render.format_relative(pair["until"], claim.now),
        )
        for pair in claim.pairs
        if pair["reason"]
    ]
    if rows:
        headers = ("project", "kind", "due", later, "reason", "clears")
        yield ""
        yield render.table(headers, rows[: render.MAX_ROWS], numeric={"due", later}, flexible={"project", "kind"})
