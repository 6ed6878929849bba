"""Job counts, and the status report for a profile and its server."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, TypedDict

from shampoo_queue.contract.errors import ShampooError
from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.controls import DRAINABLE, Controls
from shampoo_queue.operations.queries import Scope, list_jobs, parse_time, run_query
from shampoo_queue.operations.rates import Rates, read_rates
from shampoo_queue.storage.codec import decode_hash, decode_info, decode_int, decode_text, format_timestamp
from shampoo_queue.storage.commands import Command, Operation
from shampoo_queue.storage.keys import build_key
from shampoo_queue.version import __version__

UNFINISHED_STATUSES = ("queued", "delayed", "claimed", "expired", "exhausted")

_MAX_BATCHES = 20  # Of 1,000 entries each.
_MAX_ROWS = 1_000
_MEMORY_SAMPLE_SIZE = 20
_QUOTAS = ("payload_max", "max_jobs", "max_bytes")
_THROUGHPUT_FIELDS = ("events", "created", "claimed", "completed", "failed")


class Counts(TypedDict):
    """Unfinished jobs by status, and how long the oldest claimable job has waited."""

    queued: int
    delayed: int
    claimed: int
    expired: int
    exhausted: int
    oldest_since: str
    oldest_seconds: float


class KindCounts(Counts):
    """The counts for one kind. ``limit`` is its concurrency limit, if it has one."""

    kind: str
    limit: int | None
    paused: bool


class ProjectCounts(TypedDict):
    """The number of unfinished jobs in a project and the size of their payloads."""

    project: str
    jobs: int
    bytes: int


@dataclass(frozen=True, slots=True)
class JobCounts:
    """Unfinished jobs by kind, largest first.

    Attributes:
        partial: A scan limit was reached. Some jobs are not counted, or claimed jobs count as queued or delayed.
        damaged: The number of quarantined jobs, or None unless the scope covers all projects.
    """

    kinds: tuple[KindCounts, ...]
    total: Counts
    partial: bool
    damaged: int | None
    now: str


@dataclass(frozen=True, slots=True)
class Status:
    """A report on a profile and its server. It is not an atomic snapshot, and values the server withholds are None.

    Attributes:
        jobs: The number of jobs in each unfinished status, plus ``damaged`` and ``finished``.
        partial: A scan limit was reached, so counts may be too low.
        kinds: The 1,000 largest kinds.
        projects: The 1,000 largest projects, each with ``project``, ``jobs``, ``bytes`` and ``drained``.
        throughput: Event counts for the last full ``minute``, the last ``hour`` and each of its ``minutes``.
        controls: The pauses, concurrency limits, drains and quotas in effect.
        scripts: A digest of this client's Lua scripts.
    """

    profile: str
    jobs: dict[str, int]
    partial: bool
    oldest_since: str
    oldest_seconds: float
    kinds: tuple[KindCounts, ...]
    projects: tuple[dict[str, Any], ...]
    throughput: dict[str, Any]
    controls: dict[str, Any]
    history: dict[str, Any]
    memory: dict[str, Any]
    engine: dict[str, Any]
    persistence: dict[str, Any]
    replication: dict[str, Any]
    scripts: str
    version: str
    schema: str
    now: str


# Counts


class _KindRow(NamedTuple):
    """One kind in a ``queue_status`` reply. The first three fields cover one batch; the rest cover the whole kind."""

    due: int  # Includes expired leases.
    later: int  # Includes live leases.
    oldest_ms: int
    live: int
    expired: int
    final_leases: int  # Live leases on a job's last attempt, which no other field includes.
    exhausted: int
    limit: int
    paused: int


def count_jobs(scope: Scope, *, thorough: bool = False) -> Operation[JobCounts]:
    """Count the unfinished jobs in up to 1,000 combinations of project and kind.

    ``thorough`` raises that to 20,000 for a scope that covers all projects.
    """
    batches: dict[str, list[_KindRow]] = defaultdict(list)
    cursor = ""
    for _ in range(_MAX_BATCHES if thorough else 1):
        now, partial, damaged, rows, position = yield from run_query(scope, "queue_status", cursor)
        for kind, *values in rows:
            batches[decode_text(kind)].append(_KindRow(*map(int, values)))
        cursor = decode_text(position)
        if not cursor:
            break
    kinds = [_merge_batches(kind, rows, int(now)) for kind, rows in batches.items()]
    kinds.sort(key=lambda row: (-sum(_by_status(row).values()), row["kind"]))
    total = Counts(
        queued=sum(row["queued"] for row in kinds),
        delayed=sum(row["delayed"] for row in kinds),
        claimed=sum(row["claimed"] for row in kinds),
        expired=sum(row["expired"] for row in kinds),
        exhausted=sum(row["exhausted"] for row in kinds),
        oldest_since=min((row["oldest_since"] for row in kinds if row["oldest_since"]), default=""),
        oldest_seconds=max((row["oldest_seconds"] for row in kinds), default=0.0),
    )
    return JobCounts(tuple(kinds), total, bool(partial), int(damaged) if damaged else None, parse_time(now))


def _merge_batches(kind: str, rows: Sequence[_KindRow], now_ms: int) -> KindCounts:
    latest = rows[-1]
    oldest_ms = min((row.oldest_ms for row in rows if row.oldest_ms), default=None)
    return KindCounts(
        kind=kind,
        queued=max(0, sum(row.due for row in rows) - latest.expired),
        delayed=max(0, sum(row.later for row in rows) - latest.live),
        claimed=latest.live + latest.final_leases,
        expired=latest.expired,
        exhausted=latest.exhausted,
        oldest_since=format_timestamp(oldest_ms) if oldest_ms else "",
        oldest_seconds=max(0, now_ms - oldest_ms) / 1000 if oldest_ms else 0.0,
        limit=latest.limit or None,
        paused=bool(latest.paused),
    )


def _by_status(counts: Mapping[str, Any]) -> dict[str, int]:
    return {status: counts[status] for status in UNFINISHED_STATUSES}


def count_projects(profile: str) -> Operation[tuple[list[ProjectCounts], bool]]:
    """Return the projects that have unfinished jobs, largest first, and whether the list is incomplete."""
    counters: dict[str, int] = {}
    cursor = "0"
    for _ in range(_MAX_BATCHES):
        position, page = yield Command(("HSCAN", build_key(profile, "backlog"), cursor, "COUNT", "1000"))
        counters |= {field: decode_int(value) for field, value in decode_hash(page).items()}
        cursor = decode_text(position)
        if cursor == "0":
            break
    projects = []
    for field, count in counters.items():
        unit, _, project = field.partition(":")
        if unit == "jobs" and count:
            projects.append(ProjectCounts(project=project, jobs=count, bytes=counters.get(f"bytes:{project}", 0)))
    return sorted(projects, key=lambda row: (-row["jobs"], row["project"])), cursor != "0"


# Status report


def profile_exists(profile: str) -> Operation[bool]:
    """Return whether the profile has ever recorded an event."""
    return bool((yield Command(("HEXISTS", build_key(profile, "profile"), "seq"))))


def read_status(operator: Operator, profile: str, scripts_digest: str, *, thorough: bool = True) -> Operation[Status]:
    """Build the status report. ``thorough`` is passed to `count_jobs`."""
    counts = yield from count_jobs(operator, thorough=thorough)
    projects, more_projects = yield from count_projects(profile)
    stored = decode_hash((yield Command(("HGETALL", build_key(profile, "profile")))))
    event_count = yield Command(("XLEN", build_key(profile, "history")))
    controls = yield from _read_controls(Controls(operator, profile), stored)
    drained_projects = controls["drained"]["projects"]
    rates = yield from read_rates(operator)
    info, bytes_per_job = yield from _inspect_server(operator, profile)
    return Status(
        profile=profile,
        jobs={
            **_by_status(counts.total),
            "damaged": counts.damaged or 0,
            "finished": decode_int(stored.get("ended", "")),
        },
        partial=counts.partial or more_projects or max(len(counts.kinds), len(projects)) > _MAX_ROWS,
        oldest_since=counts.total["oldest_since"],
        oldest_seconds=counts.total["oldest_seconds"],
        kinds=counts.kinds[:_MAX_ROWS],
        projects=tuple({**row, "drained": row["project"] in drained_projects} for row in projects[:_MAX_ROWS]),
        throughput=_describe_throughput(rates),
        controls=controls,
        history={
            "events": event_count,
            "newest": decode_int(stored.get("seq", "")),
            "bytes": decode_int(stored.get("history_bytes", "")),
            **{name: stored.get(name, "") for name in ("head", "checkpoint", "pruned")},
        },
        memory=_describe_memory(info, bytes_per_job),
        engine=_describe_engine(info),
        persistence=_describe_persistence(info),
        replication={
            "role": info.get("role"),
            "replicas": _get_int(info, "connected_slaves"),
            "link": info.get("master_link_status"),
        },
        scripts=scripts_digest,
        version=__version__,
        schema=stored.get("schema", ""),
        now=counts.now,
    )


def _read_controls(controls: Controls, stored: Mapping[str, str]) -> Operation[dict[str, Any]]:
    drained: dict[str, list[str]] = {f"{target}s": [] for target in DRAINABLE}
    for target, name in (yield from controls.drained()):
        drained.setdefault(f"{target}s", []).append(name)
    return {
        "paused": stored.get("paused"),
        "paused_kinds": (yield from controls.paused_kinds()),
        "limited_kinds": (yield from controls.kind_limits()),
        "drained": drained,
        "quotas": {name: decode_int(stored[name]) for name in _QUOTAS if stored.get(name, "").isdigit()},
    }


def _inspect_server(operator: Operator, profile: str) -> Operation[tuple[dict[str, str], int | None]]:
    """Return INFO merged with the relevant configuration, and the mean size of recent jobs, where permitted."""
    supported = yield from _try_command("COMMAND", "INFO", "info", "config|get", "memory|usage")
    has_info, has_config, has_memory_usage = supported or (False, False, False)
    info: dict[str, str] = {}
    if has_info:
        info |= decode_info((yield from _try_command("INFO")) or b"")
    if has_config:
        info |= decode_hash((yield from _try_command("CONFIG", "GET", "save", "appendfsync", "maxmemory-policy")) or [])
    jobs = (yield from list_jobs(operator, limit=_MEMORY_SAMPLE_SIZE)).entries if has_memory_usage else ()
    if not jobs:
        return info, None
    keys = [build_key(profile, family, job["job_id"]) for job in jobs for family in ("job", "payload")]
    replies = yield [Command(("MEMORY", "USAGE", key)) for key in keys]
    sizes = [reply for reply in replies if isinstance(reply, int)]
    return info, round(sum(sizes) / len(jobs)) if sizes else None


def _try_command(*arguments: str) -> Operation[Any]:
    """Run a command that an ACL or a managed service may forbid, returning None if it fails."""
    try:
        return (yield Command(arguments))
    except ShampooError:
        return None


def _describe_throughput(rates: Rates) -> dict[str, Any]:
    minutes: Sequence[Mapping[str, Any]] = rates.minutes
    return {
        "available": rates.available,
        "minute": _sum_minutes(minutes[-2:-1]),
        "hour": _sum_minutes(minutes),
        "minutes": [{"at": row["at"], **{name: round(row[name]) for name in _THROUGHPUT_FIELDS}} for row in minutes],
    }


def _sum_minutes(minutes: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    totals = {name: round(sum(row[name] for row in minutes)) for name in _THROUGHPUT_FIELDS}
    return {**totals, "exact": all(row["sampled"] == row["events"] for row in minutes)}


def _describe_memory(info: Mapping[str, str], bytes_per_job: int | None) -> dict[str, Any]:
    return {
        "used_bytes": _get_int(info, "used_memory"),
        "max_bytes": _get_int(info, "maxmemory"),
        "eviction": info.get("maxmemory_policy") or info.get("maxmemory-policy"),
        "evicted_keys": _get_int(info, "evicted_keys"),
        "bytes_per_job": bytes_per_job,
        "bytes_per_job_note": "mean MEMORY USAGE of recent jobs and their payloads, excluding indexes and history",
    }


def _describe_engine(info: Mapping[str, str]) -> dict[str, Any]:
    name = next((name for name in ("valkey", "redis") if f"{name}_version" in info), None)
    return {
        "name": name,
        "version": info.get(f"{name}_version"),
        "mode": info.get("redis_mode") or info.get("server_mode"),
        "uptime_seconds": _get_int(info, "uptime_in_seconds"),
    }


def _describe_persistence(info: Mapping[str, str]) -> dict[str, Any]:
    saved_at = _get_int(info, "rdb_last_save_time")
    results = [info[name] for name in ("aof_last_write_status", "rdb_last_bgsave_status") if name in info]
    return {
        "aof": info["aof_enabled"] == "1" if "aof_enabled" in info else None,
        "appendfsync": info.get("appendfsync"),
        "save": info.get("save"),
        "last_save_at": format_timestamp(saved_at * 1000) if saved_at else "",
        "changes_since_save": _get_int(info, "rdb_changes_since_last_save"),
        "writes_ok": all(result == "ok" for result in results) if results else None,
    }


def _get_int(info: Mapping[str, str], name: str) -> int | None:
    return decode_int(info[name]) if name in info else None
