"""What an outbox asks of the queue."""

from collections.abc import Sequence
from typing import NamedTuple

from shampoo_queue.contract import JobCreateResult
from shampoo_queue.contract.errors import ToolError
from shampoo_queue.operations.calls.arguments import ScriptArgs, check_name, new_id
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.calls.remote import remote
from shampoo_queue.operations.calls.tool_script import Fields
from shampoo_queue.operations.jobs.bulk_script import ScriptBulkCall
from shampoo_queue.operations.jobs.creation import encode_job
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.util.trace import MAX_CONTEXT_BYTES


class SeededJob(NamedTuple):
    """A job that was prepared earlier, perhaps by another process."""

    arguments: Fields  # those of `enqueue`
    id_seed: str  # see `derive_id`
    context: str  # what the enqueue hooks and OpenTelemetry gave at that time


@remote("queue.identify.v1", "job_create")
def identify_queue(caller: Caller) -> Operation[str]:
    """Return the profile's random ID. A server that has lost its data gives the profile a new one."""
    _effect, queue_id = yield from caller.run_script("queue_identify", new_id())
    return decode_text(queue_id)


@remote("outbox.send.v1", "job_create")
def create_seeded(caller: Caller, jobs: Sequence[SeededJob]) -> Operation[list[JobCreateResult | ToolError]]:
    """Create up to 100 jobs in order, and return a result or error for each. One that exists is left alone."""
    return ScriptBulkCall(caller).create_encoded(jobs, _encode)


def _encode(job: SeededJob) -> ScriptArgs:
    context = check_name("context", job.context, empty=True, max_length=MAX_CONTEXT_BYTES)
    return encode_job(dict(job.arguments), context, lambda _: check_name("id_seed", job.id_seed))
