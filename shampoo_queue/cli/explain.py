"""``shampoo explain``: why a job, or a principal's claim, gets nothing, and what would change that."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from shampoo_queue.cli import streams
from shampoo_queue.cli.settings import Command, current, given
from shampoo_queue.cli.terminal import for_people, printed

if TYPE_CHECKING:
    from rich.console import RenderableType

    from shampoo_queue.operations.explain import ClaimExplanation, JobExplanation


@click.command(cls=Command)
@click.argument("job_id", required=False)
@click.option("--claim", "client_id", metavar="CLIENT", help="Explain what a claim of this principal would give.")
@click.option("--kind", callback=given, help="The kind that the claim asks for; any unless given.")
@click.option("--holder", callback=given, help="The process that would claim.")
def explain(job_id: str | None, client_id: str | None, kind: str | None, holder: str | None) -> None:
    """Tell why a job cannot be claimed, or why a claim is empty.

    One word for programs, a sentence for people, and the instant at which time alone ends it.
    """
    if (job_id is None) == (client_id is None):
        raise click.UsageError("Give either a JOB_ID or --claim CLIENT.")
    if job_id is not None and (kind is not None or holder is not None):
        raise click.UsageError("--kind and --holder belong to --claim.")
    with current().look() as queue:
        found: JobExplanation | ClaimExplanation = (
            queue.ops.explain_claim(client_id, kind, holder)
            if client_id is not None
            else queue.ops.explain(str(job_id))
        )
    if for_people():
        streams.text(_drawn(found))
    else:
        streams.document(asdict(found))


def _drawn(found: JobExplanation | ClaimExplanation) -> str:
    from rich.console import Group
    from rich.text import Text

    from shampoo_queue.cli.board import between
    from shampoo_queue.operations.explain import ClaimExplanation

    colour = "green" if found.claimable else "yellow"
    about = f"{'until'} {found.until}, {between(found.now, found.until)}" if found.until else ""
    head = Text.assemble(("claimable" if found.claimable else f"not claimable: {found.reason}", f"bold {colour}"))
    parts = [head, Text(found.message), *([Text(about, style="bold")] if about else [])]
    details = _claim(found) if isinstance(found, ClaimExplanation) else _job(found)
    return printed(Group(*parts, "", *details))


def _job(found: JobExplanation) -> list[RenderableType]:
    from rich.text import Text

    from shampoo_queue.cli.board import named, shown

    lines = [
        f"kind {shown(found.kind)}, project {named(found.project)}, attempts {found.attempts} of {found.attempts_max}"
    ]
    if found.reason == "leased":
        lines.append(f"held by {shown(found.owner)}" + (f" ({shown(found.holder)})" if found.holder else ""))
    if found.since:
        lines.append(f"claimable since {found.since}, {found.jobs_ahead:,} of its kind and project before it")
    if found.claimable_by:
        lines.append(f"{shown(found.claimable_by)} may claim it")
    if found.partial:
        lines.append("only the 1,000 principals registered first were looked at")
    parts: list[RenderableType] = [Text(line) for line in lines]
    if found.other_reasons:
        parts.append(Text(f"besides: {', '.join(found.other_reasons)}", style="yellow"))
    return parts


def _claim(found: ClaimExplanation) -> list[RenderableType]:
    from rich.text import Text

    from shampoo_queue.cli.board import ROWS, named, shown
    from shampoo_queue.cli.fitting import Column, fitted, moment

    counts = ("due", "later", "exhausted", "damaged")
    parts: list[RenderableType] = [
        Text(f"{shown(found.client_id)} claiming {'any kind' if found.kind is None else f'kind {shown(found.kind)}'}"),
        Text("in its projects: " + ", ".join(f"{getattr(found, name):,} {name}" for name in counts)),
    ]
    if found.partial:
        parts.append(Text("not all of them were looked at", style="yellow"))
    if told := [pair for pair in found.pairs if pair["reason"]]:
        columns = (
            *(Column("project", least=6), Column("kind", least=6), Column("due", right=True)),
            *(Column("later", right=True), Column("reason"), Column("until UTC", leaves=1)),
        )
        rows = [
            (
                *(named(pair["project"]), shown(pair["kind"]), f"{pair['due']:,}", f"{pair['later']:,}"),
                *(pair["reason"], moment(found.now, pair["until"])),
            )
            for pair in told[:ROWS]
        ]
        parts += ["", fitted(columns, rows)]
    return parts
