"""`shampoo prune`."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict
from typing import Any

import click

from shampoo_queue.admin.prune import Archive, Pruner
from shampoo_queue.cli import streams
from shampoo_queue.cli.files import encode_lines, end_last_line, file_errors, print_lines
from shampoo_queue.cli.options import Command, connect
from shampoo_queue.cli.output import ExitStatus, emit, progress


@click.command(cls=Command)
@click.option("--only", type=click.Choice(["jobs", "history"]), help="Prune only finished jobs, or only events.")
@click.option("--archive", metavar="FILE|-", help="Append the records to this JSON Lines file before deleting them.")
@click.option("--dry-run", is_flag=True, help="Only count what would be deleted.")
def prune(only: str | None, archive: str | None, dry_run: bool) -> ExitStatus:
    """Delete finished jobs and events beyond the retention limits.

    See 'shampoo settings' for the limits. Unfinished jobs are never deleted. Deleted events are folded into a
    checkpoint, so 'shampoo verify' keeps working. Each batch is synced to the archive before it is deleted.
    """
    with _open_archive(None if dry_run else archive) as append, progress() as update:
        pruner = Pruner(connect(), archive=append, dry_run=dry_run)
        report = asdict(pruner.run(update, jobs=only != "history", history=only != "jobs"))
    errors = report.pop("errors")
    streams.log(*(f"{error}; run 'shampoo verify' for details" for error in errors))
    if archive == "-" and not dry_run:
        streams.log(f"pruned {report['jobs']:,} jobs and {report['events']:,} events")
    else:
        emit({**report, "dry_run": dry_run}, committed=not dry_run, failed=bool(errors))
    return ExitStatus.FAILED if errors else ExitStatus.OK


@contextmanager
def _open_archive(path: str | None) -> Iterator[Archive | None]:
    if path is None:
        yield None
    elif path == "-":
        yield _archive_to_stdout
    else:
        with file_errors(path):
            end_last_line(path)
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab") as file:

                def append(records: Iterable[Mapping[str, Any]]) -> None:
                    file.write(encode_lines(records))
                    file.flush()
                    os.fsync(file.fileno())

                yield append


def _archive_to_stdout(records: Iterable[Mapping[str, Any]]) -> None:
    print_lines(records)
    with suppress(OSError):  # a pipe cannot be synced
        os.fsync(sys.stdout.fileno())
