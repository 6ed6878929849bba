"""Commands that pause, drain and limit work, and change a profile's settings."""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import asdict
from typing import Any

import click
from rich.text import Text

from shampoo_queue import Shampoo
from shampoo_queue.cli import render, streams
from shampoo_queue.cli.base import Command, Group, current
from shampoo_queue.cli.options import connect, parse_int
from shampoo_queue.cli.output import emit, emit_list, retry_during_outage
from shampoo_queue.contract.errors import CallError, InvalidArgument
from shampoo_queue.operations.admin.controls import MAX_CONCURRENCY
from shampoo_queue.operations.admin.settings import get_setting

DRAIN_POLL_SECONDS = 1.0
MAX_DRAIN_POLL_SECONDS = 10.0
UNLIMITED = "none"


def _select_target(usage: str, **candidates: str | None) -> tuple[str, str]:
    """Return the name and value of the only candidate that is set."""
    selected = [(target, name) for target, name in candidates.items() if name is not None]
    if len(selected) != 1:
        raise click.UsageError(f"Specify exactly one of {usage}.")
    return selected[0]


@click.command(cls=Command)
@click.argument("kind", required=False)
@click.option("--whole-profile", is_flag=True, help="Reject every write to the profile.")
@click.option("--reason", default="", help="Reason to record in the history. Requires --whole-profile.")
def pause(kind: str | None, whole_profile: bool, reason: str) -> None:
    """Pause a job kind or the whole profile.

    Jobs of a paused KIND cannot be claimed, but running ones can still be completed, renewed and released. A paused
    profile rejects those calls too, so its leases expire.
    """
    if whole_profile == (kind is not None):
        raise click.UsageError("Specify exactly one of KIND, --whole-profile.")
    if reason and not whole_profile:
        raise click.UsageError("--reason requires --whole-profile.")
    queue = connect()
    if kind is None:
        emit({"profile": queue.profile, "paused": True, "changed": queue.ops.pause_profile(reason)}, committed=True)
    else:
        emit({"kind": kind, "paused": True, "changed": queue.ops.pause_kind(kind)}, committed=True)
        _warn_if_unknown(queue, "kind", kind)


def _warn_if_unknown(queue: Shampoo, target: str, name: str) -> None:
    """Warn about a likely typo. Unlike principals, these targets are not registered, so any name is accepted."""
    with suppress(CallError):  # the change is already committed
        if target == "holder":
            listing = queue.ops.workers()
            if not listing.more and all(worker["holder"] != name for worker in listing.workers):
                streams.log("warning: found no such holder; check its name with 'shampoo who'")
        elif target in ("kind", "project"):
            status = queue.ops.status(thorough=False)
            rows = status.kinds if target == "kind" else status.projects
            if not status.partial and all(row.get(target) != name for row in rows):
                streams.log(f"warning: found no jobs of this {target}; check its name with 'shampoo status'")


@click.command(cls=Command)
@click.argument("name", required=False)
@click.option("--kind", metavar="KIND", help="Resume a paused kind.")
@click.option("--principal", metavar="CLIENT", help="Resume a drained principal.")
@click.option("--holder", metavar="HOLDER", help="Resume a drained holder.")
@click.option("--project", metavar="PROJECT", help="Resume a drained project ('' for untagged work).")
@click.option("--whole-profile", is_flag=True, help="Resume the paused profile.")
def resume(whole_profile: bool, **candidates: str | None) -> None:
    """Undo a pause or a drain.

    NAME is the kind, principal, holder or project to resume. Use an option instead if the name is ambiguous.
    """
    target, name = _select_target(
        "NAME, --kind, --principal, --holder, --project, --whole-profile",
        profile=current().environment.profile if whole_profile else None,
        **candidates,
    )
    queue = connect()
    if target == "name":
        if not name:
            raise InvalidArgument("NAME must not be empty; use --project '' for untagged work")
        controls = queue.ops.controls()
        suspended = {"kinds": controls["paused_kinds"], **controls["drained"]}
        matches = [group.removesuffix("s") for group, names in suspended.items() if name in names]
        if len(matches) > 1:
            raise InvalidArgument(f"the name is ambiguous: use --{' or --'.join(matches)}")
        target = matches[0] if matches else target
    match target:
        case "name":
            result = {"changed": False}
        case "kind":
            result = {"paused": False, "changed": queue.ops.resume_kind(name)}
        case "profile":
            result = {"paused": False, "changed": queue.ops.resume_profile()}
        case _:
            result = {"drained": False, "changed": queue.ops.resume(target, name)}
    emit({target: name, **result}, committed=True)


@click.command(cls=Command)
@click.argument("principal", metavar="[CLIENT]", required=False)
@click.option("--holder", metavar="HOLDER", help="Drain one process, as named by 'shampoo who'.")
@click.option("--project", metavar="PROJECT", help="Drain a project ('' for untagged work).")
@click.option("--wait", is_flag=True, help="Wait until the target has no live leases.")
@click.option("--release", is_flag=True, help="Release the target's claimed jobs immediately.")
def drain(wait: bool, release: bool, **candidates: str | None) -> None:
    """Stop new claims for a principal, holder or project.

    Running jobs continue. With --release they return to the queue, and their former holders get an error on their
    next call. 'shampoo status' lists the drains, and 'shampoo resume' undoes one.
    """
    target, name = _select_target("CLIENT, --holder, --project", **candidates)
    queue = connect()
    result = {target: name, "drained": True, "changed": queue.ops.drain(target, name)}
    _warn_if_unknown(queue, target, name)
    released = 0
    while release and (claims := queue.ops.held_by(target, name)):
        count = sum(queue.ops.release(claim["job_id"], claim["fence"], f"{target} drained") for claim in claims)
        if not count:
            break
        released += count
        streams.log(f"released {render.pluralize(released, 'job')}")
    if wait:
        _wait_for_leases(queue, target, name)
    held = queue.ops.held_by(target, name)
    live = sum(claim["status"] == "claimed" for claim in held)
    result |= {"released": released, "still_held": live, "expired": len(held) - live}
    emit(result, committed=True)


