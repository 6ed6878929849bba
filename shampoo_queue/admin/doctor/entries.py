"""The steps of the walk that hold entries against their events, and write lost ones anew."""

from __future__ import annotations

from shampoo_queue.admin.doctor import counts, feed
from shampoo_queue.admin.doctor.entities import kept_facts
from shampoo_queue.admin.doctor.holding import STILL
from shampoo_queue.admin.doctor.looking import ANOTHER_TYPE, Check, Drift, Judged, Look, Write, judge, look_at, readable
from shampoo_queue.admin.doctor.names import is_number, key, split
from shampoo_queue.admin.doctor.restore import check_lost
from shampoo_queue.admin.doctor.step import SCANNED, Stepping
from shampoo_queue.admin.doctor.told import (
    Known,
    Name,
    Told,
    check_content,
    check_kept,
    check_lane_links,
    check_told,
    hash_key,
    told_of,
)
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.commands import Command, Operation

ENTITIES = ("job", "lane", "principal", "quorum", "task", "token", "kind", "project", "holder", "profile")
_PAYLOADS = 2**20
_MOST_PUZZLES = 10_000


class Entries(Stepping):
    """Hold the feed, and every entry against what it tells."""

    # The feed -------------------------------------------------------------------------------------------------------

    def _stage_feed(self) -> Operation[bool]:
        if "feed" not in self.cursor:
            self.cursor["feed"] = yield from feed.begin(self._operator)
        walk = self.cursor["feed"]
        drifts, count = yield from feed.walk_page(self._operator, walk)
        yield from self._tell([Judged(drifts, [], [])])
        self.looked += count
        if count and walk["after"] < walk["until"]:  # what came since is for the next walk
            return True
        yield from self._tell((yield from self._history_bytes(walk)))  # first: each mend is an event that moves it
        yield from self._judge([feed.check_schema(walk["strict"], walk["in_runs"])])
        turns = list(walk["turns"].items())
        for n in range(0, len(turns), 200):
            yield from self._judge([feed.check_turn(*turn) for turn in turns[n : n + 200]])
        walk["turns"] = {}
        return False

    def _history_bytes(self, walk: feed.Walk) -> Operation[list[Judged]]:
        """Hold the bytes that the feed has against how many are counted; not where it was trimmed meanwhile."""
        name = key("profile")
        (shown,) = yield from look_at(self._operator, [("HMGET", name, "checkpoint", "schema")])
        if shown == ANOTHER_TYPE or (shown[1] is None and not walk["strict"]):
            return []  # nobody has counted so far
        if shown[0] != walk["still"][1] or not walk["proven"]:
            self.unjudged += 1
            return []
        stored = walk["history_bytes"]
        counted = int(stored) if is_number(stored) else 0
        if counted == walk["bytes"] and not counts.is_broken(stored):
            return []
        write: Write = ("COUNT", name, "history_bytes", str(walk["bytes"] - counted))
        says = f"history_bytes was {counted} at event {walk['until']}, there were {walk['bytes']}"
        drift = Drift("counter_differs", name, says, "history_bytes set", writes=(write,))
        return [Judged([drift], [STILL], [walk["still"]])]

    # Every entry against its events ---------------------------------------------------------------------------------

    def _stage_entries(self) -> Operation[bool]:
        """Hold a page of hashes against their events; remember those whose events do not lead to them."""
        names = []
        for name in (yield from self._scan()):
            found = split(name)
            if found and found[0] in ENTITIES:
                names.append((found[0], self._profile if found[0] == "profile" else found[1][0]))
        for n in range(0, len(names), 100):
            yield from self._hold(names[n : n + 100])
        return not self.cursor["type"]  # entries are hashes, all of them

    def _hold(self, names: list[Name], last: bool = False) -> Operation[None]:
        walk = self.cursor["feed"]
        told = yield from told_of(self._operator, names, set(walk["altered"]))
        altered = yield from self._kept_altered(told)
        sound = ((name, one.facts) for name, one in told.items() if name not in altered)
        checks = [check_told(name, told_facts) for name, told_facts in sound if told_facts is not None]
        lanes = ((name[1], one.facts) for name, one in told.items() if name[0] == "lane" and one.facts)
        checks += [check_lane_links(lane_id, told_facts) for lane_id, told_facts in lanes]
        yield from self._judge(checks)
        for name, one in told.items():
            if one.facts is None and one.last != "" and len(walk["lost"]) < feed.MOST_LOST:
                walk["lost"][":".join(name)] = ""
            if name[0] == "job" and one.kind:
                self._also("kinds", one.kind)
        yield from self._contents({name[1]: one for name, one in told.items() if name[0] == "job" and one.facts}, last)

    def _kept_altered(self, told: dict[Name, Told]) -> Operation[set[Name]]:
        """Find jobs of which the checkpoint alone tells, and tells what their indexes do not: it is no witness."""
        names = [name for name, one in told.items() if name[0] == "job" and one.kept]
        judged = yield from self._judge([check_kept(name[1], told[name].facts or {}) for name in names])
        return {name for name, one in zip(names, judged, strict=True) if one.drifts}

    def _contents(self, jobs: dict[str, Told], last: bool) -> Operation[None]:
        """Hold jobs against the digests of their creation; what no known kind explains is looked at again, later."""
        counted = True
        known = Known(**{what: tuple(names) for what, names in self.cursor["known"].items()}) if last else Known()
        together: list[str] = []
        size = 0
        for job_id in jobs:
            together.append(job_id)
            size += jobs[job_id].size
            if size > _PAYLOADS or len(together) == 100 or job_id == next(reversed(jobs)):
                checks = [check_content(one, jobs[one].facts or {}, known, counted) for one in together]
                judged = yield from judge(self._operator, checks)
                puzzling = [one for one, found in zip(together, judged, strict=True) if _is_puzzle(found) and not last]
                self.cursor["puzzles"] = [*self.cursor["puzzles"], *puzzling][:_MOST_PUZZLES]
                yield from self._tell([found for found in judged if last or not _is_puzzle(found)])
                together, size = [], 0

    def _stage_kept(self) -> Operation[bool]:
        """Find entries that are gone and of which only the checkpoint tells."""
        command = ("HSCAN", self._profile_key("checkpoint"), self.cursor["scan"], "COUNT", str(SCANNED))
        is_ = decode_text((yield Command(("TYPE", self._profile_key("checkpoint")))))
        if is_ != "hash":
            return False
        after, members = yield Command(command)
        self.cursor["scan"] = decode_text(after)
        flat = [part for pair in members.items() for part in pair] if isinstance(members, dict) else members
        kept = {readable(name): kept_facts([readable(told)]) for name, told in zip(flat[::2], flat[1::2], strict=True)}
        names = [member for member, told in kept.items() if told and is_number(told.get("last_event"))]
        looks: list[Look] = [("HMGET", hash_key(_name(member)), "last_event") for member in names]
        shown = yield from self._looks([("HMGET", key("profile"), "pruned"), *looks])
        pruned = int(shown[0][0] or 0) if shown[0] != ANOTHER_TYPE and is_number(shown[0][0]) else 0
        lost = self.cursor["feed"]["lost"]
        for member, head in zip(names, shown[1:], strict=True):
            told = kept[member]
            is_pruned = told.get("state") in counts.ENDED and int(told["last_event"]) <= pruned
            if head == [None] and not is_pruned and len(lost) < feed.MOST_LOST:
                lost[member] = ""
        return bool(self.cursor["scan"] != "0")

    # Entries that are lost ------------------------------------------------------------------------------------------

    def _stage_lost(self) -> Operation[bool]:
        """Fold the events of what is lost, page by page; write it anew at their end."""
        walk, puzzles = self.cursor["feed"], self.cursor["puzzles"]
        if puzzles:
            self.cursor["puzzles"] = []
            for n in range(0, len(puzzles), 100):
                yield from self._hold([("job", job_id) for job_id in puzzles[n : n + 100]], last=True)
        if not walk["lost"]:
            return False
        again = self.cursor.get("again")
        if again is None:
            self.cursor["again"] = yield from feed.begin_again(self._operator, walk)
            return True
        if (yield from feed.fold_page(self._operator, again, set(walk["altered"]))):
            return True
        known = Known(**{what: tuple(names) for what, names in self.cursor["known"].items()})
        checks = []
        for member, told in again["told"].items():
            family, _, entity_id = member.partition(":")
            checks.append(
                _check_untold((family, entity_id)) if not told else check_lost((family, entity_id), told, known)
            )
        for n in range(0, len(checks), 100):
            yield from self._judge(checks[n : n + 100])
        self.cursor["again"], walk["lost"] = None, {}
        return False


def _name(member: str) -> Name:
    family, _, entity_id = member.partition(":")
    return family, entity_id


def _is_puzzle(judged: Judged) -> bool:
    return any(drift.code == "payload_altered" for drift in judged.drifts)


def _check_untold(name: Name) -> Check:
    """Name an entry that no event tells, or that altered events tell."""
    (shown,) = yield [("TYPE", hash_key(name))]
    says = "is gone, and its events are not whole" if shown == "none" else "is told by no whole chain of events"
    beyond = "its history is altered or lost: hold it against a backup or an export; it is left as it is"
    return [Drift("untold_entry", hash_key(name), says, beyond=beyond)]
