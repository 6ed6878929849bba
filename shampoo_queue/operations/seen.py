"""What operators' looks give, and how it is read from the server's replies. Nothing here asks the server."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from shampoo_queue.storage.codec import decode_int, decode_text, decode_timestamp
from shampoo_queue.transport import scripts
from shampoo_queue.version import __version__

Shown = dict[str, Any]

_MOVES = ("events", "created", "claimed", "completed", "failed")
STATUS_COUNTS = ("queued", "delayed", "claimed", "expired", "exhausted")

CLAIM_REASONS = {
    "claimable": "A claim gives a job now.",
    "unknown_principal": "No principal has this name; an operator can add it.",
    "disabled": "The principal is disabled; an operator can enable it.",
    "profile_paused": "The whole profile is paused; an operator can resume it.",
    "principal_drained": "The principal is drained and claims nothing new; an operator can resume it.",
    "holder_drained": "The holder is drained and claims nothing new; an operator can resume it.",
    "project_drained": "What stands first is in a drained project; an operator can resume it.",
    "kind_paused": "What stands first is of a paused kind; an operator can resume it.",
    "no_grants": "The principal covers no project; an operator can grant one.",
    "kind_full": "As many jobs of the kind run as may; when one ends, or its lease does, another can be claimed.",
    "all_delayed": "What there is in its projects is not due yet.",
    "all_leased": "What there is in its projects is claimed under live leases.",
    "none_due": "What there is in its projects is claimed under live leases, or not due yet.",
    "all_exhausted": "What there is in its projects has no attempt left; an operator can requeue it.",
    "damaged": "What stands first in its projects was edited beyond use; a claim sets it aside, and `shampoo doctor` "
    "tells what can be mended.",
    "unindexed": "There are jobs in its projects that the indexes do not show; `shampoo doctor` puts them back.",
    "other_projects": "Nothing waits in its projects; work waits in projects that it does not cover.",
    "nothing_queued": "Nothing waits: no job that it may claim is without an outcome.",
}
"""What `SeeOperations.explain_claim` can answer, each with its sentence."""


@dataclass(frozen=True, slots=True)
class Page:
    """Entries as plain dicts, and where to go on: until ``cursor`` is empty there may be more, even behind none."""

    entries: tuple[Shown, ...]
    cursor: str
    now: str


@dataclass(frozen=True, slots=True)
class Holders:
    """Who holds claims, most live leases first: dicts of ``client_id``, ``holder``, ``claimed``, ``expired``, ``kinds``
    (at most 10), ``earliest_lease_until`` and its ``earliest_job_id``. ``more`` tells that not all claims were seen."""

    holders: tuple[Shown, ...]
    more: bool
    now: str


@dataclass(frozen=True, slots=True)
class Explained:
    """Whether a job can be claimed now, and if not, why not and what changes that.

    ``reason`` is a word and ``message`` its sentence; ``until`` is set when time alone ends it. ``besides`` are words
    of what holds the job back apart from that. ``before`` jobs of the same project and kind stand in front of it.
    ``claimable_by`` is one principal who may claim it; ``partial`` tells that there are more than were looked at.
    """

    job_id: str
    claimable: bool
    reason: str
    message: str
    until: str
    since: str
    besides: tuple[str, ...]
    before: int
    kind: str
    kind_limit: int | None
    project: str
    attempts: int
    attempts_max: int
    owner: str
    holder: str
    claimable_by: str
    partial: bool
    now: str


@dataclass(frozen=True, slots=True)
class ClaimExplained:
    """What a claim of a principal would give now: ``reason`` is a word of `CLAIM_REASONS`, ``message`` its sentence.

    ``due``, ``later``, ``exhausted`` and ``damaged`` count jobs of the projects that it covers; of the last three only
    what was looked at. ``pairs`` are the first 50 pairs of project and kind with work: ``project``, ``kind``, ``due``,
    ``later``, the ``reason`` of each and its ``until``, as far as it took to answer. ``partial``: a bound was reached.
    """

    client_id: str
    kind: str | None
    holder: str
    claimable: bool
    reason: str
    message: str
    until: str
    job_id: str
    due: int
    later: int
    exhausted: int
    damaged: int
    pairs: tuple[Shown, ...]
    partial: bool
    now: str


@dataclass(frozen=True, slots=True)
class Status:
    """How a profile and its server stand; every part is a plain dict or a tuple of them, sizes in bytes.

    ``jobs`` counts by status, each job once, ``ended`` those with an outcome (None before anything counted them).
    ``kinds`` and ``projects`` are the largest 1,000, ``partial`` tells that a bound was reached and counts are too low.
    Counts are taken one after the other while the queue moves on. ``throughput`` has ``minute`` (the last whole one),
    ``hour`` and ``minutes``, reckoned from the history. What the server keeps to itself is None.
    """

    profile: str
    jobs: Shown
    partial: bool
    oldest_since: str
    oldest_seconds: float
    kinds: tuple[Shown, ...]
    projects: tuple[Shown, ...]
    throughput: Shown
    held: Shown
    history: Shown
    memory: Shown
    engine: Shown
    persistence: Shown
    replication: Shown
    scripts: str
    version: str
    schema: str
    now: str


@dataclass(frozen=True, slots=True)
class Bulk:
    """What a batch of moves did: ids of the jobs moved, and of those refused, each with the refusal's code."""

    moved: tuple[str, ...]
    refused: tuple[tuple[str, str], ...]


