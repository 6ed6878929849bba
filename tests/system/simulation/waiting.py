"""Plays the end of a handler that waits for the batch which it has filled, and checks what the server tells it.

The batch's end makes the job due in the ledger. So `progress.py` catches a job that keeps waiting, and `ledger.py` one
that is woken early.
"""

from shampoo_queue import AttemptError
from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import ToolError
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.jobs.waits import wait_for_batch
from shampoo_queue.worker.handler_results import HandlerResult
from tests.system.simulation.loop import Process, Wait
from tests.system.simulation.network import Link
from tests.system.simulation.records import Batch, Claim, Job, Violation
from tests.system.simulation.resuming import UNWIND_MS, suspend


def run_handler(job: Job, claim: Claim, link: Link, caller: Caller) -> Process[HandlerResult]:
    """Return how the run ends."""
    if not job.own_batch:
        return HandlerResult("retry", cause=AttemptError("LeaseExpired", "before it had a batch"))
    try:
        status = yield from link.execute(wait_for_batch(caller, job.id, claim.fence, job.own_batch.id))
    except ToolError as error:
        return HandlerResult("retry", cause=AttemptError(type(error).__name__, "in a wait"))
    if status != "waiting":
        return HandlerResult("complete" if status == "completed" else "fail")
    yield Wait(UNWIND_MS)
    return suspend(limit("delay"))


def record_answer(job: Job, claim: Claim, batch: Batch, status: str, now: int) -> None:
    """Check the server's answer to a wait. It may be yet to count a job whose last lease has expired."""
    expected = batch.status(now)
    may_be_uncounted = any(other.status(now) == "exhausted" for other in batch.jobs)
    if status == "waiting" and (expected == "queued" or may_be_uncounted or batch.is_refilling):
        claim.awaited = batch
    elif status != expected:
        raise Violation(f"{job} is told {status!r}, but {batch} is {expected}")
