"""Commands that retry, run now, prioritize or cancel one job or all that match filters, and that message a job."""

import shlex
import sys
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import click

from shampoo_queue import Shampoo, contract
from shampoo_queue.cli import render, streams, values
from shampoo_queue.cli.invocation import Command, FilterOption, current
from shampoo_queue.cli.job_filters import FILTERS, parse_full_id, status_option
from shampoo_queue.cli.output import emit, is_interactive, progress
from shampoo_queue.cli.render import format_project
from shampoo_queue.cli.shared_options import connect, read_stdin
from shampoo_queue.contract.errors import InvalidArgument, JobNotRetryable, ShampooError
from shampoo_queue.operations import batches
from shampoo_queue.operations.jobs.values import encode_plain, parse_typed, send_text
from shampoo_queue.operations.manage.bulk_actions import BulkResult, warn_about_batch
from shampoo_queue.operations.manage.controls import Controls
from shampoo_queue.operations.queries import triage

_PAST_TENSE = {"retry": "retried", "run-now": "expedited", "prioritize": "prioritized", "cancel": "cancelled"}
MAX_NAMED_PROJECTS = 5
_MAX_PRIORITY = contract.limit("priority")
_BULK = (
    click.Argument(["job_id"], required=False, callback=parse_full_id),
    FilterOption(
        ["--cause"], type=values.pasted_id, metavar="CAUSE", help="Filter by a cause that 'shampoo failures' lists."
    ),
    FilterOption(["--error"], help="Filter by text in the last error, ignoring case."),
    click.Option(
        ["--yes", "-y"],
        is_flag=True,
        help="Do not ask for confirmation. If SHAMPOO_PROJECT is set, jobs of another project then need --project.",
    ),
)


@click.command("run-now", cls=Command, params=[status_option(triage.ACTION_STATUSES["run-now"]), *FILTERS, *_BULK])
def job_run_now(job_id: str | None, yes: bool, **filters: str | None) -> None:
    """End the delays of waiting jobs and of their groups.

    Give a JOB_ID, or filters. Filters search every project unless you add --project. They select retrying jobs, and
    delayed ones only with --status delayed. Pauses and limits still apply.
    """
    where = _parse_filter(job_id, filters)
    queue = connect()
    if job_id is None:
        _apply_in_bulk(queue, "run-now", where, yes)
    else:
        queue.ops.run_now(job_id)
        emit({"job_id": job_id, "state": "queued"}, committed=True)


@click.command("retry", cls=Command, params=[status_option(triage.ACTION_STATUSES["retry"]), *FILTERS, *_BULK])
@click.option(
    "--from-start", is_flag=True, help="Drop their values, steps, messages and batches, so that they start over."
)
@click.option(
    "--ignore-parents",
    is_flag=True,
    help="Run them although jobs or batches that they wait for have failed. They still wait for the unfinished ones.",
)
def job_retry(job_id: str | None, from_start: bool, ignore_parents: bool, yes: bool, **filters: str | None) -> None:
    """Queue failed or exhausted jobs again, with all their attempts.

    Give a JOB_ID, or filters. Filters search every project unless you add --project, and only --cause selects
    cancelled jobs. With a JOB_ID, a conductor's token also works.

    --batch undoes the cancellation of that batch. Other filters leave a cancelled batch alone. If the job that
    opened the batch has failed, it needs a retry too, and the result says so.

    The dependents that failed only because of a job come back with it. The result lists those that stay failed.

    A job that never ran keeps its delay. To end that delay, or to start a job that is waiting for a retry, use
    'shampoo job run-now'.

    \b
    Examples:
      shampoo job retry JOB_ID
      shampoo job retry --project shop --kind email --error timeout
      shampoo job retry --batch BATCH_ID
    """
    where = _parse_filter(job_id, filters)
    queue = connect()
    if job_id is None:
        _apply_in_bulk(queue, "retry", where, yes, from_start=from_start, ignore_parents=ignore_parents)
    else:
        jobs = queue.client() if queue.remote else queue.ops
        try:
            result = jobs.retry(job_id, from_start=from_start, ignore_parents=ignore_parents).model_dump(
                exclude_unset=True
            )
        except JobNotRetryable as error:
            error.message += "; if it is retrying or delayed, use 'shampoo job run-now'"
            raise
        with suppress(ShampooError):  # the retry is committed, even if the job cannot be read now
            result["status"] = jobs.job(job_id).status
        emit(result, committed=True)


