"""Lay out what soaks and mutants have shown as the tables of docs/verification.md.

A run is the document that ``shampoo soak --json`` prints, kept in ``docs/verification/runs``; what the mutants came to
is ``docs/verification/mutants.json``. ``python -m benchmarks.soak_docs`` puts them into the page.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from benchmarks.pages import filled, markdown
from shampoo_queue.soak.faults import FAULTS
from shampoo_queue.soak.report import COUNTS

Found = dict[str, Any]
Runs = dict[str, Found]

PAGE = Path(__file__).parents[1] / "docs" / "verification.md"
RUNS, MUTANTS = PAGE.with_suffix("") / "runs", PAGE.with_suffix("") / "mutants.json"
TIMES = PAGE.with_suffix("") / "times.json"  # by ``RECORD=1 pytest -m slow tests/system/security/test_times.py``
MIB = 2**20


def runs_of(folder: Path) -> Runs:
    """Read the recorded runs by name."""
    return {path.stem: json.loads(path.read_text("utf-8")) for path in sorted(folder.glob("*.json"))}


def totals(found: Runs) -> str:
    """Sum all runs up in one paragraph."""
    if not found:
        return "No run is recorded."
    sums = Counter({name: sum(run[name] for run in found.values()) for name in ("seconds", *COUNTS)})
    servers = ", ".join(sorted({run["server"] for run in found.values()}))
    faults_ = sum(sum(run["faults"].values()) for run in found.values())
    rounds = sum(run["rounds"] for run in found.values())
    violations = sum(len(run["violations"]) for run in found.values())
    return " ".join(
        [
            f"**{sums['calls']:,} calls judged** in {sums['seconds'] / 60:,.0f} minutes on {servers}:",
            f"{sums['singles']:,} made by themselves, the others as parts of batches and lists.",
            f"{sums['events']:,} were accepted moves. They make {sums['histories']:,} histories of jobs and lanes.",
            f"{_share(sums, 'overlapping')} of the calls overlapped with another one on the same job or lane,",
            f"{_share(sums, 'unknown')} never got an answer. {faults_:,} faults were injected.",
            f"They came in {rounds} rounds of half a minute; after each the rest is worked off, judged and pruned.",
            f"**Violations: {violations}.**",
        ]
    )


def runs(found: Runs) -> str:
    heads = [
        "run",
        "seed",
        "version",
        "scripts",
        "server",
        "minutes",
        "clients",
        "calls judged",
        "by themselves",
        "accepted moves",
    ]
    heads += ["histories", "overlapping", "no answer", "verdict"]
    rows = [
        [
            f"[{name}](verification/runs/{name}.json)",
            str(run["seed"]),
            run["version"],
            f"`{run['scripts']}`" if "scripts" in run else "earlier",
            run["server"],
            f"{run['seconds'] / 60:.1f}",
            str(run["clients"]),
            *(f"{run[count]:,}" for count in ("calls", "singles", "events", "histories")),
            _share(run, "overlapping"),
            _share(run, "unknown"),
            run["verdict"],
        ]
        for name, run in found.items()
    ]
    return markdown(heads, rows)


def faults(found: Runs) -> str:
    """Tell how often each fault was injected, run by run."""
    rows = [
        [f"{what} (`{fault}`)", *(f"{run['faults'].get(fault, 0):,}" for run in found.values())]
        for fault, what in FAULTS.items()
    ]
    return markdown(["fault", *found], rows)


def memory(found: Runs) -> str:
    """Tell what each process, and the server's data, took after the first round, at most, and after the last."""
    names = dict.fromkeys(name for run in found.values() for name in run["memory"])
    rows = [[name, *(_mib(run["memory"].get(name, ())) for run in found.values())] for name in names]
    rows.append(["data in the server, pruned", *(_mib(run["stored"]) for run in found.values())])
    rows.append(["lanes among it, which are kept", *(f"{run['lanes']:,}" for run in found.values())])
    return markdown(["MiB: first / most / last", *found], rows)


def mutants(found: Found | None) -> str:
    if found is None:
        return "`make mutants` has not been recorded for this page."
    killed, of = len(found["killed"]), len(found["killed"]) + len(found["survived"])
    return f"**{killed} of {of} [mutants](verification/mutants.json) killed**, of the scripts `{found['scripts']}`."


def times(found: Found) -> str:
    """Tell how long calls take where something is hidden and where it is not there, and how sure the difference is."""
    rows = [
        [f"`{tool}`", f"{one['samples']:,}", *(f"{us:,.1f}" for us in one["medians"]), f"{one['deviation']:+.1f}"]
        for tool, one in found.items()
    ]
    return markdown(["call", "pairs", "hidden, µs", "not there, µs", "standard deviations"], rows)


def documented(page: str, found: Runs, killed: Found | None, timed: Found) -> str:
    """Put every section between its marks in the page."""
    sections = {"totals": totals(found), "runs": runs(found), "faults": faults(found), "memory": memory(found)}
    return filled(page, "soak", {**sections, "mutants": mutants(killed), "times": times(timed)})


def recorded() -> str:
    """Give the page as the recorded runs make it."""
    killed = json.loads(MUTANTS.read_text("utf-8")) if MUTANTS.exists() else None
    return documented(PAGE.read_text("utf-8"), runs_of(RUNS), killed, json.loads(TIMES.read_text("utf-8")))


def _share(found: Found | Counter[str], part: str) -> str:
    return f"{100 * found[part] / max(1, found['calls']):.2g} %"


def _mib(bounds: Iterable[int]) -> str:
    return " / ".join(f"{size / MIB:.1f}" for size in bounds)


if __name__ == "__main__":
    PAGE.write_text(recorded(), "utf-8")
