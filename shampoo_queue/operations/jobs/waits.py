"""Let a running job wait for a batch that it has opened. `lua/engine/lifecycle/waits.lua` has the rules."""

from typing import Literal, cast

from shampoo_queue.contract.errors import NotDurable
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.calls.arguments import check_fence
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.calls.remote import remote
from shampoo_queue.storage.protocol import Operation

WaitStatus = Literal["completed", "failed", "waiting"]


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
