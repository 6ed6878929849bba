"""Take stock of a profile and of its server: what `SeeOperations.status` tells, gathered in bounded steps."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

from shampoo_queue.contract.errors import ShampooError
from shampoo_queue.operations import seen
from shampoo_queue.operations.operating import Operating
from shampoo_queue.operations.queries import SightOperations
from shampoo_queue.operations.seen import Shown, Status
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_hash, decode_int, decode_text, decode_timestamp, format_timestamp
from shampoo_queue.storage.commands import Command, Operation, RedisRequest, ScriptCall

_PROFILE = (
    *("seq", "head", "history_bytes", "ended", "ended_bytes", "schema", "paused", "pruned", "checkpoint"),
    *("payload_max", "max_jobs", "max_bytes"),
)
_PAIRS = 500  # of project and kind, counted in one run of a script
_KINDS = 200  # asked for in one run
_RUNS, _SHORT_RUNS = 40, 2  # of a status: 20,000 pairs, or 1,000
_SHOWN = 1_000  # kinds and projects
_SAMPLE = 20  # jobs that are weighed
_SCANS = 20  # pages of 1,000 counters
_OFFERED = ("info", "config|get", "memory|usage")


class Stock(Operating):
    """One taking of stock. Its parts are read one after the other, while the queue moves on."""

    def _ask(self, script: str, *arguments: str) -> Operation[Any]:
        return (yield ScriptCall(script, (self._operator.operator, "", "", "", "", "", *arguments)))

    def _key(self, name: str, *parts: str) -> str:
        return keys.build_key(self._profile, name, *parts)

    def status(self, thorough: bool) -> Operation[Status]:
        """Tell how the profile and its server stand, from so many pairs of project and kind as that means."""
        sight = SightOperations(self._operator)
        counts, short = yield from self._count_kinds(_RUNS if thorough else _SHORT_RUNS)
        kinds = counts.shown()
        set_, limits, drained, damaged, events = yield from self._together(
            Command(("HMGET", self._key("profile"), *_PROFILE)),
            Command(("HGETALL", self._key("limits"))),
            Command(("HGETALL", self._key("drained"))),
            Command(("ZCARD", self._key("damaged"))),
            Command(("XLEN", self._key("history"))),
        )
        stored = {name: decode_text(value) for name, value in zip(_PROFILE, set_, strict=True) if value is not None}
        projects, beyond = yield from self._count_projects()
        names = _drained_names(decode_hash(drained))
        jobs: Shown = {name: sum(row[name] for row in kinds) for name in seen.STATUS_COUNTS}
        jobs |= {"damaged": int(damaged), "ended": decode_int(stored["ended"]) if "ended" in stored else None}
        oldest = min((row["oldest_since"] for row in kinds if row["oldest_since"]), default="")
        rates = yield from sight.queue_rates(minutes=60)
        facts, settings, sizes, weighed = yield from self._look_at_server(sight)
        return Status(
            profile=self._profile,
            jobs=jobs,
            partial=short or beyond or len(kinds) > _SHOWN or len(projects) > _SHOWN,
            oldest_since=oldest,
            oldest_seconds=_seconds_since(oldest, counts.now),
            kinds=tuple(kinds[:_SHOWN]),
            projects=tuple({**row, "drained": row["project"] in names["projects"]} for row in projects[:_SHOWN]),
            throughput=seen.throughput(rates),
            held=_held(stored, decode_hash(limits), names),
            history={
                "events": int(events),
                "newest": decode_int(stored.get("seq", "")),
                "bytes": decode_int(stored.get("history_bytes", "")),
                "head": stored.get("head", ""),
                "checkpoint": stored.get("checkpoint", ""),
                "pruned": stored.get("pruned", ""),
            },
            memory=seen.memory(facts, settings, sizes, weighed),
            engine=seen.engine(facts),
            persistence=seen.persistence(facts, settings),
            replication=seen.replication(facts),
            scripts=seen.scripts_digest(),
            version=seen.version(),
            schema=stored.get("schema", ""),
            now=format_timestamp(counts.now),
        )

    def _count_kinds(self, runs: int) -> Operation[tuple[KindCounts, bool]]:
        counts, rank, kind_rank, partial = KindCounts(), "0", "0", False
        while rank and runs:
            _, rank, kind_rank, rows = yield from self._ask("kinds_count", rank, kind_rank, str(_PAIRS))
            rank, kind_rank, runs = decode_text(rank), decode_text(kind_rank), runs - 1
            counts.add_status(rows)
        for asked in _cut(list(counts.of) or [""], _KINDS):
            now, short, rows, exhausted = yield from self._ask("kinds_running", *asked)
            counts.now, partial = int(now), bool(short)
            counts.add_running(asked, rows)
        counts.add_exhausted(exhausted)
        # What has only jobs with no attempt left was not asked for above.
        if unasked := [decode_text(kind) for kind, *_ in exhausted if counts.of[decode_text(kind)]["last_leases"]]:
            for asked in _cut(unasked, _KINDS):
                _, _, rows, _ = yield from self._ask("kinds_running", *asked)
                counts.add_running(asked, rows)
        counts.of.pop("", None)
        return counts, bool(rank) or partial

    def _count_projects(self) -> Operation[tuple[list[Shown], bool]]:
        """Read the counters of jobs without an outcome by project, the largest first; and whether there are more."""
        found: dict[str, str] = {}
        cursor: Any = "0"
        for _ in range(_SCANS):
            cursor, page = yield Command(("HSCAN", self._key("backlog"), cursor, "COUNT", "1000"))
            found |= decode_hash(page)
            if decode_text(cursor) == "0":
                break
        jobs = {
            name.removeprefix("jobs:"): decode_int(count) for name, count in found.items() if name.startswith("jobs:")
        }
        rows = [
            {"project": project, "jobs": count, "bytes": decode_int(found.get(f"bytes:{project}", ""))}
            for project, count in jobs.items()
            if count
        ]
        return sorted(rows, key=lambda row: (-decode_int(str(row["jobs"])), str(row["project"]))), decode_text(
            cursor
        ) != "0"

    def _look_at_server(
        self, sight: SightOperations
    ) -> Operation[tuple[dict[str, str], dict[str, str], list[int], int]]:
        """Read INFO, the settings that matter and the size of a few jobs, as far as the server lets this user."""
        offered = yield from self._if_let(("COMMAND", "INFO", *_OFFERED))
        can = {name: bool(found) for name, found in zip(_OFFERED, offered or [None] * 3, strict=False)}
        facts, settings, sizes = dict[str, str](), dict[str, str](), list[int]()
        if can["info"]:
            facts = seen.info((yield from self._if_let(("INFO",))) or b"")
        if can["config|get"]:
            wanted = ("CONFIG", "GET", "save", "appendfsync", "maxmemory-policy")
            settings = decode_hash((yield from self._if_let(wanted)) or [])
        jobs: list[Shown] = []
        if can["memory|usage"]:
            jobs = (yield from sight.job_list(limit=_SAMPLE))["jobs"]
        weighed = [self._key(family, job["job_id"]) for job in jobs for family in ("job", "payload")]
        if weighed:
            replies = yield [Command(("MEMORY", "USAGE", key)) for key in weighed]
            sizes = [reply for reply in replies if isinstance(reply, int)]
        return facts, settings, sizes, len(jobs)

    def _if_let(self, arguments: tuple[str, ...]) -> Operation[Any]:
        try:
            return (yield Command(arguments))
        except ShampooError:
            return None

    def _together(self, *commands: RedisRequest) -> Operation[list[Any]]:
        replies: list[Any] = yield list(commands)
        for reply in replies:
            if isinstance(reply, ShampooError):
                raise reply
        return replies


def _cut(names: list[str], size: int) -> Iterator[list[str]]:
    for n in range(0, len(names), size):
        yield names[n : n + size]


def _drained_names(stored: dict[str, str]) -> dict[str, list[str]]:
    """Sort the drained by what they are."""
    found: dict[str, list[str]] = {"principals": [], "holders": [], "projects": []}
    for entry in sorted(stored):
        what, _, name = entry.partition(":")
        found.setdefault(f"{what}s", []).append(name)
    return found


def _held(stored: dict[str, str], limits: dict[str, str], drained: dict[str, list[str]]) -> Shown:
    """Tell what operators set that holds work back or refuses it."""
    return {
        "paused": stored.get("paused"),
        "paused_kinds": sorted(kind for kind, most in limits.items() if most == "0"),
        "limited_kinds": {kind: decode_int(most) for kind, most in sorted(limits.items()) if most != "0"},
        "drained": drained,
        "quotas": {
            name: decode_int(stored[name]) for name in ("payload_max", "max_jobs", "max_bytes") if name in stored
        },
    }


def _seconds_since(instant: str, now: int) -> float:
    if not instant:
        return 0.0
    return max(0.0, now / 1000 - datetime.fromisoformat(instant).timestamp())


class KindCounts:
    """Job counts by kind."""

    def __init__(self) -> None:
        self.of: dict[str, dict[str, Any]] = {}
        self.now = 0

    def _row(self, kind: str) -> dict[str, Any]:
        counted = dict.fromkeys(
            ("due", "later", "since", "live", "expired", "exhausted", "exhausted_claimed", "last_leases"), 0
        )
        return self.of.setdefault(kind, {**counted, "limit": None, "paused": False})

    def add_status(self, rows: Iterable[Sequence[Any]]) -> None:
        """Take the rows of one run of ``kinds_count``."""
        for kind, due, later, since in (map(decode_text, row) for row in rows):
            row = self._row(kind)
            row["due"] += decode_int(due)
            row["later"] += decode_int(later)
            row["since"] = min(filter(None, (row["since"], decode_int(since))), default=0)

    def add_exhausted(self, rows: Iterable[Sequence[Any]]) -> None:
        """Take what ``kinds_running`` tells of jobs with no attempt left."""
        for kind, *counts in rows:
            row = self._row(decode_text(kind))
            row["exhausted"], row["exhausted_claimed"], row["last_leases"] = map(int, counts)

    def add_running(self, kinds: Sequence[str], rows: Iterable[Sequence[Any]]) -> None:
        """Take what ``kinds_running`` tells of the kinds asked for."""
        for kind, (live, expired, most, paused) in zip(kinds, rows, strict=True):
            limit = decode_text(most)
            row = self._row(kind)
            row |= {"live": int(live), "expired": int(expired), "paused": bool(paused)}
            row["limit"] = decode_int(limit) if limit else None

    def shown(self) -> list[Shown]:
        """Give one dict a kind, the largest first. Claimed jobs stand among the due and later ones: taken out there."""
        found = [self._shown(kind, row) for kind, row in self.of.items()]
        return sorted(found, key=lambda row: (-sum(row[name] for name in seen.STATUS_COUNTS), row["kind"]))

    def _shown(self, kind: str, row: Mapping[str, Any]) -> Shown:
        expired = max(0, row["expired"] - row["exhausted_claimed"])
        return {
            "kind": kind,
            "queued": max(0, row["due"] - expired),
            "delayed": max(0, row["later"] - (row["live"] - row["last_leases"])),
            "claimed": row["live"],
            "expired": expired,
            "exhausted": row["exhausted"],
            "oldest_since": decode_timestamp(str(row["since"])) if row["since"] else "",
            "limit": row["limit"],
            "paused": row["paused"],
        }
