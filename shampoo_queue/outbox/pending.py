"""A job that has its ID before it is created."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Self
from weakref import WeakValueDictionary

from pydantic import AwareDatetime, BaseModel, Field

from shampoo_queue.client import Client
from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import CallError, InvalidArgument, JobNotFound, RequestRejected
from shampoo_queue.operations.batches import close_filled
from shampoo_queue.operations.calls.arguments import encode_payload, new_id
from shampoo_queue.operations.jobs.creation import CREATE, derive_id, simplify_options
from shampoo_queue.operations.jobs.filling import find_checking_batch
from shampoo_queue.operations.jobs.own_duplicate import warn_of_own_duplicate
from shampoo_queue.operations.outbox import SeededJob, create_seeded

MIN_TTL_SECONDS = 0.001


class Answers(dict[str, str]):
    """Maps the ID of each job with a unique key to the ID that the queue gave: its own, or that of the existing job."""


# By the ID of a job with a unique key: where its handle and its dependents learn the answer, for as long as they exist.
watched_answers: WeakValueDictionary[str, Answers] = WeakValueDictionary()


class PendingJob(BaseModel):
    """A validated job. Its ID is fixed, so creating it again, from any process, changes nothing while the job exists.

    The outbox stores its JSON, so a new field needs a default.
    """

    kind: str
    payload: str
    run_at: AwareDatetime | None
    options: dict[str, Any]  # the other `JobOptions`
    id_seed: str = Field(default_factory=new_id)
    project: str | None = None  # None for that of its lane or batch, or else the sender's
    lane_id: str | None = None
    context: str = ""  # see `EnqueueHooks.export_context`
    fill: str = ""  # the key of a job that a job creates for a batch; see `FillKey`
    closes_batch: bool = False  # if true, this is no job, but the request to close the batch in `options`
    opening: int | None = None  # for such a request from the batch's filler, the number of its `Opening`

    @classmethod
    def prepare(
        cls,
        kind: str,
        payload: Any,
        *,
        project: str | None = None,
        lane_id: str | None = None,
        context: str = "",
        **options: Any,
    ) -> Self:
        """Validate a job. Raises `InvalidArgument` like `Client.enqueue`."""
        job = {"kind": kind, "payload": encode_payload(payload), "project": project, "lane_id": lane_id}
        CREATE.validate(job)
        options = dict(simplify_options(options))
        run_at = datetime.fromisoformat(options.pop("run_at")).astimezone(UTC) if "run_at" in options else None
        # The server checks this too, but after the commit, when the caller can no longer get the error.
        if run_at and run_at > datetime.now(UTC) + timedelta(seconds=limit("delay")):
            raise InvalidArgument("run_at must be within a year")
        return cls(**job, run_at=run_at, options=options, context=context)

    @classmethod
    def prepare_close(cls, batch_id: str, opening: int | None = None) -> Self:
        """Return the request to close a batch."""
        options = {"batch_id": batch_id}
        return cls(kind="batch_close", payload="", run_at=None, options=options, closes_batch=True, opening=opening)

    @property
    def job_id(self) -> str:
        """The ID that the job will have."""
        return derive_id(self.id_seed)

    @property
    def name(self) -> str:
        """What messages call it. A Django task's label is its path."""
        return str(self.options.get("label", self.kind))

    @property
    def batch_id(self) -> str:
        """The ID of its batch, or an empty string."""
        return str(self.options.get("batch_id", ""))

    @property
    def held_batch_id(self) -> str:
        """The ID of the batch whose close must wait for this job, because it joins that or is checked at its close."""
        return self.batch_id or find_checking_batch(self.fill)

    @property
    def parents(self) -> list[str]:
        """The IDs of the jobs and batches that it waits for."""
        return [*self.options.get("after", ()), *self.options.get("after_any", ())]

    def encode(self) -> str:
        """Return the job as JSON in ASCII, which every character set of a database can store."""
        return self.model_dump_json(ensure_ascii=True)

    def after_waiting(self, waited: timedelta) -> Self | None:
        """Return the job with what is left of its ``delay_seconds`` and ``ttl_seconds``, or None if it has expired."""
        if self.options.keys().isdisjoint(("delay_seconds", "ttl_seconds")):
            return self
        options = dict(self.options)
        if self.run_at:
            waited = min(waited, datetime.now(UTC) - self.run_at)
        overdue_seconds = max(waited.total_seconds(), 0) - options.pop("delay_seconds", 0)
        if overdue_seconds < 0:
            options["delay_seconds"] = -overdue_seconds
        elif "ttl_seconds" in options:
            options["ttl_seconds"] -= overdue_seconds
            if options["ttl_seconds"] < MIN_TTL_SECONDS:
                return None
        return self.model_copy(update={"options": options})

    def following(self, duplicates: Mapping[str, str]) -> Self:
        """Return the job with each parent that was a duplicate replaced by the job that had its unique key.

        The payload changes too, because a job gets its parent's ID as an argument in order to read its result.
        """
        job = self
        for parent in duplicates.keys() & self.parents:
            job = self.model_validate_json(job.encode().replace(parent, duplicates[parent]))
        return job

    def find_project(self, default: str | None) -> str | None:
        """Return the project to name when the job is created. Its lane or batch comes before the default."""
        if self.project is None and not (self.lane_id or self.batch_id):
            return default
        return self.project

    def to_seeded(self, client: Client) -> SeededJob:
        """Return the job as `create_seeded` takes it."""
        names = {"project": self.find_project(client.project), "lane_id": self.lane_id}
        arguments = {"kind": self.kind, "payload": self.payload, **names, **self.options}
        if self.fill:
            arguments["fill"] = self.fill
        if self.run_at:
            arguments["run_at"] = self.run_at.isoformat()
        return SeededJob(arguments, self.id_seed, self.context)


