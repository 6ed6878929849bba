"""Measure the rows of the table at both sizes, and lay out the results."""

import re
import sys
import time
from collections.abc import Sequence
from contextlib import nullcontext
from typing import NamedTuple

from benchmarks.harness import BenchmarkError, Options, format_cells, format_number
from benchmarks.width.features import FEATURES, Feature
from benchmarks.width.meter import GROWTH, Cost, find_excess, measure_call
from benchmarks.width.site import Site, open_site
from benchmarks.width.ways import INTERFACES, SERVED, run_shampoo

USUAL_JOBS = 1_000
MIN_JOBS = 200
REPEAT_SECONDS = 0.8  # a call is repeated only while its rounds have taken less than this


class Result(NamedTuple):
    """The cost of one feature through one interface."""

    feature: Feature
    interface: str
    usual: Cost
    large: Cost

    def list_problems(self) -> list[str]:
        """Describe each figure that grows faster than the feature's work."""
        name, work, *_ = self.feature
        return [
            f"{name}, {self.interface}: {work} work, but {each}" for each in find_excess(work, self.usual, self.large)
        ]

    def describe(self) -> str:
        """Return all figures on one line."""
        ms, cpu_ms, commands, mib = (_format_pair(*pair) for pair in zip(self.usual, self.large, strict=True))
        return f"{self.feature.name}, {self.interface}: {ms} ms, {cpu_ms} CPU ms, {commands} commands, {mib} MiB"


def measure_width(options: Options, features: Sequence[Feature] = FEATURES) -> str:
    """Return a Markdown table of times. Raises `BenchmarkError` if a call fails, or grows faster than its work."""
    rows = select_rows(features, options.rows)
    size = max(MIN_JOBS, options.scaled(USUAL_JOBS))
    results = []
    with open_site(options.server, size) as usual, open_site(options.server, GROWTH * size) as large:
        bare_command_kib = run_shampoo(usual, "task", "list").peak_kib

        def compare(feature: Feature, interface: str) -> Result:
            costs = [measure_row(site, feature, interface, options.rounds, bare_command_kib) for site in (usual, large)]
            result = Result(feature, interface, *costs)
            print(result.describe(), file=sys.stderr)
            return result

        for row in rows:
            result = compare(*row)
            # Measure a suspect again, because another process can slow down one measurement.
            results.append(compare(*row) if result.list_problems() else result)
    problems = [problem for result in results for problem in result.list_problems()]
    if problems:
        raise BenchmarkError("\n  ".join(["these rows grow faster than their work:", *problems]))
    return _format_results(results)


def select_rows(features: Sequence[Feature], pattern: str) -> list[tuple[Feature, str]]:
    """Return each feature and interface whose label, such as "job_claim, HTTP", matches a regular expression."""
    rows = [(feature, interface) for feature in features for interface in INTERFACES if interface in feature.ways]
    selected = [
        (feature, interface) for feature, interface in rows if re.search(pattern, f"{feature.name}, {interface}")
    ]
    if not selected:
        raise BenchmarkError(f"--rows matches none of: {', '.join(feature.name for feature in features)}")
    return selected


def measure_row(site: Site, feature: Feature, interface: str, rounds: int, bare_command_kib: int = 0) -> Cost:
    """Return the least time and commands of several rounds, and the most memory, which only the first may need."""
    costs: list[Cost] = []
    deadline = time.monotonic() + REPEAT_SECONDS
    while not costs or (len(costs) < rounds and time.monotonic() < deadline):
        site.restore()
        case = feature.prepare(site.profile)
        try:
            with nullcontext() if interface in SERVED else site.suspend_serve():
                costs.append(measure_call(site, interface, feature.ways[interface], case, bare_command_kib))
        except BenchmarkError as error:
            raise BenchmarkError(f"{feature.name}, {interface}: {error}") from None
    ms, cpu_ms, commands, mib = zip(*costs, strict=True)
    return Cost(min(ms), min(cpu_ms), min(commands), max(mib))


def _format_results(results: Sequence[Result]) -> str:
    cells: dict[tuple[str, str], dict[str, str]] = {}
    for feature, interface, usual, large in results:
        cells.setdefault((feature.name, feature.work), {})[interface] = _format_pair(usual.ms, large.ms)
    rows = [[*label, *(row.get(interface, "-") for interface in INTERFACES)] for label, row in cells.items()]
    return format_cells(["work", *INTERFACES], rows)


def _format_pair(usual: float, large: float) -> str:
    return "→".join(format_number(float(f"{value:.2g}")) for value in (usual, large))
