"""The maintenance commands `prune`, `upgrade` and `scripts`."""

import click

from shampoo_queue.admin import libraries
from shampoo_queue.admin.upgrade import UpgradeConnection, upgrade_steps
from shampoo_queue.cli import streams
from shampoo_queue.cli.invocation import Command, Group, current
from shampoo_queue.cli.output import emit, emit_list, is_interactive, progress
from shampoo_queue.cli.shared_options import connect, warn_if_unused
from shampoo_queue.operations.manage.retention import Retention
from shampoo_queue.storage.keys import SCHEMA, UPGRADABLE_SCHEMAS


@click.command(cls=Command)
def prune() -> None:
    """Delete finished jobs and events beyond the retention limits now.

    Writes and worker heartbeats do the same gradually. See 'shampoo settings' for the limits.

    Prints how many jobs and events it deleted. Exits with 1 if a step failed, or if 'shampoo doctor' has suspended
    deletion.
    """
    queue = connect()
    retention = Retention(queue.operator, queue.profile)
    deleted = {"jobs": 0, "events": 0}
    with progress() as report:
        while True:
            step = queue.execute(retention.prune_step())
            deleted["jobs"] += step.jobs
            deleted["events"] += step.events
            if step.status != "more":
                break
            report("jobs and events deleted", sum(deleted.values()), 0)
    if step.status == "failed":
        streams.log(f"cannot prune: {step.error}")
    elif step.status == "suspended":
        streams.log("cannot prune while 'shampoo doctor' is running: try again when it has ended")
    emit({**deleted, "status": step.status}, committed=True, failed=step.status != "done")


@click.command(cls=Command)
def upgrade() -> None:
    """Convert a profile that an older version wrote.

    Only a release with a new schema needs this. Stop all processes of the older version first, because they cannot
    write to the profile afterwards. Only a backup can undo the conversion.

    It is safe to interrupt and to repeat, and changes nothing in a profile that is empty or up to date.
    """
    queue = connect(UpgradeConnection)
    is_outdated = queue.transport.handshake.schema in UPGRADABLE_SCHEMAS
    if is_outdated:
        with progress() as report:
            for label, count in upgrade_steps(queue):
                report(label, count, 0)
    else:
        warn_if_unused(queue, current())
    emit({"profile": queue.profile, "schema": SCHEMA, "upgraded": is_outdated}, committed=True)


@click.group(cls=Group)
def scripts() -> None:
    """Manage the Lua libraries on the server.

    Each version of the code has its own library. In a cluster, these commands act on the node that stores the profile;
    run them once per profile.
    """


@scripts.command("list")
def scripts_list() -> None:
    """List the loaded libraries."""
    loaded = libraries.list_libraries(connect())
    emit_list("libraries", [{"name": name, "current": is_current} for name, is_current in loaded.items()])


@scripts.command("load")
def scripts_load() -> None:
    """Load this version's library and redis-cli commands, for Redis users that may not."""
    emit({"loaded": libraries.load_library(connect(UpgradeConnection))}, committed=True)


@scripts.command("prune")
@click.option("--keep", multiple=True, metavar="NAME", help="Keep this library too. Repeatable.")
def scripts_prune(keep: tuple[str, ...]) -> None:
    """Delete the libraries of other versions.

    A client that still needs one loads it again, or falls back to EVALSHA. With ACLs and SHAMPOO_SCRIPTING=functions,
    its calls fail instead.
    """
    deleted = libraries.prune_libraries(connect(), keep)
    if is_interactive() and not deleted:
        emit({"deleted": "nothing"}, committed=True)
    else:
        emit({"deleted": deleted}, committed=True)
