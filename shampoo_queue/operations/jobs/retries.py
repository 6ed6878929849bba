"""Follow the retry of a job through to its dependents, which the scripts revive in bounded steps."""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import CallError
from shampoo_queue.operations.calls.tool_script import Fields
from shampoo_queue.storage.protocol import Operation

# The statuses in a report of `revival.lua`, other than the reasons for which a job stays failed.
REVIVED = "revived"
_MORE = "more"
DOOMED = "doomed"  # the status of a batch that cannot complete
NEEDS_RETRY = "needs_retry"  # the status of a failed job that has opened a retried job's batch


def revive_rest(run_step: Callable[..., Operation[Any]], report: bytes) -> Operation[bytes]:
    """Take the further steps that a retry's report asks for, and return the report of all steps.

    `run_step` calls `job_revive` with some parents' IDs. Its errors are ignored, because the retry itself has
    succeeded, and the queue revives the remaining dependents when their parents complete.
    """
    reports = [report]
    parents = deque(_find_unfinished(report))
    with suppress(CallError):
        while parents:
            chunk = [parents.popleft() for _ in range(min(len(parents), limit("chunk_jobs")))]
            _effect, report = yield from run_step(*chunk)
            reports.append(report)
            parents.extend(_find_unfinished(report))
    return b",".join(reports)


def decode_dependents(report: bytes) -> dict[str, str]:
    """Return the status of each dependent in a report: `REVIVED`, or why it stays failed. A batch is `DOOMED`."""
    return {job_id: status for job_id, status in _parse(report) if status != _MORE}


def split_warnings(statuses: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
    """Return the statuses of the jobs among `statuses`, and the warnings about batches and their jobs."""
    jobs = {entry_id: status for entry_id, status in statuses.items() if status != DOOMED}
    warnings = [describe_doomed(batch_id) for batch_id in statuses if batch_id not in jobs]
    return jobs, warnings + [describe_parent(job_id) for job_id, status in jobs.items() if status == NEEDS_RETRY]


def describe_parent(job_id: str) -> str:
    """Return the warning for a failed job whose batch has been retried."""
    return f"job {job_id} has opened the batch, and needs a retry too: run `shampoo job retry {job_id}`"


def describe_doomed(batch_id: str) -> str:
    """Return the warning for a batch that no retry can complete."""
    return (
        f"batch {batch_id} cannot complete, because retention has deleted some of its failed jobs, or it was cancelled "
        "while open. It will fail again, and so will the jobs that have it in after"
    )


def decode_retry(job_id: str, report: bytes) -> Fields:
    """Return the fields of a `JobRetryResult`."""
    fields: dict[str, Any] = {"job_id": job_id, "state": "queued"}
    dependents, warnings = split_warnings(decode_dependents(report))
    if warnings:
        fields["warnings"] = warnings
    if dependents:
        held_back = {dependent: status for dependent, status in dependents.items() if status != REVIVED}
        fields |= {"dependents_retried": len(dependents) - len(held_back), "dependents_held_back": held_back}
    return fields


def _parse(report: bytes) -> Iterator[tuple[str, str]]:
    for entry in filter(None, report.decode().split(",")):
        job_id, _, status = entry.partition(" ")
        yield job_id, status


def _find_unfinished(report: bytes) -> list[str]:
    return [job_id for job_id, status in _parse(report) if status == _MORE]


class RetryOptions(NamedTuple):
    """The choices of a retry. ``is_filtered`` says that the caller has named neither the job nor its batch."""

    from_start: bool = False
    is_filtered: bool = False
    ignore_parents: bool = False

    def encode(self) -> tuple[str, str, str]:
        """Return the last arguments of `job_requeue.lua`."""
        return (
            "from_start" if self.from_start else "",
            "filtered" if self.is_filtered else "",
            "ignore_parents" if self.ignore_parents else "",
        )
