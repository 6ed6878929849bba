"""Retry, run now, prioritize or cancel many jobs, chunk by chunk, and add up the results."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace

from shampoo_queue.contract.errors import CallError, InvalidArgument, OperatorError, ParentFailed, Unavailable
from shampoo_queue.contract.results import BatchInfo
from shampoo_queue.operations.calls.tool_script import gather
from shampoo_queue.operations.jobs.retries import REVIVED, describe_doomed, split_warnings
from shampoo_queue.storage.protocol import Operation

# Changes a job, given its ID and its expected latest `event`. A retry returns the statuses of the job's dependents.
Change = Callable[..., Operation[Mapping[str, str] | None]]

_MAX_CHUNK_SIZE = 1_000


@dataclass(frozen=True, slots=True)
class BulkResult:
    """What a bulk operation did.

    Attributes:
        succeeded: The IDs of the given jobs that it changed.
        rejected: ``(job_id, error_code)`` for the other given jobs.
        dependents_retried: The IDs of further jobs that a retry brought back with their parents.
        dependents_held_back: ``(job_id, reason)`` for those that stay failed. See `JobRetryResult` for the reasons.
        warnings: A sentence for each batch of the retried jobs that still cannot complete, or whose job needs a retry.
    """

    succeeded: tuple[str, ...]
    rejected: tuple[tuple[str, str], ...]
    dependents_retried: tuple[str, ...] = ()
    dependents_held_back: tuple[tuple[str, str], ...] = ()
    warnings: tuple[str, ...] = ()


def warn_about_batch(result: BulkResult, batch: BatchInfo) -> BulkResult:
    """Add a warning if a retry within a batch has left failures. `batch` is as it was before the retry."""
    left = batch.failed + batch.stopping - len(result.succeeded) - len(result.dependents_retried)
    if batch.deleted_failures:
        warning = describe_doomed(batch.batch_id)
    elif left > 0:
        warning = (
            f"batch {batch.batch_id} cannot complete until its other failures are retried ({left:,}). "
            "An exhausted job does not have the status failed, "
            "and only its cause selects a job that was not cancelled with the batch"
        )
    else:
        return result
    return replace(result, warnings=tuple(dict.fromkeys([*result.warnings, warning])))


class BulkAction:
    """One change to many jobs. Their order does not matter: a retry that needs its parent's waits for it."""

    def __init__(self, change: Change) -> None:
        self._change = change
        self._succeeded: list[str] = []
        self._rejected: list[tuple[str, str]] = []
        self._dependents: dict[str, str] = {}  # by job: its status in the retries of its parents
        self._waiting: dict[str, list[tuple[str, int]]] = defaultdict(list)  # by failed parent: jobs and events

    @property
    def count(self) -> int:
        """How many jobs it has changed so far."""
        return len(self._succeeded)

    @property
    def result(self) -> BulkResult:
        """The result so far."""
        rejected = self._rejected + [
            (job_id, ParentFailed.code) for jobs in self._waiting.values() for job_id, _ in jobs
        ]
        given = {*self._succeeded, *dict(rejected)}
        dependents, warnings = split_warnings(
            {key: value for key, value in self._dependents.items() if key not in given}
        )
        others = dependents.items()
        return BulkResult(
            succeeded=tuple(self._succeeded),
            rejected=tuple(rejected),
            dependents_retried=tuple(job_id for job_id, status in others if status == REVIVED),
            dependents_held_back=tuple((job_id, status) for job_id, status in others if status != REVIVED),
            warnings=tuple(warnings),
        )

    def run(self, chunks: Iterable[Iterable[str] | Mapping[str, int]]) -> Operation[BulkResult]:
        """Change the jobs of each chunk, and return the result."""
        for chunk in chunks:
            yield from self.apply(chunk)
        return self.result

    def apply(self, jobs: Iterable[str] | Mapping[str, int]) -> Operation[None]:
        """Change up to 1,000 jobs in one pipeline. A mapping also gives the event that must be each job's latest."""
        events = jobs if isinstance(jobs, Mapping) else {}
        pending = [(job_id, events.get(job_id, 0)) for job_id in jobs]
        if len(pending) > _MAX_CHUNK_SIZE:
            raise InvalidArgument(f"a bulk operation takes at most {_MAX_CHUNK_SIZE:,} jobs")
        while pending:
            outcomes = yield from gather(self._attempt(job_id, event) for job_id, event in pending)
            changed = []
            for (job_id, event), outcome in zip(pending, outcomes, strict=True):
                changed += self._record(job_id, event, outcome)
            pending = [job for parent_id in changed for job in self._waiting.pop(parent_id, [])]

    def _attempt(self, job_id: str, event: int) -> Operation[Mapping[str, str] | OperatorError]:
        try:
            return (yield from self._change(job_id, event=event)) or {}
        except OperatorError as error:
            # Return the error as this job's result. `gather` catches only `ToolError`, so raising would abort the rest.
            return error

    def _record(self, job_id: str, event: int, outcome: Mapping[str, str] | CallError) -> list[str]:
        """Store a job's outcome, and return the IDs of the jobs that it changed."""
        if isinstance(outcome, Unavailable):
            raise outcome
        if isinstance(outcome, ParentFailed):
            self._waiting[outcome.parent_id].append((job_id, event))
            return []
        if isinstance(outcome, CallError):
            self._rejected.append((job_id, outcome.code))
            return []
        self._succeeded.append(job_id)
        for dependent, status in outcome.items():
            if self._dependents.get(dependent) != REVIVED:
                self._dependents[dependent] = status
        return [job_id, *(dependent for dependent, status in outcome.items() if status == REVIVED)]
