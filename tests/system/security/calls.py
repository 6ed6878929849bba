"""Random calls of those who see one part of a queue, aimed at the other part too."""

from __future__ import annotations

import random
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from tests.system.model.arguments import INVALID_CALLS
from tests.system.security import worlds
from tests.system.security.worlds import CALLERS, HIDDEN_PROJECTS, KINDS, PROJECTS, Call, World, even, stir

_CODE = re.compile('"code": "([a-z_]+)"')
OTHERS = tuple(name for name in CALLERS if name != "boss")


class Calls:
    """Calls drawn from a seed. A conductor sees every lane, so it is kept from hidden ones where there are any."""

    def __init__(self, seed: object, lanes_hidden: bool) -> None:
        self.chance = random.Random(repr(seed))
        self._lanes_hidden = lanes_hidden

    def next(self, world: World) -> Call:
        """Draw a call, given what has a name in a world."""
        pick, ids = self.chance.choice, world.ids
        if self.chance.random() < 0.03:
            tool, arguments = pick(INVALID_CALLS)
            return Call(pick(tuple(CALLERS)), tool, arguments)
        boss = self.chance.random() < 0.35
        tool = pick(_BOSS if boss else _OTHERS)
        if boss and tool == "lane_list" and self._lanes_hidden:
            tool = "job_create"
        client_id = "boss" if boss else pick((*OTHERS, "nobody") if self.chance.random() < 0.05 else OTHERS)
        request_id = f"id-{self.chance.randrange(40)}" if self.chance.random() < 0.2 else None
        fence = pick(("", "", "", "current", "older")) if tool in ("job_complete", "job_release") else ""
        arguments = getattr(self, f"_{tool}")(ids, boss)
        if tool in ("job_complete", "job_release") and world.claims and self.chance.random() < 0.5:
            name = pick(list(world.claims)[-6:])
            client_id, arguments["job_id"] = world.claims[name][0], f"${name}"
        return Call(client_id, tool, arguments, request_id, fence)

    def _id(self, what: str, ids: Mapping[str, str], boss: bool) -> str:
        """Name an entry that is there, one that is hidden, or nothing."""
        hidden = [name for name in ids if name.startswith(f"hidden {what}")]
        if boss:  # who sees all lanes, and the quorums of its projects
            hidden = [name for name in hidden if what != "lane" and name != worlds.HIDDEN_FROM_OTHERS]
        if self.chance.random() < 0.05:
            return self.chance.choice(worlds.ODD_IDS)
        there = [name for name in ids if name.startswith(f"{what} ")][-12:]
        return "$" + self.chance.choice(hidden if hidden and self.chance.random() < 0.4 else there)

    def _maybe(self, **arguments: Any) -> dict[str, Any]:
        return {name: value for name, value in arguments.items() if self.chance.random() < 0.5}

    def _project(self) -> str:
        return self.chance.choice((*PROJECTS, *PROJECTS, *HIDDEN_PROJECTS))

    def _job_claim(self, ids: Mapping[str, str], boss: bool) -> dict[str, Any]:
        kind, lease = self.chance.choice((*KINDS, "hidden-kind")), self.chance.choice((60, 600, 3_600))
        return self._maybe(kind=kind, lease_seconds=lease)

    def _job_complete(self, ids: Mapping[str, str], boss: bool) -> dict[str, Any]:
        outcome = self.chance.choice(("completed", "failed"))
        return {"job_id": self._id("job", ids, boss), "outcome": outcome} | self._maybe(result_ref="r")

    def _job_release(self, ids: Mapping[str, str], boss: bool) -> dict[str, Any]:
        return {"job_id": self._id("job", ids, boss)}

    def _job_create(self, ids: Mapping[str, str], boss: bool) -> dict[str, Any]:
        more = self._maybe(project=self._project(), payload="visible")
        if self.chance.random() < 0.2:
            more["lane_id"] = self._id("lane", ids, boss) or "-"
        return {"kind": self.chance.choice(KINDS)} | more

    def _lane_create(self, ids: Mapping[str, str], boss: bool) -> dict[str, Any]:
        more = self._maybe(assignee_client_id=self.chance.choice(("part", "w", "nobody")), task_id="t", branch="b")
        if self.chance.random() < 0.2:
            more["depends_on"] = self._id("lane", ids, False) or "-"
        return {"quorum_id": self._id("quorum", ids, boss)} | more

    def _lane_list(self, ids: Mapping[str, str], boss: bool) -> dict[str, Any]:
        state = self.chance.choice(("open", "in_progress", "cancelled", "none"))
        more = self._maybe(project=self._project(), limit=self.chance.choice((1, 5, 100)), state=state)
        return more | ({"quorum_id": self._id("quorum", ids, boss)} if self.chance.random() < 0.3 else {})

    def _lane_merge(self, ids: Mapping[str, str], boss: bool) -> dict[str, Any]:
        outcome = self.chance.choice(("merged", "conflicted", "skipped"))
        return {"lane_id": self._id("lane", ids, boss), "outcome": outcome} | self._maybe(result_commit="c")

    def _lane_review(self, ids: Mapping[str, str], boss: bool) -> dict[str, Any]:
        decision = self.chance.choice(("submit", "submit", "approve", "request-changes"))
        return {"lane_id": self._id("lane", ids, boss), "decision": decision}

    def _lane_set_state(self, ids: Mapping[str, str], boss: bool) -> dict[str, Any]:
        state = self.chance.choice(("in_progress", "in_progress", "done", "cancelled", "none"))
        return {"lane_id": self._id("lane", ids, boss), "state": state}


