"""The inconsistencies that ``doctor`` and ``verify`` report."""

from __future__ import annotations

from dataclasses import dataclass

CODES = {
    "wrong_type": "A key has the wrong Redis type.",
    "wrong_ttl": "A permanent key has a TTL, or a temporary key has none.",
    "unknown_key": "A key under the profile's prefix is not part of the storage layout.",
    "profile_mismatch": "A bookkeeping field of the profile hash disagrees with the history.",
    "events_missing": "Events are missing from the history.",
    "event_malformed": "A stream entry is not a valid event.",
    "event_contradiction": "An event contradicts the earlier events of its entity.",
    "previous_event_missing": "An event refers to a previous event that its entity does not have.",
    "checkpoint_invalid": "The summary of an entity's trimmed events is missing or unreadable.",
    "record_lost": "An entity has events but no record, and was not pruned.",
    "record_altered": "A field of a record differs from the value that its events produce.",
    "record_without_history": "A record's last event does not exist or belongs to another entity.",
    "record_invalid": "A required field of a record, or a job's payload, is missing or invalid.",
    "not_pruned": "A finished job exists in the range that the profile marks as pruned.",
    "orphan_payload": "A payload has no job.",
    "orphan_result": "A result has no job.",
    "orphan_errors": "A list of failed attempts has no job.",
    "index_missing": "An index lacks an entry.",
    "index_stale": "An index has an entry that should not be there.",
    "index_mismatch": "An index entry has the wrong score or value.",
    "counter_mismatch": "A job or byte counter is wrong.",
}
"""The meaning of each `Finding.code`."""

RESTORE = "restore it from a backup"


@dataclass(frozen=True, slots=True)
class Finding:
    """One inconsistency. It has either a ``fix`` or ``advice``.

    Attributes:
        code: One of `CODES`.
        key: The affected Redis key, without the profile's prefix.
        message: What is wrong.
        fix: The command and arguments that a repair applies to ``key``.
        advice: What an operator should do when there is no automatic repair.
        repaired: Whether this scan applied the fix.
    """

    code: str
    key: str
    message: str
    fix: tuple[str, ...] = ()
    advice: str = ""
    repaired: bool = False


def quote(value: str | None) -> str:
    """Format a stored value for a message. Corrupt values can be long or unprintable."""
    return "unset" if value is None else repr(value[:100])
