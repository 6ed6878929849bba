"""Pages and cursors, which all listings share.

``now`` is the server's time in ISO 8601. A cursor can hold an event ID, so it reveals how many events the profile has
had, but nothing else about hidden entries.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass

from shampoo_queue import contract
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.calls.arguments import is_integer
from shampoo_queue.storage.codec import decode_timestamp
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.util import clock

# One step of a listing: the server's time, the next cursor, and the entries. Each entry's key is the cursor that
# continues the listing after that entry.
type ListingStep[T] = tuple[bytes, str, dict[str, T]]
PAGE_SECONDS = 1.0
"""How long a filtered listing searches before it returns a short page."""

MAX_PAGE_SIZE = 100


@dataclass(frozen=True, slots=True)
class Page[T]:
    """One page of a listing. A page can be short or empty before the end, so continue until ``cursor`` is empty.

    For a search of payloads, ``searched`` is the number that were read for this page.
    """

    entries: tuple[T, ...]
    cursor: str
    now: str
    searched: int = 0


def fill_page[T](
    read: Callable[[str, int], Operation[ListingStep[T]]], cursor: str, limit: int, seconds: float
) -> Operation[Page[T]]:
    """Call ``read`` with a cursor and a count until the page is full, the listing ends or the time is up."""
    deadline = clock.now() + seconds
    found: dict[str, T] = {}
    while True:
        # Ask for one entry more than the page needs, to learn whether another page follows.
        now, cursor, entries = yield from read(cursor, limit + 1 - len(found))
        found |= entries
        if len(found) > limit:
            cursor = list(found)[limit - 1]
        if not cursor or len(found) > limit or clock.now() >= deadline:
            return Page(tuple(found.values())[:limit], cursor, decode_timestamp(now))


def encode_cursor(cursor: object, *, with_job_id: bool = False) -> str:
    """Validate a cursor, encoding the first page as an empty string."""
    if cursor is None or cursor == "":
        return ""
    if isinstance(cursor, str):
        if with_job_id and re.fullmatch(r"[0-9]{1,18}(:[!-~]{1,128})?", cursor):
            return cursor
        if re.fullmatch(r"[0-9]{1,18}", cursor):
            return str(int(cursor))
    raise InvalidArgument(
        f"invalid cursor {contract.safe_name(cursor)}: pass the cursor returned with the previous page"
    )


def clamp(name: str, value: object, maximum: int, *, minimum: int = 1) -> int:
    """Validate an integer argument and clamp it to a range."""
    if not is_integer(value):
        raise InvalidArgument(f"{name} must be an integer")
    return max(minimum, min(value, maximum))
