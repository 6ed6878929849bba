"""`shampoo lane`: listing and showing lanes."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import click
from rich.console import RenderableType

from shampoo_queue import Shampoo
from shampoo_queue.cli import render, values
from shampoo_queue.cli.invocation import FilterOption, Group
from shampoo_queue.cli.job_filters import PROJECT, parse_full_id
from shampoo_queue.cli.listing import PAGING, build_row, describe_fields, print_listing
from shampoo_queue.cli.output import emit
from shampoo_queue.cli.shared_options import connect, inspect
from shampoo_queue.operations.lanes import get_lane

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
@click.option(
    "--state",
    cls=FilterOption,
    type=values.keyword,
    metavar="STATE",
    help="Filter by state: open, in_progress, done, failed, cancelled.",
)
@click.option("--quorum-id", cls=FilterOption, type=values.pasted_id, metavar="QUORUM_ID", help="Filter by quorum.")
@click.option("--assignee", cls=FilterOption, metavar="PRINCIPAL", help="Filter by assignee.")
def lane_list(**options: Any) -> None:
    """List lanes, newest first."""
    print_listing("lane", inspect().ops.lanes, _describe_lanes, **options)


@lane.command("show")
@click.argument("lane_id", callback=parse_full_id)
def lane_show(lane_id: str) -> None:
    """Show a lane with its job counts and all its notes.

    It also works with a token.
    """
    queue = connect()
    found = queue.client().lane(lane_id) if queue.remote else queue.execute(get_lane(queue.operator, lane_id))
    record = found.model_dump(mode="json")
    while len(record["notes"]) < record["note_count"]:
        notes = _read_notes(queue, lane_id, after=len(record["notes"]))
        if not notes:  # they have expired since the first read
            break
        record["notes"] += notes
    emit(record, _describe_lane(record))


def _read_notes(queue: Shampoo, lane_id: str, *, after: int) -> Sequence[Mapping[str, Any]]:
    if queue.remote:
        return [note.model_dump(mode="json") for note in queue.client().lane(lane_id, notes_after=after).notes]
    return queue.ops.lane(lane_id, notes_after=after)["notes"]  # this does not count the jobs again


def _describe_lanes(lanes: Sequence[Mapping[str, Any]], now: str) -> RenderableType:
    """Return a table with a line under each lane that has a branch."""
    rows = [build_row(COLUMNS, entry, now) for entry in lanes]
    table = render.table(rows, flexible=list(rows[0])[1:])
    return render.NotedTable(table, {entry["lane_id"]: entry["branch"] for entry in lanes})


def _describe_lane(record: Mapping[str, Any]) -> Iterator[RenderableType]:
    jobs = ", ".join(f"{count:,} {status}" for status, count in record["jobs"].items() if count)
    yield describe_fields({**record, "jobs": jobs or "none"}, omit=("notes",))
    for note in record["notes"]:
        label = f" ({note['key']})" if note["key"] else ""
        yield ""
        yield render.line(f"note {note['number']}{label} by {note['author']} at {note['at']}", "bold")
        for line in note["text"].expandtabs().splitlines():
            yield render.line(f"  {line}")
