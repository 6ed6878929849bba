"""The result models of the tools. Timestamps are ISO 8601 strings in UTC, taken from the Redis server's clock."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

from pydantic import BaseModel, ConfigDict, Field, InstanceOf, StrictInt, with_config
from pydantic.json_schema import SkipJsonSchema
from typing_extensions import TypedDict  # pydantic rejects typing.TypedDict before Python 3.12

from shampoo_queue.contract.limits import limit
from shampoo_queue.contract.states import JOB_REASONS, JobStatus


class Meta(NamedTuple):
    """Metadata about a call, returned alongside its result.

    Attributes:
        request_id: The call's idempotency key.
        replayed: Whether this is the stored result of an earlier call.
        durability: The level confirmed for the write: `memory`, `fsynced` or `replicated:N`.
        fence: The claim's fencing token.
        lease_seconds: The claim's lease duration.
        max_attempts: How many attempts the claimed job has in total.
        more: False if the claim took the last available job.
        project: The claimed job's project.
        group: The claimed job's concurrency group, if it has one.
        group_limit: The job's limit for that group.
        trace: The OpenTelemetry context in which the claimed job was created, as a query string.
        duplicate: Nothing was created, because the returned job already has the `unique_key`.
        expiries: How many earlier leases of the claimed job have expired.
        poll_seconds: After an empty claim that registered a waiter, how long it may wait before it claims again.
    """

    request_id: str | None = None
    replayed: bool = False
    durability: str = "memory"
    fence: int | None = None
    lease_seconds: int | None = None
    max_attempts: int = limit("attempts")
    more: bool = True
    project: str = ""
    group: str | None = None
    group_limit: int | None = None
    trace: str = ""
    duplicate: bool = False
    expiries: int = 0
    poll_seconds: float = 0.0


class ToolResult(dict[str, Any]):
    """A tool's JSON result as a dict, with its metadata in the `meta` attribute."""

    meta: Meta = Meta()


