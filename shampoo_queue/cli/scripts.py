"""Commands that manage the Redis Function libraries."""

from __future__ import annotations

import click

from shampoo_queue.admin import libraries
from shampoo_queue.cli.options import Group, current
from shampoo_queue.cli.output import emit, emit_list, is_interactive


@click.group(cls=Group)
def scripts() -> None:
    """Manage the Lua libraries on the server.

    Each version of the code has its own library. In a cluster, these commands act on the node that stores the profile;
    use a redis:// URL to reach another node.
    """


@scripts.command("list")
def scripts_list() -> None:
    """List the loaded libraries."""
    with current().connect() as queue:
        loaded = libraries.list_libraries(queue)
        emit_list("libraries", [{"name": name, "current": is_current} for name, is_current in loaded.items()])


@scripts.command("load")
def scripts_load() -> None:
    """Load this version's library and redis-cli commands, for Redis users that may not."""
    with current().connect() as queue:
        emit({"loaded": libraries.load_library(queue)}, committed=True)


@scripts.command("prune")
@click.option("--keep", multiple=True, metavar="NAME", help="Keep this library too. Repeatable.")
def scripts_prune(keep: tuple[str, ...]) -> None:
    """Delete the libraries of other versions.

    A client that still needs one loads it again, or falls back to EVALSHA.
    """
    with current().connect() as queue:
        deleted = libraries.prune_libraries(queue, keep)
        emit({"deleted": "nothing" if is_interactive() and not deleted else deleted}, committed=True)
