"""Retention: prune finished jobs and trim old events.

Both work oldest first, in batches. One operation selects a batch and another deletes exactly that batch, so the caller
can archive it in between. Two event IDs in the profile record the progress: finished jobs whose last event is at or
below ``pruned`` are deleted, and events at or below ``checkpoint`` are replaced by a snapshot of each entity.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from shampoo_queue.contract import FailedAttempt
from shampoo_queue.contract.errors import ShampooError
from shampoo_queue.contract.results import JobRecord
from shampoo_queue.operations import replay
from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.failures import decode_errors
from shampoo_queue.operations.queries import run_query
from shampoo_queue.operations.replay import FINISHED_STATES, Fields, StoredEvent
from shampoo_queue.operations.settings import SETTINGS
from shampoo_queue.operations.stats import measure_history
from shampoo_queue.storage.codec import decode_int, decode_text
from shampoo_queue.storage.commands import Command, Operation
from shampoo_queue.storage.keys import build_key, unescape

BATCH_SIZE = 200  # Small enough to process on an event loop without stalling it.

Totals = Counter[str]  # of jobs, job_bytes, events and event_bytes

_ROW_FIELDS = tuple("last_event" if name == "event" else name for name in JobRecord.__annotations__)


@dataclass(frozen=True, slots=True)
class Policy:
    """Retention limits for jobs or for events. None means unlimited."""

    max_age_seconds: int | None
    max_count: int | None
    max_bytes: int | None

    def exceeded(self, age_ms: int, count: int, size: int) -> bool:
        """Return whether the oldest of ``count`` entries, ``size`` bytes in total, should be deleted."""
        return (
            (self.max_age_seconds is not None and age_ms >= self.max_age_seconds * 1000)
            or (self.max_count is not None and count > self.max_count)
            or (self.max_bytes is not None and size > self.max_bytes)
        )


@dataclass(frozen=True, slots=True)
class Usage:
    """How far retention has come, and how much the profile may keep.

    Attributes:
        seq: The ID of the newest event.
        event_bytes: The mean size of recent events, from which the size of the history is estimated.
        error: Set if ``pruned`` or ``checkpoint`` is corrupt, in which case nothing is deleted.
    """

    seq: int
    pruned: int
    checkpoint: int
    event_bytes: int
    job_policy: Policy
    history_policy: Policy
    error: str


@dataclass(frozen=True, slots=True)
class ScannedJob:
    """A job and the ID of its last ``event``. Only a full scan fills in the attributes from ``fields`` on."""

    job_id: str
    event: int
    changed_at_ms: int
    bytes: int
    fields: dict[str, str]
    payload: str
    errors: list[FailedAttempt]
    result: str


@dataclass(frozen=True, slots=True)
class JobScan:
    """One step of a job scan. While ``more`` is true, continue after the event ID ``upto``."""

    jobs: tuple[ScannedJob, ...]
    upto: int
    more: bool
    now_ms: int


@dataclass(frozen=True, slots=True)
class Batch:
    """Finished jobs or raw events selected for deletion, covering the event IDs in ``(after, upto]``.

    Attributes:
        more: Another batch may follow.
        error: Why nothing can be deleted safely, if that is the case.
        remaining: The number of jobs or events that remain afterwards. ``remaining_bytes`` is the size of those jobs.
        snapshots: The state of each affected entity after the events, keyed by ``type:id``.
    """

    after: int
    upto: int
    more: bool = False
    error: str = ""
    jobs: Sequence[ScannedJob] = ()
    events: Sequence[Any] = ()
    remaining: int = 0
    remaining_bytes: int = 0
    snapshots: Mapping[str, Fields] = field(default_factory=dict)

    def totals(self) -> Totals:
        """Return what deleting the whole batch would free. The stream stores field names only once."""
        job_bytes = sum(job.bytes for job in self.jobs)
        event_bytes = sum(len(value) for _, fields in self.events for value in fields[1::2])
        return Totals(jobs=len(self.jobs), job_bytes=job_bytes, events=len(self.events), event_bytes=event_bytes)


class Retention:
    """The steps of a retention pass over one profile. Unfinished jobs are never deleted."""

    def __init__(self, operator: Operator, profile: str) -> None:
        self._operator = operator
        self._profile = profile

    def acquire_lock(self, name: str, seconds: float) -> Operation[bool]:
        """Acquire or extend the maintenance lock. Return False if another name holds it."""
        _, acquired = yield from self._operator.run_script("maintenance_lock", name, str(round(seconds * 1000)))
        return bool(acquired)

    def release_lock(self, name: str, jobs: int = 0, events: int = 0) -> Operation[None]:
        """Release the maintenance lock, recording a ``profile.pruned`` event if anything was deleted."""
        yield from self._operator.run_script("maintenance_lock", name, "0", str(jobs), str(events))

    def usage(self) -> Operation[Usage]:
        """Return the profile's retention progress and policies."""
        profile = build_key(self._profile, "profile")
        pruned, checkpoint, *values = yield Command(("HMGET", profile, "pruned", "checkpoint", *SETTINGS))
        history = yield from measure_history(self._profile)
        newest = history["newest"]
        limits = {name: SETTINGS[name].decode(value).value for name, value in zip(SETTINGS, values, strict=True)}
        problem = bound_error("pruned", pruned, newest) or bound_error("checkpoint", checkpoint, newest)
        return Usage(
            seq=newest,
            pruned=decode_int(decode_text(pruned)),
            checkpoint=decode_int(decode_text(checkpoint)),
            event_bytes=history["bytes"] // max(1, history["events"]),
            job_policy=Policy(limits["keep_jobs_seconds"], limits["keep_jobs"], limits["keep_jobs_bytes"]),
            history_policy=Policy(limits["keep_history_seconds"], limits["keep_history"], limits["keep_history_bytes"]),
            error=problem and f"{problem}: run shampoo doctor",
        )

    def count_finished(self) -> Operation[tuple[int, int]]:
        """Return the number of finished jobs in all projects, and the size of their payloads and errors."""
        count, size, start, queues = 0, 0, "-", build_key(self._profile, "queues")
        while names := (yield Command(("ZRANGE", queues, start, "+", "BYLEX", "LIMIT", 0, BATCH_SIZE))):
            projects = [decode_text(name).partition(":")[0] for name in names]
            keys = {build_key(self._profile, "counts", unescape(project)) for project in projects}
            for reply in (yield [Command(("HMGET", key, "finished", "finished_bytes")) for key in keys]):
                if isinstance(reply, ShampooError):
                    raise reply
                jobs, payload_bytes = (decode_int(decode_text(value)) for value in reply)
                count, size = count + jobs, size + payload_bytes
            if len(names) < BATCH_SIZE:
                break
            start = f"[{projects[-1]};"  # ";" follows ":", so this skips the project's other queues
        return count, size

    def jobs_to_prune(self, previous: Batch | None = None, *, full: bool = False) -> Operation[Batch]:
        """Select the next batch of finished jobs that exceed the policy.

        Args:
            previous: The batch before this one in the same pass. Without it, all projects are counted first.
            full: Include each job's fields and payload, for archiving.
        """
        usage = yield from self.usage()
        if usage.error:
            return Batch(after=usage.pruned, upto=usage.pruned, error=usage.error)
        if previous and previous.upto >= usage.pruned:
            after, count, size = previous.upto, previous.remaining, previous.remaining_bytes
        else:
            after, (count, size) = usage.pruned, (yield from self.count_finished())
        scan = yield from scan_jobs(self._operator, after, finished_only=True, full=full)
        upto, more = scan.upto, scan.more
        jobs = []
        for job in scan.jobs:
            if not usage.job_policy.exceeded(scan.now_ms - job.changed_at_ms, count, size):
                upto, more = job.event - 1, False
                break
            jobs.append(job)
            count, size = max(0, count - 1), max(0, size - job.bytes)
        return Batch(jobs=tuple(jobs), after=after, upto=upto, remaining=count, remaining_bytes=size, more=more)

    def delete(self, batch: Batch) -> Operation[Totals]:
        """Delete a batch of either kind. The totals are empty if nothing was done."""
        if batch.events:
            return batch.totals() if (yield from self.trim_history(batch)) else Totals()
        return (yield from self.prune_jobs(batch)) if batch.upto > batch.after else Totals()

    def prune_jobs(self, batch: Batch) -> Operation[Totals]:
        """Delete a batch's jobs, except those that changed since. The totals are empty if another process was first."""
        job_ids = (job.job_id for job in batch.jobs)
        _, result = yield from self._operator.run_script("job_prune", str(batch.after), str(batch.upto), *job_ids)
        return Totals(dict(zip(("jobs", "job_bytes"), map(int, (result or b"").split()), strict=False)))

    def events_to_trim(self, previous: Batch | None = None) -> Operation[Batch]:
        """Select the next events that exceed the policy, as if ``previous`` were trimmed. The newest one is kept."""
        usage = yield from self.usage()
        after = max(usage.checkpoint, previous.upto if previous else 0)
        empty = Batch(after=after, upto=after, error=usage.error)
        if usage.error:
            return empty
        now_ms = (yield from scan_jobs(self._operator, usage.seq, limit=1)).now_ms
        key = build_key(self._profile, "history")
        entries = yield Command(("XRANGE", key, f"0-{after + 1}", "+", "COUNT", BATCH_SIZE + 1))
        events = []
        for number, event in enumerate(map(replay.parse_event, entries), after + 1):
            if event and event["number"] == str(number):
                events.append(event)
            elif (yield from self.usage()).checkpoint != usage.checkpoint:
                return replace(empty, more=True)  # another process has trimmed these
            else:
                return replace(empty, error=f"event {number} is missing or malformed")
        count = _count_excess_events(events[:-1], usage.seq - after, usage, now_ms)
        snapshots = yield from self._build_snapshots(events[:count])
        if snapshots is None:
            return replace(empty, error="the checkpoint contains an unreadable entry")
        upto, more = after + count, count == BATCH_SIZE
        return Batch(after, upto, more, events=tuple(entries[:count]), remaining=usage.seq - upto, snapshots=snapshots)

    def trim_history(self, batch: Batch) -> Operation[bool]:
        """Replace a batch's events with its snapshots. Return False if it is empty or another process trimmed first."""
        if not batch.events or batch.error:
            return False
        pruned = (yield from self.usage()).pruned
        arguments = [str(batch.after), str(batch.upto)]
        for entity, snapshot in batch.snapshots.items():
            # The script drops the snapshot of a missing job only if pruning explains its absence.
            finished = snapshot.get("state") in FINISHED_STATES or pruned > batch.upto
            may_be_pruned = entity.startswith("job:") and finished and int(snapshot["last_event"]) <= pruned
            encoded = json.dumps(snapshot, ensure_ascii=False, separators=(",", ":"))
            arguments += (entity, snapshot["last_event"], encoded, "prunable" if may_be_pruned else "")
        (effect,) = yield from self._operator.run_script("history_trim", *arguments)
        return decode_text(effect) != "unchanged"

    def _build_snapshots(self, events: Sequence[StoredEvent]) -> Operation[dict[str, Fields] | None]:
        """Apply events to their entities' stored snapshots. Return None if one of those is corrupt."""
        if not events:
            return {}
        entities = [f"{replay.family_of(event)}:{event['entity_id']}" for event in events]
        unique = list(dict.fromkeys(entities))
        reply = yield Command(("HMGET", build_key(self._profile, "checkpoint"), *unique))
        stored = dict(zip(unique, reply, strict=True))
        snapshots: dict[str, Fields] = {}
        for entity, event in zip(entities, events, strict=True):
            before = snapshots.get(entity) or replay.parse_checkpoint(stored[entity])
            if before is None and stored[entity] is not None:
                return None
            snapshots[entity] = replay.fold(before, event)
        return snapshots


