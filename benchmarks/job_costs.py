"""Sum up what was counted in each turn as rows: what a job cost to create and to work off."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import median
from typing import Any

from benchmarks.contestants import Contestant
from benchmarks.load import cost


def summed_up(turns: Mapping[Contestant, Sequence[dict[str, Any]]]) -> dict[str, list[dict[str, Any]]]:
    """Give the rows of each part, the fastest first. All forms of one queue have created alike: they share a row."""
    created_by: dict[tuple[str, str], list[dict[str, Any]]] = {}
    found: dict[str, list[dict[str, Any]]] = {"create": [], "bulk": [], "drain": [], "contract": [], "both": []}
    for contestant, those in turns.items():
        created_by.setdefault((contestant.queue, contestant.engine), []).extend(those)
        worked = [turn for turn in those if "drain" in turn]
        if worked:
            part = "contract" if contestant.is_loop else "drain"
            found[part].append(row(contestant.name, contestant.engine, contestant.drain_note, part, worked))
        if worked and not contestant.is_loop:
            found["both"].append(both(contestant, worked))
    for (name, engine), those in created_by.items():
        for part in ("create", "bulk"):
            if those and part in those[0]:
                found[part].append(row(name, engine, "", part, those))
    for rows in found.values():
        rows.sort(key=lambda one: -one.get("x_floor", -one.get("server_us", 0.0)))
    return found


def row(name: str, engine: str, note: str, part: str, turns: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Give the medians of what a job cost in each turn; ``turns`` holds what they are computed from."""
    key = "drain" if part == "contract" else part
    raw = [{"round": turn["round"], **turn[key], "floors": turn["floors"]} for turn in turns]
    costs = [cost(turn, turn["floors"]) for turn in raw]
    rates = [one["rate"] for one in costs]
    return {
        "name": name,
        "engine": engine,
        "note": note,
        "jobs": sum(turn["jobs"] for turn in raw),
        **{name: round(median(one[name] for one in costs), 3) for name in costs[0]},
        "rate_least": round(min(rates), 3),
        "rate_most": round(max(rates), 3),
        "turns": raw,
    }


def both(contestant: Contestant, turns: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Give what the server spent on a job in all: to create it, in bulk where the queue can, and to work it off."""
    how = "bulk" if "bulk" in turns[0] else "create"
    raw = [
        {"round": turn["round"], "created": turn[how], "drained": turn["drain"], "floors": turn["floors"]}
        for turn in turns
    ]
    pairs = [(cost(turn["created"], turn["floors"]), cost(turn["drained"], turn["floors"])) for turn in raw]
    return {
        "name": contestant.name,
        "engine": contestant.engine,
        "created": how,
        "created_us": round(median(one["server_us"] for one, _ in pairs), 3),
        "drained_us": round(median(two["server_us"] for _, two in pairs), 3),
        "server_us": round(median(one["server_us"] + two["server_us"] for one, two in pairs), 3),
        "server_x_floor": round(median(one["server_x_floor"] + two["server_x_floor"] for one, two in pairs), 3),
        "turns": raw,
    }
