"""Retention: prune finished jobs and trim old events.

Both work oldest first, in batches. One operation selects a batch and another deletes exactly that batch, so the caller
can archive it in between. Two event IDs in the profile record the progress: finished jobs whose last event is at or
below ``pruned`` are deleted, and events at or below ``checkpoint`` are replaced by a snapshot of each entity.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from shampoo_queue.contract.errors import ShampooError
from shampoo_queue.contract.results import JobRecord
from shampoo_queue.contract.states import FINISHED_STATES
from shampoo_queue.operations import replay
from shampoo_queue.operations.arguments import decode_errors
from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.queries import parse_row, run_query
from shampoo_queue.operations.replay import Fields, StoredEvent
from shampoo_queue.operations.settings import Settings
from shampoo_queue.operations.stats import measure_history
from shampoo_queue.storage.codec import decode_int, decode_text
from shampoo_queue.storage.commands import Command, Operation
from shampoo_queue.storage.keys import build_key, unescape

BATCH_SIZE = 200  # Small enough to process on an event loop without stalling it.

Totals = Counter[str]  # of jobs, job_bytes, events and event_bytes


class CannotPrune(ShampooError):
    """The stored data is inconsistent, so nothing more can be deleted safely."""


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
class ScannedJob:
    """A job and the ID of its last ``event``. After a full scan, ``record`` has everything else, ready for JSON."""

    job_id: str
    event: int
    changed_at_ms: int
    bytes: int
    record: dict[str, Any]


@dataclass(frozen=True, slots=True)
class Batch:
    """Jobs or raw events that cover the event IDs in ``(after, upto]``."""

    after: int
    upto: int
    more: bool  # another batch may follow
    jobs: Sequence[ScannedJob] = ()
    events: Sequence[Any] = ()
    # How many finished jobs or events remain without these. `remaining_bytes` is the size of those jobs.
    remaining: int = 0
    remaining_bytes: int = 0
    # The state of each affected entity after the events, keyed by `type:id`.
    snapshots: Mapping[str, Fields] = field(default_factory=dict)

    def totals(self) -> Totals:
        """Return what deleting the whole batch would free. The stream stores field names only once."""
        job_bytes = sum(job.bytes for job in self.jobs)
        event_bytes = sum(len(value) for _, fields in self.events for value in fields[1::2])
        return Totals(jobs=len(self.jobs), job_bytes=job_bytes, events=len(self.events), event_bytes=event_bytes)


class Retention(Settings):
    """The steps of a retention pass. Unfinished jobs are never deleted. Selecting a batch can raise `CannotPrune`."""

    def acquire_lock(self, name: str, seconds: float = 60) -> Operation[bool]:
        """Acquire or extend the maintenance lock. Return False if another name holds it."""
        _, acquired = yield from self._operator.run_script("maintenance_lock", name, str(round(seconds * 1000)))
        return bool(acquired)

    def release_lock(self, name: str, jobs: int = 0, events: int = 0) -> Operation[None]:
        """Release the maintenance lock, recording a ``profile.pruned`` event if anything was deleted."""
        yield from self._operator.run_script("maintenance_lock", name, "0", str(jobs), str(events))

    def count_finished(self) -> Operation[tuple[int, int]]:
        """Return the number of finished jobs in all projects, and the size of their payloads and errors."""
        count, size, start, queues = 0, 0, "-", build_key(self._profile, "queues")
        while names := (yield Command(("ZRANGE", queues, start, "+", "BYLEX", "LIMIT", 0, BATCH_SIZE))):
            projects = [decode_text(name).partition(":")[0] for name in names]
            keys = {build_key(self._profile, "counts", unescape(project)) for project in projects}
            for reply in (yield [Command(("HMGET", key, "finished", "finished_bytes")) for key in keys]):
                if isinstance(reply, ShampooError):
                    raise reply
                jobs, payload_bytes = (decode_int(value) for value in reply)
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
        policy = yield from self._read_policy("keep_jobs")
        pruned = yield from self._read_position("pruned")
        if previous and previous.upto >= pruned:
            after, count, size = previous.upto, previous.remaining, previous.remaining_bytes
        else:
            after, (count, size) = pruned, (yield from self.count_finished())
        batch, now_ms = yield from scan_jobs(self._operator, after, finished_only=True, full=full)
        for index, job in enumerate(batch.jobs):
            if not policy.exceeded(now_ms - job.changed_at_ms, count, size):
                batch = Batch(after, job.event - 1, more=False, jobs=batch.jobs[:index])
                break
            count, size = max(0, count - 1), max(0, size - job.bytes)
        return replace(batch, remaining=count, remaining_bytes=size)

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
        policy = yield from self._read_policy("keep_history")
        checkpoint = yield from self._read_position("checkpoint")
        history = yield from measure_history(self._profile)
        after = max(checkpoint, previous.upto if previous else 0)
        _, now_ms = yield from scan_jobs(self._operator, history["newest"], limit=1)
        key = build_key(self._profile, "history")
        entries = yield Command(("XRANGE", key, f"0-{after + 1}", "+", "COUNT", BATCH_SIZE + 1))
        events = []
        for number, event in enumerate(map(replay.parse_event, entries), after + 1):
            if event and event["number"] == str(number):
                events.append(event)
            elif (yield from self._read_position("checkpoint")) != checkpoint:
                return Batch(after, after, more=True)  # another process has trimmed these
            else:
                raise CannotPrune(f"event {number} is missing or malformed")
        total, mean_bytes = history["newest"] - after, history["bytes"] // max(1, history["events"])
        count = _count_excess_events(events[:-1], total, mean_bytes, policy, now_ms)
        snapshots = (yield from self._build_snapshots(events[:count])) if count else {}
        more = count == BATCH_SIZE
        return Batch(after, after + count, more, events=entries[:count], remaining=total - count, snapshots=snapshots)

    def trim_history(self, batch: Batch) -> Operation[bool]:
        """Replace a batch's events with its snapshots. Return False if it is empty or another process trimmed first."""
        if not batch.events:
            return False
        pruned = yield from self._read_position("pruned")
        arguments = [str(batch.after), str(batch.upto)]
        for entity, snapshot in batch.snapshots.items():
            # The script drops the snapshot of a missing job only if pruning explains its absence.
            finished = snapshot.get("state") in FINISHED_STATES or pruned > batch.upto
            may_be_pruned = entity.startswith("job:") and finished and int(snapshot["last_event"]) <= pruned
            encoded = json.dumps(snapshot, ensure_ascii=False, separators=(",", ":"))
            arguments += (entity, snapshot["last_event"], encoded, "prunable" if may_be_pruned else "")
        return (yield from self._change("history_trim", *arguments))

    def _read_policy(self, setting: str) -> Operation[Policy]:
        settings = yield from self.settings()
        return Policy(*(settings[name].value for name in (f"{setting}_seconds", setting, f"{setting}_bytes")))

    def _read_position(self, name: str) -> Operation[int]:
        """Return ``pruned`` or ``checkpoint``, after checking both."""
        stored = yield from self._read_hash("profile")
        history = yield from measure_history(self._profile)
        for position in ("pruned", "checkpoint"):
            if problem := bound_error(position, stored.get(position), history["newest"]):
                raise CannotPrune(f"{problem}: run shampoo doctor")
        return int(stored.get(name, 0))

    def _build_snapshots(self, events: Sequence[StoredEvent]) -> Operation[dict[str, Fields]]:
        """Apply events to their entities' stored snapshots."""
        entities = [f"{replay.family_of(event)}:{event['entity_id']}" for event in events]
        reply = yield Command(("HMGET", build_key(self._profile, "checkpoint"), *entities))
        snapshots: dict[str, Fields] = {}
        for entity, event, stored in zip(entities, events, reply, strict=True):
            before = snapshots.get(entity) or replay.parse_checkpoint(stored)
            if before is None and stored is not None:
                raise CannotPrune("the checkpoint contains an unreadable entry")
            snapshots[entity] = replay.fold(before, event)
        return snapshots


