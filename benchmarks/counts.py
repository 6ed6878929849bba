"""Count exactly what a move costs: the commands that the server runs for it, by name, and the round trips.

``python -m benchmarks.counts`` prints the table, ``--write`` keeps it in commands.json beside this file, ``--check``
names each difference from what is kept. The clock stands still and nobody else uses the server, so that counts are the
same on every machine, and one that changed tells of work that changed.
"""

from __future__ import annotations

import argparse
import json
import logging
import shutil
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from benchmarks import situations_batches, situations_claims, situations_jobs, situations_lanes  # noqa: F401, each enters its own
from benchmarks.report import table
from benchmarks.servers import Server, started
from benchmarks.situations import SITUATIONS, Situation
from benchmarks.stage import Connection, Instants, Stage, instants
from benchmarks.tally import spent
from shampoo_queue import ShampooError

KEPT = Path(__file__).with_name("commands.json")
ENGINES = ("redis", "embedded")
TABLES = ("commands", "round_trips")
ACCEPT = "if that is meant, accept it with: make counts"

# Commands by name, or a number, by move and situation; where engines differ, by engine below that.
Table = dict[str, dict[str, Any]]
Found = dict[str, Table]


class Uncountable(Exception):
    """A situation did not come about, or one and the same call cost something else in its second run."""


def measure(engine: str, times: int = 2) -> Found:
    """Count every move on one engine, each in so many fresh profiles. Raises `Uncountable`."""
    found: Found = {name: {} for name in TABLES}
    with started(engine) as server, instants() as at:
        for move, cases in SITUATIONS.items():
            for case, begin in cases.items():
                try:
                    first, *others = (_counted(server, at, begin) for _ in range(times))
                except (AssertionError, ShampooError) as error:
                    raise Uncountable(f"{move}, {case}, on {engine}: {error}") from error
                if any(other != first for other in others):
                    raise Uncountable(f"{move}, {case}, on {engine}: it cost {first}, then {others}")
                for name in TABLES:
                    found[name].setdefault(move, {})[case] = first[name]
    return found


def _counted(server: Server, at: Instants, begin: Situation) -> dict[str, Any]:
    stage = Stage(server, at)
    try:
        call = begin(stage)
        stage.rest()
        Connection.sendings = 0
        commands = spent(stage.raw, call).calls
        if not Connection.sendings:
            raise AssertionError("the call went past the connections that are counted")
        return {"commands": dict(sorted(commands.items())), "round_trips": Connection.sendings}
    finally:
        stage.close()


def merged(of_engines: Mapping[str, Found]) -> Found:
    """Bring the engines' tables together: one figure where they agree, one for each where they do not."""
    first = next(iter(of_engines.values()))
    return {
        name: {
            move: {
                case: _one_or_each({engine: found[name][move][case] for engine, found in of_engines.items()})
                for case in cases
            }
            for move, cases in first[name].items()
        }
        for name in TABLES
    }


def _one_or_each(of_engines: Mapping[str, Any]) -> Any:
    first, *others = of_engines.values()
    return first if all(other == first for other in others) else dict(of_engines)


def of_engine(kept: Found, engine: str) -> Found:
    """Give the table as it is for one engine."""
    return {
        name: {
            move: {
                case: figure[engine] if isinstance(figure, dict) and engine in figure else figure
                for case, figure in cases.items()
            }
            for move, cases in moves.items()
        }
        for name, moves in kept.items()
    }


def differences(was: Found, now: Found) -> Iterator[str]:
    """Say, a line each, what costs more or less than it did, what is new and what is gone."""
    for name in TABLES:
        before, after = was.get(name, {}), now.get(name, {})
        for move in dict.fromkeys([*before, *after]):
            cases, cases_now = before.get(move, {}), after.get(move, {})
            for case in dict.fromkeys([*cases, *cases_now]):
                if case not in cases or case not in cases_now:
                    yield f"{move}, {case}: {'is gone' if case in cases else 'is new'} ({name})"
                elif cases[case] != cases_now[case]:
                    yield f"{move}, {case}: {_differs(name, cases[case], cases_now[case])}"


def _differs(name: str, was: Any, now: Any) -> str:
    if isinstance(was, int) and isinstance(now, int):
        return f"{_more_or_less(was, now)} {name}: was {was}, is {now}"
    total_was, total_now = sum(was.values()), sum(now.values())
    changed = [
        f"{command} was {was.get(command, 0)}, is {now.get(command, 0)}"
        for command in sorted(was.keys() | now.keys())
        if was.get(command, 0) != now.get(command, 0)
    ]
    return f"{_more_or_less(total_was, total_now)} {name}: was {total_was}, is {total_now} ({'; '.join(changed)})"


def _more_or_less(was: int, now: int) -> str:
    return f"{abs(now - was)} {'more' if now > was else 'fewer'}" if now != was else "other"


def read() -> Found:
    """Read what is kept."""
    found: Found = json.loads(KEPT.read_text("utf-8"))
    return found


def write(found: Found) -> None:
    """Keep a table, a line for each figure, so that a change of one is a change of a line."""
    parts = []
    for name in TABLES:
        moves = []
        for move, cases in found[name].items():
            lines = [f"   {json.dumps(case)}: {json.dumps(figure)}" for case, figure in cases.items()]
            moves.append(f"  {json.dumps(move)}: {{\n" + ",\n".join(lines) + "\n  }")
        parts.append(f" {json.dumps(name)}: {{\n" + ",\n".join(moves) + "\n }")
    KEPT.write_text("{\n" + ",\n".join(parts) + "\n}\n", "utf-8")


def text(found: Found) -> str:
    """Lay the figures out in plain text: how many commands, which, and how many round trips."""
    rows = []
    for move, cases in found["commands"].items():
        for case, figure in cases.items():
            trips = found["round_trips"][move][case]
            for engine, calls in figure.items() if set(figure) <= set(ENGINES) else [("", figure)]:
                names = " ".join(f"{name}:{many}" for name, many in calls.items())
                told = f"{case} ({engine})" if engine else case
                rows.append((move, told, str(sum(calls.values())), str(trips), names))
    return table(("move", "situation", "commands", "round_trips", "by name"), rows)


def main() -> None:
    """Count, and print, keep or compare."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.counts", description=(__doc__ or "").splitlines()[0])
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--write", action="store_true", help=f"keep the table in {KEPT.name}")
    what.add_argument("--check", action="store_true", help="name what differs from what is kept; 1 if anything does")
    given = parser.parse_args()
    if shutil.which("redis-server") is None:
        parser.exit(2, "redis-server is not on PATH\n")
    logging.getLogger("shampoo_queue").setLevel(logging.ERROR)  # that this server keeps nothing on disk is known
    try:
        found = merged({engine: measure(engine) for engine in ENGINES})
    except Uncountable as error:
        parser.exit(2, f"cannot be counted: {error}\n")
    if given.check:
        lines = list(differences(read(), found))
        print("\n".join([*lines, ACCEPT] if lines else ["every move costs what it did"]))
        sys.exit(bool(lines))
    if given.write:
        write(found)
    print(text(found))


if __name__ == "__main__":
    main()
