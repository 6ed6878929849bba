"""`shampoo lane`: listing and showing lanes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import click
from rich.console import RenderableType

from shampoo_queue import Shampoo
from shampoo_queue.cli import render
from shampoo_queue.cli.invocation import FilterOption, Group
from shampoo_queue.cli.job_filters import PROJECT, reject_short_id
from shampoo_queue.cli.listing import PAGING, build_row, describe_fields, print_listing
from shampoo_queue.cli.output import emit
from shampoo_queue.cli.shared_options import connect, inspect

COLUMNS = ("lane_id", "state", "review_state", "merge_state", "project", "assignee", "created_at")


@click.group(cls=Group)
def lane() -> None:
    """List and show lanes.

    To review, merge or change a lane, use the lane tools of 'shampoo call'.

    \b
    To create a lane, first open a quorum for its project:
      shampoo init --project shop
      shampoo quorum open shop
      shampoo call lane_create --quorum-id QUORUM_ID
    """


@lane.command("list", params=[PROJECT, *PAGING])
@click.option("--state", cls=FilterOption, help="Filter by state: open, in_progress, done, failed, cancelled.")
@click.option("--quorum-id", cls=FilterOption, help="Filter by quorum.")
@click.option("--assignee", cls=FilterOption, metavar="PRINCIPAL", help="Filter by assignee.")
def lane_list(**options: Any) -> None:
    """List lanes, newest first."""
    print_listing("lane", inspect().ops.lanes, _describe_lanes, **options)


@lane.command("show")
@click.argument("lane_id", callback=reject_short_id)
def lane_show(lane_id: str) -> None:
    """Show a lane with all its notes.

    It also works with a token.
    """
    queue = connect()
    record = _read_lane(queue, lane_id, notes_after=0)
    while len(record["notes"]) < record["note_count"]:
        page = _read_lane(queue, lane_id, notes_after=len(record["notes"]))
        if not page["notes"]:  # the notes have expired since the first read
            break
        record["notes"] += page["notes"]
    emit(record, _describe_lane(record))


def _read_lane(queue: Shampoo, lane_id: str, *, notes_after: int) -> dict[str, Any]:
    if queue.remote:
        return queue.client().lane(lane_id, notes_after=notes_after).model_dump(mode="json")
    return dict(queue.ops.lane(lane_id, notes_after=notes_after))


def _describe_lanes(lanes: Sequence[Mapping[str, Any]], now: str) -> RenderableType:
    """Return a table with a line under each lane that has a branch."""
    rows = [build_row(COLUMNS, entry, now) for entry in lanes]
    table = render.table(rows, flexible=list(rows[0])[1:])
    return render.NotedTable(table, {entry["lane_id"]: entry["branch"] for entry in lanes})


def _describe_lane(record: Mapping[str, Any]) -> Iterator[RenderableType]:
    yield describe_fields(record, omit=("notes",))
    for note in record["notes"]:
        label = f" ({note['key']})" if note["key"] else ""
        yield ""
        yield render.line(f"note {note['number']}{label} by {note['author']} at {note['at']}", "bold")
        for line in note["text"].expandtabs().splitlines():
            yield render.line(f"  {line}")
