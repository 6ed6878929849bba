"""Let a running job wait for its batch, or defer it for a wait. `lua/engine/lifecycle/waits.lua` has the rules."""

from typing import Any, Literal, cast

from shampoo_queue.contract.errors import NotDurable
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.calls.arguments import check_fence, encode_delay
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.calls.remote import remote
from shampoo_queue.operations.jobs.values import check_value_name
from shampoo_queue.storage.protocol import Operation

WaitStatus = Literal["completed", "failed", "waiting"]


def encode_wait(waiting_for: str | None, delay_seconds: float | None) -> dict[str, Any]:
    """Return the options with which a deferral waits for a message or a batch. Without a delay, the wait has no end."""
    if waiting_for is None:
        return {}
    options: dict[str, Any] = {"waiting_for": check_value_name(waiting_for)}
    if delay_seconds is not None:
        options["delay_ms"] = encode_delay("delay_seconds", delay_seconds)
    return options


@remote("batches.await.v1", "job_defer")
def wait_for_batch(caller: Caller, job_id: str, fence: int, batch_id: str) -> Operation[WaitStatus]:
    """Return how a claimed job's batch has ended, or record that the job waits for it.

    After ``"waiting"``, the caller defers the job with the longest delay. The batch's end makes the job due, even if it
    comes before that deferral.

    Raises:
        InvalidArgument: The job has not opened the batch, or has not closed it, or the batch needs the job.
    """
    try:
        _effect, status = yield from caller.run_script(
            "job_wait", encode_id(job_id), check_fence(fence), encode_id(batch_id)
        )
    except NotDurable as error:  # a failover that undoes the wait also undoes the deferral that follows it
        _effect, status = error.result
    return cast("WaitStatus", status.decode())
