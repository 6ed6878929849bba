"""Read a job's steps, values and messages for a person: in order, and with credentials masked."""

from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import NamedTuple

import orjson

from shampoo_queue.contract import limit
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.queries.scope import Scope, run_query
from shampoo_queue.operations.queries.search import Pauses
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.util.json_text import complete_json
from shampoo_queue.util.masking.excerpts import Excerpt, count_characters, take_excerpt
from shampoo_queue.util.masking.patterns import CONTEXT_CHARS

_ERROR_START = '{"shampoo:error": '  # how `try_step` stores an error; a result is stored without the space


@dataclass(frozen=True, slots=True)
class SavedEntry(Excerpt):
    """A step, value or message. Its ``text`` is its JSON, or a failed step's error.

    Attributes:
        type: ``step``, ``failed step``, ``value`` or ``message``.
        bytes: Its size as stored.
    """

    type: str
    name: str
    bytes: int


class Saved(NamedTuple):
    """The last entries of a job, oldest first, and how many there are in all."""

    entries: list[SavedEntry]
    total: int


def read_saved(
    scope: Scope,
    job_id: str,
    *,
    name: str = "",
    last: int = limit("values"),
    max_bytes: int = limit("value"),
    unmasked: bool = False,
) -> Operation[Saved]:
    """Return a job's entries, or those of one name. By default, all are returned whole.

    Ask for them ``unmasked`` only for someone who may answer the job.

    Raises:
        JobNotFound: The job is missing or outside the caller's grants.
    """
    read_bytes = max_bytes + CONTEXT_CHARS
    total, rows = yield from run_query(scope, "job_values", encode_id(job_id), str(last), str(read_bytes), name)
    entries = []
    pauses = Pauses()
    for row in rows:
        yield from pauses.take_if_due()
        entries.append(_decode_entry(*row, max_bytes=max_bytes, unmasked=unmasked))
    return Saved(entries, total)


def _decode_entry(sort: bytes, name: bytes, start: bytes, size: int, *, max_bytes: int, unmasked: bool) -> SavedEntry:
    has_more = len(start) < size
    # Truncation can split the last character. Time zones follow the JSON as white space.
    text = start.decode("utf-8", "ignore" if has_more else "replace").rstrip(" \t")
    type_ = decode_text(sort)
    if type_ == "step" and text.startswith(_ERROR_START):
        type_ = "failed step"
        with suppress(ValueError, TypeError):
            text = ": ".join(orjson.loads("".join(complete_json(text) or ()))["shampoo:error"])
    excerpt = take_excerpt(text, count_characters(text, max_bytes), has_more=has_more, unmasked=unmasked)
    return SavedEntry(**asdict(excerpt), type=type_, name=decode_text(name), bytes=size)
