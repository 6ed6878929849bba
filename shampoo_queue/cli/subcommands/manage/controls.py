"""`shampoo pause` and `resume`, which stop and restart new claims or all writes."""

import re
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import cast

import click

from shampoo_queue import Shampoo
from shampoo_queue.cli import render, streams
from shampoo_queue.cli.invocation import Command, FilterOption, current
from shampoo_queue.cli.output import emit, retry_during_outage
from shampoo_queue.cli.shared_options import connect
from shampoo_queue.contract.errors import CallError
from shampoo_queue.contract.results import format_time
from shampoo_queue.operations.calls.tool_script import gather_all
from shampoo_queue.operations.manage.controls import Controls, PauseTarget

DRAIN_POLL_SECONDS = 1.0
MAX_DRAIN_POLL_SECONDS = 10.0


def _target_options() -> list[click.Parameter]:
    """Build the options that say what to pause or resume."""
    return [
        FilterOption(["--kind"], metavar="KIND", help="Claims of this kind, in every project."),
        FilterOption(["--project"], metavar="PROJECT", help="Claims in this project ('' for untagged work)."),
        FilterOption(["--principal"], metavar="PRINCIPAL", help="Claims by this principal."),
        FilterOption(["--holder"], metavar="HOLDER", help="Claims by one process, as named by 'shampoo who'."),
        click.Option(["--whole-profile"], is_flag=True, help="Every write, except revoking access."),
    ]


def _select_target(whole_profile: bool, names: Mapping[str, str | None]) -> tuple[PauseTarget, str] | None:
    """Return the only target that was given and its name, or None for the whole profile."""
    selected = [(target, name) for target, name in names.items() if name is not None]
    if len(selected) + whole_profile != 1:
        raise click.UsageError("Specify exactly one of --kind, --project, --principal, --holder, --whole-profile.")
    if whole_profile:
        return None
    target, name = selected[0]
    return cast(PauseTarget, target), name


@click.command(cls=Command, params=_target_options())
@click.option("--wait", is_flag=True, help="Drain: wait until the target has no live leases.")
@click.option("--release", is_flag=True, help="Release the target's claimed jobs immediately.")
@click.option("--reason", default="", help="Reason to record in the history. Requires --whole-profile.")
def pause(whole_profile: bool, wait: bool, release: bool, reason: str, **names: str | None) -> None:
    """Stop new claims, or all writes.

    Running jobs continue. With --release they return to the queue, and their former holders get an error on their
    next call, if they pass the fence. A paused profile also rejects the calls of running jobs, so its leases expire.

    'shampoo status' lists what is paused, and 'shampoo resume' undoes it. The pause of a holder also expires after
    seven days without a heartbeat or claim from it.
    """
    selected = _select_target(whole_profile, names)
    if selected is None:
        if wait or release:
            raise click.UsageError("--wait and --release cannot be combined with --whole-profile.")
        queue = connect()
        changed = queue.ops.pause_profile(reason)
        emit({"profile": queue.profile, "paused": True, "changed": changed}, committed=True)
        return
    if reason:
        raise click.UsageError("--reason requires --whole-profile.")
    target, name = selected
    queue = connect()
    if target == "holder":
        _require_one_process(queue, name)
    changed = queue.ops.pause(target, name)
    result: dict[str, object] = {target: name, "paused": True, "changed": changed}
    warn_if_unknown(queue, target, name)
    if release:
        result["released"] = _release_claims(queue, target, name)
    if wait:
        _wait_for_leases(queue, target, name)
    if wait or release:
        held = queue.ops.held_by(target, name)
        live = sum(claim.status == "claimed" for claim in held)
        result |= {"still_held": live, "expired": len(held) - live}
    emit(result, committed=True)


@click.command(cls=Command, params=_target_options())
def resume(whole_profile: bool, **names: str | None) -> None:
    """Undo a pause."""
    selected = _select_target(whole_profile, names)
    queue = connect()
    if selected is None:
        changed = queue.ops.resume_profile()
        emit({"profile": queue.profile, "paused": False, "changed": changed}, committed=True)
        return
    target, name = selected
    changed = queue.ops.resume(target, name)
    emit({target: name, "paused": False, "changed": changed}, committed=True)


def _require_one_process(queue: Shampoo, name: str) -> None:
    """Refuse the name of a worker with several processes. They claim as NAME+PID, so the pause would miss them all."""
    holders = []
    # Ignore a failed lookup, so that it cannot prevent a pause.
    with suppress(CallError):
        holders = [worker["holder"] for worker in queue.ops.workers().workers]
    if name in holders:
        return
    process_name = re.compile(rf"{re.escape(name)}\+[0-9]+")
    processes = [holder for holder in holders if process_name.fullmatch(holder)]
    if processes:
        raise click.UsageError(f"Each process of {name} is a holder. Pause each of them: {', '.join(processes)}")


def warn_if_unknown(queue: Shampoo, target: str, name: str) -> None:
    """Warn about a likely typo. Unlike principals, these targets are not registered, so any name is accepted."""
    # Ignore a failed lookup. The command's change is already committed, so the command must not report an error.
    with suppress(CallError):
        if target == "holder":
            listing = queue.ops.workers()
            if not listing.more and all(worker["holder"] != name for worker in listing.workers):
                streams.log("warning: found no such holder; check its name with 'shampoo who'")
                current().note_nothing_found()
        elif target in ("kind", "project"):
            status = queue.ops.status(thorough=False)
            rows = status.kinds if target == "kind" else status.projects
            if not status.partial and all(row.get(target) != name for row in rows):
                streams.log(f"warning: found no jobs of this {target}; check its name with 'shampoo status'")
                current().note_nothing_found()


def _release_claims(queue: Shampoo, target: PauseTarget, name: str) -> int:
    """Release the target's claimed jobs, and return how many there were."""
    controls = Controls(queue.operator, queue.profile)
    released = 0
    while True:
        claims = queue.ops.held_by(target, name)
        releases = (controls.release(claim.job_id, claim.fence or 0, f"{target} drained") for claim in claims)
        count = sum(queue.ops.execute(gather_all(releases)))
        if not count:
            return released
        released += count
        streams.log(f"released {render.pluralize(released, 'job')}")


def _wait_for_leases(queue: Shampoo, target: PauseTarget, name: str) -> None:
    previous = ""
    while True:
        started_at = time.monotonic()
        held = retry_during_outage(lambda: queue.ops.held_by(target, name))
        deadlines = [
            format_time(claim.lease_until) for claim in held if claim.status == "claimed" and claim.lease_until
        ]
        if not deadlines:
            return
        count = render.pluralize(len(deadlines), "lease")
        message = f"waiting for {count}; the last expires at {max(deadlines)} unless renewed (see --release)"
        if message != previous:
            streams.log(message)
            previous = message
        # Scanning many claims is expensive, so sleep ten times as long as the scan took. Cap the sleep, because a scan
        # that waited for an outage to end would otherwise cause a very long one.
        time.sleep(min(MAX_DRAIN_POLL_SECONDS, max(DRAIN_POLL_SECONDS, 10 * (time.monotonic() - started_at))))