def bound_error(name: str, stored: bytes | str | None, maximum: int) -> str:
    """Describe why an event number in the profile hash is invalid. Return "" if it is valid or unset."""
    value = decode_int(decode_text(stored))
    if stored is not None and decode_text(stored) != str(value):
        return f"the profile's `{name}` is not a number"
    return f"the profile's `{name}` is above {maximum}" if value > maximum else ""


def scan_jobs(
    operator: Operator, after: int, *, finished_only: bool = False, full: bool = False, limit: int = BATCH_SIZE
) -> Operation[JobScan]:
    """Read jobs in the order of their last events, starting after the event ID ``after``.

    A ``full`` scan includes all fields and payloads, and stops early at about 1 MiB.
    """
    options = "finished" if finished_only else "", "full" if full else ""
    now, upto, more, rows = yield from run_query(operator, "job_scan", *options, str(after), str(limit))
    return JobScan(tuple(_parse_job(*row) for row in rows), int(upto), bool(more), int(now))


def _parse_job(job_id: bytes, event: bytes, changed_at: bytes, size: bytes, *details: Any) -> ScannedJob:
    row, payload, errors, result = details or ((), b"", (), b"")
    return ScannedJob(
        job_id=decode_text(job_id),
        event=int(event),
        changed_at_ms=decode_int(decode_text(changed_at)),
        bytes=decode_int(decode_text(size)),
        fields={name: decode_text(value) for name, value in zip(_ROW_FIELDS, row, strict=False) if value},
        payload=decode_text(payload),
        errors=decode_errors(errors),
        result=decode_text(result),
    )


def _count_excess_events(oldest: Sequence[StoredEvent], total: int, usage: Usage, now_ms: int) -> int:
    """Return how many of the oldest events exceed the policy, in a history of ``total`` events."""
    policy, count = usage.history_policy, 0
    too_large = replace(policy, max_age_seconds=None).exceeded(0, total, total * usage.event_bytes)
    for event in oldest:
        remaining = total - count + too_large  # leaves room for the event that records this pass
        if not policy.exceeded(now_ms - decode_int(event["at"]), remaining, remaining * usage.event_bytes):
            break
        count += 1
    # An idle profile would otherwise trim its last pruning event, record a new one, and repeat forever.
    only_pruning = all(event["event"] == "profile.pruned" for event in oldest[:count])
    return 0 if only_pruning and count < BATCH_SIZE and not too_large else count