@click.command(
    "prioritize", cls=Command, params=[status_option(triage.ACTION_STATUSES["prioritize"]), *FILTERS, *_BULK]
)
@click.option(
    "--priority",
    required=True,
    type=click.IntRange(-_MAX_PRIORITY, _MAX_PRIORITY),
    help="The new priority. Higher goes first within a project, and jobs have 0 by default.",
)
def job_prioritize(job_id: str | None, priority: int, yes: bool, **filters: str | None) -> None:
    """Move waiting jobs forward or back, by changing their priority.

    Give a JOB_ID, or filters. Filters search every project unless you add --project. The jobs keep their IDs, their
    dependents and their delays. Pauses and limits still apply.

    \b
    Examples:
      shampoo job prioritize JOB_ID --priority 10
      shampoo job prioritize --batch BATCH_ID --priority -10
    """
    where = _parse_filter(job_id, filters)
    queue = connect()
    if job_id is None:
        _apply_in_bulk(queue, "prioritize", where, yes, priority=priority)
    else:
        queue.ops.prioritize(job_id, priority)
        emit({"job_id": job_id, "priority": priority}, committed=True)


@click.command("cancel", cls=Command, params=[status_option(triage.ACTION_STATUSES["cancel"]), *FILTERS, *_BULK])
@click.option(
    "--reason",
    help=f"Reason to record (1 to 512 characters). Default: '{triage.CANCEL_REASON}', with the time if by filters.",
)
def job_cancel(job_id: str | None, reason: str | None, yes: bool, **filters: str | None) -> None:
    """Mark unfinished jobs as failed, even if they are claimed.

    Give a JOB_ID, or filters. Filters search every project unless you add --project.
    """
    where = _parse_filter(job_id, filters)
    queue = connect()
    if job_id is None:
        _apply_in_bulk(queue, "cancel", where, yes, reason=triage.date_cancel_reason() if reason is None else reason)
    else:
        queue.ops.cancel(job_id, triage.CANCEL_REASON if reason is None else reason)
        emit({"job_id": job_id, "state": "failed", "cancelled": True}, committed=True)


@click.command("send", cls=Command)
@click.argument("job_id", callback=parse_full_id)
@click.argument("name")
@click.argument("text", metavar="JSON", required=False)
@click.option(
    "--last-event",
    type=click.IntRange(min=1),
    metavar="ID",
    help="From 'job show'. Refuse if the job has run or changed since, and so may ask something else.",
)
def job_send(job_id: str, name: str, text: str | None, last_event: int | None) -> None:
    """Send a job a message, such as the approval that it waits for.

    The value is JSON, such as true or false ('-' reads stdin). Only the first message of a name counts.
    A conductor's token also works.

    \b
    Example:
      shampoo job send JOB_ID approval true
      shampoo job send JOB_ID review '{"by": "ada"}'
    """
    if text is None:
        raise click.UsageError("Give the message's value as JSON after its name, such as true, false or null.")
    value = parse_typed(read_stdin("JSON", "value", verbatim=False) if text == "-" else text)
    queue = connect()
    if queue.remote:
        sent = queue.execute(send_text(queue.client().caller, job_id, name, encode_plain(value), last_event))
    else:
        sent = queue.ops.send(job_id, name, value, event=last_event or 0)
    if sent.waiting_for:
        streams.log(f"warning: the job still waits for another message: {sent.waiting_for!r}")
    emit(sent.model_dump(), committed=True)


