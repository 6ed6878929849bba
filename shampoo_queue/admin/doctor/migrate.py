"""Bring what an older version stored to the schema of this one, in bounded steps, on a live queue.

Schema 1 is that of 0.3.0: jobs do not have their payload's length, and nothing is counted. From 2 on (0.4.0) both are
kept. From 3 on batches write runs, which 0.4.0 does not know; for that nothing need be counted, only said.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from shampoo_queue.admin.doctor import counts, feed
from shampoo_queue.admin.doctor.holding import held, hold, leave, new_lease, server
from shampoo_queue.admin.doctor.looking import ANOTHER_TYPE, look_at
from shampoo_queue.admin.doctor.names import is_number, key
from shampoo_queue.contract import EVENT_FIELDS
from shampoo_queue.contract.errors import InvalidArgument, LimitReached, Unavailable
from shampoo_queue.operations.operating import Operating
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.commands import Operation

_FROM = "1"
_TRIES = 5
_COUNTERS = 1_000


@dataclass(frozen=True, slots=True)
class MigratePage:
    """One step of a migration: the schema that the profile had and the one it gets, how many jobs and events it looked
    at, whether it has that schema now, and the cursor of the next step, None at the end."""

    from_schema: int
    to_schema: int
    looked: int
    migrated: bool
    cursor: dict[str, Any] | None = field(repr=False)


class MigrateOperations(Operating):
    """Bring a profile to the schema of this version."""

    def migrate_page(
        self, cursor: dict[str, Any] | None = None, *, to_schema: int = keys.SCHEMA
    ) -> Operation[MigratePage]:
        """Take one bounded step towards a schema; pass its cursor on to take the next.

        Run it when the last process of the older version is gone: what that one still writes is not counted, and
        `doctor_page` finds it. Until the last step the profile stays what it was, so a migration may be broken off and
        begun again. Meanwhile nothing is pruned. Raises `InvalidArgument` for a schema that this version does not know,
        `LimitReached` where more than 1,000 counters begin, or `Unavailable`, also where somebody else prunes or
        mends.
        """
        if to_schema != keys.SCHEMA:
            raise InvalidArgument(f"this version migrates to schema {keys.SCHEMA}")
        if cursor is None:
            return (yield from self._begin())
        state = dict(cursor)
        page = yield from held(self._operator, state, self._step(state))
        if page.cursor is None:
            yield from leave(self._operator, state)
        return page

    def _page(self, looked: int, cursor: dict[str, Any] | None, migrated: bool = False) -> MigratePage:
        return MigratePage(int(_FROM), keys.SCHEMA, looked, migrated, cursor)

    def _begin(self) -> Operation[MigratePage]:
        asked = ("schema", "seq", "pruned", "checkpoint", "last_event")
        (shown,) = yield from look_at(self._operator, [("HMGET", key("profile"), *asked)])
        schema, seq, *still = shown if shown != ANOTHER_TYPE else ("", None)
        if is_number(schema) and int(schema or 0) >= keys.SCHEMA:
            return MigratePage(int(schema or 0), keys.SCHEMA, 0, False, None)
        if is_number(schema) and int(schema or 0) >= keys.COUNTED:
            return (yield from self._say(str(schema), [value or "" for value in still]))
        if seq is None:  # its first event will say so
            return MigratePage(keys.SCHEMA, keys.SCHEMA, 0, False, None)
        cursor = {"stage": "jobs", "lease": new_lease(), "again": False, "tries": 0}
        yield from hold(self._operator, self._profile, cursor, required=True)
        return self._page(0, cursor | {"scan": "0", "server": (yield from server())})

    def _say(self, schema: str, still: list[str]) -> Operation[MigratePage]:
        """Say that a profile whose jobs are counted is of this schema."""
        done = yield from self._operator.move("profile_migrate", schema, str(keys.SCHEMA), *still)
        if not done:
            raise Unavailable("others pruned or mended meanwhile: migrate once more later")
        return MigratePage(int(schema), keys.SCHEMA, 0, True, None)

    def _step(self, cursor: dict[str, Any]) -> Operation[MigratePage]:
        """Take the step that the cursor names; begin anew on a server that was started since, or is another."""
        steps = {"jobs": self._measure, "count": self._count, "feed": self._weigh, "end": self._end}
        step = steps.get(cursor.get("stage", ""))
        if step is None:
            raise InvalidArgument("cursor must be one that an earlier page gave")
        yield from hold(self._operator, self._profile, cursor, required=True)
        if (yield from self._has_schema()):
            return self._page(0, None)
        run = yield from server()
        if run != cursor["server"]:
            return self._page(0, self._once_more(cursor) | {"stage": "jobs", "scan": "0", "server": run})
        return (yield from step(cursor))

    def _has_schema(self) -> Operation[bool]:
        (shown,) = yield from look_at(self._operator, [("HMGET", key("profile"), "schema")])
        return shown != ANOTHER_TYPE and is_number(shown[0]) and int(shown[0]) >= keys.COUNTED

    def _once_more(self, cursor: dict[str, Any]) -> dict[str, Any]:
        if cursor["tries"] == _TRIES:
            raise Unavailable("others pruned or mended, or the server began anew, each time: migrate once more later")
        return cursor | {"tries": cursor["tries"] + 1}

    def _measure(self, cursor: dict[str, Any]) -> Operation[MigratePage]:
        """Write `bytes` to the jobs of one page."""
        cursor["scan"], job_ids = yield from counts.scan_jobs(self._profile, cursor["scan"])
        for n in range(0, len(job_ids), 500):
            yield from self._operator.move("job_measure", *job_ids[n : n + 500])
        if cursor["scan"] == "0":
            cursor = yield from self._begin_count(cursor)
        return self._page(len(job_ids), cursor)

    def _begin_count(self, cursor: dict[str, Any]) -> Operation[dict[str, Any]]:
        count = yield from counts.begin(self._operator, "history_bytes")
        if count is None:
            raise LimitReached("the counters cannot be read: run shampoo doctor --repair first")
        return cursor | {"stage": "count", "count": count}

    def _count(self, cursor: dict[str, Any]) -> Operation[MigratePage]:
        """Count the jobs of one page as they were when the counters were read."""
        looked = yield from counts.page(self._operator, self._profile, cursor["count"])
        if cursor["count"]["scan"] == "0":
            cursor |= {"stage": "feed", "after": 0, "bytes": 0}
        return self._page(looked, cursor)

    def _weigh(self, cursor: dict[str, Any]) -> Operation[MigratePage]:
        """Weigh the events of one page of the feed, up to when the counters were read."""
        entries = yield from feed.read_feed(self._operator, cursor["after"])
        for entry_id, fields in entries:
            cursor["after"] = int(decode_text(entry_id).partition("-")[0])
            if cursor["after"] <= cursor["count"]["at"]:
                cursor["bytes"] += feed.weight(fields[1::2][: len(EVENT_FIELDS) - 1])
        if not entries or cursor["after"] >= cursor["count"]["at"]:
            cursor["stage"] = "end"
        return self._page(len(entries), cursor)

    def _end(self, cursor: dict[str, Any]) -> Operation[MigratePage]:
        """Add what was counted; count once more, and say then that the profile has the schema.

        No counter falls below nothing: what ended between the first count and its sum was lost to that where a counter
        had hardly begun, and the second count finds it. What others pruned or mended meanwhile makes a count worthless.
        """
        stored = dict(cursor["count"]["stored"])
        added: list[Any] = [("profile", "history_bytes", str(cursor["bytes"] - stored.pop("history_bytes")))]
        count = cursor["count"] | {"stored": stored}
        added += [write[1:] for one in counts.judge(count) for drift in one.drifts for write in drift.writes]
        if len(added) > _COUNTERS:
            raise LimitReached(f"more than {_COUNTERS:,} counters begin: prune jobs first")
        to, still = str(keys.SCHEMA) if cursor["again"] else _FROM, [value or "" for value in count["still"]]
        arguments = [part for counter in added for part in counter]
        done = (yield from counts.holds(self._operator, count)) and (
            yield from self._operator.move("profile_migrate", _FROM, to, *still, *arguments)
        )
        if done and cursor["again"]:
            return self._page(0, None, True)
        state = cursor | {"again": True} if done else self._once_more(cursor)
        return self._page(0, (yield from self._begin_count(state)))
