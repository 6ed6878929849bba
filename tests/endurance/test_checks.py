"""Each check of the endurance run passes a healthy fleet, and fails on the defect that it is for."""

import itertools
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.endurance import checks, plot
from tests.endurance.checks import Fault, Probe, Reading, Sample, Tally
from tests.endurance.ledger import Reader
from tests.endurance.workload import PRIMARY, plan_kills, plan_retention

HOUR = 3600
LEVELS: dict[str, float] = {"memory_mib": 60, "data_mib": 220, "keys": 110_000, "connections": 8, "files": 20}
LEVELS |= {"threads": 6}
FAILOVER = Fault("redis-1", True, 100, 130)


def build_samples(metric: str, growth: Callable[[int], float], life_seconds: int = HOUR + 1) -> list[Sample]:
    """Return an hour at 1,000 jobs a second, in which one value of a worker grows with the age of its process."""
    samples = []
    for at in range(10, HOUR + 1, 10):
        pid, age = divmod(at, life_seconds)
        reading = Reading(pid=pid, role="", cpu_seconds=age / 4, levels=LEVELS | {metric: LEVELS[metric] + growth(age)})
        samples.append(Sample(at, 1000 * at, 1000 * at, {"worker": reading}))
    return samples


@pytest.mark.parametrize(
    ("ran", "finished", "claimed", "problems"),
    [
        ([5, 2, 0, 7], 4, 0, []),
        ([5, 2, 0, 2], 3, 0, ["1 repeats are more than the kills explain"]),
        ([0, 5, 7], 3, 0, ["1 direct jobs never ran, first number 2"]),
        ([0, 2, 5], 2, 0, ["3 direct jobs ran, but 2 finished"]),
        ([0, 2, 5], 3, 4, ["4 jobs are still claimed"]),
    ],
)
def test_every_acknowledged_job_must_run_and_finish(
    ran: list[int], finished: int, claimed: int, problems: list[str]
) -> None:
    tally = Tally()
    tally.mark(ran, Tally.RAN)
    tally.mark([0, 2, 5], Tally.ACKNOWLEDGED)
    assert checks.check_jobs({"direct": tally}, {"direct": finished}, {"claimed": claimed}).problems == problems


@pytest.mark.parametrize(
    ("totals", "problems"),
    [
        ((1000, 2000, 3000, 4000), []),
        ((0, 1000, 2000, 3000), ["under 1,000 overall"]),
        ((2000, 3000, 4000, 4500), ["under 1,000 in the last quarter"]),
    ],
)
def test_the_rate_must_hold_to_the_end(totals: tuple[int, ...], problems: list[str]) -> None:
    samples = [Sample(at, 9000, ran, {}) for at, ran in enumerate(totals, 1)]
    assert checks.check_rate(samples, 1000).problems == problems


@pytest.mark.parametrize(
    ("probe", "result"),
    [
        (Probe("worker", 50, 50.1), "passed"),
        (Probe("worker", 50, 65), "failed"),
        (Probe("worker", 50, 65, attempt=2), "failed"),
        (Probe("worker", 50, 131), "failed"),  # it was overdue before the fault
        (Probe("worker", 99, 131), "passed"),
        (Probe("worker", 99, 145), "failed"),
        (Probe("worker", 99, 145, attempt=2), "passed"),  # a killed process held its lease
        (Probe("worker", 99), "failed"),
        (Probe("worker", 199), "passed"),
    ],
)
def test_only_a_fault_window_excuses_a_waiting_probe(probe: Probe, result: str) -> None:
    prompt = [Probe("worker", at, at) for at in range(40)]
    assert checks.check_probes([*prompt, probe], [FAILOVER], now=200).result == result


def test_a_worker_that_finds_jobs_only_by_polling_fails() -> None:
    probes = [Probe("worker", at, at + 8 - at % 8) for at in range(80)]
    assert checks.check_probes(probes, [], now=200).result == "failed"


