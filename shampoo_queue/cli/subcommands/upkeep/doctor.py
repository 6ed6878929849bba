"""`shampoo doctor`, which checks and repairs a profile."""

import os
import time
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

import click

from shampoo_queue import BatchInfo, Shampoo, admin
from shampoo_queue.admin.commands import check_commands
from shampoo_queue.admin.persistence import check_persistence, check_replication
from shampoo_queue.cli import files, render, streams
from shampoo_queue.cli.invocation import Command, current
from shampoo_queue.cli.output import emit, progress
from shampoo_queue.cli.shared_options import connect
from shampoo_queue.client.environment import LOCAL_SCHEMES
from shampoo_queue.contract import limit, safe_name
from shampoo_queue.contract.errors import InvalidArgument, JobNotFound, advise_on_setting
from shampoo_queue.contract.results import format_time
from shampoo_queue.operations.manage.retention import find_oversized_limits
from shampoo_queue.operations.queries.probes import find_rejection
from shampoo_queue.operations.queries.scope import run_query
from shampoo_queue.operations.reports.stats import read_info
from shampoo_queue.storage.codec import decode_int
from shampoo_queue.util.reading import read_file

SAVE_INTERVAL_SECONDS = 1.0


@click.command(cls=Command)
@click.option("--repair", is_flag=True, help="Fix indexes and counters, recording profile.repaired events.")
@click.option("--dry-run", is_flag=True, help="Show what --repair would do, without doing it.")
@click.option("--history-only", is_flag=True, help="Only compare the records with the history. Writes nothing.")
@click.option("--resume", metavar="FILE", help="Save progress in FILE, and resume from it if it exists.")
def doctor(repair: bool, dry_run: bool, history_only: bool, resume: str | None) -> None:
    """Check records, indexes and counters.

    It works on a live queue, but deletion waits while it recounts the jobs, and for all of a repair, so a busy profile
    grows meanwhile. A lost or edited record cannot be repaired: restore it from a backup. A successful repair also
    processes the due delays, expired leases and dependents that are waiting for the next claim.

    Prints one line per finding, then a summary. Exits with 0 if no problem remains, 1 if one does, and 3 if the queue
    is unavailable.
    """
    if repair + dry_run + history_only > 1:
        raise InvalidArgument("--repair, --dry-run and --history-only cannot be combined")
    queue = connect()
    rejection = queue.execute(find_rejection())
    # Only warn, and do not fail: operators may pause a profile, or start a replica, precisely in order to check it.
    if rejection:
        streams.log(f"warning: the queue rejects new work: {rejection.reason}; {rejection.advice}")
    if history_only:
        _print_history_summary(_scan(queue, admin.ScanState("verify"), resume))
        return
    warnings = queue.execute(check_persistence(queue.profile))
    warnings += queue.execute(check_replication(queue.url))
    warnings += queue.execute(check_commands())
    for warning in warnings:
        streams.log(f"warning: {warning}")
    state = _scan(queue, admin.ScanState("doctor"), resume, repair=repair, show_fixes=dry_run)
    if repair and not state.found:
        queue.ops.expire()
    _warn_of_open_batches(queue)
    _warn_of_memory_limits(queue)
    if state.inconclusive:
        streams.log("some checks were inconclusive, because of pruning, a server restart or busy groups: run it again")
    summary = {name: getattr(state, name) for name in ("found", "repaired", "unrepairable", "inconclusive", "passes")}
    emit(summary, committed=repair, failed=bool(state.found))


def _warn_of_open_batches(queue: Shampoo) -> None:
    """List the open batches. That is only a warning, because one that is being filled looks like one that was left."""
    page = queue.ops.batches(status="open")
    for batch in page.batches:
        streams.log(
            f"warning: batch {safe_name(batch.name)} is open, with {batch.total:,} jobs, and last changed at "
            f"{format_time(batch.changed_at)}: {_advise_on_open_batch(queue, batch)}"
        )
    if page.cursor:
        streams.log("warning: more batches are open: see 'shampoo batch list --status open'")


