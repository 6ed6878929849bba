"""Tell a history by hand: calls on one job or lane, one after the other unless it says otherwise."""

from __future__ import annotations

from math import inf
from typing import Any, Self

from tests.soak.judge import ACCEPTED, UNKNOWN, Call, Unexplained, job, lane, unexplained
from tests.soak.parts import Event

LEASE = 10_000
ROLES = {"boss": "conductor", "other": "conductor", "ops": "operator", "stranger": "stranger"}
NAMES = {"create": "created", "claim": "claimed", "release": "released", "cancel": "failed"}
AT_ONCE = 1_000_000  # nanoseconds that a call takes unless told otherwise; an instant counts milliseconds


class Story:
    """The calls so far. Instants are the server's, in milliseconds, and the callers' clocks agree."""

    def __init__(self) -> None:
        self.calls: list[Call] = []
        self.turns = 0

    def call(
        self,
        at: int,
        who: str,
        does: str,
        said: Any = ACCEPTED,
        *,
        given: Any = None,
        fence: str = "",
        until: float | None = None,
        told: bool | None = None,
    ) -> Self:
        """Add a call that the server answered at an instant, or, with ``until``, at any from there to that one.

        ``told`` says whether an event tells of it; unless given, of all that change something.
        """
        changes = said in (ACCEPTED, UNKNOWN) or (isinstance(said, tuple) and does != "look")
        turn = 0
        if (does != "renew" and changes) if told is None else told:
            self.turns += 1
            turn = self.turns
        ended = (at if until is None else until) * 1_000_000 + AT_ONCE
        latest = at if until is None or turn else until
        given = 0 if given is None and does in ("create", "release") else given
        call = Call(at * 1_000_000, ended, who, ROLES.get(who, "worker"), does, given, fence, said, at, latest, turn)
        self.calls.append(call)
        return self

    def but(self, **facts: Any) -> Self:
        """Change what the last call is."""
        self.calls[-1] = self.calls[-1]._replace(**facts)
        return self

    def create(self, at: int = 1_000, delay: int = 0) -> Self:
        return self.call(at, "boss", "create", given=delay)

    def claim(self, at: int, who: str, attempt: int, fence: int | None = None, until: int | None = None) -> Self:
        """Let somebody hear of a claim; the fence and the end of the lease are right unless given."""
        said = (attempt, fence or at, until or at + LEASE)
        return self.call(at, who, "claim", said, given=(LEASE, False))

    def judged_as_job(self) -> Unexplained | None:
        return unexplained(self.calls, job)

    def judged_as_lane(self) -> Unexplained | None:
        return unexplained(self.calls, lane)

    def events(self) -> list[Event]:
        """The events that tell of these calls."""
        found = []
        for call in self.calls:
            if call.turn:
                attempts, fence, _ = call.said if call.does == "claim" and call.said else (0, 0, 0)
                name = f"job.{NAMES.get(call.does, call.does)}"
                facts = (call.earliest, str(attempts), str(fence), f"r{call.turn}", call.turn)
                found.append(Event(100 + call.turn, name, "j", call.who, *facts))
        return found


def why(stuck: Unexplained | None) -> str:
    """Say why the first call that has no place has none."""
    assert stuck, "the judge accepts it"
    return stuck.stuck[0][1]


__all__ = ["ACCEPTED", "LEASE", "UNKNOWN", "Story", "inf", "why"]
