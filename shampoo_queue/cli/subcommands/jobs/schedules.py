"""Commands that manage cron schedules."""

from datetime import datetime
from typing import Any

import click

from shampoo_queue.cli import streams
from shampoo_queue.cli.invocation import Group, SharedOption, current
from shampoo_queue.cli.output import emit, emit_list, is_interactive
from shampoo_queue.cli.shared_options import AS_OPERATOR, caller_options, choose_scope, connect, inspect
from shampoo_queue.cli.subcommands.tools import build_option, parse_value
from shampoo_queue.contract import BY_NAME
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.options import SCHEDULE_OPTIONS
from shampoo_queue.operations import schedules
from shampoo_queue.operations.schedules import Schedule

_COLUMNS = ("name", "project", "cron", "timezone", "kind", "next_at", "status")
_PROJECT = SharedOption("--project", metavar="PROJECT", help="Default: SHAMPOO_PROJECT, or 'default'.")
_ENQUEUE = BY_NAME["job_enqueue"]


@click.group(cls=Group)
def schedule() -> None:
    """Create jobs on cron schedules."""


@schedule.command("add", params=[*caller_options(), _PROJECT])
@click.argument("name")
@click.option("--cron", required=True, metavar="EXPRESSION", help="Such as '0 9 * * 1-5'.")
@click.option("--timezone", default="UTC", metavar="ZONE", help="Such as Europe/Berlin. Default: UTC.")
@click.option("--kind", metavar="KIND", help="The kind of the jobs. Default: NAME.")
@click.option("--payload", default="", help="The payload of the jobs.")
def schedule_add(name: str, **options: Any) -> None:
    """Add or replace a schedule.

    Any running worker, pump or server creates the schedule's jobs, for as long as the principal may call job_create.

    With --unique-key, no job is created while an unfinished job has that key. If that job is waiting for a retry, it
    becomes due at once instead.

    \b
    Examples:
      shampoo schedule add cleanup --cron '*/15 * * * *'
      shampoo schedule add report --cron '0 9 * * 1-5' --timezone Europe/Berlin
    """
    for option in SCHEDULE_OPTIONS:
        if options[option] is not None:
            options[option] = parse_value(_ENQUEUE, option, options[option])
    queue = connect()
    changed = queue.client().add_schedule(name, **options)
    emit({"name": name, "project": queue.project, "changed": changed}, committed=True)


schedule_add.params += [build_option(_ENQUEUE, name) for name in SCHEDULE_OPTIONS]


@schedule.command("list", params=caller_options(default_principal=AS_OPERATOR))
@click.option("--payload", is_flag=True, help="Include the payloads, unmasked.")
def schedule_list(payload: bool) -> None:
    """List all schedules, or with --as those that a principal can see."""
    queue = inspect()
    entries = queue.execute(schedules.list_schedules(choose_scope(queue)))
    columns = [*_COLUMNS] if is_interactive() else [name for name in Schedule.__annotations__ if name != "payload"]
    if payload:
        columns.append("payload")
    emit_list("schedules", [{column: entry.get(column) for column in columns} for entry in entries])
    if not is_interactive():
        return
    for status in sorted({entry["status"] for entry in entries} - {"active"}):
        streams.log(f"{status}: {schedules.STATUS_REASONS[status]}")
    for entry in entries:
        if entry["status"] == "skipped":
            streams.log(f"{entry['name']} was blocked by job {entry['blocked_by']}")


@schedule.command("pause", params=[*caller_options(default_principal=AS_OPERATOR), _PROJECT])
@click.argument("name")
def schedule_pause(name: str) -> None:
    """Stop a schedule from creating jobs.

    It stays paused when it is deployed or added again. The jobs that it has already created still run.
    """
    _set_paused(name, True)


@schedule.command("resume", params=[*caller_options(default_principal=AS_OPERATOR), _PROJECT])
@click.argument("name")
def schedule_resume(name: str) -> None:
    """Resume a schedule at its next tick.

    The ticks that fell in the pause create no job.
    """
    _set_paused(name, False)


def _set_paused(name: str, paused: bool) -> None:
    queue = connect()
    changed = queue.execute(schedules.set_paused(choose_scope(queue), name, queue.project, paused))
    emit({"name": name, "project": queue.project, "changed": changed}, committed=True)


def _parse_tick(text: str) -> datetime:
    try:
        return datetime.fromisoformat(text.strip().upper())
    except ValueError:
        raise click.BadParameter("write it like 2027-01-15, 2027-01-15T09:00 or 2027-01-15T08:00Z") from None


@schedule.command("run", params=[*caller_options(default_principal=AS_OPERATOR), _PROJECT])
@click.argument("name")
@click.option(
    "--tick",
    type=_parse_tick,
    metavar="TIME",
    help="The time that the job is for, such as 2027-01-15T09:00. Without an offset, it is in the schedule's time "
    "zone. Default: now.",
)
def schedule_run(name: str, tick: datetime | None) -> None:
    """Create one job with a schedule's payload and options.

    This also works while the schedule is paused, and does not move its next tick. The job's delay and --ttl-seconds
    count from now, whatever the tick.
    """
    queue = connect()
    job_id = queue.execute(schedules.run_once(choose_scope(queue), name, queue.project, tick))
    emit({"name": name, "project": queue.project, "job_id": job_id}, committed=True)


@schedule.command("remove", params=[*caller_options(default_principal=AS_OPERATOR), _PROJECT])
@click.argument("name")
def schedule_remove(name: str) -> None:
    """Remove a schedule, keeping its jobs.

    With --as, the principal needs the rights to add it.
    """
    queue = connect()
    if not queue.execute(schedules.delete_schedule(choose_scope(queue), name, queue.project)):
        current().note_nothing_found()
        raise InvalidArgument(f"project {queue.project!r} has no schedule {name!r}: see 'shampoo schedule list'")
    if name.startswith(schedules.CODE_PREFIX):
        streams.log("warning: a worker that still has this schedule in its code will add it again")
    emit({"name": name, "project": queue.project, "changed": True}, committed=True)
