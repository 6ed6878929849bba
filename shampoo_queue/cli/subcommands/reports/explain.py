"""`shampoo explain`, which says why a job is not claimable or a claim finds nothing."""

from collections.abc import Iterator
from dataclasses import asdict

import click
from rich.console import RenderableType
from rich.text import Text

from shampoo_queue.cli import render, streams
from shampoo_queue.cli.invocation import Command, FilterOption, current
from shampoo_queue.cli.job_filters import parse_full_id
from shampoo_queue.cli.output import emit
from shampoo_queue.cli.render import format_project, format_relative
from shampoo_queue.cli.shared_options import inspect
from shampoo_queue.operations.reports.explain import ClaimExplanation, JobExplanation


@click.command(cls=Command)
@click.argument("job_id", required=False, callback=parse_full_id)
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
    if isinstance(result, JobExplanation):
        yield from (render.line(f"cause: {cause}") for cause in result.causes)
    if result.until:
        until = f"until {result.until}, {format_relative(result.until, result.now)}"
        if result.reason in ("group_full", "kind_full"):
            until += " at the latest, unless renewed"
        yield until


def _describe_job(job: JobExplanation) -> RenderableType:
    place = "" if job.jobs_ahead is None else f", with {job.jobs_ahead:,} ahead of it in its kind and project"
    details = {
        "kind": job.kind,
        "project": format_project(job.project),
        "attempts": f"{job.attempts} of {job.max_attempts}",
        "priority": job.priority,
        "group": job.group and f"{job.group}, limited to {render.pluralize(job.group_limit, 'lease')}",
        "group delayed until": job.group_delayed_until,
        "deferred": job.deferred and "by its last holder, which did not use an attempt",
        "held by": job.reason == "leased" and render.format_caller(job.owner, job.holder),
        "due since": job.since and job.since + place,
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