def bound_error(name: str, stored: bytes | str | None, maximum: int) -> str:
    """Describe why an event number in the profile hash is invalid. Return "" if it is valid or unset."""
    value = decode_int(stored)
    if stored is not None and decode_text(stored) != str(value):
        return f"the profile's `{name}` is not a number"
    return f"the profile's `{name}` is above {maximum}" if value > maximum else ""


def scan_jobs(
    operator: Operator, after: int, *, finished_only: bool = False, full: bool = False, limit: int = BATCH_SIZE
) -> Operation[tuple[Batch, int]]:
    """Return the next jobs whose last events follow the event ID ``after``, and the server's time in milliseconds.

    A ``full`` scan includes all fields and payloads, and stops early at about 1 MiB.
    """
    options = "finished" if finished_only else "", "full" if full else ""
    now, upto, more, rows = yield from run_query(operator, "job_scan", *options, str(after), str(limit))
    return Batch(after, int(upto), bool(more), jobs=tuple(_parse_job(*row) for row in rows)), int(now)


def _parse_job(job_id: bytes, event: bytes, changed_at: bytes, size: bytes, *details: Any) -> ScannedJob:
    record: dict[str, Any] = {}
    if details:
        row, payload, errors, result = details
        fields = zip(parse_row(JobRecord, row).items(), row, strict=False)
        record = {"last_event" if name == "event" else name: value for (name, value), stored in fields if stored}
        optional = {"result": decode_text(result), "errors": [asdict(error) for error in decode_errors(errors)]}
        record |= {name: value for name, value in optional.items() if value} | {"payload": decode_text(payload)}
    return ScannedJob(decode_text(job_id), int(event), decode_int(changed_at), decode_int(size), record)


def _count_excess_events(oldest: list[StoredEvent], total: int, mean_bytes: int, policy: Policy, now_ms: int) -> int:
    """Return how many of the oldest events exceed the policy, in a history of ``total`` events."""
    count = 0
    too_large = replace(policy, max_age_seconds=None).exceeded(0, total, total * mean_bytes)
    for event in oldest:
        remaining = total - count + too_large  # leaves room for the event that records this pass
        if not policy.exceeded(now_ms - decode_int(event["at"]), remaining, remaining * mean_bytes):
            break
        count += 1
    # An idle profile would otherwise trim its last pruning event, record a new one, and repeat forever.
    only_pruning = all(event["event"] == "profile.pruned" for event in oldest[:count])
    return 0 if only_pruning and count < BATCH_SIZE and not too_large else count