def create_jobs(client: Client, jobs: Sequence[PendingJob], duplicates: dict[str, str]) -> dict[str, CallError]:
    """Create up to 100 jobs in order, or close one batch. Return the errors, by job ID.

    Args:
        duplicates: Gets the ID of each duplicate among the jobs and their parents, with that of the existing job.
    """
    for parent in {parent for job in jobs for parent in job.parents}:
        if (answer := watched_answers.get(parent, Answers()).get(parent, parent)) != parent:
            duplicates[parent] = answer
    known = len(duplicates)
    errors = {}
    results = _call(client, [job.following(duplicates) for job in jobs])
    warn_of_own_duplicate(results)
    for job, result in zip(jobs, results, strict=True):
        if isinstance(result, CallError):
            errors[job.job_id] = result
        elif result:
            watched_answers.get(job.job_id, Answers())[job.job_id] = result.job_id
            if result.job_id != job.job_id:
                duplicates[job.job_id] = result.job_id
    # A parent that has only now turned out to be a duplicate was not found under its own ID.
    orphans = [job for job in jobs if errors and isinstance(errors.get(job.job_id), JobNotFound)]
    if orphans and len(duplicates) > known:
        for job in orphans:
            del errors[job.job_id]
        errors |= create_jobs(client, orphans, duplicates)
    return errors


def _close_batch(client: Client, close: PendingJob) -> None:
    if close.opening is None:
        client.batch_close(close.batch_id)
    else:
        client.execute(close_filled(client.caller, close.batch_id, close.opening, "close"))


def _call(client: Client, jobs: Sequence[PendingJob]) -> list[Any]:
    try:
        if jobs[0].closes_batch:
            _close_batch(client, jobs[0])
            return [None]
        seeded = [job.to_seeded(client) for job in jobs]
        return client.execute(create_seeded(client.caller, seeded), [job.arguments["project"] for job in seeded])
    except CallError as error:
        if isinstance(error, RequestRejected) and len(jobs) > 1:  # a proxy may object to only one of the jobs
            return [result for job in jobs for result in _call(client, [job])]
        return [error] * len(jobs)
