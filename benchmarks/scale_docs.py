"""Lay out what was measured, and what follows from it for fleets and clusters, as the tables of docs/scale.md."""

from __future__ import annotations

from collections.abc import Callable
from math import ceil, floor, log10, sqrt
from statistics import median
from typing import Any

from benchmarks.pages import filled, markdown
from shampoo_queue.contract import limit

Found = dict[str, Any]

PLANNED = 0.5  # of what Redis' thread could do at most
SHARE = 0.2  # of that thread, which a fleet may take without doing a job
FLEETS = (100, 1_000, 10_000)
LEASED = (1, 8, 32)  # jobs that a worker holds
NODES = (1, 3, 6, 12)
PROFILES = (1, 30, 300, 1_000)
GIGABIT = 125_000_000  # bytes a second
WAYS = {
    "whole": "in one step",
    "paused": "key by key, the profile paused",
    "unpaused": "key by key, nothing paused",
}


# What follows from a measured cost -------------------------------------------------------------------------------


def usual(found: Found) -> list[Found]:
    """Give the rows of workers as they are installed, on jobs of a small payload."""
    return [row for row in found["processes"] if row["places"] == 8 and row["payload"] == 100]


def job_us(found: Found) -> float:
    """Give what Redis spends on a job from its creation in bulk to its end."""
    return median(map(_job, usual(found)))


def carried(us: float, nodes: int, profiles: int) -> float:
    """Give the jobs a second at which the fullest of so many nodes is as busy as planned, profiles being alike.

    Chance gives the fullest node its even share of profiles, and about two deviations more; no node less than one.
    """
    fullest = max(1.0, profiles / nodes + 2 * sqrt(profiles / nodes * (1 - 1 / nodes)))
    return PLANNED * 1e6 / us * profiles / min(profiles, fullest)


def lease_seconds(workers: int, leased: int, renewal_us: float) -> int:
    """Give the shortest lease, in whole seconds, at which renewals take less of Redis' thread than they may.

    A worker renews when a third of the lease is over.
    """
    return max(limit("lease_min"), ceil(3 * workers * leased * renewal_us / (SHARE * 1e6)))


# Sections -------------------------------------------------------------------------------------------------------


def short(found: Found) -> str:
    """Tell the few figures that most people look for."""
    alone, us, callers = next(iter(usual(found))), job_us(found), found["callers"]
    many = FLEETS[-1]
    looks = percent(many * callers["looks_a_caller_second"] * callers["look_us"] / 1e6)
    rows = [
        [
            "one worker process of 8 places works off, when handlers do nothing",
            f"{about(alone['jobs_a_second'])} jobs a second",
        ],
        [
            "one Redis server carries, from creation to end",
            f"{about(PLANNED * 1e6 / us)} jobs a second, {about(1e6 / us)} at most",
        ],
        ["three nodes of a cluster carry, with 300 profiles", f"{about(carried(us, 3, 300))} jobs a second"],
        [f"{many:,} idle workers keep Redis' thread busy for", f"{looks} of its time"],
    ]
    return markdown(["", "on this machine"], rows)


def costs(found: Found) -> str:
    """Tell what Redis spends on each thing; the other sections compute with it."""
    callers = found["callers"]
    wide = [row for row in found["processes"] if row["places"] > 8]
    heavy = [row for row in found["processes"] if row["payload"] > 100]
    rows: list[tuple[str, float]] = [
        ("a job, created by batches and worked off by workers of 8 places", job_us(found)),
        *((f"the same with {row['places']} places", _job(row)) for row in wide),
        *((f"the same with {row['payload']:,} bytes of payload instead of 100", _job(row)) for row in heavy),
        ("a job by three calls of its own, nobody waiting", callers["single_job_us"]),
        ("the same, and an idle caller is woken for it", callers["waking_job_us"]),
        ("a look of an idle caller", callers["look_us"]),
        ("a renewal by itself", callers["renewal_us"]),
        ("a renewal among a hundred that are due together", callers["renewal_in_batch_us"]),
    ]
    return markdown(["what", "Redis µs"], [[what, f"{us:,.0f}"] for what, us in rows])


