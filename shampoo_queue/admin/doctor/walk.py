"""Walk a profile in bounded pages: its own hash, every key's name, the feed, every entry, every index, the counters.

Entries come before indexes, so that with mending an index is held against an entry that is right by then. What a walk
remembers is a plain dict, so that it can be laid aside and taken up by another process.
"""

from __future__ import annotations

from collections.abc import Callable

from shampoo_queue.admin.doctor import counts, head, sorts
from shampoo_queue.admin.doctor.entries import Entries
from shampoo_queue.admin.doctor.holding import edges, hold
from shampoo_queue.admin.doctor.looking import Check, Drift, Write
from shampoo_queue.admin.doctor.names import PASSING, key, split
from shampoo_queue.admin.doctor.newest import Newest
from shampoo_queue.admin.doctor.step import SCANNED, TYPES, Cursor, members
from shampoo_queue.admin.doctor.strays import check_name, check_ttl
from shampoo_queue.contract.errors import ShampooError
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.commands import Command, Operation, RedisRequest

__all__ = ["STAGES", "Cursor", "Walk"]

STAGES = ("profile", "names", "feed", "entries", "kept", "lost", "indexes", "newest", "counts")
_WINDOWS = 20


class Walk(Entries, Newest):
    """One step of the walk at a time; its cursor says which is next."""

    def page(self) -> Operation[None]:
        """Take one bounded step, and say in the cursor what comes next."""
        if self.cursor["stage"] == "profile" and (yield from self._unusable(key("profile"), "hash")):
            self.cursor["lease"] = ""  # which no script can take then
        yield from hold(self._operator, self._profile, self.cursor, required=self._repair)
        stage: Callable[[], Operation[bool]] = getattr(self, f"_stage_{self.cursor['stage']}")
        if not (yield from stage()):
            self._next()

    def _next(self) -> None:
        following = STAGES.index(self.cursor["stage"]) + 1
        if self.cursor["untold"] and self.cursor["stage"] == "names":
            following = STAGES.index("indexes")  # without a history nothing can be held against it
        self.cursor |= {"stage": STAGES[following] if following < len(STAGES) else "", "scan": "0", "type": 0}

    # The profile's own hash -----------------------------------------------------------------------------------------

    def _unusable(self, name: str, wanted: str) -> Operation[bool]:
        """Find a key of another type where every move needs a good one; one script looks again and takes it away.

        Tell whether it is still there.
        """
        is_ = decode_text((yield Command(("TYPE", self._profile_key(name)))))
        if is_ in ("none", wanted):
            return False
        mended = bool(self._repair and (yield from self._operator.run_script("doctor_clear", name, wanted)))
        beyond = "" if name == "profile" else head.KEEP
        says = f"is a {is_}, not a {wanted}: no move can be made"
        write: Write = ("UNLINK", name)
        self.drifts.append(Drift("another_type", name, says, "removed", beyond, mended, (write,)))
        return not self._repair

    def _stage_profile(self) -> Operation[bool]:
        self.cursor["edges"] = yield from edges(self._operator)
        self.cursor["untold"] = yield from self._unusable(key("history"), "stream")
        last = (yield from head.find_last(self._operator, self._profile)) if self._repair else ""
        told = yield from head.find_pruned(self._operator, self._profile)
        yield from self._judge([head.check_profile(last)])
        yield from self._judge([head.check_checkpoint(), head.check_pruned(told)])
        self.cursor["edges"] = yield from edges(self._operator)
        return False

    # Every key's name, type and time to live ------------------------------------------------------------------------

    def _stage_names(self) -> Operation[bool]:
        kind = TYPES[self.cursor["type"]]
        names = yield from self._scan()
        ttls = yield from self._looks([("EXPIRES", name) for name in names])
        checks = []
        for name, ttl in zip(names, ttls, strict=True):
            found = split(name)
            family = keys.BY_NAME[found[0]] if found else None
            if found is None or family is None or family.type != kind:
                checks.append(check_name(name))
            elif ttl == ("no" if found[0] in PASSING else "yes"):
                checks.append(check_ttl(name, found[0] in PASSING))
            if found:
                self._know(*found)
        yield from self._judge(checks)
        return self._more()

    def _know(self, family: str, parts: list[str]) -> None:
        """Remember what a lost entry may have been linked to, from the names of keys."""
        told = {"ready": ("kinds", -1), "running": ("kinds", 0), "kind": ("kinds", 0), "projects_of": ("kinds", 0)}
        told |= {"jobs_of": ("lanes", 0), "lane": ("lanes", 0), "quorum": ("quorums", 0)}
        told |= {"principal": ("principals", 0), "task": ("tasks", 0)}
        what, place = told.get(family, ("", 0))
        if family == "lanes" and parts[1] == "quorum":
            what, place = "quorums", 2
        if what:
            self._also(what, parts[place])

    # Every index ----------------------------------------------------------------------------------------------------

    def _stage_indexes(self) -> Operation[bool]:
        """Hold a page of keys against the others; of a large one a window at a time."""
        if "windows" not in self.cursor:
            yield from self._judge(sorts.of_profile())
        windows = self.cursor.setdefault("windows", [])
        if windows:
            yield from self._windows(windows)
            return True
        if not self._more():
            return False
        checks: list[Check] = []
        windows = []
        kind = TYPES[self.cursor["type"]]
        for name in (yield from self._scan()):
            found = split(name)
            if found is None or keys.BY_NAME[found[0]].type != kind:
                continue
            checks += sorts.of_key(*found)
            if sorts.has_members(found[0]):
                windows.append([name, "0"])
        for n in range(0, len(checks), 200):
            yield from self._judge(checks[n : n + 200])
        self.cursor["windows"] = windows
        return True

    def _windows(self, windows: list[list[str]]) -> Operation[None]:
        """Hold some members of the next keys against what they name: a window of each."""
        some = windows[:_WINDOWS]
        commands: list[RedisRequest] = []
        for name, scan in some:
            found = split(name)
            command = "ZSCAN" if found and keys.BY_NAME[found[0]].type == "zset" else "HSCAN"
            commands.append(Command((command, self._profile_key(name), scan, "COUNT", str(SCANNED))))
        replies = yield commands
        checks: list[Check] = []
        left: list[list[str]] = []
        for (name, _), reply in zip(some, replies, strict=True):
            found = split(name)
            if found is None or isinstance(reply, ShampooError):  # of another type by now: the next walk names it
                continue
            named = sorted(set(members(reply[1])))
            checks += [check for member in named for check in sorts.of_member(*found, member)]
            self.looked += len(named)
            if decode_text(reply[0]) != "0":
                left.append([name, decode_text(reply[0])])
        for n in range(0, len(checks), 200):
            yield from self._judge(checks[n : n + 200])
        self.cursor["windows"] = [*left, *windows[_WINDOWS:]]

    # The counters ---------------------------------------------------------------------------------------------------

    def _stage_counts(self) -> Operation[bool]:
        """Count a page of jobs; at the end hold the counters against them, or begin again where that proves nothing.

        Nothing else is mended meanwhile, so that only others' mends move the profile's newest event.
        """
        if self.cursor.get("count") is None:
            self.cursor["count"] = yield from counts.begin(self._operator)
            self.cursor["counted"] = self.cursor.get("counted", 0) + 1
        count = self.cursor["count"]
        if count is None:
            return False
        self.looked += yield from counts.page(self._operator, self._profile, count)
        if count["scan"] != "0":
            return True
        if (yield from counts.holds(self._operator, count)):
            yield from self._tell(counts.judge(count))
            return False
        self.cursor["count"] = None
        if self.cursor["counted"] < counts.TRIES:
            return True
        self.unjudged += 1
        return False