# Reading replies ------------------------------------------------------------------------------------------------


def scripts_digest() -> str:
    """Give twelve digits that change with any script: two clients with the same digest run the same moves."""
    shas = "".join(scripts.script(name).sha for name in scripts.names())
    return hashlib.sha1(shas.encode(), usedforsecurity=False).hexdigest()[:12]


def version() -> str:
    """Give this package's version."""
    return __version__


def info(reply: Any) -> dict[str, str]:
    """Read INFO."""
    return dict(line.split(":", 1) for line in decode_text(reply).splitlines() if ":" in line)


def holder_row(row: Sequence[Any]) -> Shown:
    """Read one row of ``holders_list``."""
    client_id, holder, claimed, expired, ends, job_id = map(decode_text, row[:6])
    return {
        "client_id": client_id,
        "holder": holder,
        "claimed": decode_int(claimed),
        "expired": decode_int(expired),
        "kinds": sorted(map(decode_text, row[6])),
        "earliest_lease_until": decode_timestamp(ends),
        "earliest_job_id": job_id,
    }


def pair_row(row: Iterable[Any]) -> Shown:
    """Read one row of ``claim_explain``."""
    project, kind, due, later, word, until = map(decode_text, row)
    return {
        "project": project,
        "kind": kind,
        "due": decode_int(due),
        "later": decode_int(later),
        "reason": word,
        "until": decode_timestamp(until),
    }


def throughput(rates: Mapping[str, Any]) -> Shown:
    """Sum what happened in the last whole minute and in the last hour."""
    minutes = list(rates["minutes"])
    return {
        "available": rates["available"],
        "minute": _sum(minutes[-2:-1]),
        "hour": _sum(minutes),
        "minutes": [{"at": minute["at"], **{name: round(minute[name]) for name in _MOVES}} for minute in minutes],
    }


def _sum(minutes: Sequence[Mapping[str, Any]]) -> Shown:
    counted = {name: round(sum(minute[name] for minute in minutes)) for name in _MOVES}
    return {**counted, "exact": all(minute["sampled"] == minute["events"] for minute in minutes)}


def engine(facts: Mapping[str, str]) -> Shown:
    """Tell which server this is."""
    valkey = facts.get("valkey_version")
    return {
        "name": "valkey" if valkey else "redis" if facts else None,
        "version": valkey or facts.get("redis_version"),
        "mode": facts.get("redis_mode") or facts.get("server_mode"),
        "uptime_seconds": _int(facts, "uptime_in_seconds"),
    }


def persistence(facts: Mapping[str, str], settings: Mapping[str, str]) -> Shown:
    """Tell what survives a restart."""
    saved = _int(facts, "rdb_last_save_time")
    return {
        "aof": None if "aof_enabled" not in facts else facts["aof_enabled"] == "1",
        "appendfsync": settings.get("appendfsync"),
        "save": settings.get("save"),
        "last_save_at": decode_timestamp(f"{saved}000") if saved else "",
        "changes_since_save": _int(facts, "rdb_changes_since_last_save"),
        "writes_ok": None
        if not facts
        else facts.get("aof_last_write_status", "ok") == "ok" and facts.get("rdb_last_bgsave_status", "ok") == "ok",
    }


def replication(facts: Mapping[str, str]) -> Shown:
    """Tell the server's role and its replicas."""
    return {
        "role": facts.get("role"),
        "replicas": _int(facts, "connected_slaves"),
        "link": facts.get("master_link_status"),
    }


def memory(facts: Mapping[str, str], settings: Mapping[str, str], sizes: Sequence[int], jobs: int) -> Shown:
    """Tell what the server holds, and what a job takes: of its hash and its payload, not of indexes and history."""
    return {
        "used_bytes": _int(facts, "used_memory"),
        "max_bytes": _int(facts, "maxmemory"),
        "eviction": facts.get("maxmemory_policy") or settings.get("maxmemory-policy"),
        "evicted_keys": _int(facts, "evicted_keys"),
        "bytes_per_job": round(sum(sizes) / jobs) if jobs and sizes else None,
        "bytes_per_job_note": f"MEMORY USAGE of hash and payload, the mean of the {jobs} jobs that changed last; "
        "indexes and history are beside that",
    }


def _int(facts: Mapping[str, str], name: str) -> int | None:
    return decode_int(facts[name]) if name in facts else None
