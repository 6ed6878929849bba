"""Prove that every entry, every index and every counter of a profile agree, and mend what does not, on a live queue.

Exactness on a live queue rests on two rules. What is held against each other is looked at in one script, so a drift
that is reported was there at one instant (`looking`). And a mend takes that look again, in the script that writes: what
has moved meanwhile is left alone.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from shampoo_queue.admin.doctor.holding import held, leave, new_lease
from shampoo_queue.admin.doctor.looking import Drift
from shampoo_queue.admin.doctor.walk import STAGES, Walk
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.caller import Operator
from shampoo_queue.storage.commands import Operation

__all__ = ["DoctorOperations", "DoctorPage", "Drift"]


@dataclass(frozen=True, slots=True)
class DoctorPage:
    """One step of the doctor's walk: the drifts it found, how many keys, events and members it looked at, the part of
    the walk it belonged to, the cursor of the next step, None at the end, and how many findings it cannot answer for,
    because jobs or events were pruned, or the server began anew, since the walk began: walk again for these."""

    drifts: list[Drift]
    looked: int
    stage: str
    cursor: dict[str, Any] | None = field(repr=False)
    unjudged: int = 0


class DoctorOperations:
    """Hold a profile's keys against each other and mend them; bring them to this version's schema."""

    def __init__(self, operator: Operator, profile: str) -> None:
        self._operator = operator
        self._profile = profile

    def doctor_page(self, cursor: dict[str, Any] | None = None, *, repair: bool = False) -> Operation[DoctorPage]:
        """Take one bounded step of the walk over the whole profile; pass its cursor on to take the next.

        A cursor is plain JSON and may be kept: another process goes on from there. With ``repair``, what can be mended
        is, each mend an event ``profile.repaired``; what a mend uncovers is found by walking once more. Meanwhile
        nothing is pruned. Raises `InvalidArgument` for a cursor that is none, or `Unavailable`, also where somebody
        else prunes or mends.
        """
        state = _begun() if cursor is None else dict(cursor)
        if state.get("stage") not in STAGES:
            raise InvalidArgument("cursor must be one that an earlier page gave")
        stage = state["stage"]
        walk = Walk(self._operator, self._profile, state, repair)
        yield from held(self._operator, state, walk.page())
        if not walk.cursor["stage"]:
            yield from leave(self._operator, state)
        cursor = walk.cursor if walk.cursor["stage"] else None
        return DoctorPage(walk.drifts, walk.looked, stage, cursor, walk.unjudged)


def _begun() -> dict[str, Any]:
    return {"stage": STAGES[0], "scan": "0", "type": 0, "known": {}, "puzzles": [], "lease": new_lease()}
