"""What lowering the retention limits on a large profile adds to the calls that follow."""

import sys
from collections.abc import Callable

from benchmarks.cost import JOB, Callgrind, Workload, add_principals, connect, limit_retention, run_callgrind
from benchmarks.harness import BenchmarkError, Options, Row, Table, run_server
from shampoo_queue import JobOutcome, Shampoo

BATCH = 100  # the largest script call, which also triggers the most deletion
FILL_ROUND = 100_000
REPEATS = 8


def measure_lowering(options: Options) -> Table:
    """Keep a million finished jobs, lower the limit to a thousand, and count the instructions of the largest calls."""
    kept = options.scaled(1_000_000)
    with run_server(options.server, "--rdbcompression", "no") as source:
        with connect(source) as queue:
            _fill(queue, kept)
        source.client.save()
        with run_callgrind(options, source.directory / "dump.rdb") as callgrind, connect(callgrind.server) as queue:
            traffic = _Traffic(queue)
            before = traffic.measure(callgrind)
            change = callgrind.measure(lambda _: limit_retention(queue, options.scaled(1_000)), 1)
            after = traffic.measure(callgrind)
    table: Table = {"change the limits": {"instructions after": change["instructions per job"]}}
    for call, cost in after.items():
        table[call] = {"instructions before": before[call], "instructions after": cost, "added": cost - before[call]}
    return table


def _fill(queue: Shampoo, jobs: int) -> None:
    add_principals(queue)
    limit_retention(queue, 2 * jobs)  # nothing is deleted until the limits are lowered
    queue.ops.change_setting("keep_jobs_bytes", 2 * jobs * len(JOB["payload"]))
    workload = Workload(queue)
    for done in range(0, jobs, FILL_ROUND):
        print(f"finished {done:,} of {jobs:,} jobs", file=sys.stderr)
        workload.life_cycle(min(FILL_ROUND, jobs - done))


class _Traffic:
    """A producer and a worker that make one script call at a time."""

    def __init__(self, queue: Shampoo) -> None:
        self._workload = Workload(queue)
        self._worker = queue.client("worker")
        self._workload.bulk_create(BATCH)
        self._claims = self._worker.claim_many(BATCH, lease_seconds=3600)

    def measure(self, callgrind: Callgrind) -> Row:
        """Return the highest cost of each sort of call."""
        calls: dict[str, Callable[[int], None]] = {
            f"create {BATCH} jobs": self._create,
            f"complete {BATCH} and claim {BATCH}": self._finish_and_claim,
        }
        highest = dict.fromkeys(calls, 0.0)
        for _ in range(REPEATS):
            for name, call in calls.items():
                cost = callgrind.measure(call, 1)["instructions per job"]
                highest[name] = max(highest[name], cost)
        return highest

    def _create(self, _calls: int) -> None:
        self._workload.bulk_create(BATCH)

    def _finish_and_claim(self, _calls: int) -> None:
        outcomes = [JobOutcome(claim, "completed") for claim in self._claims]
        _results, self._claims = self._worker.finish_and_claim(outcomes, BATCH, lease_seconds=3600)
        if len(self._claims) != BATCH:
            raise BenchmarkError(f"claimed {len(self._claims)} jobs, expected {BATCH}")