def _parse_filter(job_id: str | None, filters: Mapping[str, Any]) -> triage.JobFilter:
    for name, value in filters.items():
        if value == "" and name != "project":  # an unset shell variable must not select every job
            raise InvalidArgument(f"{name} must not be empty; omit it instead")
    where = triage.JobFilter(**filters)
    if (job_id is None) == (where == triage.JobFilter()):
        raise click.UsageError("Specify either JOB_ID or filters, such as --kind, --status or --cause.")
    return where


def _select(queue: Shampoo, action: str, where: triage.JobFilter) -> triage.Selection:
    with progress() as report:
        return queue.execute(triage.select_jobs(queue.operator, action, where, report=report))


def _confirm(queue: Shampoo, action: str, where: triage.JobFilter, yes: bool) -> triage.Selection:
    """Select the jobs and ask to confirm their number. Jobs that match only later are not included."""
    selection = _select(queue, action, where)
    if not selection.events:
        current().note_nothing_found()
    if where.cause and not selection.events and is_interactive():
        streams.log("'job run-now' takes the retrying jobs of a cause, and 'job retry' the failed and exhausted ones")
    change = triage.describe_action(action, render.pluralize(len(selection.events), "job"))
    own_project = current().environment.project
    has_other_projects = own_project is not None and bool(selection.projects - {own_project})
    if has_other_projects or len(selection.projects) > 1:
        change += f" in {_describe_projects(selection.projects)}"
    # SHAMPOO_PROJECT looks like a filter, but it is not one. With --yes, nobody reads the question that shows this.
    if has_other_projects and yes and where.project is None:
        name = shlex.quote(str(own_project))
        raise click.UsageError(
            f"This would {change}, but SHAMPOO_PROJECT is {name}. To change only that project's jobs, add "
            f"--project {name}. To change all of them, unset SHAMPOO_PROJECT."
        )
    if selection.events and not yes:
        if not (sys.stdin and sys.stdin.isatty()):
            raise click.UsageError(f"This would {change}. Add --yes to confirm.")
        click.confirm(f"{change[0].upper()}{change[1:]}?", abort=True, err=True)
    return selection


def _describe_projects(projects: set[str]) -> str:
    """Return a phrase such as "2 projects (shop, staging)"."""
    names = [format_project(project) for project in sorted(projects)]
    if len(names) > MAX_NAMED_PROJECTS:
        names = [*names[:MAX_NAMED_PROJECTS], "..."]
    return f"{render.pluralize(len(projects), 'project')} ({', '.join(names)})"


def _apply_in_bulk(queue: Shampoo, action: str, where: triage.JobFilter, yes: bool, **options: Any) -> None:
    """Apply `action` to the jobs that match, once confirmed. Print the count, and the rejections by error code."""
    bulk = Controls(queue.operator, queue.profile).begin_bulk(action, where=where, **options)
    before = queue.ops.batch(where.batch_id) if action == "retry" and where.batch_id else None
    selection = _confirm(queue, action, where, yes)
    label = _PAST_TENSE[action]
    batch = queue.execute(batches.prepare_retry(queue.operator, where)) if before else None
    if before and before.clearing:  # the cancellation has gone on since the jobs were selected
        selection = _select(queue, action, where)
    try:
        with progress() as report:
            for chunk in selection.chunks():
                queue.execute(bulk.apply(chunk))
                report(f"jobs {label}", bulk.count, len(selection.events))
    finally:
        # Print the counts even after an error or Ctrl-C, because the earlier chunks stay committed.
        result = warn_about_batch(bulk.result, batch) if batch else bulk.result
        if result.succeeded or result.rejected or not selection.events:
            _emit_bulk_result(label, result)


def _emit_bulk_result(label: str, result: BulkResult) -> None:
    summary = {label: len(result.succeeded), "rejected": dict(Counter(code for _, code in result.rejected))}
    if result.dependents_retried or result.dependents_held_back:
        summary["dependents_retried"] = len(result.dependents_retried)
        summary["dependents_held_back"] = dict(result.dependents_held_back)
    if result.warnings:
        summary["warnings"] = result.warnings
    emit(summary, committed=True, failed=bool(result.rejected))
