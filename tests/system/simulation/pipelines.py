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
        """Check every batch. One that was left open must have stayed open, and its owner then closes it."""
        for batch in self.batches.values():
            info = self._server.administer(self._producer.batch, batch.id)
            batches.check_counts(batch, info, self._loop.now, is_settled=is_settled)
            if batch.is_left_open:
                self._close(batch)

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
            if batch.filler:
                self._follow_filler(batch, batch.filler)
            if batch.is_refilling:
                self._follow_refill(batch)
            if not batch.is_clearing:
                continue
            for job in [job for job in batch.jobs if job.is_doomed and job.state == "queued"]:
                # Retention may delete a job in the very call that cancels it.
                if self._read("job", job.id, "cancelled") or not self._read("job", job.id, "state"):
                    self._ledger.cancelled(job)
                    batch.swept.append(job)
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
            info, opened = self._server.administer(self._producer.execute, opening)
            batch_id = info.batch_id
            batch = job.own_batch = self.batches.setdefault(plan, Batch(batch_id, plan.name, filler=job))
            self.follow_cancellations()
            if batch.id != batch_id:
                raise Violation(f"{job} has got another batch than in its last run")
            fill = Fill(batch_id, claim.fence, opened)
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
            copies = [other for other in self._ledger.jobs.values() if other.plan is job.plan and other is not job]
            if not all(map(self._may_be_replaced, copies)):
                raise Violation(f"{job} was created twice")

    def _may_be_replaced(self, job: Job) -> bool:
        """A filler creates a follow-up again if that failed with its parent, never ran, and has been deleted."""
        has_failed_with_parent = job.state == "queued" and job.status(self._loop.now) == "failed"
        is_deleted = not self._read("job", job.id, "state")
        return has_failed_with_parent and is_deleted and not (job.claims or job.plan.batch)

    # Cancelling and retrying a filler

    def cancel_and_retry(self, job: Job, delay_ms: int) -> Process[None]:
        ops = self._queue.shampoo.ops
        yield Wait(delay_ms)
        if job.status(self._loop.now) != "queued":
            return
        is_waiting = any(claim.awaited and claim.is_deferred for claim in job.claims[-1:])
        self._ledger.log(f"cancel {job} while it {'waits' if is_waiting else 'works'}")
        self._server.administer(ops.cancel, job.id, "not needed")
        self._ledger.cancelled(job)
        self.follow_cancellations()
        yield Wait(self._random.choice([1, 500, 8000]))
        if self._read("job", job.id, "state"):
            self._server.administer(ops.retry, job.id)
            self._ledger.retried(job)
            self.follow_cancellations()

    def _follow_filler(self, batch: Batch, filler: Job) -> None:
        """A batch is cancelled with its filler, or if that fails before it has closed it. A retry undoes either."""
        now = self._loop.now
        is_cancelled = self._read("batch", batch.id, "cancelled")
        has_failed = filler.outcome(now) in ("failed", "exhausted") and batch.closed_at == NEVER
        if batch.is_for_filler and filler.status(now) == "queued":
            if is_cancelled:
                raise Violation(f"{batch} stays cancelled although {filler}, which fills it, was retried")
            self._note_retried_filler(batch)
        elif is_cancelled and not batch.is_cancelled:
            if not (filler.is_cancelled or has_failed):
                raise Violation(f"{batch} was cancelled although {filler}, which fills it, has not failed")
            self._ledger.log(f"{batch} is cancelled for its filler")
            batch.is_for_filler, batch.is_incomplete = True, batch.closed_at == NEVER
            batch.closed_at = min(batch.closed_at, now)
            self._note_cancellation(batch)
        elif filler.is_cancelled and not batch.is_cancelled and batch.status(now) == "queued":
            has_steps_left = self._queue.command("EXISTS", self._queue.key("ended_parents"))
            if not has_steps_left:
                raise Violation(f"{batch} goes on although {filler}, which fills it, was cancelled")

    def _note_retried_filler(self, batch: Batch) -> None:
        self._ledger.log(f"{batch} comes back with its filler")
        if batch.is_incomplete:
            batch.closed_at = NEVER
        batch.is_cancelled = batch.is_clearing = batch.is_for_filler = batch.is_incomplete = False
        batch.is_refilling = True
        for job in batch.jobs:
            job.is_doomed = False

    def _follow_refill(self, batch: Batch) -> None:
        batch.swept = [job for job in batch.swept if self._read("job", job.id, "state")]
        for job in [job for job in batch.swept if not self._read("job", job.id, "cancelled")]:
            batch.swept.remove(job)
            self._ledger.retried(job)
        batch.is_refilling = self._read("batch", batch.id, "refill_cursor") is not None
        if batch.swept and not (batch.is_refilling or batch.is_cancelled):
            raise Violation(f"{batch.swept[0]} stays cancelled although its batch has come back")