def processes(found: Found) -> str:
    heads = ["worker processes", "places each", "payload, bytes", "worked off a second, here", "Redis µs to create"]
    heads += ["to work off", "Redis busy", "worker µs", "created and worked off a second, at most"]
    return markdown(
        heads,
        [
            [
                str(row["workers"]),
                str(row["places"]),
                f"{row['payload']:,}",
                f"{row['jobs_a_second']:,.0f}",
                f"{row['redis_us_create']:.0f}",
                f"{row['redis_us_drain']:.0f}",
                percent(row["redis_busy"]),
                f"{row['client_us']:.0f}",
                about(row["saturates_at"]),
            ]
            for row in found["processes"]
        ],
    )


def capacity(found: Found) -> str:
    us = job_us(found)
    heads = ["nodes", *(f"{many:,} profile{'s' if many > 1 else ''}" for many in PROFILES)]
    rows = [[str(nodes), *(about(carried(us, nodes, profiles)) for profiles in PROFILES)] for nodes in NODES]
    return (
        f"At {us:.0f} µs a job one thread is full at {about(1e6 / us)} jobs a second; with half of that, jobs a second:"
        f"\n\n{markdown(heads, rows)}"
    )


def network(found: Found) -> str:
    rows = [next(iter(usual(found))), *(row for row in found["processes"] if row["payload"] > 100)]
    return markdown(
        ["payload, bytes", "bytes in, a job", "bytes out", "1 Gbit/s is full at, jobs a second"],
        [
            [
                f"{row['payload']:,}",
                f"{row['bytes_in']:,}",
                f"{row['bytes_out']:,}",
                about(GIGABIT / max(row["bytes_in"], row["bytes_out"])),
            ]
            for row in rows
        ],
    )


def connections(found: Found) -> str:
    return markdown(
        ["handlers run in", "connections, idle", "some places taken"],
        [[row["form"], str(row["idle"]), str(row["busy"])] for row in found["connections"]],
    )


def fleet(found: Found) -> str:
    callers = found["callers"]
    each = max(row["busy"] for row in found["connections"]) + 1  # for a renewal
    looks, us = callers["looks_a_caller_second"], callers["look_us"]
    heads = [
        "workers",
        "connections, at most",
        "their memory, MiB",
        "looks a second, all idle",
        "Redis busy with looks",
    ]
    rows = [
        [
            f"{workers:,}",
            f"{workers * each:,}",
            f"{workers * each * callers['bytes_a_connection'] / 2**20:,.0f}",
            f"{workers * looks:,.0f}",
            percent(workers * looks * us / 1e6),
        ]
        for workers in FLEETS
    ]
    return (
        f"{markdown(heads, rows)}\n\nAn idle worker looks {looks:.2f} times a second. Where every job wakes a worker, "
        f"Redis is full at {about(1e6 / callers['waking_job_us'])} jobs a second."
    )


def leases(found: Found) -> str:
    alone, together = (found["callers"][name] for name in ("renewal_us", "renewal_in_batch_us"))
    usually = limit("lease_default")
    heads = ["workers", "jobs held by each", f"renewals a second at {usually} s", "Redis busy, each by itself"]
    heads += ["those of a worker together", f"a lease that keeps it below {percent(SHARE)}"]
    rows = []
    for workers in FLEETS:
        for leased in LEASED:
            often, least = 3 * workers * leased / usually, lease_seconds(workers, leased, alone)
            rows.append(
                [
                    f"{workers:,}",
                    str(leased),
                    f"{often:,.0f}",
                    percent(often * alone / 1e6),
                    percent(often * (together if leased > 1 else alone) / 1e6),
                    f"{least:,} s",
                ]
            )
    return markdown(heads, rows)


