"""The progress of a scan, in a form that another process can resume from."""

from __future__ import annotations

import json
import uuid
from dataclasses import asdict, dataclass, field
from typing import Literal

from pydantic import TypeAdapter

from shampoo_queue.contract.errors import InvalidArgument


@dataclass(slots=True)
class HistoryState:
    """The position in the history and what was found there. Positions are event numbers."""

    start: int = 0
    end: int = 0  # the newest event when the scan began
    position: int = 0
    trimmed_to: int = 0  # events up to here were trimmed before they could be read
    gaps: list[tuple[int, int]] = field(default_factory=list)  # inclusive ranges, already reported
    without_record: set[int] = field(default_factory=set)  # the latest event of each entity that has no record
    pruned_is_valid: bool = True

    def in_gap(self, number: int) -> bool:
        """Return whether an event was already reported as missing or malformed."""
        return any(first <= number <= last for first, last in self.gaps)


@dataclass(slots=True)
class JobCount:
    """A recount in progress. The first three dicts are keyed by ``counts:<project>``."""

    start: int = 0  # the newest event when it began
    offset: str | None = None
    guard: list[str | None] = field(default_factory=list)
    as_of: dict[str, int] = field(default_factory=dict)  # the newest event when `stored` was read
    stored: dict[str, dict[str, str]] = field(default_factory=dict)
    counted: dict[str, dict[str, int]] = field(default_factory=dict)
    seen_jobs: dict[int, int] = field(default_factory=dict)  # a sparse bitmap of events; SCAN can repeat a key
    seen_groups: set[str] = field(default_factory=set)

    def add(self, key: str, amounts: dict[str, int]) -> None:
        """Add to the recounted values of a project."""
        counted = self.counted.setdefault(key, {})
        for name, amount in amounts.items():
            counted[name] = counted.get(name, 0) + amount


@dataclass(slots=True)
class ScanState:
    """What to scan, and how far the scan has come. Set only ``command``; the scan updates the rest.

    Attributes:
        command: ``verify`` checks the history and the records. ``doctor`` also checks keys, indexes and counters.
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
    def from_json(cls, text: str | bytes) -> ScanState:
        """Restore a saved state.

        Raises:
            InvalidArgument: The text was not produced by `to_json`.
        """
        try:
            return TypeAdapter(cls).validate_python(json.loads(text))
        except ValueError:
            raise InvalidArgument("cannot resume: this is not the saved state of a scan") from None
