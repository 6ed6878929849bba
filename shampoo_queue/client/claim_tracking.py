"""Keep a client's `OwnClaims` up to date from the results of its methods.

The servers run the same operations without this, because one of their callers may act for many processes.
"""

from collections.abc import Iterator
from typing import Any

from shampoo_queue.contract import JobClaimResult, JobCompleteResult, JobReleaseResult, ToolResult
from shampoo_queue.contract.errors import ToolError
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.calls.remote import AnyOperation, find_all
from shampoo_queue.storage.protocol import Operation

_ENDING_TOOLS = ("job_complete", "job_release", "job_finish", "job_defer")


def track_claims(operation: AnyOperation) -> AnyOperation:
    """Wrap an operation that makes or ends claims."""

    def run(caller: Caller, /, *args: Any, **kwargs: Any) -> Operation[Any]:
        return _track(caller, operation(caller, *args, **kwargs), is_ending_tool=False)

    return run


def track_tool_claims(call_tool: AnyOperation) -> AnyOperation:
    """Wrap `call_tool`, whose result does not show by its type whether it has ended a claim."""

    def run(caller: Caller, /, name: str, *args: Any, **kwargs: Any) -> Operation[Any]:
        return _track(caller, call_tool(caller, name, *args, **kwargs), is_ending_tool=name in _ENDING_TOOLS)

    return run


def _track[T](caller: Caller, operation: Operation[T], is_ending_tool: bool) -> Operation[T]:
    sent_at = caller.own_claims.tick()
    reply: Any = None
    try:
        result = reply = yield from operation
    except ToolError as error:
        reply = error.result  # a call that fails may still have claimed jobs
        raise
    finally:
        for job_id in _list_ended(reply, is_ending_tool):
            caller.own_claims.forget(job_id, sent_at)
        for claim in find_all(reply, JobClaimResult, ToolResult):
            fields = claim if isinstance(claim, ToolResult) else vars(claim)
            if fields.get("claimed") is True:
                caller.own_claims.remember(fields["job_id"], claim.meta.fence)
    return result


def _list_ended(reply: Any, is_ending_tool: bool) -> Iterator[str]:
    """Yield the jobs whose claims a reply has ended. A replay may describe an earlier claim, or another client's."""
    if is_ending_tool and reply and not reply.meta.replayed:
        yield reply["job_id"]
    for result in find_all(reply, JobCompleteResult, JobReleaseResult):
        if not result.meta.replayed:
            yield result.job_id