class _Model(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid", populate_by_name=True)


class Result(_Model):
    """Base class of the result models. `meta` is not part of the JSON result."""

    # An excluded field rather than a private attribute, which would triple the cost of building a result.
    meta: SkipJsonSchema[InstanceOf[Meta] | Meta] = Field(
        default=Meta(), union_mode="left_to_right", exclude=True, repr=False
    )

    @property
    def replayed(self) -> bool:
        """Whether this is the stored result of an earlier call."""
        return self.meta.replayed

    @property
    def request_id(self) -> str | None:
        """The call's idempotency key."""
        return self.meta.request_id

    @property
    def durability(self) -> str:
        """The level confirmed for the write: `memory`, `fsynced` or `replicated:N`."""
        return self.meta.durability


class JobClaimResult(Result):
    """A claimed job. If no job was available, the object is falsy and its other fields are empty."""

    claimed: bool
    job_id: str = ""
    kind: str = ""
    payload: str = ""
    lease_until: str = ""
    attempts: int = 0

    def __bool__(self) -> bool:
        return self.claimed

    @property
    def fence(self) -> int | None:
        """The fencing token. Pass it to `job_complete` or `job_release` so a late call cannot affect a newer claim."""
        return self.meta.fence


class JobCompleteResult(Result):
    """A finished job. `idempotent` is set if it already had this outcome."""

    job_id: str
    state: Literal["completed", "failed"]
    idempotent: bool = False


class JobCreateResult(Result):
    """A new job."""

    job_id: str
    state: Literal["queued"]


class JobReleaseResult(Result):
    """A job that was returned to the queue."""

    job_id: str
    state: Literal["queued"]


class LaneCreateResult(Result):
    """A new lane, with the project it inherited from its quorum."""

    lane_id: str
    project: str
    state: Literal["open"]


class LaneEntry(_Model):
    """A lane in a listing, in the field order of `lane_list.lua`. Unset fields are empty strings."""

    lane_id: str
    quorum_id: str
    project: str
    state: str
    review_state: str
    merge_state: str
    assignee: str
    task_id: str
    result_commit: str
    created_at: str
    changed_at: str


class LaneListResult(Result):
    """A page of lanes, newest first."""

    lanes: list[LaneEntry]
    count: int


class LaneMergeResult(Result):
    """A lane's new merge state."""

    lane_id: str
    merge_state: Literal["merged", "conflicted", "skipped"]


class LaneReviewResult(Result):
    """A lane's new review state."""

    lane_id: str
    review_state: Literal["pending", "approved", "changes_requested"]


class LaneSetStateResult(Result):
    """A lane's new execution state."""

    lane_id: str
    state: Literal["open", "in_progress", "done", "failed", "cancelled"]


# Extension tools


class JobEnqueueResult(JobCreateResult):
    """A new job or, if `duplicate` is set, the unfinished job that already has the `unique_key`."""

    duplicate: bool


class JobStateResult(Result):
    """A job's new state. `idempotent` is set if it had already finished with this outcome."""

    job_id: str
    state: Literal["queued", "completed", "failed"]
    idempotent: bool = False


class QuorumResult(Result):
    """A quorum, and whether the call changed it."""

    quorum_id: str
    changed: bool


class JobRenewResult(Result):
    """A lease's new expiry time."""

    job_id: str
    lease_until: str


@dataclass(frozen=True, slots=True)
class Progress:
    """How far a running attempt has come: a `fraction` from 0 to 1, and a message."""

    fraction: float
    message: str = ""


@with_config(ConfigDict(extra="forbid"))  # Not strict, so that a tool argument can be a dict.
@dataclass(frozen=True, slots=True)
class AttemptError:
    """The cause of a failed attempt, to store with the job. Text that is too long is truncated.

    Attributes:
        type: A short name that similar failures share, such as the exception's class. Up to 128 bytes.
        message: A summary. Up to 1 KiB.
        detail: A traceback or a response body. Up to 8 KiB.
        status: An HTTP status or an exit code.
        duration_ms: How long the attempt ran.
    """

    type: str
    message: str
    detail: str = ""
    status: StrictInt | None = None
    duration_ms: StrictInt | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedAttempt(AttemptError):
    """A stored error.

    Attributes:
        attempt: The attempt's number, which starts from 1 again after a requeue.
        at: When the error was stored, by the server's clock.
    """

    attempt: int
    at: str


class LaneRecord(LaneEntry):
    """All the fields of a lane."""

    depends_on: str
    repo: str
    branch: str
    base_ref: str
    worktree: str


class LaneInfo(LaneRecord, Result):
    """A lane. `jobs` counts its stored jobs by status, if they are within the caller's grants."""

    jobs: dict[JobStatus, int]


class JobInfo(Result):
    """A job's current state. Unset fields are empty strings.

    Attributes:
        status: The `state`, or more precisely `delayed`, `blocked`, `expired`, `exhausted` or `damaged`.
        fence: The fencing token of its latest claim, or 0.
        lane: Its lane, if the caller can see that lane or holds this job's live lease.
        result: The JSON text that the job was completed with.
        reason: Why the job failed.
        due_at: When a delayed job becomes claimable.
        errors: The last five errors recorded for its attempts, oldest first.
        progress: The running attempt's latest report. None if it has made none, or the job is not running.
    """

    job_id: str
    kind: str
    project: str
    lane_id: str
    state: Literal["queued", "claimed", "completed", "failed"]
    status: JobStatus
    attempts: int
    max_attempts: int
    owner: str
    fence: int
    lease_until: str
    lane: LaneRecord | None
    result: str
    result_ref: str
    reason: str
    created_at: str
    changed_at: str
    due_at: str
    errors: list[FailedAttempt]
    progress: Progress | None

    @property
    def ended(self) -> bool:
        """Whether the job can no longer be claimed, unless an operator requeues or repairs it."""
        return self.status in ("completed", "failed", "exhausted", "damaged")


class JobRecord(TypedDict):
    """A job without its payload, in the order of the fields in `views.lua`. Unset text fields are empty strings.

    `event` is the ID of its latest event, and `group_limit` is 0 without a group. `after` has the jobs that it
    depends on, and `blocked_by` those of them that have yet to complete. A `cancelled` job has the status `failed`.
    `last_error` summarizes why the job failed or is back in the queue.
    """

    job_id: str
    status: JobStatus
    kind: str
    project: str
    lane_id: str
    state: str
    owner: str
    holder: str
    attempts: int
    max_attempts: int
    priority: int
    group: str
    group_limit: int
    fence: int
    lease_until: str
    due_at: str
    created_at: str
    changed_at: str
    result_ref: str
    reason: str
    event: int
    unique_key: str
    after: list[str]
    blocked_by: list[str]
    cancelled: bool
    last_error: str


class EventEntry(_Model):
    """An event in the history. Unset fields are omitted."""

    id: int
    event: str
    entity_id: str
    project: str | None = None
    actor: str
    holder: str | None = None
    at: str
    from_: str | None = Field(None, alias="from")
    to: str | None = None
    attempts: int | None = None
    fence: int | None = None
    request_id: str | None = None
    reason: str | None = None
    delay_ms: int | None = None
    group: str | None = None
    group_delay_ms: int | None = None


class Counts(TypedDict):
    """Stored jobs by status, and how long the oldest queued job has waited."""

    queued: int
    delayed: int
    blocked: int
    claimed: int
    expired: int
    exhausted: int
    completed: int
    failed: int
    oldest_since: str
    oldest_seconds: float


class KindCounts(Counts):
    """The counts for one kind, its concurrency `limit` and its `rate` limit."""

    kind: str
    limit: int | None
    rate: str | None
    paused: bool


class ProjectCounts(Counts):
    """The counts for one project, with the number of its unfinished `jobs` and their size in `bytes`."""

    project: str
    jobs: int
    bytes: int


class JobListResult(Result):
    """A page of jobs. `cursor` is empty on the last page."""

    jobs: list[JobRecord]
    cursor: str
    now: str


class JobHistoryResult(Result):
    """A page of events. `cursor` is empty on the last page."""

    events: list[EventEntry]
    cursor: str
    now: str


class QueueStatusResult(Result):
    """Jobs by kind and by project, most unfinished jobs first.

    Attributes:
        partial: A scan limit was reached, so the counts may be too low.
        damaged: The number of quarantined jobs, or None unless the caller covers all projects.
    """

    kinds: list[KindCounts]
    projects: list[ProjectCounts]
    total: Counts
    partial: bool
    damaged: int | None
    now: str


class JobExplainResult(Result):
    """Whether the caller could claim a job, and why.

    Attributes:
        until: When the reason stops applying, if waiting is enough.
        group_delayed_until: When the delay of the job's group ends, whatever the reason. Empty if there is none.
        since: When the job became due.
        jobs_ahead: Jobs of the same project and kind that would be claimed first. Another group counts as one job.
        deferred: The last holder deferred the job, which did not use an attempt.
    """

    job_id: str
    claimable: bool
    reason: str = Field(json_schema_extra={"enum": list(JOB_REASONS)})
    message: str
    until: str
    since: str
    jobs_ahead: int
    kind: str
    kind_limit: int | None
    attempts: int
    attempts_max: int
    priority: int
    group: str
    group_limit: int
    group_delayed_until: str
    deferred: bool
    now: str
