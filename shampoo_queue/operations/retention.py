"""Retention: prune finished jobs and trim old events.

Both work oldest first, in batches. One operation selects a batch and another deletes exactly that batch, so the caller
can archive it in between. Two event IDs in the profile record the progress: finished jobs whose last event is at or
below ``pruned`` are deleted, and events at or below ``checkpoint`` are replaced by a snapshot of each entity.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from shampoo_queue.contract import EVENT_FIELDS, FIELDS_BY_EVENT
from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.queries import read_call
from shampoo_queue.operations.replay import Chain, Fields, StoredEvent, bound_error, family_of, fold, parse_checkpoint
from shampoo_queue.operations.settings import SETTINGS
from shampoo_queue.storage.codec import decode_int, decode_text
from shampoo_queue.storage.commands import Command, Operation
from shampoo_queue.storage.keys import build_key

BATCH_SIZE = 200  # Small enough to process on an event loop without stalling it.

_COUNTERS = ("seq", "pruned", "checkpoint", "ended", "ended_bytes", "history_bytes")
_JOB_FIELDS = (  # In the order job_scan returns them.
    *("state", "changed_at", "bytes", "kind", "project", "lane_id", "owner", "holder", "attempts", "fence"),
    *("lease_until", "due_at", "created_at", "result_ref", "reason", "seq", "last_event"),
)
_PRUNE_EVENT_BYTES = 1_000
_FINISHED_STATES = ("completed", "failed")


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
    """How much a profile stores, and how much it may keep.

    Attributes:
        seq: The ID of the newest event.
        checkpoint_link: The head of the hash chain at ``checkpoint``.
        error: Set if a counter is corrupt, in which case nothing is deleted.
    """

    seq: int
    pruned: int
    checkpoint: int
    checkpoint_link: str
    finished_jobs: int
    finished_bytes: int
    history_bytes: int
    job_policy: Policy
    history_policy: Policy
    error: str


@dataclass(frozen=True, slots=True)
class ScannedJob:
    """A job found by `scan_jobs`. ``fields`` and ``payload`` are filled in only by a full scan.

    Attributes:
        event: The ID of the job's last event.
        snapshot: The job's raw checkpoint entry, if it is finished and its last event was trimmed.
    """

    job_id: str
    event: int
    snapshot: str
    changed_at_ms: int
    bytes: int
    fields: dict[str, str]
    payload: str


@dataclass(frozen=True, slots=True)
class JobScan:
    """One step of a job scan. While ``more`` is true, continue after the event ID ``upto``."""

    jobs: tuple[ScannedJob, ...]
    upto: int
    more: bool
    now_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Batch:
    """Entries selected for deletion, covering the event IDs in ``(after, upto]``.

    Attributes:
        remaining: How many entries will be left once this batch is deleted.
        more: Another batch may follow.
        error: Why nothing can be deleted safely, if that is the case.
    """

    after: int
    upto: int
    remaining: int
    remaining_bytes: int
    more: bool = False
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class JobBatch(Batch):
    """Finished jobs selected for pruning."""

    jobs: tuple[ScannedJob, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class EventBatch(Batch):
    """Events selected for trimming.

    Attributes:
        link: The head of the hash chain at ``upto``.
        snapshots: The state of each affected entity after these events, keyed by ``type:id``.
    """

    link: str
    events: tuple[StoredEvent, ...] = ()
    bytes: int = 0
    snapshots: Mapping[str, Fields] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Pruned:
    """How many jobs were deleted, and the size of their payloads."""

    jobs: int
    bytes: int


class Retention:
    """The steps of a retention pass over one profile. Unfinished jobs are never deleted."""

    def __init__(self, operator: Operator, profile: str) -> None:
        self._operator = operator
        self._profile = profile

    def acquire_lock(self, name: str, seconds: float) -> Operation[bool]:
        """Acquire or extend the maintenance lock. Return False if another name holds it."""
        return bool((yield from self._operator.run_script("maintenance_take", name, str(round(seconds * 1000)))))

    def release_lock(self, name: str, jobs: int, events: int) -> Operation[bool]:
        """Release the maintenance lock, recording a ``profile.pruned`` event if anything was deleted."""
        return bool((yield from self._operator.run_script("maintenance_end", name, str(jobs), str(events))))

    def usage(self) -> Operation[Usage]:
        """Return the profile's storage counters and retention policies."""
        names = (*_COUNTERS, "checkpoint_link", *SETTINGS)
        reply = yield Command(("HMGET", build_key(self._profile, "profile"), *names))
        stored = dict(zip(names, reply, strict=True))
        counters = {name: decode_int(decode_text(stored[name] or "")) for name in _COUNTERS}
        limits = {name: setting.decode(stored[name]).value for name, setting in SETTINGS.items()}
        problems = (bound_error(name, stored[name], counters["seq"]) for name in ("seq", "pruned", "checkpoint"))
        return Usage(
            seq=counters["seq"],
            pruned=counters["pruned"],
            checkpoint=counters["checkpoint"],
            checkpoint_link=decode_text(stored["checkpoint_link"] or ""),
            finished_jobs=counters["ended"],
            finished_bytes=counters["ended_bytes"],
            history_bytes=counters["history_bytes"],
            job_policy=Policy(limits["keep_jobs_seconds"], limits["keep_jobs"], limits["keep_jobs_bytes"]),
            history_policy=Policy(limits["keep_history_seconds"], limits["keep_history"], limits["keep_history_bytes"]),
            error=next((f"{problem}: run shampoo doctor --repair" for problem in problems if problem), ""),
        )

    def jobs_to_prune(self, previous: JobBatch | None = None, *, full: bool = False) -> Operation[JobBatch]:
        """Select the next batch of finished jobs that exceed the policy.

        Args:
            previous: For a dry run, a batch to treat as already pruned.
            full: Include each job's fields and payload, for archiving.
        """
        usage = yield from self.usage()
        if previous:
            after, count, size = previous.upto, previous.remaining, previous.remaining_bytes
        else:
            after, count, size = usage.pruned, usage.finished_jobs, usage.finished_bytes
        if usage.error:
            return JobBatch(after=after, upto=after, remaining=count, remaining_bytes=size, error=usage.error)
        scan = yield from scan_jobs(self._operator, after, finished_only=True, full=full)
        upto, more = scan.upto, scan.more
        jobs = []
        for job in filter(_history_confirms_finished, scan.jobs):
            if not usage.job_policy.exceeded(scan.now_ms - job.changed_at_ms, count, size):
                upto, more = job.event - 1, False
                break
            jobs.append(job)
            count, size = max(0, count - 1), max(0, size - job.bytes)
        return JobBatch(jobs=tuple(jobs), after=after, upto=upto, remaining=count, remaining_bytes=size, more=more)

    def prune_jobs(self, batch: JobBatch) -> Operation[Pruned | None]:
        """Delete a batch's jobs, except those that changed since. Return None if another process pruned first."""
        arguments = (value for job in batch.jobs for value in (job.job_id, str(job.event), job.snapshot))
        count, size = yield from self._operator.run_script("job_prune", str(batch.after), str(batch.upto), *arguments)
        return None if count < 0 else Pruned(count, size)

    def events_to_trim(self, previous: EventBatch | None = None) -> Operation[EventBatch]:
        """Select the next batch of events that exceed the policy. The newest event is always kept.

        Args:
            previous: For a dry run, a batch to treat as already trimmed.
        """
        usage = yield from self.usage()
        now_ms = (yield from scan_jobs(self._operator, usage.seq, limit=0)).now_ms
        key = build_key(self._profile, "history")
        while True:
            if previous and previous.upto >= usage.checkpoint:
                start = f"({previous.upto}-0"
                empty = _empty_batch(previous.upto, previous.link, previous.remaining, previous.remaining_bytes)
            else:
                start, count = "-", usage.seq - usage.checkpoint
                empty = _empty_batch(usage.checkpoint, usage.checkpoint_link, count, usage.history_bytes)
            if usage.error:
                return replace(empty, error=usage.error)
            entries = yield Command(("XRANGE", key, start, "+", "COUNT", str(BATCH_SIZE + 1)))
            batch = _select_events(empty, entries, usage.history_policy, now_ms)
            if not batch.error:
                break
            # A concurrent trim also looks like a broken chain, so report one only if the checkpoint has not moved.
            checkpoint = usage.checkpoint
            usage = yield from self.usage()
            if usage.checkpoint == checkpoint:
                return batch
        snapshots = yield from self._build_snapshots(batch.events)
        if snapshots is None:
            return replace(empty, error="the checkpoint contains an unreadable entry")
        return replace(batch, snapshots=snapshots)

    def trim_history(self, batch: EventBatch) -> Operation[bool]:
        """Replace a batch's events with its snapshots. Return False if it is empty or another process trimmed first."""
        if not batch.events or batch.error:
            return False
        pruned = (yield from self.usage()).pruned
        arguments = [str(batch.after), batch.events[0]["number"], str(batch.upto), batch.link, str(batch.bytes)]
        for entity, snapshot in batch.snapshots.items():
            # The script drops the snapshot of a missing job only if pruning explains its absence.
            finished = snapshot.get("state") in _FINISHED_STATES or pruned > batch.upto
            may_be_pruned = entity.startswith("job:") and finished and int(snapshot["last_event"]) <= pruned
            encoded = json.dumps(snapshot, ensure_ascii=False, separators=(",", ":"))
            arguments += (entity, snapshot["last_event"], encoded, "ended" if may_be_pruned else "")
        return bool((yield from self._operator.run_script("history_trim", *arguments)))

    def _build_snapshots(self, events: Sequence[StoredEvent]) -> Operation[dict[str, Fields] | None]:
        """Apply events to their entities' stored snapshots. Return None if one of those is corrupt."""
        if not events:
            return {}
        entities = [f"{family_of(event)}:{event['entity_id']}" for event in events]
        unique = list(dict.fromkeys(entities))
        reply = yield Command(("HMGET", build_key(self._profile, "checkpoint"), *unique))
        snapshots = {
            entity: parse_checkpoint(raw) for entity, raw in zip(unique, reply, strict=True) if raw is not None
        }
        if None in snapshots.values():
            return None
        for entity, event in zip(entities, events, strict=True):
            snapshots[entity] = fold(snapshots.get(entity), event)
        return {entity: snapshot for entity, snapshot in snapshots.items() if snapshot}