def _advise_on_open_batch(queue: Shampoo, batch: BatchInfo) -> str:
    """Closing a batch between two runs of its filling job would fail that job."""
    with suppress(JobNotFound):
        if batch.from_job and queue.ops.job(batch.from_job).state not in ("completed", "failed"):
            return f"leave it open, because job {batch.from_job} fills it and has not finished"
    return f"if nothing is filling it, run 'shampoo batch close {batch.batch_id}' or 'shampoo batch cancel'"


def _warn_of_memory_limits(queue: Shampoo) -> None:
    if not (queue.url.startswith(LOCAL_SCHEMES) or queue.execute(run_query(queue.operator, "memory_readable"))):
        streams.log(
            "warning: Redis denies INFO in scripts, so saved values ignore maxmemory, and can fill Redis: "
            "allow INFO, or set each project's max_bytes. That refuses only new jobs, so set max_jobs too, "
            "as in 'shampoo settings max_bytes=N max_jobs=N'"
        )
    reported = queue.execute(read_info("memory")).get("maxmemory", "")
    if reported == "0" and not queue.url.startswith(LOCAL_SCHEMES):
        streams.log(
            "warning: Redis has no maxmemory, so finished jobs alone can take 800 MiB, and no alert watches memory: "
            f"with a size that fits its machine or container, {advise_on_setting('maxmemory 1gb')}"
        )
    max_bytes = decode_int(reported)
    if not max_bytes:
        return
    names = find_oversized_limits(queue.ops.settings(), max_bytes)
    if names:
        resets = " ".join(f"{name}=" for name in names)
        streams.log(
            f"warning: the retention limits do not fit in maxmemory ({render.format_bytes(max_bytes)}), so finished "
            f"jobs can fill Redis: lower {', '.join(names)}, or restore the defaults with 'shampoo settings {resets}'"
        )


def _print_history_summary(state: admin.ScanState) -> None:
    events = state.history.position - state.history.start
    summary = {"found": state.found, "events": events, "entities": state.entities, "number": state.history.position}
    labels = ("problems found", "events checked", "records checked", "last event ID")
    emit(summary, [render.fields(dict(zip(labels, summary.values(), strict=True)))], failed=bool(state.found))


def _scan(
    queue: Shampoo, state: admin.ScanState, resume: str | None, *, repair: bool = False, show_fixes: bool = False
) -> admin.ScanState:
    """Run a scan to its end, printing findings and progress, and return its final state."""
    text = read_file(resume, "scan_file", allow_pipe=False) if resume and os.path.exists(resume) else ""
    if text:  # `mktemp` makes an empty file
        try:
            saved = admin.ScanState.from_json(text)
        except InvalidArgument as error:
            raise InvalidArgument(f"{resume}: {error.detail}") from None
        if saved.command != state.command:
            raise InvalidArgument(f"{resume} was saved by a different check: see --history-only")
        state = saved
    save_at = time.monotonic()
    with progress() as report:
        for page in admin.scan_pages(queue, state, repair=repair):
            state = page.state
            history = state.history
            for finding in page.findings:
                _print_finding(finding, show_fixes)
            if resume and time.monotonic() >= save_at:
                _save(resume, state)
                save_at = time.monotonic() + SAVE_INTERVAL_SECONDS
            if state.stage == "events":
                report("events", history.position - history.start, history.end - history.start)
            else:
                report("entries", state.scanned, state.scanned)
    if resume:
        with files.file_errors(resume):
            Path(resume).unlink(missing_ok=True)
    if not (state.found or state.repaired):
        current().note_nothing_found()
    return state


def _save(path: str, state: admin.ScanState) -> None:
    """Save a scan's state, unless it is too large to read back. The scan then resumes from an earlier one."""
    text = state.to_json()
    if len(text) <= limit("scan_file"):
        files.write_atomically(path, text)


def _print_finding(finding: admin.Finding, show_fix: bool) -> None:
    line = f"{finding.key}: {finding.message} ({finding.code})"
    if finding.repaired:
        line += "; repaired"
    elif finding.advice:
        line += f"; {finding.advice}"
    elif show_fix:
        line += f"; would apply {' '.join(finding.fix)}"
    emit(asdict(finding), [render.cell(line)], committed=finding.repaired, failed=True)
