"""Lay out where the time of a job goes as the tables of docs/performance.md."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from benchmarks.pages import filled, markdown

Found = dict[str, Any]

HEADS = {
    "create": "creating",
    "drain": "working off a backlog",
    "places": "a worker's places",
    "loop": "the event loop of an async worker",
    "disk": "durability, creating",
    "socket": "where the server is on the same machine",
}
LEAST_US = 0.05  # a job: a part that takes less is not shown
LEAST = 0.005  # calls a job: a command that is called less often is not shown


def whole(found: Found) -> str:
    """Tell how the time of a job by the clock is made up."""
    heads = ["µs a job", "by the clock", "the client", "the server", "elsewhere", "both at once", "jobs a second"]
    rows = [
        [
            road["title"],
            *(_us(road[name]) for name in ("wall_us", "client_us", "server_us", "elsewhere_us", "at_once_us")),
            f"{road['rate']:,.0f}",
            f"{road['x_floor']:.2f}",
        ]
        for road in found["roads"]
    ]
    floors = [road["floor"] for road in found["roads"]]
    mean = {name: sum(one[name] for one in floors) / len(floors) for name in floors[0]}
    rows.append(
        [
            "the floor: one no-op script",
            _us(1e6 / mean["rate"]),
            _us(mean["client_us"]),
            _us(mean["server_us"]),
            _us(max(0.0, 1e6 / mean["rate"] - mean["client_us"] - mean["server_us"])),
            "",
            f"{mean['rate']:,.0f}",
            "1",
        ]
    )
    return markdown([*heads, "× floor"], rows)


def client(found: Found) -> str:
    return _parts(found, "client")


def server(found: Found) -> str:
    return _parts(found, "server")


def _parts(found: Found, side: str) -> str:
    """Tell each part's microseconds and its share of its side."""
    roads = found["roads"]
    names = [name for name in roads[0][side] if any(road[side][name] >= LEAST_US for road in roads)]
    rows = [[name, *(_share(road[side][name], road[f"{side}_us"]) for road in roads)] for name in names]
    rows.append(["**in all**", *(f"**{_us(road[f'{side}_us'])}**" for road in roads)])
    return markdown(["µs a job", *(road["title"] for road in roads)], rows)


def commands(found: Found) -> str:
    """Tell how often each command is called for a job, and what the server says that it takes."""
    roads = found["roads"]
    names = sorted({name for road in roads for name in road["calls"]} - {"evalsha"})
    rows = []
    for name in ["evalsha", *names]:
        calls = [road["calls"].get(name, (0.0, 0.0)) for road in roads]
        if max(many for many, _ in calls) >= LEAST:
            cells = [f"{_count(many)} · {_us(us)}" if many >= LEAST else "" for many, us in calls]
            rows.append([f"`{name.upper().replace('|', ' ')}`", *cells])
    return markdown(["calls · µs, a job", *(road["title"] for road in roads)], rows)


def wire(found: Found) -> str:
    rows = [
        [road["title"], _count(road["round_trips"]), f"{road['bytes_in']:,.0f}", f"{road['bytes_out']:,.0f}"]
        for road in found["roads"]
    ]
    return markdown(["a job", "round trips", "bytes to the server", "bytes back"], rows)


def ways(found: Found) -> str:
    """Tell each way's rate as a multiple of the first of its group."""
    parts = []
    for group, title in HEADS.items():
        rows = [
            [row["what"], f"{row['x_first']:.2f}", _us(row["client_us"]), _us(row["server_us"])]
            for row in found["ways"]
            if row["group"] == group
        ]
        if rows:
            parts.append(markdown([title, "jobs a second, ×", "client µs a job", "server µs"], rows))
    return "\n\n".join(parts)


def pieces(found: Found) -> str:
    return markdown(["by itself", "µs"], [[name, f"{us:.2f}"] for name, us in found["pieces"].items()])


# What was measured of 0.4.0: a job created in a bulk, and worked off by a loop of claim_many and complete_many, now one
# of turns. By what a road's row calls each: the figure of the one and of the other.
BEFORE = {"commands": (16.0, 41.0), "server_us": (58.8, 147.0), "x_floor": (0.45, 0.27)}
TOLD = {"commands": "commands a job", "server_us": "server µs a job", "x_floor": "jobs a second, × floor"}


def batches(found: Found) -> str:
    """Hold batches of one script against what they were in 0.4.0: one script for each job, all sent in one go."""
    by_name = {road["name"]: road for road in found["roads"]}
    rows = []
    for column, (created, drained) in BEFORE.items():
        now = [by_name[name][column] for name in ("bulk", "turn")]
        rows.append([TOLD[column], f"{created:g}", f"{now[0]:.3g}", f"{drained:g}", f"{now[1]:.3g}"])
    return markdown(["batches", "create: 0.4.0", "now", "work off: 0.4.0", "now"], rows)


# Each section, and the step whose figures it needs.
SECTIONS: dict[str, tuple[Callable[[Found], str], str]] = {
    "whole": (whole, "roads"),
    "client": (client, "roads"),
    "wire": (wire, "roads"),
    "server": (server, "roads"),
    "commands": (commands, "roads"),
    "batches": (batches, "roads"),
    "pieces": (pieces, "pieces"),
    "ways": (ways, "ways"),
}


def tables(found: Found) -> str:
    """Lay out every section for which there are figures, with where they were taken."""
    return "\n\n".join([_taken(found), *(lay_out(found) for lay_out, needed in SECTIONS.values() if needed in found)])


def documented(page: str, found: Found) -> str:
    """Put every section between its marks in the page; raise KeyError for a step or a mark that is missing."""
    sections = {name: lay_out(found) for name, (lay_out, _) in SECTIONS.items()}
    return filled(page, "budget", {"taken": _taken(found), **sections})


def _taken(found: Found) -> str:
    where, size = found["machine"], found["size"]
    packages: Sequence[str] = [f"{name} {number}" for name, number in found["versions"].items()]
    return (
        f"Taken {found['began_at'][:10]} on {where['cores']} cores, {where['system']}, Python {where['python']},"
        f" {found.get('server', 'Redis')}; {', '.join(packages)}. {size['rounds']} turns of {size['window']} s each,"
        f" the middle one shown; {size['sampled']} s of samples."
    )


def _share(us: float, of: float) -> str:
    return f"{_us(us)} · {us / of * 100:.0f} %" if us >= LEAST_US else ""


def _us(us: float) -> str:
    return f"{us:,.0f}" if us >= 99.5 else f"{us:.1f}"


def _count(many: float) -> str:
    return f"{many:.2f}".rstrip("0").rstrip(".")
