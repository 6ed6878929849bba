"""What a batch adds to loading and draining its jobs, and the longest script of each step in its life."""

import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from benchmarks.cost import JOB, add_principals, connect
from benchmarks.harness import BenchmarkError, Options, Row, Server, Table, run_server
from shampoo_queue import Shampoo
from shampoo_queue.operations.batch_loading import Line
from shampoo_queue.operations.batches import cancel_some
from shampoo_queue.operations.manage.retention import Retention
from shampoo_queue.worker import Job, Worker

TURNS = 50  # the servers take turns this often, so that a change in the machine's speed affects them alike


class _Meter:
    """Adds up the time that one step takes on one server."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self.seconds = 0.0
        self.cpu_us = 0.0
        self.longest_ms = 0

    @contextmanager
    def measure(self) -> Iterator[None]:
        """Add the block to the step."""
        server = self._server
        server.reset_longest_command()
        cpu_us, started_at = server.read_cpu_us(), time.perf_counter()
        yield
        self.seconds += time.perf_counter() - started_at
        self.cpu_us += server.read_cpu_us() - cpu_us
        self.longest_ms = max(self.longest_ms, server.read_longest_command_ms())

    def compare(self, plain: _Meter) -> Row:
        """Compare this step with the same step without a batch. A ratio below 1 means slower."""
        return {
            "ratio": plain.seconds / self.seconds,
            "ratio by server CPU": plain.cpu_us / self.cpu_us,
            "plain longest ms": plain.longest_ms,
            "batch longest ms": self.longest_ms,
        }


class _Site:
    """A server of its own, with a producer."""

    def __init__(self, stack: ExitStack, options: Options) -> None:
        self.server = stack.enter_context(run_server(options.server, "--latency-monitor-threshold", "1"))
        self.queue: Shampoo = stack.enter_context(connect(self.server))
        add_principals(self.queue)
        self.producer = self.queue.client("producer")
        self.loading = _Meter(self.server)
        self.draining = _Meter(self.server)

    def create_batch(self) -> str:
        return self.producer.batch_create("backfill", project=JOB["project"]).batch_id

    def load(self, kind: str, jobs: int, **options: str) -> None:
        with self.loading.measure():
            self.producer.create_many([JOB | {"kind": kind} | options] * jobs)

    def drain(self, kind: str, jobs: int, meter: _Meter) -> None:
        worker = Worker()
        worker.handles(kind, concurrency=200)(_do_nothing)
        with meter.measure():
            completed = worker.run(self.queue, "worker", burst=True, signals=False).completed
        if completed != jobs:
            raise BenchmarkError(f"the worker completed {completed} jobs of the kind {kind}, expected {jobs}")


async def _do_nothing(_job: Job) -> None:
    pass


def measure_batches(options: Options) -> Table:
    """Load a million jobs on each of three servers: plainly, into a batch that runs, and into one that is cancelled."""
    per_turn = options.scaled(1_000_000 / TURNS)
    jobs = TURNS * per_turn
    kinds = [f"turn{n:02}" for n in range(TURNS)]  # so that a worker can drain one turn's jobs and stop
    with ExitStack() as stack:
        plain, drained, cancelled = (_Site(stack, options) for _ in range(3))
        drained_id, cancelled_id = drained.create_batch(), cancelled.create_batch()

        def take_turns() -> Iterator[Line]:
            """Yield the input of `batch_load`. It loads all that it has at a None, and then the others get a turn."""
            for turn, kind in enumerate(kinds):
                print(f"loaded {turn * per_turn:,} of {jobs:,} jobs", file=sys.stderr)
                plain.load(kind, per_turn)
                drained.load(kind, per_turn, batch_id=drained_id)
                with cancelled.loading.measure():
                    yield from ((turn * per_turn + n + 1, JOB["payload"]) for n in range(per_turn))
                    yield None

        cancelled.producer.batch_load(cancelled_id, {"kind": JOB["kind"]}, take_turns())
        drained.producer.enqueue(kind="last", batch_id=drained_id)
        drained.producer.enqueue(kind="follow-up", project=JOB["project"], after=[drained_id])
        drained.producer.batch_close(drained_id)
        for turn, kind in enumerate(kinds):
            print(f"drained {turn * per_turn:,} of {jobs:,} jobs", file=sys.stderr)
            for site in (plain, drained):
                site.drain(kind, per_turn, site.draining)
        return {
            "load with create_many": drained.loading.compare(plain.loading),
            "load as batch create does": cancelled.loading.compare(plain.loading),
            "drain": drained.draining.compare(plain.draining),
            "end, and run a follow-up": _end(drained),
            "claim behind a cancelled batch": _claim_behind(cancelled, cancelled_id),
            "cancel": _cancel(cancelled, cancelled_id, jobs),
            "delete": _delete(cancelled, cancelled_id),
        }


def _end(site: _Site) -> Row:
    meter = _Meter(site.server)
    site.drain("last", 1, meter)
    site.drain("follow-up", 1, meter)
    return {"batch longest ms": meter.longest_ms}


def _claim_behind(site: _Site, batch_id: str) -> Row:
    """Cancel a batch as a caller that dies at once, and claim a job that was created after it."""
    job_id = site.producer.enqueue(**JOB).job_id
    worker = site.queue.client("worker")
    meter = _Meter(site.server)
    with meter.measure():
        site.producer.execute(cancel_some(site.producer.caller, batch_id))
        claim = worker.job_claim(kind=JOB["kind"])
    if claim.job_id != job_id:
        raise BenchmarkError(f"the claim did not get the job behind the cancelled batch: {claim}")
    worker.complete(claim)
    return {"batch longest ms": meter.longest_ms}


def _cancel(site: _Site, batch_id: str, jobs: int) -> Row:
    """Cancel the rest of a batch. Retention keeps all its jobs, which is the most that a deletion can find."""
    print(f"cancelling {jobs:,} jobs", file=sys.stderr)
    meter = _Meter(site.server)
    with meter.measure():
        batch = site.producer.batch_cancel(batch_id)
    if (batch.failed, batch.deleted_failures) != (jobs, 0):
        raise BenchmarkError(f"expected {jobs} cancelled jobs that are still stored: {batch}")
    return {"jobs/s": jobs / meter.seconds, "batch longest ms": meter.longest_ms}


def _delete(site: _Site, batch_id: str) -> Row:
    """Push a failed batch out of retention with a newer one."""
    site.queue.ops.change_setting("keep_batches", 1)
    meter = _Meter(site.server)
    with meter.measure():
        site.producer.batch_cancel(site.create_batch())
        site.queue.execute(Retention(site.queue.operator, site.queue.profile).prune_step())
    if batch_id in [batch.batch_id for batch in site.producer.batches().batches]:
        raise BenchmarkError("retention has not deleted the batch")
    return {"batch longest ms": meter.longest_ms}
