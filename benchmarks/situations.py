"""The moves whose commands are counted, each in its telling situations.

A situation is given a stage, does what comes before, and gives the one call to be counted.
"""

from __future__ import annotations

from collections.abc import Callable

from benchmarks.stage import Stage
from shampoo_queue import ToolError

Call = Callable[[], object]
Situation = Callable[[Stage], Call]

SITUATIONS: dict[str, dict[str, Situation]] = {}
MISSING = "00000000-0000-4000-8000-000000000000"
MINE = "a-request-id-of-the-caller"


def situation(move: str, name: str) -> Callable[[Situation], Situation]:
    """Enter a function in the table."""

    def enter(begin: Situation) -> Situation:
        if name in SITUATIONS.setdefault(move, {}):
            raise ValueError(f"{move} has two situations called {name}")
        SITUATIONS[move][name] = begin
        return begin

    return enter


def refused(code: str, call: Call) -> Call:
    """Make a call that must be refused with this code."""

    def ask() -> None:
        try:
            call()
        except ToolError as refusal:
            if refusal.code == code:
                return
            raise
        raise AssertionError(f"it was to be refused as {code}")

    return ask


def again(call: Call) -> Call:
    """Make a call a first time, which is not counted, and give it to be made once more."""
    call()
    return call
