"""The findings of a scan, and its progress in a form that another process can resume from."""

import json
import uuid
from dataclasses import asdict, dataclass, field
from typing import Literal

from pydantic import TypeAdapter, ValidationError

from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.strict_json import InvalidJson, load_document

CODES = {
    "wrong_type": "A key has the wrong Redis type.",
    "wrong_ttl": "A permanent key has a TTL, or a temporary key has none.",
    "unknown_key": "A key under the profile's prefix is not part of the storage layout.",
    "profile_mismatch": "A bookkeeping field of the profile hash disagrees with the history.",
    "events_missing": "Events are missing from the history or the journal.",
    "event_malformed": "A stream entry is not a valid event.",
    "event_contradiction": "An event contradicts the earlier events of its entity.",
    "previous_event_missing": "An event refers to a previous event that its entity does not have.",
    "record_lost": "An entity has events but no record, and was not pruned.",
    "record_altered": "A field of a record differs from the value that its events produce.",
    "record_without_history": "A record's last event does not exist or belongs to another entity.",
    "record_invalid": "A required field of a record, or a job's payload, is missing or invalid.",
    "orphan_notes": "A list of notes has no lane.",
    "orphan_payload": "A payload has no job.",
    "orphan_result": "A result has no job.",
    "orphan_values": "A hash of saved values has no job.",
    "orphan_errors": "A list of failed attempts has no job.",
    "orphan_log": "A log has no job.",
    "index_missing": "An index lacks an entry.",
    "index_stale": "An index has an entry that should not be there.",
    "index_mismatch": "An index entry has the wrong score or value.",
    "dependency_cycle": "Jobs and batches wait for each other, so none of them can end.",
    "counter_mismatch": "A job or byte counter is wrong.",
    "over_limits": "The profile holds clearly more than a retention setting allows.",
    "retention_failed": "The latest attempt to delete old jobs and events failed.",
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
    if value is None:
        return "unset"
    return repr(value[:100])


@dataclass(slots=True)
class HistoryState:
    """The position in the history and what was found there. Positions are event numbers."""

    start: int = 0
    end: int = 0  # the newest event when the scan began
    position: int = 0
    journal_position: int = 0
    gaps: list[tuple[int, int]] = field(default_factory=list)  # inclusive ranges, already reported
    # For each entity whose record is missing, its latest event so far. Jobs that may have been pruned are left out.
    without_record: set[int] = field(default_factory=set)
    paused_holders: set[str] = field(default_factory=set)  # according to the events so far
    skipped_events: bool = False  # some were trimmed before the scan reached them

    def in_gap(self, number: int) -> bool:
        """Return whether an event was already reported as missing or malformed."""
        return any(first <= number <= last for first, last in self.gaps)


@dataclass(slots=True)
class JobCount:
    """A recount in progress. `as_of`, `stored` and `counted` are keyed by ``counts:<project>``, or ``profile``."""

    start: int = 0  # the number of the newest event when the recount began
    offset: str | None = None
    guard: list[str | None] = field(default_factory=list)
    is_outdated: bool = False  # whether the recount needed an event that was already trimmed from the history
    as_of: dict[str, int] = field(default_factory=dict)  # the newest event when `stored` was read
    stored: dict[str, dict[str, str]] = field(default_factory=dict)
    counted: dict[str, dict[str, int]] = field(default_factory=dict)
    # Remembers the jobs counted so far, so that a key that SCAN returns twice is counted once. This is a sparse bitmap,
    # in which a job's bit is the number of its latest event up to `as_of`.
    seen_jobs: dict[int, int] = field(default_factory=dict)
    seen_groups: set[str] = field(default_factory=set)

    def add(self, key: str, amounts: dict[str, int]) -> None:
        """Add to the recounted fields of a key."""
        counted = self.counted.setdefault(key, {})
        for name, amount in amounts.items():
            counted[name] = counted.get(name, 0) + amount


@dataclass(slots=True)
class ScanState:
    """What to scan, and how far the scan has come. Set only ``command``; the scan updates the rest.

    ``ScanState("verify")`` checks the history and the records. ``ScanState("doctor")`` also checks keys, indexes and
    counters.

    Attributes:
        passes: The number of the current pass. A repair scans again until nothing more can be repaired.
        repaired: Fixes applied in all passes.
        found: Findings of this pass.
        unrepairable: Findings of this pass that have no automatic repair.
        inconclusive: Checks of this pass that were abandoned, because of pruning or a restart for example.
        scanned: Keys, index entries and events read in this pass.
        entities: Records compared with their history in this pass.
    """

    command: Literal["doctor", "verify"]
    passes: int = 1
    repaired: int = 0
    found: int = 0
    unrepairable: int = 0
    inconclusive: int = 0
    scanned: int = 0
    entities: int = 0

    stage: str = "history"
    needs_another_pass: bool = False
    over_limits: set[str] = field(default_factory=set)  # the settings that were exceeded when the first pass began
    lock_name: str = field(default_factory=lambda: f"doctor {uuid.uuid4().hex}")
    server_id: str = ""
    key_cursor: str | None = None  # None before the stage's first SCAN
    member_cursors: dict[str, str] = field(default_factory=dict)  # collections that remain to be scanned
    wrong_type_keys: set[str] = field(default_factory=set)
    untrusted_records: set[str] = field(default_factory=set)
    history: HistoryState = field(default_factory=HistoryState)
    count: JobCount = field(default_factory=JobCount)

    def to_json(self) -> str:
        """Serialize the state for `from_json`."""
        return json.dumps(asdict(self), default=list)

    @classmethod
    def from_json(cls, text: str) -> ScanState:
        """Restore a state that `to_json` saved, or raise `InvalidArgument`."""
        try:
            return TypeAdapter(cls).validate_python(load_document(text))
        except InvalidJson as error:
            cause = f": {error}"
        except ValidationError as error:
            cause = f": its field {error.errors()[0]['loc'][0]} is missing or invalid"
        except ValueError:  # a number has too many digits
            cause = ""
        raise InvalidArgument(f"cannot resume: this is not the saved state of a scan{cause}")
