"""The rate at which one worker process drains a backlog of empty jobs, as a multiple of each other queue's."""

import statistics
from dataclasses import dataclass, replace
from operator import truediv

from benchmarks.comparison import run_rounds
from benchmarks.harness import Options, Row, choose_cores, format_cells, format_number, median_row
from benchmarks.queues import QUEUES, Deployment, Queue

OURS = ("shampoo", "shampoo-async")
RATE = "drain/s"


@dataclass(frozen=True)
class Drains:
    """Each queue's measurements, with one row per round. As text, it is a table."""

    rounds: dict[Queue, list[Row]]

    def __str__(self) -> str:
        ours = [QUEUES[name] for name in OURS if QUEUES[name] in self.rounds]
        rows = []
        for queue, rounds in self.rounds.items():
            medians = median_row(rounds)
            ratios = [self._compare(each, queue) if queue not in ours else "-" for each in ours]
            rows.append([queue.label, *map(format_number, medians.values()), *ratios])
        return format_cells([*medians, *(f"our ratio, {each.setup}" for each in ours)], rows)

    def _compare(self, ours: Queue, other: Queue) -> str:
        """The machine's speed drifts between rounds, and a ratio within one round cancels most of that."""
        rates = ([row[RATE] for row in self.rounds[queue]] for queue in (ours, other))
        ratios = list(map(truediv, *rates, strict=True))
        median, lowest, highest = map(format_number, (statistics.median(ratios), min(ratios), max(ratios)))
        return f"{median} ({lowest} to {highest})"


def measure_drain(options: Options) -> Drains:
    """Drain a backlog with each queue in turn, while the server and the worker each have a core."""
    server_core, worker_core = choose_cores()

    def measure(deployment: Deployment) -> Row:
        jobs = options.scaled(20_000 * deployment.queue.job_share)
        deployment.fill(jobs)
        cpu_before = deployment.server.read_cpu_us()
        with deployment.run_worker(jobs, core=worker_core) as worker:
            rate = worker.wait_for_rate()
            return {RATE: rate, "server µs per job": (deployment.server.read_cpu_us() - cpu_before) / jobs}

    queues = {}
    for name in options.queues:
        queues[name] = QUEUES[name]
        if name in OURS and options.baseline:
            queues[f"baseline of {name}"] = replace(QUEUES[name], checkout=options.baseline.resolve())
    rounds = run_rounds(
        options,
        options.rounds,
        measure,
        list[Row],
        score=lambda rows: median_row(rows)[RATE],
        server_core=server_core,
        queues=queues,
    )
    return Drains({queues[name]: rows for name, rows in rounds.items()})
