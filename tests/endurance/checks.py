"""Judge the measurements of a run. Nothing here does I/O, and times are seconds since the run's start."""

import itertools
import statistics
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, TypedDict

from tests.soak.progress import BOUND_SECONDS

MIB = 2**20
# A worker's poll finds a job within `BOUND_SECONDS` even without a wake-up, so most probes must be much faster.
PROMPT_SECONDS = 1.0
PROMPT_SHARE = 0.95
MAX_REPEAT_SHARE = 0.01  # a kill repeats only the jobs that were in progress
SETTLE_SECONDS = 60.0  # for a new process to warm up, and for idempotency records to start expiring
MIN_LIFE_SHARE = 1 / 15  # of the run; shorter lives are not judged
# The growth that still counts as level: an amount, plus a share of the earlier value.
TOLERANCES = {
    "memory_mib": (1, 0.05),
    "data_mib": (1, 0.03),
    "keys": (300, 0.01),
    # A pool keeps the connections of its busiest moment, and the backlog after a later outage can be busier.
    "connections": (2, 0.25),
    "files": (2, 0.2),
    "threads": (1, 0),
}


class Reading(TypedDict):
    """One process at one time. `levels` has some of the keys of `TOLERANCES`; only a Redis server has a `role`."""

    pid: int
    role: str
    cpu_seconds: float
    levels: dict[str, float]


@dataclass(frozen=True)
class Sample:
    """The fleet at one time. `acknowledged` and `ran` are totals, and `ran` counts only acknowledged jobs."""

    at: float
    acknowledged: int
    ran: int
    processes: dict[str, Reading]


@dataclass
class Fault:
    """A kill. Its window lasts until the restarted process or the new primary answers."""

    name: str
    failover: bool
    start: float
    end: float = float("inf")


@dataclass(slots=True)
class Probe:
    """A job for a worker that has a free slot. `started_at` is None until it starts."""

    worker: str
    claimable_at: float
    started_at: float | None = None
    attempt: int = 1


@dataclass(frozen=True)
class Verdict:
    """The result of a check. It is undecided if the run was too short to tell."""

    result: Literal["passed", "failed", "undecided"]
    summary: str
    problems: list[str] = field(default_factory=list)


def decide(summary: str, problems: list[str]) -> Verdict:
    """Return a verdict that fails if there is any problem."""
    return Verdict("failed" if problems else "passed", summary, problems)


class Tally:
    """Which jobs of a stream were acknowledged and which ran, in one byte each. Either can be reported first."""

    ACKNOWLEDGED = 1
    RAN = 2

    def __init__(self) -> None:
        self._flags = bytearray()
        self.repeats = 0

    def mark(self, numbers: Iterable[int], flag: int) -> None:
        """Set a flag of these jobs."""
        flags = self._flags
        for number in numbers:
            if number >= len(flags):
                flags.extend(bytes(number + 1 - len(flags)))
            if flags[number] & flag:
                self.repeats += 1
            flags[number] |= flag

    def count_ran(self) -> int:
        """Return the number of acknowledged jobs that ran."""
        return self._flags.count(self.ACKNOWLEDGED | self.RAN)

    def count_missing(self) -> int:
        """Return the number of acknowledged jobs that have not run."""
        return self._flags.count(self.ACKNOWLEDGED)

    def find_missing(self) -> int:
        """Return the number of the first of those."""
        return self._flags.index(self.ACKNOWLEDGED)


def check_jobs(tallies: Mapping[str, Tally], finished: Mapping[str, float], unfinished: Mapping[str, int]) -> Verdict:
    """Every acknowledged job ran, the queue counts as many as `finished` for its kind, and none is `unfinished`."""
    problems = [f"{count:,} jobs are still {status}" for status, count in unfinished.items() if count]
    for kind, tally in tallies.items():
        if tally.count_missing():
            problems.append(f"{tally.count_missing():,} {kind} jobs never ran, first number {tally.find_missing()}")
        if finished.get(kind, 0) < tally.count_ran():
            problems.append(f"{tally.count_ran():,} {kind} jobs ran, but {finished.get(kind, 0):,.0f} finished")
    ran = sum(tally.count_ran() for tally in tallies.values())
    repeats = sum(tally.repeats for tally in tallies.values())
    if repeats > MAX_REPEAT_SHARE * ran:
        problems.append(f"{repeats:,} repeats are more than the kills explain")
    return decide(f"{ran:,} acknowledged jobs ran, with {repeats:,} repeats", problems)


