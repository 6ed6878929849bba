"""Run the fleet. The main thread kills processes, while other threads probe, scrape and sample."""

import json
import os
import sys
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from prometheus_client.parser import text_string_to_metric_families

from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.server.metrics import CACHE_SECONDS
from tests.endurance import checks, plot
from tests.endurance.checks import Fault, Probe, Sample, Tally, Verdict
from tests.endurance.fleet import WORKERS, EnduranceFleet
from tests.endurance.ledger import Reader
from tests.endurance.workload import PRIMARY, PROBE_PROJECT, PROJECTS, SCHEDULES, SHARES, plan_kills, plan_retention
from tests.soak.progress import DELAYS_SECONDS
from tests.support.commit import find_commit
from tests.support.long_run.runner import describe_server
from tests.support.long_run.schedule import Schedule

SAMPLE_SECONDS = 5.0
REPORT_SECONDS = 30.0
DRAIN_SECONDS = 120.0  # longer than any lease and retry delay
UNFINISHED = ("queued", "delayed", "retrying", "blocked", "claimed", "expired", "exhausted", "damaged")


@dataclass(frozen=True)
class Options:
    """The command line."""

    minutes: float
    rate: float
    seed: int
    server: str
    retention: float
    output: Path


class Run:
    """One run and its measurements. Closing `stack` stops everything that it started."""

    def __init__(self, stack: ExitStack, options: Options, directory: Path) -> None:
        self._options = options
        self._seconds = options.minutes * 60
        self._fleet = EnduranceFleet(stack, options.server, directory)
        self._client = self._fleet.queue.client("app")
        server = describe_server(self._fleet.redis.primary)
        self._header = asdict(options) | {"commit": find_commit(), "server": server, "cpu_count": os.cpu_count()}
        del self._header["output"]
        self._limits = plan_retention(options.retention)
        self._schedule = Schedule(self._watch, poll_seconds=0.2)
        self._now = self._schedule.now
        self._report_at = REPORT_SECONDS
        self._steady_at: float | None = None
        self._stopping = threading.Event()
        self._threads: list[Future[None]] = []
        self._samples: list[Sample] = []
        self._faults: list[Fault] = []
        self._probes: dict[int, Probe] = {}
        self._probes_sent = 0
        self._early_starts: list[tuple[str, int, int, float]] = []
        self._ticks: dict[str, list[float]] = {name: [] for name in SCHEDULES}
        self._scrapes: list[float] = []
        self._tallies = {stream: Tally() for stream in SHARES}
        self._starts = Reader(directory / "starts")
        self._readers = {
            (stream, flag): Reader(directory / f"{stream}.{suffix}")
            for stream in SHARES
            for flag, suffix in ((Tally.ACKNOWLEDGED, "acknowledged"), (Tally.RAN, "ran"))
        }

    def run(self) -> dict[str, Verdict]:
        """Return the verdicts. Raises `RuntimeError` or `TimeoutError` if a process exits or does not recover."""
        if self._options.retention != 1:
            for name, value in self._limits.items():
                self._fleet.queue.ops.change_setting(name, value)
        self._fleet.start_services()
        self._client.add_schedule(
            "stored", "* * * * * *", kind="tick", project=PROJECTS[1], payload={"schedule": "stored"}
        )
        self._schedule.restart()
        self._fleet.start_producers(self._schedule.started_at, self._seconds, self._options.rate)
        try:
            self._run_under_faults()
            ended = self._drain()
        except BaseException as error:
            self._write_report({"run": checks.decide("stopped early", [repr(error)])})
            raise
        return self._write_report({"jobs": ended})

    def _run_under_faults(self) -> None:
        tasks = {self._probe: 1.0, self._scrape: SAMPLE_SECONDS, self._sample: SAMPLE_SECONDS}
        with ThreadPoolExecutor(len(tasks)) as pool:
            try:
                self._threads = [pool.submit(self._repeat, task, period) for task, period in tasks.items()]
                plan = plan_kills(list(self._fleet.members), self._seconds, self._options.seed)
                self._schedule.follow(plan, self._kill, until=self._seconds)
                self._schedule.wait_until(self._seconds)
            finally:
                self._stopping.set()

    def _repeat(self, task: Callable[[], None], period: float) -> None:
        while not self._stopping.wait(period - self._now() % period) and self._now() < self._seconds:
            task()

    def _watch(self) -> None:
        for thread in self._threads:
            if thread.done():
                thread.result()
        for name, member in self._fleet.members.items():
            if not member.running:
                raise RuntimeError(f"{name} exited by itself")

    def _kill(self, target: str) -> None:
        redis = self._fleet.redis
        redis.await_replicas()
        name = self._fleet.find_name(target)
        member = self._fleet.members[name]
        fault = Fault(name, member is redis.primary, self._now())
        self._faults.append(fault)
        member.kill()
        if fault.failover:
            redis.await_primary()
            fault.end = self._now()
            member.start()
        else:
            member.start()
            fault.end = self._now()
        outcome = "a new primary answered" if fault.failover else "it was back"
        self._say(f"killed {name}; {outcome} after {fault.end - fault.start:.1f} s")
        redis.await_replicas()

    def _probe(self) -> None:
        for worker in (*WORKERS, "pump"):
            self._probes_sent += 1
            number = self._probes_sent
            delay = DELAYS_SECONDS[number % len(DELAYS_SECONDS)]
            job: dict[str, Any] = {"kind": f"probe-{worker}", "payload": {"number": number}}
            if worker == "pump":
                job = {"kind": "delivery", "payload": {"uri": f"{self._fleet.receiver_url}/probe", "body": str(number)}}
            with suppress(Unavailable):
                self._client.enqueue(**job, project=PROBE_PROJECT, delay_seconds=delay)
                self._probes[number] = Probe(worker, self._now() + delay)

    def _scrape(self) -> None:
        with suppress(OSError):
            if "shampoo_job_outcomes_total{" in self._fleet.scrape():
                self._scrapes.append(self._now())

    def _sample(self) -> None:
        self._read_ledger()
        ran = sum(tally.count_ran() for tally in self._tallies.values())
        waiting = sum(tally.count_missing() for tally in self._tallies.values())
        at = round(self._now(), 2)
        readings = self._fleet.measure()
        self._samples.append(Sample(at, ran + waiting, ran, readings))
        if self._steady_at is None and self._is_retention_full():
            self._steady_at = at
            self._say("retention has reached its limits")
        if at >= self._report_at:
            self._report_at = (at // REPORT_SECONDS + 1) * REPORT_SECONDS
            verdicts = self._write_report({"run": Verdict("undecided", "still running")})
            failing = ", ".join(name for name, verdict in verdicts.items() if verdict.result == "failed")
            self._say(f"{ran:,} jobs ran, {ran / at:,.0f} a second; {waiting:,} wait; failing so far: {failing or '-'}")

    def _is_retention_full(self) -> bool:
        try:
            status = self._fleet.queue.ops.status(thorough=False)
        except Unavailable:
            return False
        stored = (status.jobs["completed"], status.jobs["failed"], status.history["events"])
        return all(count >= most for count, most in zip(stored, self._limits.values(), strict=True))

    def _read_ledger(self) -> None:
        for (stream, flag), reader in self._readers.items():
            self._tallies[stream].mark(reader.read_numbers(), flag)
        starts = self._early_starts + self._starts.read_starts()
        self._early_starts = []
        for name, number, attempt, at in starts:
            if name in self._ticks:
                self._ticks[name].append(at - self._schedule.started_at)
            elif number not in self._probes:  # its enqueue has not returned yet, or was never acknowledged
                self._early_starts.append((name, number, attempt, at))
            elif self._probes[number].started_at is None:
                self._probes[number].started_at = at - self._schedule.started_at
                self._probes[number].attempt = attempt

    def _drain(self) -> Verdict:
        """Wait until the queue has been empty twice in a row, because a producer may still be in its last call."""
        self._say("waiting for the last jobs")
        deadline = self._now() + DRAIN_SECONDS
        self._client.remove_schedule("stored", project=PROJECTS[1])
        empty_polls = 0
        unfinished: dict[str, int] = {}
        while empty_polls < 2 and self._now() < deadline:
            self._schedule.wait(1.3)  # out of step with the schedule in code, whose jobs keep coming
            counts = self._fleet.queue.ops.status().jobs
            unfinished = {status: counts[status] for status in UNFINISHED}
            empty_polls = 0 if any(unfinished.values()) else empty_polls + 1
        self._read_ledger()
        self._schedule.wait(CACHE_SECONDS)
        return checks.check_jobs(self._tallies, self._count_finished(), unfinished)

    def _count_finished(self) -> Counter[str]:
        finished: Counter[str] = Counter()
        for family in text_string_to_metric_families(self._fleet.scrape()):
            for sample in family.samples:
                if sample.name == "shampoo_job_outcomes_total" and sample.labels["outcome"] in ("completed", "failed"):
                    finished[sample.labels["kind"]] += int(sample.value)
        return finished

    def _write_report(self, verdicts: dict[str, Verdict]) -> dict[str, Verdict]:
        """Add the verdicts that need no drained queue, write the report and the plot, and return all verdicts."""
        samples = self._samples
        if not samples:
            return verdicts
        now = self._now() if "jobs" in verdicts else samples[-1].at
        probes = list(self._probes.values())
        servers = [PRIMARY, *(name for name in self._fleet.members if name.startswith("redis"))]
        # The receiver's connections are the pump's, so they must not be compared across a restart of the pump.
        others = [name for name in self._fleet.members if name not in (*servers, "receiver")]
        caught_up = checks.drop_backlogs(samples, self._options.rate)
        verdicts = verdicts | {
            "rate": checks.check_rate(samples, self._options.rate),
            "probes": checks.check_probes(probes, self._faults, now),
            "schedules": checks.check_gaps(self._ticks, self._faults, samples[-1].at, 1),
            "metrics": checks.check_gaps({"scrapes": self._scrapes}, self._faults, samples[-1].at, SAMPLE_SECONDS),
            "Redis levels": checks.check_levels(caught_up, servers, self._steady_at, self._seconds),
            "process levels": checks.check_levels(samples, others, 0, self._seconds),
        }
        report = self._header | {
            "steady_at": self._steady_at,
            "verdicts": {name: asdict(verdict) for name, verdict in verdicts.items()},
            "cores": checks.measure_cores(samples),
            "faults": [vars(fault) | {"end": min(fault.end, now)} for fault in self._faults],
            "samples": [vars(sample) for sample in samples],
        }
        waits = [(probe.claimable_at, checks.measure_wait(probe, self._faults, now) or 0) for probe in probes]
        self._write("endurance.json", json.dumps(report))
        self._write("endurance.svg", "\n".join(plot.draw(samples, self._faults, waits, self._steady_at)))
        return verdicts

    def _write(self, name: str, text: str) -> None:
        partial = self._options.output / f"{name}.partial"
        partial.write_text(text + "\n", "utf-8")
        partial.replace(self._options.output / name)

    def _say(self, message: str) -> None:
        minutes, seconds = divmod(int(self._now()), 60)
        print(f"{minutes:2}:{seconds:02} {message}", file=sys.stderr, flush=True)
