"""A loop that calls plain `job_claim` about once a second, as a client without the worker library does."""

from random import Random

from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.jobs import claims
from shampoo_queue.operations.jobs.bulk import worker_finish_and_claim
from shampoo_queue.operations.jobs.outcomes import JobOutcome
from tests.system.simulation.ledger import Ledger
from tests.system.simulation.loop import Loop, Process, Wait
from tests.system.simulation.network import Link
from tests.system.simulation.records import Worker
from tests.system.simulation.scenario import ACTIVE_MS, PLAIN_LEASE_SECONDS, PLAIN_POLL_MS


def poll(worker: Worker, loop: Loop, link: Link, ledger: Ledger, random: Random) -> Process[None]:
    """Claim and complete jobs until none is left for this loop. With several kinds, it claims any kind."""
    deployment = worker.deployment
    caller = Caller(deployment.principal, worker.name)
    kind = next(iter(deployment.handlers)) if len(deployment.handlers) == 1 else None
    while loop.now < ACTIVE_MS or _has_work(worker, ledger, loop.now):
        claim = yield from link.execute(claims.job_claim(caller, kind=kind, lease_seconds=PLAIN_LEASE_SECONDS))
        if claim:
            job = ledger.jobs[claim.job_id]
            hold = ledger.started(worker, job, job.find_claim(claim.meta.fence))
            yield Wait(job.plan.duration_ms)
            hold.release(loop.now)
            (error,), *_ = yield from link.execute(
                worker_finish_and_claim(caller, [JobOutcome(claim, "completed")], None)
            )
            if error:  # it was cancelled
                yield from link.execute(worker_finish_and_claim(caller, [JobOutcome(claim, "stopped")], None))
        yield Wait(random.randint(PLAIN_POLL_MS * 2 // 3, PLAIN_POLL_MS))
    worker.working.release(loop.now)


def _has_work(worker: Worker, ledger: Ledger, now: int) -> bool:
    plans = (job.plan for job in ledger.jobs.values() if job.status(now) == "queued")
    return any(worker.deployment.covers(plan.project, plan.kind) for plan in plans)
