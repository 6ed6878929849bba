"""Say how much a run of the suite measures, and reckon how long that takes, so that it can be told beforehand."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from benchmarks import doors, throughput, wake
from benchmarks.contestants import Contestant

SLOW_TO_START = ("arq", "dramatiq")  # they look now and then, so a few jobs show it


@dataclass(frozen=True)
class Size:
    """How much is measured; ``few`` jobs of those who take long to start one."""

    load: throughput.Size
    woken: wake.Size
    few: int
    doors: doors.Size


QUICK = Size(throughput.QUICK, replace(wake.QUICK, jobs=30), 5, doors.Size(2, 2_000, 50, 0.05))
FULL = Size(throughput.FULL, replace(wake.FULL, rounds=3, jobs=100), 10, doors.Size(4, 4_000, 50, 0.2))
LONG = Size(throughput.LONG, wake.FULL, 20, doors.Size())

# Jobs a second on two cores: created by one call each, created in bulk, and worked off.
OURS = (4_000, 25_000, 9_000)
LOOP = (4_000, 25_000, 1_700)
RATES = {
    "(bare list)": (10_000, 500_000, 10_000),
    "huey": (8_000, 8_000, 3_700),
    "taskiq": (4_000, 4_000, 4_000),
    "bullmq-py": (5_500, 24_000, 2_800),
    "bullmq-node": (4_000, 28_000, 19_000),
    "rq": (2_900, 15_000, 390),
    "dramatiq": (4_600, 4_600, 4_000),
    "celery": (2_500, 2_500, 1_500),
    "arq 1 ms": (3_000, 3_000, 2_600),
    "saq": (5_400, 5_400, 2_600),
}
OTHERS = (4_000, 4_000, 3_000)
START = 2.0  # seconds of processes that start, for each turn
PACE = 0.05  # seconds from the creation of a job on an idle queue to that of the next
SLOW_PACE = 0.3
DOOR = 3_000  # jobs a second claimed and completed over HTTP, with as many calls of the bare route


def minutes(
    size: Size, contestants: Sequence[Contestant], waking: Sequence[Contestant], deep_peers: bool = False
) -> dict[str, float]:
    """Give the minutes of each step."""
    load = size.load
    deep = [one for one in contestants if not one.is_loop and one.engine == "redis" and (one.ours or deep_peers)]
    weighed = {(one.queue, one.engine): one for one in contestants if not one.is_loop}.values()
    seconds = {
        "create, drain, contract": load.rounds * sum(_turn(one, load) for one in contestants),
        "depth": load.depth_rounds * sum(_deep(one, load) for one in deep),
        "memory": sum(_weighed(one, load.memory_jobs) for one in weighed),
        "latency": size.woken.rounds * sum(_woken(one, size) for one in waking),
        "doors": size.doors.rounds * size.doors.jobs / DOOR + size.doors.minutes * 60 + 5,
    }
    return {step: round(much / 60, 1) for step, much in seconds.items()}


def _rates(one: Contestant) -> tuple[int, int, int]:
    return LOOP if one.is_loop else OURS if one.ours else RATES.get(one.name, OTHERS)


def _turn(one: Contestant, load: throughput.Size) -> float:
    single, bulk, ended = _rates(one)
    created = load.creates / single + (load.jobs - load.creates) / bulk
    return START + 2 * load.floor_seconds + created + load.ended / ended


def _deep(one: Contestant, load: throughput.Size) -> float:
    _, bulk, ended = _rates(one)
    # Those of one producer share a backlog, which is so filled up once, and again by what each has taken.
    filled = load.depths[-1] / bulk / (3 if one.ours else 1)
    return filled + len(load.depths) * (START + 2 * load.floor_seconds + load.depth_jobs * (1 / ended + 1 / bulk))


def _weighed(one: Contestant, jobs: int) -> float:
    _, bulk, ended = _rates(one)
    return 4 * START + jobs * (1 / bulk + 1 / ended)


def _woken(one: Contestant, size: Size) -> float:
    jobs = size.few * SLOW_PACE if one.name in SLOW_TO_START else size.woken.jobs * PACE
    return START + 2 * size.woken.floor_seconds + jobs


def planned(steps: dict[str, float]) -> str:
    """Tell the plan in one line."""
    each = ", ".join(f"{step} {much:.1f}" for step, much in steps.items())
    return f"planned: about {sum(steps.values()):.0f} minutes on two cores ({each})"
