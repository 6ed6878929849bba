"""Read a job's steps, values and messages for a person: in order, and with credentials masked."""

from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

import orjson

from shampoo_queue.contract import limit
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.queries.scope import Scope, run_query
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.util.masking import mask_for_storage
from shampoo_queue.util.masking.documents import mask_json

_ERROR_START = '{"shampoo:error": '  # how `try_step` stores an error; a result is stored without the space


@dataclass(frozen=True, slots=True)
class SavedEntry:
    """A step, value or message.

    Attributes:
        type: ``step``, ``failed step``, ``value`` or ``message``.
        text: Its JSON, or a failed step's error.
        bytes: Its size as stored.
        truncated: ``text`` is only the start.
        masked: Something in ``text`` is masked.
    """

    type: str
    name: str
    text: str
    bytes: int
    truncated: bool
    masked: bool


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
    total, rows = yield from run_query(scope, "job_values", encode_id(job_id), str(last), str(max_bytes), name)
    return Saved([_decode_entry(*row, unmasked=unmasked) for row in rows], total)


def _decode_entry(sort: bytes, name: bytes, start: bytes, size: int, *, unmasked: bool) -> SavedEntry:
    truncated = len(start) < size
    # Truncation can split the last character. Time zones follow the JSON as white space.
    text = start.decode("utf-8", "ignore" if truncated else "replace").rstrip(" \t")
    type_ = decode_text(sort)
    if type_ == "step" and text.startswith(_ERROR_START):
        type_ = "failed step"
        with suppress(ValueError, TypeError):
            text = ": ".join(orjson.loads(text)["shampoo:error"])
    shown = text
    if not unmasked:
        shown = mask_for_storage(text, truncated=True) if truncated else mask_json(text)
    return SavedEntry(type_, decode_text(name), shown, size, truncated, masked=shown != text)
