"""The operators' moves on one job, and their look at one job or lane."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.operating import Operating
from shampoo_queue.operations.tools import _UUID, INVALID_ID, is_unicode
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_hash, decode_int, decode_text, decode_timestamp
from shampoo_queue.storage.commands import Command, Operation

_BATCH = 500


@dataclass(frozen=True, slots=True)
class Expired:
    """What one pass of `expire` found: expired leases that are claimable again, jobs with no attempt left, index
    entries put back, and jobs edited beyond use."""

    expired: int
    exhausted: int
    put_back: int
    damaged: tuple[str, ...]


def _job_id(job_id: Any) -> str:
    return job_id if isinstance(job_id, str) and _UUID.fullmatch(job_id) else INVALID_ID


class JobOperations(Operating):
    """Requeue, cancel and expire jobs; show what is stored."""

    def requeue(self, job_id: str, *, fence: int | None = None) -> Operation[None]:
        """Queue an exhausted or failed job again, with no attempt used.

        With the ``fence`` that somebody saw, only when the job was not claimed since. Raises `JobNotFound`,
        `JobNotRequeueable`, `LeaseExpired` for another fence, or `Unavailable`.
        """
        yield from self._operator.run_script("job_requeue", _job_id(job_id), fence=fence)

    def cancel(self, job_id: str, reason: str) -> Operation[None]:
        """End a job that has no outcome yet as failed, with a reason of 1 to 512 characters.

        Raises `JobNotFound`, `JobAlreadyTerminal`, `InvalidArgument` or `Unavailable`.
        """
        if not isinstance(reason, str) or not reason or len(reason) > limit("reason") or not is_unicode(reason):
            raise InvalidArgument(f"reason must be text of 1 to {limit('reason')} characters")
        yield from self._operator.run_script("job_cancel", _job_id(job_id), reason)

    def expire(self) -> Operation[Expired]:
        """Hold every job against the indexes, in bounded batches, and put back what is missing there.

        No state and no owner changes, and progress never waits for this: a claim finds expired work by itself.
        It finds what an edit by hand or a lost key made invisible. Takes one pass over the profile's keys.
        """
        expired, exhausted, put_back = 0, 0, 0
        damaged: set[str] = set()
        start = keys.build_key(self._profile, "job", "")
        cursor: Any = b"0"
        while True:
            cursor, found = yield Command(("SCAN", cursor, "MATCH", _glob(start) + "*", "COUNT", str(_BATCH)))
            job_ids = [decode_text(key)[len(start) :] for key in found]
            for n in range(0, len(job_ids), _BATCH):
                reply = yield from self._operator.run_script("job_expire", *job_ids[n : n + _BATCH])
                expired, exhausted, put_back = expired + reply[0], exhausted + reply[1], put_back + reply[2]
                damaged |= set(decode_text(reply[3]).split())
            if decode_text(cursor) == "0":
                return Expired(expired, exhausted, put_back, tuple(sorted(damaged)))

    def job(self, job_id: str) -> Operation[dict[str, Any] | None]:
        """Give one job as it is stored, or None; the payload stays where it is."""
        return (yield from self._stored("job", job_id))

    def lane(self, lane_id: str) -> Operation[dict[str, Any] | None]:
        """Give one lane as it is stored, or None."""
        return (yield from self._stored("lane", lane_id))

    def payload(self, job_id: str) -> Operation[str]:
        """Give a job's payload; empty when it has none."""
        # Unlike GET, this gives nothing where an edit put a key of another type; `verify --payloads` names that.
        (payload,) = yield Command(("MGET", keys.build_key(self._profile, "payload", _job_id(job_id))))
        return "" if payload is None else decode_text(payload)

    def _stored(self, family: str, entity_id: str) -> Operation[dict[str, Any] | None]:
        stored = decode_hash((yield Command(("HGETALL", keys.build_key(self._profile, family, _job_id(entity_id))))))
        return {f"{family}_id": entity_id, **_readable(stored)} if stored else None


def _readable(stored: dict[str, str]) -> dict[str, Any]:
    """Show instants as ISO-8601 and counts as numbers; leave out what only the scripts need."""
    shown: dict[str, Any] = {}
    for name, value in stored.items():
        if name in ("created_at", "changed_at", "lease_until", "due_at"):
            shown[name] = decode_timestamp(value) or value
        elif name in ("attempts", "fence", "bytes"):
            shown[name] = decode_int(value) or (0 if value == "0" else value)
        elif name not in ("seq", "last_event"):
            shown[name] = value
    return shown


def _glob(literal: str) -> str:
    """Write a literal text for SCAN's MATCH."""
    return "".join(f"\\{c}" if c in "*?[]^\\" else c for c in literal)