# Jobs


def scan_jobs(
    operator: Operator, after: int, *, finished_only: bool = False, full: bool = False, limit: int = BATCH_SIZE
) -> Operation[JobScan]:
    """Read jobs in the order of their last events, starting after the event ID ``after``.

    A ``full`` scan includes all fields and payloads, and stops early at about 1 MiB.
    """
    options = "ended" if finished_only else "", "whole" if full else ""
    now, upto, more, rows = yield read_call(operator.operator, "job_scan", *options, str(after), str(limit))
    return JobScan(tuple(_parse_job(row, full) for row in rows), decode_int(decode_text(upto)), bool(more), int(now))


def _parse_job(row: Sequence[Any], full: bool) -> ScannedJob:
    event, job_id, snapshot, *values = map(decode_text, row)
    fields = dict(zip(_JOB_FIELDS, values, strict=False))
    return ScannedJob(
        job_id=job_id,
        event=decode_int(event),
        snapshot=snapshot,
        changed_at_ms=decode_int(fields["changed_at"]),
        bytes=decode_int(fields["bytes"]),
        fields={name: value for name, value in fields.items() if value} if full else {},
        payload=values[-1] if full else "",
    )


def _history_confirms_finished(job: ScannedJob) -> bool:
    """Guard against pruning a live job whose record was edited to look finished."""
    if not job.snapshot:
        return True  # The last event still exists, and the script has checked it.
    snapshot = parse_checkpoint(job.snapshot) or {}
    return snapshot.get("state") in _FINISHED_STATES and snapshot["last_event"] == str(job.event)


