"""Plays the owners of batches: opens, closes and cancels them, retries into them, and fills them from a running job."""

from collections.abc import Callable
from itertools import batched
from random import Random
from typing import Any

from shampoo_queue.contract.errors import BatchClosed, LeaseExpired
from shampoo_queue.operations import batches as operations
from shampoo_queue.operations.jobs.filling import Fill, current_fill
from shampoo_queue.operations.queries.triage import JobFilter
from tests.support.queue import Queue
from tests.system.simulation import batches
from tests.system.simulation.ledger import Ledger
from tests.system.simulation.loop import NEVER, Loop, Process, Wait
from tests.system.simulation.records import Batch, Claim, Job, Violation, Worker
from tests.system.simulation.scenario import FILL_STEPS, BatchPlan, JobPlan
from tests.system.simulation.server import Server


class Pipelines:
    """The batches of a run. ``create`` enqueues jobs, adds those that are new to the ledger, and returns them all."""

    def __init__(
        self,
        queue: Queue,
        server: Server,
        ledger: Ledger,
        loop: Loop,
        random: Random,
        create: Callable[[list[JobPlan]], list[Job]],
    ) -> None:
        self.batches: dict[BatchPlan, Batch] = {}
        self._queue = queue
        self._producer = queue.shampoo.client("producer")
        self._server = server
        self._ledger = ledger
        self._loop = loop
        self._random = random
        self._create = create

    def open(self, plan: BatchPlan) -> None:
        info = self._server.administer(lambda: self._producer.batch_create(plan.name, project=plan.project))
        batch = self.batches[plan] = Batch(info.batch_id, plan.name)
        self._loop.call_later(plan.closes_at, self._close, batch)
        if plan.cancels_at:
            self._loop.call_later(plan.cancels_at, self._cancel, batch)
        if plan.retries_at:
            self._loop.call_later(plan.retries_at, self._retry, batch, plan.is_undone)

    def check(self, *, is_settled: bool) -> None:
        for batch in self.batches.values():
            info = self._server.administer(self._producer.batch, batch.id)
            batches.check_counts(batch, info, self._loop.now, is_settled=is_settled)

    def _close(self, batch: Batch) -> None:
        self._ledger.log(f"close {batch}, {batch.id}")
        self._server.administer(self._producer.batch_close, batch.id)
        batch.closed_at = min(batch.closed_at, self._loop.now)

    # Cancelling

    def _cancel(self, batch: Batch) -> None:
        """Cancel as a caller that dies after its first step."""
        self._ledger.log(f"cancel {batch}")
        self._server.administer(self._producer.execute, operations.cancel_some(self._producer.caller, batch.id))
        if batch.state != "completed":
            self._note_cancellation(batch)
        self.follow_cancellations()

    def _note_cancellation(self, batch: Batch) -> None:
        batch.is_cancelled = batch.is_clearing = True
        for job in batch.jobs:
            job.is_doomed = job.state == "queued"

    def follow_cancellations(self) -> None:
        """Record the jobs that the steps of a cancellation have reached. Any call may run one, and no reply says so."""
        for batch in self.batches.values():
            if batch.filler and batch.closed_at == NEVER and self._read("batch", batch.id, "cancelled"):
                self._note_failed_filler(batch, batch.filler)
            if not batch.is_clearing:
                continue
            for job in [job for job in batch.jobs if job.is_doomed and job.state == "queued"]:
                # Retention may delete a job in the very call that cancels it.
                if self._read("job", job.id, "cancelled") or not self._read("job", job.id, "state"):
                    self._ledger.cancelled(job)
            batch.is_clearing = bool(self._read("batch", batch.id, "cancel_cursor"))

    def _read(self, family: str, name: str, field: str) -> Any:
        return self._queue.command("HGET", self._queue.key(family, name), field)

    def _retry(self, batch: Batch, is_undone: bool) -> None:
        """Retry one of a cancelled batch's jobs, or undo the cancellation and retry all that retention has left."""
        shampoo, now = self._queue.shampoo, self._loop.now
        if not batch.is_cancelled:
            return
        self._server.administer(shampoo.ops.expire)
        self.follow_cancellations()
        if batch.ends_at <= now:
            batch.first_ended_at = batch.ends_at
        jobs = [job for job in batch.jobs if job.state == "failed" and self._read("job", job.id, "state")]
        if is_undone:
            self._ledger.log(f"undo the cancellation of {batch}")
            undo = operations.prepare_retry(shampoo.operator, JobFilter(batch_id=batch.id))
            self._server.administer(shampoo.execute, undo)
            batch.is_cancelled = False
        else:
            stopping = [job for job in jobs if job.is_stopping(now)]
            jobs = [self._random.choice(stopping or jobs)] if jobs else []
        for job in jobs:
            if self._read("job", job.id, "state"):  # a retry runs retention, which may have deleted the next job
                self._server.administer(shampoo.ops.retry, job.id)
                self._ledger.retried(job)

    # Filling

    def handler_started(self, worker: Worker, job: Job, claim: Claim) -> None:
        if job.plan.fills:
            self._loop.spawn(self._fill(worker, job, claim, job.plan.fills))

    def _fill(self, worker: Worker, job: Job, claim: Claim, plan: BatchPlan) -> Process[None]:
        """Run the block of `app.batch()` in steps, between which the worker may die."""
        gives_up = job.plan.actions[job.starts - 1 :][:1] == ["fail"]
        opening = operations.open_for_job(self._producer.caller, plan.name, plan.project, job.id, claim.fence, "", 0)
        try:
            batch_id = self._server.administer(self._producer.execute, opening)[0].batch_id
            batch = self.batches.setdefault(plan, Batch(batch_id, plan.name, filler=job))
            self.follow_cancellations()
            if batch.id != batch_id:
                raise Violation(f"{job} has got another batch than in its last run")
            fill = Fill(batch_id, claim.fence)
            for plans in batched(job.plan.children, len(job.plan.children) // FILL_STEPS + 1, strict=False):
                yield Wait(job.plan.duration_ms // (FILL_STEPS + 2))
                if worker.has_exited:
                    self._ledger.log(f"{job} is killed while it fills {batch}")
                    return
                self._add(fill, list(plans))
        except LeaseExpired, BatchClosed:
            return
        if not gives_up:
            self._close(batch)

    def _add(self, fill: Fill, plans: list[JobPlan]) -> None:
        token = current_fill.set(fill)
        try:
            jobs = self._create(plans)
        finally:
            current_fill.reset(token)
        for job in jobs:
            if sum(other.plan is job.plan for other in self._ledger.jobs.values()) > 1:
                raise Violation(f"{job} was created twice")

    def _note_failed_filler(self, batch: Batch, filler: Job) -> None:
        if filler.outcome(self._loop.now) not in ("failed", "exhausted"):
            raise Violation(f"{batch} was cancelled although {filler}, which fills it, has not failed")
        self._ledger.log(f"{batch} is cancelled, because its filler has failed")
        batch.closed_at, batch.is_incomplete = self._loop.now, True
        self._note_cancellation(batch)