def check_rate(samples: Sequence[Sample], required: float) -> Verdict:
    """Jobs ran at the required rate, outages included. The last quarter counts by itself, so a slowdown fails too."""
    last = samples[-1]
    earlier = samples[(len(samples) - 1) * 3 // 4]
    rates = {"overall": last.ran / last.at}
    if earlier is not last:
        rates["in the last quarter"] = (last.ran - earlier.ran) / (last.at - earlier.at)
    summary = ", ".join(f"{rate:,.0f} jobs a second {period}" for period, rate in rates.items())
    return decide(summary, [f"under {required:,g} {period}" for period, rate in rates.items() if rate < required])


def measure_wait(probe: Probe, faults: Sequence[Fault], now: float) -> float | None:
    """Return a probe's longest wait outside fault windows, or None if a fault cost it an attempt."""
    until = now if probe.started_at is None else probe.started_at
    since = probe.claimable_at
    longest = 0.0
    for fault in faults:
        if fault.start <= until and since <= fault.end:
            if probe.attempt > 1:
                return None
            longest = max(longest, fault.start - since)
            since = fault.end
    return max(longest, until - since)


def check_probes(probes: Iterable[Probe], faults: Sequence[Fault], now: float) -> Verdict:
    """No job waits beside an idle worker, and every worker starts nearly all of its probes promptly."""
    waits = defaultdict(list)
    problems = []
    for probe in probes:
        wait = measure_wait(probe, faults, now)
        if wait is not None:
            waits[probe.worker].append(wait)
            if wait > BOUND_SECONDS:
                problems.append(f"a probe of {probe.worker} from {probe.claimable_at:.0f} s waited {wait:.1f} s")
    if not waits:
        return Verdict("undecided", "no probe was judged")
    for worker, values in waits.items():
        share = sum(wait <= PROMPT_SECONDS for wait in values) / len(values)
        if share < PROMPT_SHARE:
            problems.append(f"{worker} started only {share:.0%} of its probes within {PROMPT_SECONDS:g} s")
    ordered = sorted(itertools.chain(*waits.values()))
    typical = f"median {statistics.median(ordered):.3f} s, 99th percentile {ordered[len(ordered) * 99 // 100]:.2f} s"
    return decide(f"{len(ordered):,} probes: {typical}, longest {ordered[-1]:.1f} s", problems)


def check_gaps(times: Mapping[str, Sequence[float]], faults: Sequence[Fault], now: float, period: float) -> Verdict:
    """Something that should happen once in a period, such as a tick, is never late by more than the bound."""
    problems = []
    for name, values in times.items():
        for earlier, later in itertools.pairwise([0, *sorted(values), now]):
            wait = measure_wait(Probe(name, earlier + period, later), faults, now)
            if wait and wait > BOUND_SECONDS:
                problems.append(f"{name}: none between {earlier:.0f} s and {later:.0f} s")
    return decide(", ".join(f"{len(values):,} {name}" for name, values in times.items()), problems)


class Life(NamedTuple):
    """A process between two kills. A Redis server also starts a new life when its role changes."""

    name: str
    pid: int
    role: str
    since: float


def split_lives(samples: Iterable[Sample]) -> dict[Life, list[tuple[float, Reading]]]:
    """Return the times and readings of each life."""
    lives = defaultdict(list)
    current: dict[str, Life] = {}
    for sample in samples:
        for name, reading in sample.processes.items():
            life = current.get(name)
            if life is None or life.pid != reading["pid"] or life.role != reading["role"]:
                life = Life(name, reading["pid"], reading["role"], sample.at)
                current[name] = life
            lives[life].append((sample.at, reading))
    return lives


def drop_backlogs(samples: Iterable[Sample], rate: float) -> list[Sample]:
    """Return the samples in which at most a second of traffic waits. Redis must hold a backlog, so that is no leak."""
    return [sample for sample in samples if sample.acknowledged - sample.ran <= rate]


def check_levels(samples: Sequence[Sample], names: Iterable[str], since: float | None, seconds: float) -> Verdict:
    """Nothing grows within any life of these processes, in a run of `seconds` whose warm-up ended at `since`.

    A restart gives back what a process leaked, so values are never compared across one.
    """
    if since is None:
        return Verdict("undecided", "retention did not reach its limits")
    longest = dict.fromkeys(names, 0.0)
    problems: list[str] = []
    for life, readings in split_lives(samples).items():
        start = max(since, readings[0][0]) + min(SETTLE_SECONDS, seconds / 10)
        span = readings[-1][0] - start
        settled = [reading["levels"] for at, reading in readings if at >= start]
        if life.name in longest and span >= MIN_LIFE_SHARE * seconds and len(settled) >= 3:
            longest[life.name] = max(longest[life.name], span)
            label = f"{life.name} from {start:.0f} s to {start + span:.0f} s"
            problems += [f"{label}: {growth}" for growth in _find_growth(settled)]
    unjudged = [name for name, span in longest.items() if not span]
    if unjudged and not problems:
        return Verdict("undecided", f"no life was long enough: {', '.join(unjudged)}")
    return decide(f"each was judged over {min(longest.values()) / 60:.1f} minutes or more without a restart", problems)


def _find_growth(levels: Sequence[Mapping[str, float]]) -> Iterator[str]:
    """Compare the medians of the first and last thirds, which ignore the peaks that follow an outage."""
    third = len(levels) // 3
    for metric in levels[0]:
        before = statistics.median(level[metric] for level in levels[:third])
        after = statistics.median(level[metric] for level in levels[-third:])
        amount, share = TOLERANCES[metric]
        if after - before > amount + share * before:
            yield f"{metric} grew from {before:,g} to {after:,g}"


def measure_cores(samples: Sequence[Sample]) -> dict[str, float]:
    """Return the average number of cores that each process used, over all its lives."""
    used: Counter[str] = Counter()
    for life, readings in split_lives(samples).items():
        used[life.name] += round(1000 * (readings[-1][1]["cpu_seconds"] - readings[0][1]["cpu_seconds"]))
    return {name: round(cpu_ms / 1000 / samples[-1].at, 3) for name, cpu_ms in used.items() if cpu_ms}