@pytest.mark.parametrize(
    ("gap", "result"), [(range(101, 131), "passed"), (range(20, 40), "failed"), (range(180, 200), "failed")]
)
def test_a_schedule_may_stop_only_during_a_fault(gap: range, result: str) -> None:
    ticks = [at for at in range(200) if at not in gap]
    assert checks.check_gaps({"ticks": ticks}, [FAILOVER], now=200, period=1).result == result


@pytest.mark.parametrize("metric", LEVELS)
def test_restarts_do_not_hide_a_leak(metric: str) -> None:
    samples = build_samples(metric, lambda age: LEVELS[metric] * age / 1200, life_seconds=1200)
    verdict = checks.check_levels(samples, ["worker"], 0, HOUR)
    assert len(verdict.problems) == 3
    assert all(f"{metric} grew" in problem for problem in verdict.problems)


@pytest.mark.parametrize("growth", [lambda age: min(age, 1500) / 10, lambda age: 50 * (3400 < age < 3500)])
def test_warm_up_and_peaks_are_not_leaks(growth: Callable[[int], float]) -> None:
    assert checks.check_levels(build_samples("data_mib", growth), ["worker"], 1500, HOUR).result == "passed"


@pytest.mark.parametrize(
    ("backlog", "result"), [(range(0), "failed"), (range(2400, HOUR + 1), "passed"), (range(HOUR + 1), "undecided")]
)
def test_only_a_backlog_excuses_more_data(backlog: range, result: str) -> None:
    samples = build_samples("data_mib", lambda age: 20 * (age >= 2400))
    samples = [replace(sample, ran=0) if sample.at in backlog else sample for sample in samples]
    assert checks.check_levels(checks.drop_backlogs(samples, 1000), ["worker"], 0, HOUR).result == result


def test_a_server_that_regains_a_role_starts_a_new_life() -> None:
    samples = build_samples("connections", lambda age: 0)
    for sample in samples:
        sample.processes["worker"]["role"] = "slave" if 100 < sample.at < 2000 else "master"
    assert [life.role for life in checks.split_lives(samples)] == ["master", "slave", "master"]


@pytest.mark.parametrize(("life_seconds", "since"), [(200, 0), (HOUR, None)])
def test_levels_are_undecided_without_a_long_life_after_warm_up(life_seconds: int, since: int | None) -> None:
    samples = build_samples("memory_mib", lambda age: age, life_seconds)
    assert checks.check_levels(samples, ["worker"], since, HOUR).result == "undecided"


def test_every_process_is_killed_twice_and_lives_through_the_failovers() -> None:
    plan = plan_kills(list("abcdef"), HOUR, seed=1)
    failovers = [at for at, target in plan if target == PRIMARY]
    assert len(failovers) == 4
    for name in "abcdef":
        [(born, killed)] = itertools.pairwise(at for at, target in plan if target == name)
        assert killed - born > HOUR / 2
        assert born < min(failovers) < max(failovers) < killed


@pytest.mark.parametrize(("scale", "completed", "failed"), [(1, 100_000, 100_000), (0.5, 50_000, 5_000)])
def test_only_default_retention_keeps_extra_failed_jobs(scale: float, completed: int, failed: int) -> None:
    limits = plan_retention(scale)
    assert (limits["keep_jobs"], limits["keep_failed"]) == (completed, failed)


def test_the_ledger_is_read_once_and_in_whole_records(tmp_path: Path) -> None:
    path = tmp_path / "starts"
    reader = Reader(path)
    path.write_text("probe 1 1 2.5\nprobe 2 1 3")
    assert reader.read_starts() == [("probe", 1, 1, 2.5)]
    path.write_text("probe 1 1 2.5\nprobe 2 1 3.5\n")
    assert reader.read_starts() == [("probe", 2, 1, 3.5)]


def test_the_plot_breaks_a_line_at_each_restart() -> None:
    samples = build_samples("memory_mib", lambda age: 0, life_seconds=2000)
    image = ElementTree.fromstring("".join(plot.draw(samples, [FAILOVER], [(5, 0.1)], 300)))
    [threads] = [panel for panel in image.findall("{*}g") if panel.findtext("{*}text") == "Threads"]
    assert len(threads.findall("{*}polyline")) == 2
