"""`shampoo failures`, which groups failed jobs by cause."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import click
from rich.console import RenderableType

from shampoo_queue.cli import render, streams
from shampoo_queue.cli.invocation import Command
from shampoo_queue.cli.job_filters import BATCH, KIND, PROJECT, status_option
from shampoo_queue.cli.listing import ERROR_PREVIEW_LENGTH
from shampoo_queue.cli.output import emit, progress
from shampoo_queue.cli.shared_options import inspect
from shampoo_queue.operations.queries import triage


@click.command(cls=Command, params=[KIND, PROJECT, BATCH, status_option(triage.FAILURE_FILTERS)])
@click.option("--all", "everything", is_flag=True, help=f"Read all, not only {triage.MAX_GROUPED:,} of each status.")
def failures(everything: bool, **filters: Any) -> None:
    """Group retrying, exhausted and failed jobs by kind and error.

    Errors that differ only in IDs, numbers or quoted values are one cause, unless they name different hosts or their
    jobs have different labels, as Django's tasks do. A cause's commonest messages have IDs that work as causes too.

    Read a traceback with 'shampoo job show JOB_ID'. Start a cause's retrying jobs with
    'shampoo job run-now --cause CAUSE', and the others with 'shampoo job retry --cause CAUSE'.
    """
    queue = inspect()
    with progress() as report:
        limit = None if everything else triage.MAX_GROUPED
        result = queue.execute(triage.group_failures(queue.operator, limit=limit, report=report, **filters))
    rows = []
    for group in result.groups:
        latest = group.jobs[0].model_dump(mode="json")
        example = {name: latest[name] for name in ("kind", "label", "last_error", "cancelled", "job_id", "changed_at")}
        counts = {"jobs": group.count, "retrying": group.retrying, "exhausted": group.exhausted}
        messages = {"message_count": group.message_count, "messages": [each._asdict() for each in group.messages]}
        rows.append({"cause": group.cause, **counts, **example, **messages})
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
        if cause["message_count"] > 1:
            error.append(f" ({cause['message_count']:,} messages)", "dim")
        rows.append({name: cause[name] for name in ("cause", "jobs", "kind", "job_id")} | {"last_error": error})
        for message in cause["messages"]:
            if 1 < message["jobs"] < cause["jobs"]:
                text = render.cell(f"of these: {message['text']}")
                text.truncate(ERROR_PREVIEW_LENGTH, overflow="ellipsis")
                rows.append(
                    {"cause": message["cause"], "jobs": message["jobs"], "kind": "", "job_id": "", "last_error": text}
                )
    yield render.table(rows, numeric=["jobs"], flexible=["kind", "last_error"])
    yield render.pluralize(len(causes), "cause")