def spread(found: Found) -> str:
    def text(judged: Found) -> str:
        return f"{judged['value']:.1f} ({judged['mean']} ± {judged['deviation']:.1f})"

    return markdown(
        ["1,000 names", "profiles by node", "slots taken", "most in one", "χ² over 3 nodes", "χ² over 64 ranges"],
        [
            [
                row["names"],
                " · ".join(map(str, row["by_node"])),
                str(row["distinct_slots"]),
                str(row["most_in_a_slot"]),
                text(row["chi2_nodes"]),
                text(row["chi2_ranges"]),
            ]
            for row in found["cluster"]["spread"]
        ],
    )


def nodes(found: Found) -> str:
    return markdown(
        ["node", "profiles", "moves a second", "scripts a second", "Redis µs a move", "busy"],
        [
            [
                str(number),
                str(row["profiles"]),
                f"{row['moves_a_second']:,.0f}",
                f"{row['scripts_a_second']:,.0f}",
                f"{row['redis_us_a_move']:.0f}",
                percent(row["redis_busy"]),
            ]
            for number, row in enumerate(found["cluster"]["nodes"], 1)
        ],
    )


def slots(found: Found) -> str:
    heads = ["server", "a slot moves", "moves", "ms each", "jobs", "lost", "completed twice", "found by the checks"]
    heads += ["calls refused", "longest call, ms"]
    rows = [
        [
            row["server"],
            WAYS[row["way"]],
            str(row["moves"]),
            f"{row['move_ms']:.0f}",
            f"{row['jobs']:,}",
            str(row["lost"] + row["untold"]),
            str(row["twice"]),
            str(row["findings"]),
            str(sum(row["refused"].values())),
            f"{row['longest_call_ms']:.0f}",
        ]
        for row in found["slots"]
    ]
    return markdown(heads, rows)


# The whole ------------------------------------------------------------------------------------------------------

# Each section, and the steps whose figures it needs.
SECTIONS: dict[str, tuple[Callable[[Found], str], tuple[str, ...]]] = {
    "short": (short, ("processes", "callers")),
    "costs": (costs, ("processes", "callers")),
    "processes": (processes, ("processes",)),
    "capacity": (capacity, ("processes",)),
    "network": (network, ("processes",)),
    "connections": (connections, ("connections",)),
    "fleet": (fleet, ("callers", "connections")),
    "leases": (leases, ("callers",)),
    "spread": (spread, ("cluster",)),
    "nodes": (nodes, ("cluster",)),
    "slots": (slots, ("slots",)),
}


def tables(found: Found) -> str:
    """Lay out every section for which there are figures, with where they were taken."""
    parts = [lay_out(found) for lay_out, needed in SECTIONS.values() if found.keys() >= set(needed)]
    return "\n\n".join([_taken(found), *parts])


def documented(text: str, found: Found) -> str:
    """Put every section between its marks in the page; raise KeyError for a step or a mark that is missing."""
    sections = {name: lay_out(found) for name, (lay_out, _) in SECTIONS.items()}
    return filled(text, "scale", {"taken": _taken(found), **sections})


def _taken(found: Found) -> str:
    machine, size = found["machine"], found["size"]
    where = f"{machine['cores']} cores, {machine['system']}, Python {machine['python']}, {found.get('server', 'Redis')}"
    packages = ", ".join(f"{name} {number}" for name, number in found["versions"].items())
    what = (
        f"{size['jobs']:,} jobs in each row of workers",
        f"{size['callers']:,} idle callers for {size['idle_seconds']:.0f} s",
        f"load on {size['profiles']} profiles of a cluster for {size['load_seconds']:.0f} s",
    )
    return f"Taken {found['began_at'][:10]} on {where}, which kept nothing on disk; {packages}: {', '.join(what)}."


def about(value: float) -> str:
    """Give a computed value with as many digits as it deserves: two."""
    if value <= 0:
        return "0"
    step = 10 ** max(0, floor(log10(value)) - 1)
    return f"{round(value / step) * step:,}"


def percent(share: float) -> str:
    return f"{share * 100:.1f} %" if share < 0.1 else f"{share * 100:.0f} %"


def _job(row: Found) -> float:
    return float(row["redis_us_create"] + row["redis_us_drain"])
