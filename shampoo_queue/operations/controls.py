"""Hold work back: limit a kind, pause a kind or the whole profile, drain a principal, a holder or a project.

What is paused or drained is claimed no more; everything else goes on. Every change is an event and holds from the next
call on.
"""

from __future__ import annotations

import re
from typing import Any

from shampoo_queue.contract import KIND, limit
from shampoo_queue.contract.errors import InvalidArgument, JobNotClaimed, JobNotFound, LeaseExpired
from shampoo_queue.operations.operating import Operating
from shampoo_queue.operations.registry import _name
from shampoo_queue.operations.tools import is_unicode
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_hash, decode_int, decode_text, decode_timestamp
from shampoo_queue.storage.commands import Command, Operation, ScriptCall

DRAINABLE = ("principal", "holder", "project")
_MOST_RUNNING = 1_000_000
# Where the facts stand in a row of claims: job_id, finer status, then kind, project, lane_id, state, owner, …
_JOB_ID, _FENCE, _LEASE_UNTIL = 0, 9, 10
_FACTS = {"project": "project", "principal": "owner", "holder": "holder"}  # of a job, which name what is drained
_SHOWN = 1_000_000  # claims of one look: all, as a look ends by itself after some thousand


class HoldingOperations(Operating):
    """Limit, pause and resume, drain and hand back."""

    def limit_kind(self, kind: str, most: int | None) -> Operation[bool]:
        """Let at most ``most`` jobs of a kind run at a time over the whole profile; None lifts the limit.

        A claim skips a kind that has reached its limit; what runs already goes on. Gives whether that changed anything.
        Raises `InvalidArgument`, `LimitReached` when 50 kinds have a limit, or `Unavailable`.
        """
        if most is not None and (isinstance(most, bool) or not isinstance(most, int) or not 1 <= most <= _MOST_RUNNING):
            raise InvalidArgument(f"a limit must be a whole number from 1 to {_MOST_RUNNING:,}")
        reply = yield from self._operator.run_script("kind_limit", _kind(kind), "" if most is None else str(most))
        return bool(reply)

    def kind_limits(self) -> Operation[dict[str, int]]:
        """Give the kinds that have a limit of running jobs, by name; those that are paused left out."""
        reply = yield Command(("HGETALL", keys.build_key(self._profile, "limits")))
        return {kind: decode_int(most) for kind, most in sorted(decode_hash(reply).items()) if most != "0"}

    def pause_kind(self, kind: str) -> Operation[bool]:
        """Let no job of a kind be claimed; give whether that changed anything.

        What runs goes on, and creations are taken. A limit of the kind holds again when it is resumed. Raises
        `LimitReached` when 50 kinds are paused or have a limit.
        """
        return bool((yield from self._operator.run_script("kind_pause", _kind(kind), "paused")))

    def resume_kind(self, kind: str) -> Operation[bool]:
        """Let a paused kind be claimed again; give whether that changed anything."""
        return bool((yield from self._operator.run_script("kind_pause", _kind(kind), "")))

    def pause_profile(self, reason: str = "") -> Operation[bool]:
        """Refuse every write of the profile as `Unavailable`, for moving it; give whether that changed anything.

        Leases go on running out. Calls ride a short pause out, as they do an outage.
        """
        return bool((yield from self._operator.run_script("profile_pause", "paused", _reason(reason))))

    def resume_profile(self) -> Operation[bool]:
        """Let a paused profile take writes again; give whether that changed anything."""
        return bool((yield from self._operator.run_script("profile_pause", "", "")))

    def drain(self, what: str, name: str) -> Operation[bool]:
        """Let a ``principal``, a ``holder`` or a ``project`` claim nothing new; give whether that changed anything.

        What it holds it may complete, renew and release. Raises `UnknownPrincipal`, or `LimitReached` when 100 names
        are drained.
        """
        return bool((yield from self._operator.run_script("drain_set", *_drainable(what, name), "drained")))

    def resume(self, what: str, name: str) -> Operation[bool]:
        """Let what was drained claim again; give whether that changed anything."""
        return bool((yield from self._operator.run_script("drain_set", *_drainable(what, name), "")))

    def drained(self) -> Operation[list[tuple[str, str]]]:
        """Give what is drained: pairs of ``principal``, ``holder`` or ``project`` and its name."""
        reply = yield Command(("HKEYS", keys.build_key(self._profile, "drained")))
        names = (decode_text(name).partition(":") for name in reply)
        return sorted((what, name) for what, _, name in names)

    def paused_kinds(self) -> Operation[list[str]]:
        """Give the kinds that are paused."""
        reply = yield Command(("HGETALL", keys.build_key(self._profile, "limits")))
        return sorted(kind for kind, most in decode_hash(reply).items() if most == "0")

    def held_by(self, what: str, name: str) -> Operation[tuple[list[tuple[str, int]], bool]]:
        """Give jobs that a principal, a holder or a project holds, each with its fence; and whether there may be more.

        Those whose lease is over are among them. There may be more where over 100 kinds have jobs.
        """
        rows, more = yield from self._claims_of(what, name, "")
        return [(row[_JOB_ID], decode_int(row[_FENCE])) for row in rows], more

    def leases_of(self, what: str, name: str) -> Operation[tuple[list[str], bool]]:
        """Give when each live lease of a principal, a holder or a project ends; and whether there may be more.

        What holds no live lease runs nothing, as far as the queue knows. There may be more where over 100 kinds have
        jobs.
        """
        rows, more = yield from self._claims_of(what, name, "claimed")
        return sorted(decode_timestamp(row[_LEASE_UNTIL]) for row in rows), more

    def _claims_of(self, what: str, name: str, status: str) -> Operation[tuple[list[list[str]], bool]]:
        checked = _drainable(what, name)[1]
        rows: dict[str, list[str]] = {}
        told = ""
        while True:
            asked = ("operator", status, "", str(_SHOWN), told, _FACTS[what], checked)
            reply = yield ScriptCall("claims_list", (self._operator.operator, "", "", "", "", "", *asked))
            for row in reply[2]:  # one that was renewed meanwhile comes again
                facts = [decode_text(fact) for fact in row]
                rows[facts[_JOB_ID]] = facts
            told = decode_text(reply[3])
            if not told:
                return list(rows.values()), bool(reply[1])

    def hand_back(self, job_id: str, fence: int, reason: str = "") -> Operation[bool]:
        """Give a job back to the queue while the claim with this fence is the current one; give whether it was.

        Its attempts are kept. Whoever held it hears `LeaseExpired` or `JobNotClaimed` from its next call on.
        """
        try:
            yield from self._operator.run_script("job_hand_back", job_id, _reason(reason), fence=fence)
        except (JobNotClaimed, LeaseExpired, JobNotFound):
            return False
        return True


def _kind(kind: Any) -> str:
    if not isinstance(kind, str) or not re.fullmatch(KIND, kind) or not is_unicode(kind):
        raise InvalidArgument(f"kind must be 1 to {limit('kind')} characters, no control characters")
    return kind


def _reason(reason: Any) -> str:
    if not isinstance(reason, str) or len(reason) > limit("reason") or not is_unicode(reason):
        raise InvalidArgument(f"reason must be text of at most {limit('reason')} characters")
    return reason


def _drainable(what: Any, name: Any) -> tuple[str, str]:
    if what not in DRAINABLE:
        raise InvalidArgument(f"what is drained is one of {', '.join(DRAINABLE)}")
    return what, _name(what, name, empty=what == "project")
