"""Move many jobs as an operator: each by a move and an event of its own, the moves travelling together."""

from __future__ import annotations

from collections.abc import Generator, Iterable
from typing import Any

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import CallError, InvalidArgument, Unavailable
from shampoo_queue.operations.claims import gather
from shampoo_queue.operations.operating import Operating
from shampoo_queue.operations.registry import Operator
from shampoo_queue.operations.seen import Bulk
from shampoo_queue.operations.tools import _UUID, INVALID_ID, is_unicode
from shampoo_queue.storage.commands import Operation, Step

_MOST = 1_000


class BulkOperations(Operating):
    """The operators' moves on a batch of jobs."""

    def requeue_many(self, job_ids: Iterable[str]) -> Operation[Bulk]:
        """Queue exhausted or failed jobs again, with no attempt used: at most 1,000 at a time.

        Gives which were moved, and which were refused and why. Raises `Unavailable` when the queue takes no move;
        what was moved before that stands, and a repeat goes on from there.
        """
        return (yield from _each(self._operator, "job_requeue", job_ids))

    def cancel_many(self, job_ids: Iterable[str], reason: str) -> Operation[Bulk]:
        """End jobs that have no outcome yet as failed, with a reason of 1 to 512 characters: at most 1,000 at a time.

        Gives and raises as `requeue_many`, and `InvalidArgument` for the reason.
        """
        if not isinstance(reason, str) or not reason or len(reason) > limit("reason") or not is_unicode(reason):
            raise InvalidArgument(f"reason must be text of 1 to {limit('reason')} characters")
        return (yield from _each(self._operator, "job_cancel", job_ids, reason))


def _each(operator: Operator, script: str, job_ids: Iterable[str], *arguments: str) -> Operation[Bulk]:
    known = [job_id if isinstance(job_id, str) and _UUID.fullmatch(job_id) else INVALID_ID for job_id in job_ids]
    if len(known) > _MOST:
        raise InvalidArgument(f"at most {_MOST:,} jobs are moved at a time")
    ends = yield from gather(_try(operator, script, job_id, *arguments) for job_id in known)
    if away := next((end for end in ends if isinstance(end, Unavailable)), None):
        raise away
    pairs = list(zip(known, ends, strict=True))
    return Bulk(
        moved=tuple(job_id for job_id, end in pairs if end is None),
        refused=tuple((job_id, end.code) for job_id, end in pairs if end is not None),
    )


def _try(operator: Operator, script: str, job_id: str, *arguments: str) -> Generator[Step, Any, CallError | None]:
    """Make one move; give its refusal instead of raising it, for the others go on."""
    try:
        yield from operator.run_script(script, job_id, *arguments)
    except CallError as error:
        return error
    return None
