"""Find jobs, batches and lanes by the shortened IDs that lists show."""

from dataclasses import dataclass, field

from shampoo_queue.contract import LANE_STATES
from shampoo_queue.contract.text import parse_id_prefix
from shampoo_queue.operations.queries.scope import Scope, run_query
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.util import clock

SEARCH_SECONDS = 5.0
"""Enough for a few million IDs."""


@dataclass(slots=True)
class IdMatches:
    """Full IDs. ``partial`` means that the search ran out of time before the oldest jobs."""

    jobs: list[str] = field(default_factory=list)
    lanes: list[str] = field(default_factory=list)
    batches: list[str] = field(default_factory=list)
    partial: bool = False


def find_ids(scope: Scope, text: str, *, jobs: bool = True) -> Operation[IdMatches]:
    """Return what the scope has whose ID starts with ``text``, or nothing if that is not a valid ID prefix."""
    matches = IdMatches()
    prefix = parse_id_prefix(text)
    if not prefix:
        return matches
    deadline = clock.now() + SEARCH_SECONDS
    indexes = dict.fromkeys(LANE_STATES, matches.lanes) | {"batches": matches.batches}
    if jobs:
        indexes["jobs"] = matches.jobs
    for index, found in indexes.items():
        cursor = b""
        while True:
            cursor, ids = yield from run_query(scope, "id_find", index, prefix, decode_text(cursor))
            # Skip duplicates. A lane that changes state during the search can be found under both states.
            found += [each for each in map(decode_text, ids) if each not in found]
            if not cursor:
                break
            if clock.now() >= deadline:
                matches.partial = True
                break
    return matches
