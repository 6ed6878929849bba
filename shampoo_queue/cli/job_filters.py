"""The arguments and options with which commands select jobs."""

from collections.abc import Sequence

import click

from shampoo_queue.cli import values
from shampoo_queue.cli.invocation import FilterOption
from shampoo_queue.cli.shared_options import parse_batch_id
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.text import parse_id_prefix

FULL_ID_LENGTH = 36


def parse_full_id(_context: click.Context, parameter: click.Parameter, text: str | None) -> str | None:
    """Return a pasted ID. Reject a shortened one, such as the dashboard's, and say how to find the full ID.

    Looking that up would give "not found", which suggests that the job or lane is gone.
    """
    prefix = parse_id_prefix(text or "")
    if not prefix or len(prefix) >= FULL_ID_LENGTH:
        return prefix or text
    if parameter.name == "lane_id":
        raise InvalidArgument(f"LANE_ID must be a full ID; find it with 'shampoo lane list --all | grep {prefix}'")
    raise InvalidArgument(f"JOB_ID must be a full ID; find it with 'shampoo job list --search {prefix}'")


def status_option(statuses: Sequence[str]) -> FilterOption:
    """Build the option --status, for a command that accepts these statuses."""
    return FilterOption(
        ["--status"], type=values.keyword, metavar="STATUS", help=f"Filter by status: {', '.join(statuses)}."
    )


KIND = FilterOption(["--kind"], help="Filter by kind.")
PROJECT = FilterOption(["--project"], help="Filter by project ('' for untagged work).")
BATCH = FilterOption(["--batch", "batch_id"], type=parse_batch_id, metavar="BATCH_ID", help="Filter by batch.")
FILTERS = (
    KIND,
    PROJECT,
    BATCH,
    FilterOption(["--group"], metavar="GROUP", help="Filter by concurrency group."),
    FilterOption(["--lane-id"], type=values.pasted_id, metavar="LANE_ID", help="Filter by lane."),
    FilterOption(["--owner"], metavar="PRINCIPAL", help="Filter by current or final owner."),
    FilterOption(["--holder"], metavar="HOLDER", help="Filter by current or final holder, as named by 'shampoo who'."),
    FilterOption(["--search"], metavar="TEXT", help="Filter by text in the payload, ignoring case, or by a short ID."),
)
