"""The argument models of the tools. Their field descriptions appear in MCP, OpenAPI and `--help`."""

from __future__ import annotations

from typing import Annotated, Any, ClassVar, Literal

from pydantic import AfterValidator, BaseModel, ConfigDict, Field
from pydantic_core import PydanticCustomError

from shampoo_queue.contract.limits import limit
from shampoo_queue.contract.states import JobStatus

# Unicode category Cc (control characters).
_CONTROLS = r"\x00-\x1f\x7f-\x9f"
_NO_CONTROLS = rf"^[^{_CONTROLS}]*$"
KIND = rf"[^{_CONTROLS}]{{1,{limit('kind')}}}"
_NOT_STAR = rf"^([^*{_CONTROLS}]|[^{_CONTROLS}]{{2,}})?$"


def _limit_bytes(name: str) -> AfterValidator:
    maximum = limit(name)

    def check(text: str) -> str:
        if len(text) * 4 > maximum and len(text.encode()) > maximum:
            raise PydanticCustomError(
                "too_many_bytes", "is larger than {maximum} UTF-8 bytes", {"maximum": f"{maximum:,}"}
            )
        return text

    return AfterValidator(check)


def _check_unicode(text: str) -> str:
    """Reject lone surrogates, which pydantic accepts in a string without constraints."""
    try:
        text.encode()
    except UnicodeEncodeError:
        raise PydanticCustomError("string_unicode", "must be valid Unicode text") from None
    return text


def _clamp_page_size(number: int) -> int:
    return max(1, min(number, limit("list_max")))


Text = Annotated[str, AfterValidator(_check_unicode)]
JobId = Annotated[Text, Field(description="the job's ID, from job_create or job_claim")]
LaneId = Annotated[Text, Field(description="the lane's ID, from lane_create or lane_list")]
Kind = Annotated[str, Field(min_length=1, max_length=limit("kind"), pattern=_NO_CONTROLS)]
Link = Annotated[str, Field(min_length=1, max_length=limit("link"))]
GitLocation = Annotated[str, Field(max_length=limit("git_location"), pattern=_NO_CONTROLS)]
Commit = Annotated[str, Field(max_length=limit("project"), pattern=_NO_CONTROLS)]
Project = Annotated[str, Field(max_length=limit("project"), pattern=_NOT_STAR)]
ProjectFilter = Annotated[str, Field(pattern=_NO_CONTROLS)]
Payload = Annotated[str, Field(max_length=limit("payload")), _limit_bytes("payload")]
ResultRef = Annotated[str, Field(max_length=limit("result_ref")), _limit_bytes("result_ref")]
LeaseSeconds = Annotated[int, Field(ge=limit("lease_min"), le=limit("lease_max"))]
ListLimit = Annotated[int, AfterValidator(_clamp_page_size)]


class Arguments(BaseModel):
    """Base class of the argument models: strict types, no unknown names, and `None` counts as omitted."""

    model_config = ConfigDict(strict=True, extra="forbid", frozen=True)
    omit_if_empty: ClassVar[tuple[str, ...]] = ()

    def provided(self) -> dict[str, Any]:
        """Return the arguments that were not omitted."""
        return {
            name: value
            for name, value in self.__dict__.items()
            if value is not None and (value != "" or name not in self.omit_if_empty)
        }


class JobClaimArguments(Arguments):
    kind: Kind | None = Field(None, description="claim only this kind")
    lease_seconds: LeaseSeconds | None = Field(None, description="lease duration in seconds; default 300")


class JobCompleteArguments(Arguments):
    omit_if_empty = ("result_ref",)

    job_id: JobId
    outcome: Literal["completed", "failed"]
    result_ref: ResultRef | None = Field(None, description="opaque reference to the output, stored unchanged")


class JobCreateArguments(Arguments):
    omit_if_empty = ("payload", "project")

    kind: Kind = Field(description="the type of work; claims can filter by it")
    lane_id: Link | None = Field(None, description="the lane this job belongs to; its project is inherited")
    payload: Payload | None = Field(None, description="opaque text for the executor, stored unchanged")
    project: Project | None = Field(None, description="the job's project; defaults to the lane's, or untagged")


class JobReleaseArguments(Arguments):
    job_id: JobId


class LaneCreateArguments(Arguments):
    omit_if_empty = ("repo", "branch", "base_ref", "worktree")

    quorum_id: Text = Field(description="an open quorum; the lane inherits its project")
    assignee_client_id: Link | None = Field(None, description="the principal that may submit the lane for review")
    base_ref: GitLocation | None = Field(None, description="the Git ref the work starts from")
    branch: GitLocation | None = Field(None, description="the Git branch")
    depends_on: Link | None = Field(None, description="a lane of the same quorum")
    repo: GitLocation | None = Field(None, description="the Git repository")
    task_id: Link | None = Field(None, description="a registered task that is not closed")
    worktree: GitLocation | None = Field(None, description="the path of the Git worktree")


class LaneListArguments(Arguments):
    limit: ListLimit | None = Field(None, description="page size, clamped to 1..100; default 50")
    project: ProjectFilter | None = Field(None, description="only this project; empty means untagged lanes")
    quorum_id: Text | None = Field(None, description="only this quorum")
    state: Text | None = Field(None, description="only this execution state")


class LaneMergeArguments(Arguments):
    omit_if_empty = ("result_commit",)

    lane_id: LaneId
    outcome: Literal["merged", "conflicted", "skipped"]
    result_commit: Commit | None = Field(None, description="the resulting commit; required for merged")


class LaneReviewArguments(Arguments):
    lane_id: LaneId
    decision: Literal["submit", "approve", "request-changes"]


class LaneSetStateArguments(Arguments):
    lane_id: LaneId
    state: Text = Field(description="open, in_progress, done, failed or cancelled")


# Extension tools


class JobRenewArguments(Arguments):
    job_id: JobId
    lease_seconds: LeaseSeconds | None = Field(None, description="seconds from now until expiry; default 300")


class JobGetArguments(Arguments):
    job_id: JobId


class JobListArguments(Arguments):
    status: JobStatus | None = Field(None, description="only jobs with this status")
    kind: Kind | None = Field(None, description="only this kind")
    project: ProjectFilter | None = Field(None, description="only this project; empty means untagged jobs")
    lane_id: Text | None = Field(None, description="only jobs of this lane")
    owner: Link | None = Field(None, description="only jobs that this client_id owns or finished")
    limit: ListLimit | None = Field(None, description="page size, clamped to 1..100; default 50")
    cursor: Text | None = Field(None, description="the cursor returned with the previous page")


class JobHistoryArguments(Arguments):
    job_id: JobId
    limit: ListLimit | None = Field(None, description="page size, clamped to 1..100; default 50")
    cursor: Text | None = Field(None, description="the cursor returned with the previous page")


class QueueStatusArguments(Arguments):
    pass


class JobExplainArguments(Arguments):
    job_id: JobId
