"""Plays the handler of a job that runs steps and then waits for a message, and checks what the server tells it.

A message makes its job due in the ledger, so `progress.py` catches a job that has its message and keeps waiting.
"""

from shampoo_queue import AttemptError
from shampoo_queue.contract.errors import ToolError
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.jobs.values import load_texts, receive_text, save_text
from shampoo_queue.worker.handler_results import HandlerResult
from shampoo_queue.worker.state.leases import Lease
from shampoo_queue.worker.state.shutdown import Shutdown
from tests.system.simulation.loop import Process, Wait
from tests.system.simulation.network import Link
from tests.system.simulation.records import Job, Violation

MESSAGE = "approval"
TIMEOUT_SECONDS = 60.0
STEP_MS = 150
UNWIND_MS = 400  # from a wait's start until the handler has been left, so that messages also arrive in between


def run_handler(job: Job, lease: Lease, link: Link, caller: Caller, stop: Shutdown) -> Process[HandlerResult]:
    """Return how the run ends. Each step of every third job raises once, which only new attempts can outlast."""
    claim = lease.claim
    try:
        known = set(job.stored_steps)
        stored = yield from link.execute(load_texts(caller, claim))
        for name in map(str, range(job.plan.steps)):
            if f"step:{name}" in stored:
                continue
            if name in known:
                raise Violation(f"{job} runs step {name} again, although it is stored")
            yield Wait(STEP_MS)
            if job.number % 3 == 0 and name not in job.raised_steps:
                job.raised_steps.add(name)
                return HandlerResult("retry", cause=AttemptError("RuntimeError", "planned"))
            is_retry = lease.claim.total_attempts > 1
            yield from link.execute(save_text(caller, claim, name, "1", step=True, restarts_attempts=is_retry))
            if is_retry:
                lease.restart_attempts()
            if stop.has_begun:
                return suspend(0.0)
        had_message = job.has_message
        receipt = yield from link.execute(receive_text(caller, claim, MESSAGE, TIMEOUT_SECONDS))
    except ToolError as error:
        return HandlerResult("retry", cause=AttemptError(type(error).__name__, "in a step"))
    if receipt.status != "message" and had_message:
        raise Violation(f"{job} has its message, but is told {receipt.status!r}")
    if receipt.status != "waiting":
        return HandlerResult("complete")
    yield Wait(UNWIND_MS)
    return suspend(receipt.seconds_left)


def suspend(delay_seconds: float) -> HandlerResult:
    return HandlerResult("defer", delay_seconds=delay_seconds, started=True, keep_place=True, is_explicit=True)
