"""`shampoo export`, which writes jobs, events and schedules as JSON lines."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

import click

from shampoo_queue import admin
from shampoo_queue.admin.export import PARTS, parse_cursor
from shampoo_queue.cli import files, streams, values
from shampoo_queue.cli.invocation import Command, current
from shampoo_queue.cli.output import progress
from shampoo_queue.cli.shared_options import connect
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.reports.stats import measure_history

EXPORT_CHOICES = (*PARTS, "all", "finished")


@click.command(cls=Command)
@click.argument("part", metavar=f"[{'|'.join(EXPORT_CHOICES)}]", type=values.choice(EXPORT_CHOICES), default="all")
@click.option("--out", metavar="FILE", help="Write to a new file instead of standard output.")
@click.option("--resume", metavar="FILE", help="Continue an interrupted export in FILE, or start one there.")
@click.option("--after", metavar="CURSOR", help="Start after the line that has this cursor.")
def export(part: str, out: str | None, resume: str | None, after: str | None) -> None:
    """Export jobs, events and schedules as JSON lines.

    The default is 'all'. Jobs include their payloads and are ordered by creation. Trimmed events are not included.

    To archive every completed and failed job once, run 'shampoo export finished --resume FILE' regularly. If jobs were
    deleted before they were exported, it writes a line with a 'gap' field, exports the rest and exits with 1.
    """
    if resume and (out or after):
        raise click.UsageError("--resume cannot be combined with --out or --after")
    path = resume or out
    file: AbstractContextManager[tuple[Callable[..., None], str | None]] = nullcontext((files.print_lines, None))
    if path:
        file = files.open_lines(path, exist_ok=bool(resume), sync=False)
    queue = connect()  # first, so that a failed connection leaves no empty file to block the next attempt
    exported = 0
    with file as (write, last_cursor), progress() as report:
        for name, start in _plan_export(part, last_cursor or after):
            end = queue.execute(measure_history(queue.profile))["newest"]
            for lines in filter(None, admin.export_pages(queue, f"{name}:{start}")):
                write(lines)
                exported += len(lines)
                for state in (line["gap"] for line in lines if "gap" in line):
                    streams.log(f"gap: {state} jobs were deleted before they were exported")
                    current().failed = True
                _, position = parse_cursor(lines[-1]["cursor"])
                report(name, position - start, end - start)
    if not exported:
        current().note_nothing_found()


def _plan_export(part: str, cursor: str | None) -> list[tuple[str, int]]:
    """Return the parts that remain after the cursor, each with the position at which to start."""
    parts = PARTS if part == "all" else (part,)
    if cursor is None:
        return [(name, 0) for name in parts]
    first, position = parse_cursor(cursor)
    if first not in parts:
        raise InvalidArgument(f"the cursor belongs to {first}, which is not being exported")
    later = parts[parts.index(first) + 1 :]
    return [(first, position), *((name, 0) for name in later)]