def _wait_for_leases(queue: Shampoo, target: str, name: str) -> None:
    previous = ""
    while True:
        started_at = time.monotonic()
        held = retry_during_outage(lambda: queue.ops.held_by(target, name))
        deadlines = [claim["lease_until"] for claim in held if claim["status"] == "claimed"]
        if not deadlines:
            return
        count = render.pluralize(len(deadlines), "lease")
        message = f"waiting for {count}; the last expires at {max(deadlines)} unless renewed (see --release)"
        if message != previous:
            streams.log(message)
            previous = message
        # Scanning many claims is expensive: spend a tenth of the time on it. The cap is for scans that hit an outage.
        time.sleep(min(MAX_DRAIN_POLL_SECONDS, max(DRAIN_POLL_SECONDS, 10 * (time.monotonic() - started_at))))


@click.group(cls=Group)
def kind() -> None:
    """Manage concurrency and rate limits for job kinds."""


@kind.command("limit")
@click.argument("kind")
@click.argument("limit", type=click.IntRange(1, MAX_CONCURRENCY), required=False)
@click.option("--rate", metavar="RATE", help="Most claims in any period, such as 100/m or 5/10s. Units: s, m, h, d.")
def kind_limit(kind: str, limit: int | None, rate: str | None) -> None:
    """Allow at most LIMIT running jobs of KIND, or limit their rate.

    Both limits apply to the whole profile, and setting one keeps the other. Running jobs are not affected.
    """
    given = {name: value for name, value in (("limit", limit), ("rate", rate)) if value is not None}
    if not given:
        raise click.UsageError("Specify LIMIT, --rate or both.")
    queue = connect()
    changed = rate is not None and queue.ops.rate_limit_kind(kind, rate)
    changed |= limit is not None and queue.ops.limit_kind(kind, limit)
    emit({"kind": kind, **given, "changed": changed}, committed=True)
    _warn_if_unknown(queue, "kind", kind)


@kind.command("unlimit")
@click.argument("kind")
@click.option("--concurrency", is_flag=True, help="Remove only the concurrency limit.")
@click.option("--rate", is_flag=True, help="Remove only the rate limit.")
def kind_unlimit(kind: str, concurrency: bool, rate: bool) -> None:
    """Remove the limits on KIND."""
    both = not (concurrency or rate)
    queue = connect()
    changed = (both or rate) and queue.ops.rate_limit_kind(kind, None)
    changed |= (both or concurrency) and queue.ops.limit_kind(kind, None)
    emit({"kind": kind, "changed": changed}, committed=True)


@kind.command("list")
def kind_list() -> None:
    """List the kinds that have a limit."""
    controls = connect().ops.controls()
    limits, rates = controls["limited_kinds"], controls["rate_limits"]
    rows = [{"kind": name, "limit": limits.get(name), "rate": rates.get(name)} for name in sorted(limits | rates)]
    emit_list("kinds", rows)


@click.command(cls=Command)
@click.option("--project", metavar="PROJECT", help="Use this project's settings ('' for untagged work).")
@click.argument("assignments", nargs=-1, metavar="[NAME=VALUE]...")
def settings(project: str | None, assignments: tuple[str, ...]) -> None:
    """Show or change quotas and retention limits.

    VALUE is an integer, 'none' for no limit, or empty to restore the default. Nothing changes unless every assignment
    is valid. Quotas apply from the next call, and retention limits gradually, or at once with 'shampoo prune'.
    """
    changes = _parse_assignments(assignments, for_project=project is not None)
    queue = connect()
    changed = [
        queue.ops.change_setting(name, _parse_limit(text), project) if text else queue.ops.reset_setting(name, project)
        for name, text in changes.items()
    ]
    values = queue.ops.settings(project).values()
    entries = [{key: UNLIMITED if field is None else field for key, field in asdict(value).items()} for value in values]
    rows = []
    for value in values:
        limit = Text(_format_limit(value.value), style="yellow" if value.is_set else "")
        default = f" (default: {_format_limit(value.default)})" if value.is_set else ""
        rows.append(
            {"setting": value.name, "value": limit, "unit": value.unit, "description": value.description + default}
        )
    table = render.table(rows, numeric={"value"}, flexible={"description"})
    emit({"settings": entries, "count": len(entries)}, [table], committed=any(changed))


def _parse_assignments(assignments: tuple[str, ...], *, for_project: bool) -> dict[str, str]:
    changes: dict[str, str] = {}
    for assignment in assignments:
        name, equals, text = assignment.partition("=")
        if not equals:
            raise click.UsageError("Expected NAME=VALUE. Run 'shampoo settings' to list the names.")
        if name in changes:
            raise click.UsageError(f"{name} is assigned twice.")
        setting = get_setting(name, for_project=for_project)
        if text:
            setting.encode(_parse_limit(text))  # raises if the value is invalid
        changes[name] = text
    return changes


def _parse_limit(text: str) -> Any:
    return None if text == UNLIMITED else parse_int(text)


def _format_limit(limit: int | None) -> str:
    return UNLIMITED if limit is None else f"{limit:,}"