def walk(worlds: Sequence[World], calls: Calls, steps: int) -> Counter[str]:
    """Make the same calls in both worlds while hidden callers go about their work; give how often each code was heard.

    Every answer, every waking and in the end what stands in Redis must be the same. In the last quarter hidden callers
    rest, and nothing of theirs may change.
    """
    chance, heard = random.Random(repr(calls.chance.random())), Counter[str]()
    for n in range(steps):
        if n == steps * 3 // 4:
            concealed = worlds[0].concealed()
        if n < steps * 3 // 4 and chance.random() < 0.1:
            for world in worlds:
                stir(world, chance)
            even(*worlds)
        if worlds[0].clock:
            _let_time_pass(worlds, chance)
        call = calls.next(worlds[0])
        one, other = (world.play(call) for world in worlds)
        assert one == other, f"call {n}: {call}"
        assert len({world.asleep() for world in worlds}) == 1, f"call {n}: {call} woke another"
        heard[_CODE.findall(one)[0]] += 1
    assert worlds[0].written() == worlds[1].written()
    assert worlds[0].concealed() == concealed, "a caller wrote where it may not see"
    return heard


def _let_time_pass(worlds: Sequence[World], chance: random.Random) -> None:
    """Now and then let somebody wait, or leases expire."""
    client_id, kind = chance.choice(OTHERS), chance.choice(("", *KINDS, *["hidden-kind"] * 4))
    wait, pass_on, seconds = chance.random() < 0.2, chance.random() < 0.2, chance.choice((0.001, 3, 3, 3, 700))
    told = {world.wait(client_id, kind) for world in worlds if wait}
    assert len(told) == wait, f"{client_id} hears {told}"
    for world in worlds:
        if pass_on and world.clock:
            world.go_on(seconds)


_BOSS = [*["job_create"] * 6, "lane_create", "lane_set_state", "lane_review", "lane_merge", "lane_list"]
_BOSS += ["job_claim", "job_complete", "job_release"]
_OTHERS = [*["job_claim"] * 5, *["job_complete", "job_release", "lane_list"] * 3, "lane_review", "lane_review"]
_OTHERS += ["job_create", "lane_create", "lane_merge", "lane_set_state"]
