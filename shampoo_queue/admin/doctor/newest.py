"""Hold the newest lane of each quorum, as `newest` has it, against the indexes of lanes; write it anew where it lags.

It lags, and is not asked, once a version before it has created a lane. To know of all lanes again it must learn of each
quorum's newest, and none may come meanwhile without its knowing. So lanes are gone through by their numbers, which only
rise, and how many there are is written at an instant at which the newest of all is one that was gone through.
"""

from __future__ import annotations

from dataclasses import dataclass

from shampoo_queue.admin.doctor.looking import (
    ANOTHER_TYPE,
    Check,
    Drift,
    Judged,
    Look,
    Shown,
    Write,
    judge,
    look_at,
    mend,
)
from shampoo_queue.admin.doctor.names import key, score
from shampoo_queue.admin.doctor.step import SCANNED, Cursor, Stepping, members
from shampoo_queue.contract import LANE_STATES
from shampoo_queue.contract.errors import ShampooError
from shampoo_queue.operations.caller import Operator
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.commands import Command, Operation, RedisRequest

_ALL = [key("lanes", state, "all", "") for state in LANE_STATES]
_LOOKS: list[Look] = [
    ("ZSCORE", key("newest"), ""),
    *(("ZCARD", index) for index in _ALL),
    *(("LAST", index) for index in _ALL),
]
_PAGE = 50  # members that one look ABOVE shows at most
_CHASES = 100


@dataclass(frozen=True, slots=True)
class Census:
    """How many lanes `newest` knows of and how many there are, the number of the newest, and what showed all this."""

    known: float
    there: int
    top: float
    shown: list[Shown]

    @property
    def agrees(self) -> bool:
        return self.known == self.there


def take_census(operator: Operator) -> Operation[Census | None]:
    """Count lanes at one instant; None where a key that is looked at is of another type."""
    shown = yield from look_at(operator, _LOOKS)
    if ANOTHER_TYPE in shown:
        return None
    states = len(_ALL)
    there = sum(int(many) for many in shown[1 : 1 + states])
    return Census(score(shown[0]) or 0.0, there, max(map(_last, shown[1 + states :])), shown)


def _last(shown: Shown) -> float:
    return float(shown[1]) if shown else 0.0


def check_newest(quorum_id: str) -> Check:
    """Hold what is known of one quorum's newest lane against the quorum's indexes."""
    index = key("newest")
    looks: list[Look] = [("LAST", key("lanes", state, "quorum", quorum_id)) for state in LANE_STATES]
    has, *heads = yield [("ZSCORE", index, quorum_id), *looks]
    if ANOTHER_TYPE in (has, *heads):
        return []
    due = max((head[1] for head in heads if head), key=float, default=None)
    if score(has) == score(due):
        return []
    write: Write = ("ZREM", index, quorum_id) if due is None else ("ZADD", index, due, quorum_id)
    says = f"{quorum_id[:60]} stands at {has}, its newest lane has {due}"
    return [Drift("newest_differs", index, says, "set to what lanes there are", writes=(write,))]


def _anew(census: Census) -> Judged:
    write: Write = ("ZADD", key("newest"), str(census.there), "") if census.there else ("ZREM", key("newest"), "")
    says = f"knows of {census.known:.0f} lanes, there are {census.there}: it is not asked"
    return Judged([Drift("newest_lags", key("newest"), says, "written anew", writes=(write,))], _LOOKS, census.shown)


class Newest(Stepping):
    """The step of the walk that holds `newest` against the lanes."""

    def _stage_newest(self) -> Operation[bool]:
        """Hold a page of its members, then the quorums of a page of lanes, against what lanes there are.

        While it lags, each quorum is mended in passing, and one drift at the end tells of all of them. A profile of an
        older schema has none.
        """
        census = yield from take_census(self._operator)
        if census is None:
            return False
        state = self.cursor.setdefault("newest", {"scan": "", "after": 0.0, "until": census.top, "chases": 0})
        if not census.agrees and not self._repair:
            yield from self._tell([_anew(census)])
            return False
        if state["scan"] != "0":
            quorum_ids, state["scan"] = yield from self._members(state["scan"] or "0")
            yield from self._hold_newest(quorum_ids, census.agrees)
            return True
        if state["after"] < (state["until"] if census.agrees else census.top):
            quorum_ids, state["after"] = yield from self._quorums(state["after"])
            yield from self._hold_newest(quorum_ids, census.agrees)
        return not (yield from self._is_through(state))

    def _hold_newest(self, quorum_ids: list[str], agrees: bool) -> Operation[None]:
        checks = [check_newest(quorum_id) for quorum_id in quorum_ids if quorum_id]
        if agrees:
            yield from self._judge(checks)
        else:
            yield from mend(self._operator, (yield from judge(self._operator, checks)))

    def _is_through(self, state: Cursor) -> Operation[bool]:
        """Tell whether all lanes were gone through, and say how many these are where it lags.

        Lanes that come all the time are run after so many times only; the next walk begins anew then.
        """
        if state["after"] < state["until"]:
            return False
        census = yield from take_census(self._operator)
        if census is None or census.agrees:
            return True
        if state["after"] >= census.top and (yield from self._write_anew(census)):
            return True
        state["chases"] += 1
        if state["chases"] < _CHASES:
            return False
        self.unjudged += 1
        return True

    def _members(self, scan: str) -> Operation[tuple[list[str], str]]:
        """Give the next members, and the cursor behind them; none where it is of another type by now."""
        sent: list[RedisRequest] = [Command(("ZSCAN", self._profile_key(key("newest")), scan, "COUNT", str(SCANNED)))]
        (reply,) = yield sent
        if isinstance(reply, ShampooError):
            return [], "0"
        return members(reply[1]), decode_text(reply[0])

    def _quorums(self, after: float) -> Operation[tuple[list[str], float]]:
        """Give the quorums of the next lanes, and the number of the last of these: none below it was left out."""
        shown = yield from look_at(self._operator, [("ABOVE", index, f"{after:.0f}") for index in _ALL])
        pages = [list(zip(page[::2], map(float, page[1::2]), strict=True)) for page in shown if page != ANOTHER_TYPE]
        lasts = [page[-1][1] for page in pages if page]
        upto = min((page[-1][1] for page in pages if len(page) == _PAGE), default=max(lasts, default=after))
        lane_ids = [lane_id for page in pages for lane_id, seq in page if seq <= upto]
        self.looked += len(lane_ids)
        lanes = yield from self._looks([("HMGET", key("lane", lane_id), "quorum_id") for lane_id in lane_ids])
        return sorted({lane[0] for lane in lanes if lane != ANOTHER_TYPE and lane[0]}), upto

    def _write_anew(self, census: Census) -> Operation[bool]:
        """Say how many lanes there are, unless that has changed since they were counted; tell whether it was said."""
        told = yield from mend(self._operator, [_anew(census)])
        if not any(drift.mended for drift in told):
            return False
        self.drifts += told
        return True