# Events


def _empty_batch(position: int, link: str, count: int, size: int) -> EventBatch:
    return EventBatch(after=position, upto=position, link=link, remaining=count, remaining_bytes=size)


def _select_events(empty: EventBatch, entries: Sequence[Any], policy: Policy, now_ms: int) -> EventBatch:
    """Verify the hash chain over ``entries`` and fill a batch with the leading events that exceed the policy.

    The events of one script call share a link, so a batch can only end just before an event that has its own link.
    That also means the last entry is never selected.
    """
    policy = _leave_headroom(policy, empty.remaining, empty.remaining_bytes)
    chain = Chain(empty.link)
    batch = empty
    events: list[StoredEvent] = []
    size, selecting = 0, True
    for entry in entries:
        event, values = _parse_event(entry)
        head = chain.head or ""
        valid = event.get("event") in FIELDS_BY_EVENT and chain.follow(event["number"], event["link"], values)
        if not valid or int(event["number"]) <= empty.after:
            return replace(empty, error=f"event {event['number']} or an earlier one was altered or removed")
        if not selecting:
            continue
        remaining, remaining_bytes = empty.remaining - len(events), max(0, empty.remaining_bytes - size)
        if events and event["link"]:
            batch = EventBatch(
                events=tuple(events),
                after=empty.after,
                upto=int(events[-1]["number"]),
                link=head,
                bytes=size,
                remaining=remaining,
                remaining_bytes=remaining_bytes,
            )
        selecting = policy.exceeded(now_ms - decode_int(event["at"]), remaining, remaining_bytes)
        events.append(event)
        size += sum(len(value) + len(str(len(value))) + 2 for value in values)  # As counted in history_bytes.

    # An idle profile would otherwise trim its last pruning event, record a new one, and repeat forever.
    only_pruning = all(event["event"] == "profile.pruned" for event in batch.events)
    if only_pruning and len(batch.events) < BATCH_SIZE and policy.max_count is None and policy.max_bytes is None:
        return empty
    return replace(batch, more=bool(batch.events) and selecting and len(entries) > BATCH_SIZE)


def _leave_headroom(policy: Policy, count: int, size: int) -> Policy:
    """Lower the exceeded size limits to fit the event that records this pass, and drop those that are met."""
    max_count, max_bytes = policy.max_count, policy.max_bytes
    return replace(
        policy,
        max_count=max_count - 1 if max_count is not None and count > max_count else None,
        max_bytes=max_bytes - _PRUNE_EVENT_BYTES if max_bytes is not None and size > max_bytes else None,
    )


def _parse_event(entry: Any) -> tuple[StoredEvent, list[bytes]]:
    """Return an event and the raw values its link covers. A malformed entry has only its number."""
    entry_id, fields = entry
    event = {"number": decode_text(entry_id).partition("-")[0]}
    if tuple(map(decode_text, fields[::2])) != EVENT_FIELDS:
        return event, []
    values = [value if isinstance(value, bytes) else value.encode() for value in fields[1::2]]
    return event | dict(zip(EVENT_FIELDS, map(decode_text, values), strict=True)), values[:-1]
