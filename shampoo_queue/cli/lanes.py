"""``shampoo lane``: the operators' look at the lanes."""

from __future__ import annotations

import click

from shampoo_queue.cli import pages
from shampoo_queue.cli.settings import Group, current, given
from shampoo_queue.contract.errors import UnknownLane

COLUMNS = ("lane_id", "state", "review_state", "merge_state", "project", "assignee", "created_at")


@click.group(cls=Group)
def lane() -> None:
    """Look at the lanes."""


@lane.command("list")
@click.option("--state", help="Only lanes in this state: open, in_progress, done, failed or cancelled.")
@click.option("--project", help="Only lanes of this project; '' is untagged lanes.")
@click.option("--quorum-id", callback=given, help="Only lanes of this quorum.")
@click.option("--assignee", callback=given, help="Only lanes of this principal.")
@pages.options
def lane_list(
    state: str | None,
    project: str | None,
    quorum_id: str | None,
    assignee: str | None,
    asked: pages.Asked,
) -> None:
    """List lanes, newest first."""
    with current().look() as queue:
        pages.show(
            lambda limit, cursor: queue.ops.lanes(
                state=state, project=project, quorum_id=quorum_id, assignee=assignee, limit=limit, cursor=cursor
            ),
            asked,
            "lanes",
            COLUMNS,
        )


@lane.command("show")
@click.argument("lane_id")
@click.option("--history", "with_history", is_flag=True, help="Show what happened to it too.")
def lane_show(lane_id: str, with_history: bool) -> None:
    """Print a lane as it is stored."""
    with current().open() as queue:
        stored = queue.ops.lane(lane_id)
        if stored is None:
            raise UnknownLane
        pages.entity(queue, lane_id, stored, with_history)
