"""Request IDs, the idempotency keys that make it safe to retry a write.

A generated ID has the form `~series.slot.number`. A slot serves one call at a time, and the server keeps only the
latest result per slot, so its memory grows with concurrency rather than with traffic. The number always increases,
which lets the server reject a delayed copy of an older call. IDs chosen by the caller are hashed into buckets instead.

The server forgets a result in the end, but a create must not be applied twice however late it is resent. So a new job's
ID is derived from a generated request ID, and a resent create tells the server its age (see `job_create.lua`).
"""

import hashlib
import itertools
import os
import re
import secrets
from dataclasses import dataclass, field
from typing import Any

import orjson

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import CallError, InvalidArgument, NotDurable
from shampoo_queue.util import clock

_REQUEST_ID = re.compile(rf"[\x21-\x7e]{{1,{limit('request_id')}}}")
_GENERATED_ID = re.compile(r"~(?P<slot>[A-Za-z0-9_-]{12}\.\d{1,9})\.\d{1,15}")
_BUCKETS = 4_096


class _Series:
    """The counters of one process."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self.name = secrets.token_urlsafe(9)
        self.call_numbers = itertools.count(1)
        self.slot_numbers = itertools.count()
        self.free_slots: list[str] = []


@dataclass(slots=True)
class Reservation:
    """A slot and the request ID of the call that uses it.

    Release the slot only once the call has a final result. Otherwise the slot must never be reused, because the next
    call would overwrite the record that a retry needs.
    """

    slot: str
    request_id: str
    series: _Series | None = None  # None if a remote client owns the slot
    reserved_at: float = field(default_factory=clock.now)

    @property
    def age_ms(self) -> int:
        """How long ago the call was first sent."""
        return int((clock.now() - self.reserved_at) * 1000)

    def release(self) -> None:
        """Make the slot available to another call."""
        if self.series:
            self.series.free_slots.append(self.slot)


class RequestIds:
    """A source of request IDs that is safe to use across threads and forks."""

    def __init__(self) -> None:
        self._series = _Series()

    def reserve(self) -> Reservation:
        """Reserve a free slot and a new ID."""
        series = self._series
        if series.pid != os.getpid():
            # Threads of a forked child may race here. Each then uses its own series, so IDs stay unique.
            series = self._series = _Series()
        try:
            slot = series.free_slots.pop()
        except IndexError:
            slot = f"{series.name}.{next(series.slot_numbers)}"
        return Reservation(slot, f"~{slot}.{next(series.call_numbers)}", series)


class ForwardedRequestIds(RequestIds):
    """The IDs for the script calls of one remote request. Any server derives the same ones from the client's ID.

    `age_ms` is how long ago the client first sent the request.
    """

    def __init__(self, request_id: str, age_ms: int = 0) -> None:
        if not is_generated(request_id):
            raise InvalidArgument("request_id must have the form ~series.slot.number")
        self.request_id = request_id
        self._sent_at = clock.now() - age_ms / 1000
        self._slot, _, self._number = request_id[1:].rpartition(".")
        self._calls = itertools.count()

    def reserve(self) -> Reservation:
        """Return the client's own ID for the first script call, and a derived ID in a new slot for each later one."""
        call = next(self._calls)
        slot = f"{self._slot}-{call}" if call else self._slot
        return Reservation(slot, f"~{slot}.{self._number}", reserved_at=self._sent_at)


def is_generated(request_id: str) -> bool:
    """Return whether a request ID has the form of those that the library generates."""
    return _GENERATED_ID.fullmatch(request_id) is not None


def is_final(error: BaseException) -> bool:
    """Return whether an error is a definite rejection, so that its request ID will not be needed for a retry."""
    return isinstance(error, CallError) and not error.outcome_unknown and not isinstance(error, NotDurable)


def check_request_id(request_id: Any) -> str:
    """Validate and return a request ID chosen by the caller."""
    if isinstance(request_id, str) and _REQUEST_ID.fullmatch(request_id):
        return request_id
    raise InvalidArgument(f"request_id must be 1 to {limit('request_id')} visible ASCII characters")


def slot_of(request_id: str) -> str:
    """Return the slot or bucket in which the server stores the result for a request ID."""
    match = _GENERATED_ID.fullmatch(request_id)
    if match:
        return match["slot"]
    bucket = int.from_bytes(hashlib.blake2b(request_id.encode(), digest_size=4).digest()) % _BUCKETS
    return f"ids-{bucket:03x}"


def is_bucket(slot: str) -> bool:
    """Return whether a result of `slot_of` is for request IDs that callers choose."""
    return len(slot) == len("ids-000")


def call_digest(*parts: Any) -> str:
    """Hash a call, so that the server can distinguish a retry from a different call with the same request ID."""
    return hashlib.blake2b(orjson.dumps(parts, option=orjson.OPT_SORT_KEYS), digest_size=12).hexdigest()
