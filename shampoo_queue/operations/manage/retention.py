"""The manual controls of retention, which otherwise runs inside the scripts that write; see ``retention.lua``."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal, NamedTuple

from shampoo_queue.operations.calls.caller import Operator
from shampoo_queue.operations.manage.settings import Settings, SettingValue
from shampoo_queue.operations.queries.scope import run_query
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.protocol import Operation

# `keep_jobs` is reported as too low if it keeps completed jobs for less than this. A client may resend a call for about
# this long, and should still find its job.
MIN_COVERED_SECONDS = 60
# Roughly how much memory Redis needs for each job, event or byte that a setting allows. A job's payload, errors and
# result are not in the figure per job, because the `_bytes` settings cover them.
_BYTES_PER_UNIT = {
    "keep_jobs": 800,
    "keep_jobs_bytes": 1,
    "keep_failed": 800,
    "keep_failed_bytes": 1,
    "keep_history": 160,
    "keep_log_bytes": 1,
}


class Step(NamedTuple):
    """How many jobs and events one retention step deleted.

    `status` is "suspended" while `shampoo doctor` runs. If it is "failed", `error` says why.
    """

    jobs: int
    events: int
    status: Literal["more", "done", "suspended", "failed"]
    error: str


@dataclass(frozen=True, slots=True)
class RetentionStatus:
    """Whether retention keeps up.

    Attributes:
        over_limits: The settings that are exceeded by clearly more than is normal between two steps, each with the
            excess in its own unit.
        error: Why the latest step failed. It is empty once a step has succeeded.
        keep_jobs_covers_seconds: For how long ``keep_jobs`` keeps a completed job at the current traffic, or None
            while that limit is not reached.
        keep_jobs_too_low: That is less than a minute, so a late retry or read of a result may find its job deleted.
    """

    over_limits: dict[str, int]
    error: str
    keep_jobs_covers_seconds: float | None
    keep_jobs_too_low: bool


def read_retention(operator: Operator) -> Operation[RetentionStatus]:
    """Compare a profile with its retention limits. This only reads, at a constant cost."""
    error, covered_ms, overruns = yield from run_query(operator, "retention_status")
    covered_seconds = None if covered_ms < 0 else covered_ms / 1000
    return RetentionStatus(
        over_limits={decode_text(setting): excess for setting, excess in overruns},
        error=decode_text(error),
        keep_jobs_covers_seconds=covered_seconds,
        keep_jobs_too_low=covered_seconds is not None and covered_seconds < MIN_COVERED_SECONDS,
    )


def find_oversized_limits(settings: Mapping[str, SettingValue], max_bytes: int) -> list[str]:
    """Return the limits that are set above their defaults, if all limits together allow more than ``max_bytes``."""
    allowed_bytes = 0.0
    raised = []
    for name, bytes_per_unit in _BYTES_PER_UNIT.items():
        setting = settings[name]
        value = math.inf if setting.value is None else setting.value
        allowed_bytes += value * bytes_per_unit
        if setting.default is not None and value > setting.default:
            raised.append(name)
    return raised if allowed_bytes > max_bytes else []


class Retention(Settings):
    """Applies the retention limits on demand. Unfinished jobs are never deleted."""

    def acquire_lock(self, name: str, seconds: float = 60) -> Operation[bool]:
        """Acquire or extend the maintenance lock. Return False if another name holds it."""
        _, acquired = yield from self._operator.run_script("maintenance_lock", name, str(round(seconds * 1000)))
        return bool(acquired)

    def release_lock(self, name: str) -> Operation[None]:
        """Release the maintenance lock."""
        yield from self._operator.run_script("maintenance_lock", name, "0")

    def prune_step(self) -> Operation[Step]:
        """Delete up to 200 jobs and 10,000 events that exceed the limits, and extend the listing index."""
        _effect, jobs, events, status, error = yield from self._operator.run_script("retention_step")
        return Step(jobs, events, status.decode(), decode_text(error))
