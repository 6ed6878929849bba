"""The tool table. The CLI commands, HTTP routes, MCP tools and their documentation are derived from it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from shampoo_queue.contract import arguments, results
from shampoo_queue.contract.arguments import Arguments
from shampoo_queue.contract.results import Result

# Any tool can fail with these, so `Tool.error_codes` omits them.
COMMON_ERRORS = ("unauthenticated", "invalid_argument", "unavailable", "internal")


@dataclass(frozen=True)
class Tool:
    """The definition of a tool. MCP agents read `summary`, `boundaries` and `lifecycle` as its description.

    Attributes:
        access: The specification's access label, such as "Write · Conductor only".
        boundaries: Who may call the tool, and on which records.
        lifecycle: The state changes it makes.
        error_codes: Its errors other than `COMMON_ERRORS`, in the order they are checked.
        events: The events it can record.
        extension: Whether it is an addition to the nine tools of the specification.
    """

    name: str
    access: str
    summary: str
    arguments: type[Arguments]
    result: type[Result]
    boundaries: str
    lifecycle: str
    error_codes: tuple[str, ...]
    events: tuple[str, ...]
    example: Mapping[str, Any]
    example_result: Mapping[str, Any]
    extension: bool = False

    @cached_property
    def writes(self) -> bool:
        """Whether the tool can change stored data."""
        return self.access.startswith("Write")

    @property
    def conductor_only(self) -> bool:
        """Whether every call requires the conductor role."""
        return self.access.endswith("Conductor only")

    @cached_property
    def argument_names(self) -> frozenset[str]:
        """The names of all arguments."""
        return frozenset(self.arguments.model_fields)

    @property
    def required(self) -> tuple[str, ...]:
        """The names of the required arguments."""
        return tuple(name for name, field in self.arguments.model_fields.items() if field.is_required())

    @property
    def optional(self) -> tuple[str, ...]:
        """The names of the optional arguments."""
        return tuple(name for name, field in self.arguments.model_fields.items() if not field.is_required())

    @property
    def result_keys(self) -> tuple[str, ...]:
        """The keys of the JSON result."""
        return tuple(name for name, field in self.result.model_fields.items() if not field.exclude)


_UUID = "<uuid>"
_TIMESTAMP = "<iso-8601>"
_COUNTS = {
    "queued": 3,
    "claimed": 1,
    "delayed": 0,
    "blocked": 0,
    "expired": 0,
    "exhausted": 0,
    "completed": 40,
    "failed": 1,
    "oldest_since": _TIMESTAMP,
    "oldest_seconds": 1.5,
}
_LANE = {
    "assignee": "worker-1",
    "changed_at": _TIMESTAMP,
    "created_at": _TIMESTAMP,
    "lane_id": _UUID,
    "merge_state": "",
    "project": "shared-ops",
    "quorum_id": _UUID,
    "result_commit": "",
    "review_state": "",
    "state": "open",
    "task_id": "",
}
_WITHIN_GRANTS = "A job outside the caller's grants is reported as not found."
_LEASE_OWNER = f"Only for the owner of an unexpired lease and, if a fence is given, of that claim. {_WITHIN_GRANTS}"
_LEASE_ERRORS = ("request_id_reused", "job_not_found", "job_already_terminal", "job_not_claimed", "lease_expired")
_EXPLICIT_GRANT = (
    "Requires the conductor role and an explicit grant for the project; a * grant is not enough. "
    "An entry outside the caller's grants is reported as missing."
)
_READ_ONLY = "Read-only; no event is recorded."

ALL_TOOLS: tuple[Tool, ...] = (
    Tool(
        name="job_claim",
        access="Write · Advanced",
        summary="Claim one available job under an exclusive lease.",
        arguments=arguments.JobClaimArguments,
        result=results.JobClaimResult,
        boundaries="Only jobs in projects covered by the caller's grants are considered. If there is none, the result "
        "is claimed:false, whether or not other projects have jobs. A job that has used its 5 attempts is skipped.",
        lifecycle="A job that is queued, or whose lease has expired, becomes claimed by the caller. Its attempt count "
        "goes up by one and it gets a higher fence (fencing token). Call job_complete or job_release before "
        "lease_until. Taking over an expired lease also records job.reclaimed, naming the previous owner.",
        error_codes=("request_id_reused",),
        events=("job.claimed", "job.reclaimed"),
        example={"kind": "delivery", "lease_seconds": 300},
        example_result={
            "attempts": 1,
            "claimed": True,
            "job_id": _UUID,
            "kind": "delivery",
            "lease_until": _TIMESTAMP,
            "payload": "{}",
        },
    ),
    Tool(
        name="job_complete",
        access="Write · Advanced",
        summary="Mark a claimed job as completed or failed, with an optional reference to its output.",
        arguments=arguments.JobCompleteArguments,
        result=results.JobCompleteResult,
        boundaries="The owner needs an unexpired lease. A conductor may complete any claimed job within its grants, "
        "regardless of the lease. A job outside the caller's grants is reported as not found.",
        lifecycle="A claimed job becomes completed or failed and is not retried; to retry it, use job_release "
        "instead. Repeating the same outcome returns idempotent:true and changes nothing. The job's lane is not "
        "affected.",
        error_codes=("request_id_reused", "job_not_found", "job_already_terminal", "job_not_claimed", "lease_expired"),
        events=("job.completed", "job.failed"),
        example={"job_id": _UUID, "outcome": "completed", "result_ref": "verdict:<uuid>"},
        example_result={"job_id": _UUID, "state": "completed"},
    ),
    Tool(
        name="job_create",
        access="Write · Conductor only",
        summary="Create a durable job for an executor or the pump to claim.",
        arguments=arguments.JobCreateArguments,
        result=results.JobCreateResult,
        boundaries="Requires the conductor role and an explicit grant for the job's project; a * grant is not enough. "
        "Untagged jobs need the empty grant, and * is not a valid project. A job in a lane inherits the lane's "
        "project.",
        lifecycle="The job starts as queued, with no owner.",
        error_codes=("denied", "request_id_reused", "lane_not_found", "project_mismatch", "quota_exceeded"),
        events=("job.created",),
        example={"kind": "delivery", "payload": '{"uri":"example"}', "project": "shared-ops"},
        example_result={"job_id": _UUID, "state": "queued"},
    ),
    Tool(
        name="job_release",
        access="Write · Advanced",
        summary="Return a claimed job to the queue so that it can be claimed again.",
        arguments=arguments.JobReleaseArguments,
        result=results.JobReleaseResult,
        boundaries="For the job's owner or a conductor. The owner may release after its lease has expired, unless the "
        "job has been claimed again. A job outside the caller's grants is reported as not found.",
        lifecycle="A claimed job becomes queued. Its owner and lease are cleared; its attempt count is kept.",
        error_codes=("request_id_reused", "job_not_found", "job_not_claimed", "lease_expired"),
        events=("job.released",),
        example={"job_id": _UUID},
        example_result={"job_id": _UUID, "state": "queued"},
    ),
    Tool(
        name="lane_create",
        access="Write · Conductor only",
        summary="Create a lane, a reviewable stream of work, in an open quorum.",
        arguments=arguments.LaneCreateArguments,
        result=results.LaneCreateResult,
        boundaries="Requires the conductor role and an explicit grant for the quorum's project; a * grant is not "
        "enough. A quorum that is missing or outside the caller's grants is reported as unknown_lane.",
        lifecycle="The lane starts as open, with no review or merge state, and permanently inherits the quorum's "
        "project. The assignee, task and dependency are checked only at creation.",
        error_codes=(
            "denied",
            "request_id_reused",
            "unknown_lane",
            "quorum_not_open",
            "unknown_client",
            "task_not_found",
            "dependency_not_in_quorum",
        ),
        events=("lane.created",),
        example={"assignee_client_id": "worker-1", "branch": "feat-x", "quorum_id": _UUID, "repo": "saphira-memory"},
        example_result={"lane_id": _UUID, "project": "shared-ops", "state": "open"},
    ),
    Tool(
        name="lane_list",
        access="Read · Advanced",
        summary="List the lanes visible to the caller, newest first.",
        arguments=arguments.LaneListArguments,
        result=results.LaneListResult,
        boundaries="Conductors and principals with a * grant see every lane in the profile. Others need a grant for "
        "the project and must participate in the quorum. Hidden lanes do not count toward the limit.",
        lifecycle=_READ_ONLY,
        error_codes=(),
        events=(),
        example={"limit": 20, "quorum_id": _UUID},
        example_result={"count": 1, "lanes": [_LANE]},
    ),
    Tool(
        name="lane_merge",
        access="Write · Conductor only",
        summary="Record the outcome of merging a lane, without running the merge.",
        arguments=arguments.LaneMergeArguments,
        result=results.LaneMergeResult,
        boundaries="Conductors only. merged requires a lane that is done and approved, and a result_commit. "
        "conflicted requires in_progress or done. skipped requires any state except done. merged is final.",
        lifecycle="Sets merge_state, and result_commit if provided. The execution and review states do not change.",
        error_codes=("denied", "request_id_reused", "unknown_lane", "lane_not_mergeable"),
        events=("lane.merged",),
        example={"lane_id": _UUID, "outcome": "merged", "result_commit": "abc123"},
        example_result={"lane_id": _UUID, "merge_state": "merged"},
    ),
    Tool(
        name="lane_review",
        access="Write · Advanced",
        summary="Submit a lane for review, approve it, or request changes.",
        arguments=arguments.LaneReviewArguments,
        result=results.LaneReviewResult,
        boundaries="approve and request-changes require the conductor role, which is checked before the lane is read. "
        "submit is allowed for a conductor, or for the assignee if the lane is visible to it.",
        lifecycle="submit changes review_state from empty or changes_requested to pending. approve and "
        "request-changes change it from pending to approved or changes_requested. The execution state does not "
        "change.",
        error_codes=("denied", "request_id_reused", "unknown_lane", "review_closed", "nothing_under_review"),
        events=("lane.reviewed",),
        example={"decision": "approve", "lane_id": _UUID},
        example_result={"lane_id": _UUID, "review_state": "approved"},
    ),
    Tool(
        name="lane_set_state",
        access="Write · Conductor only",
        summary="Change a lane's execution state.",
        arguments=arguments.LaneSetStateArguments,
        result=results.LaneSetStateResult,
        boundaries="Conductors only. A missing lane and an unknown state are both reported as unknown_lane.",
        lifecycle="Allowed transitions: open to in_progress; in_progress to done or failed; open or in_progress to "
        "cancelled. done, failed and cancelled are final.",
        error_codes=("denied", "request_id_reused", "unknown_lane", "illegal_lane_transition"),
        events=("lane.state_changed",),
        example={"lane_id": _UUID, "state": "in_progress"},
        example_result={"lane_id": _UUID, "state": "in_progress"},
    ),
    Tool(
        name="job_enqueue",
        extension=True,
        access="Write · Conductor only",
        summary="Create a job with a priority, delay, concurrency group, unique key or dependencies.",
        arguments=arguments.JobEnqueueArguments,
        result=results.JobEnqueueResult,
        boundaries="The same as for job_create. The jobs in after must belong to the same project.",
        lifecycle="The job starts as queued. If an unfinished job of the same project and kind has the unique_key, "
        "that job is returned with duplicate:true instead.",
        error_codes=(
            "denied",
            "request_id_reused",
            "lane_not_found",
            "project_mismatch",
            "job_not_found",
            "quota_exceeded",
        ),
        events=("job.created", "job.failed"),
        example={"kind": "report", "payload": {"month": 3}, "project": "shared-ops", "priority": 10},
        example_result={"job_id": _UUID, "state": "queued", "duplicate": False},
    ),
    Tool(
        name="job_renew",
        extension=True,
        access="Write · Advanced",
        summary="Renew the lease on a claimed job, and optionally report progress.",
        arguments=arguments.JobRenewArguments,
        result=results.JobRenewResult,
        boundaries=_LEASE_OWNER,
        lifecycle="The lease expires lease_seconds from now, which can also shorten it. No event is recorded.",
        error_codes=_LEASE_ERRORS,
        events=(),
        example={"job_id": _UUID, "lease_seconds": 300},
        example_result={"job_id": _UUID, "lease_until": _TIMESTAMP},
    ),
    Tool(
        name="job_finish",
        extension=True,
        access="Write · Advanced",
        summary="Complete a claimed job with a JSON result, or fail or release it with an error.",
        arguments=arguments.JobFinishArguments,
        result=results.JobStateResult,
        boundaries="The same as for job_complete or, if the outcome is released, job_release.",
        lifecycle="completed and failed are final; repeating one returns idempotent:true and keeps the first result. "
        "A released job is claimable after delay_seconds, if it has attempts left.",
        error_codes=(*_LEASE_ERRORS, "quota_exceeded"),
        events=("job.completed", "job.failed", "job.released"),
        example={"job_id": _UUID, "outcome": "completed", "result": {"commit": "abc123"}},
        example_result={"job_id": _UUID, "state": "completed"},
    ),
    Tool(
        name="job_defer",
        extension=True,
        access="Write · Advanced",
        summary="Return a claimed job to the queue without using up an attempt.",
        arguments=arguments.JobDeferArguments,
        result=results.JobReleaseResult,
        boundaries=_LEASE_OWNER,
        lifecycle="The job becomes queued, and its attempt count goes down by one.",
        error_codes=_LEASE_ERRORS,
        events=("job.deferred",),
        example={"job_id": _UUID, "delay_seconds": 60},
        example_result={"job_id": _UUID, "state": "queued"},
    ),
    Tool(
        name="job_cancel",
        extension=True,
        access="Write · Conductor only",
        summary="Cancel a job that has not finished.",
        arguments=arguments.JobCancelArguments,
        result=results.JobStateResult,
        boundaries=_EXPLICIT_GRANT,
        lifecycle="The job becomes failed, even if it is claimed. So do the jobs that depend on it.",
        error_codes=("denied", "request_id_reused", "job_not_found", "job_already_terminal"),
        events=("job.failed",),
        example={"job_id": _UUID, "reason": "no longer needed"},
        example_result={"job_id": _UUID, "state": "failed"},
    ),
    Tool(
        name="job_retry",
        extension=True,
        access="Write · Conductor only",
        summary="Queue a failed, cancelled or exhausted job again.",
        arguments=arguments.JobArguments,
        result=results.JobStateResult,
        boundaries=_EXPLICIT_GRANT,
        lifecycle="The job becomes queued, with all its attempts.",
        error_codes=("denied", "request_id_reused", "job_not_found", "job_not_requeueable", "unique_key_in_use"),
        events=("job.requeued",),
        example={"job_id": _UUID},
        example_result={"job_id": _UUID, "state": "queued"},
    ),
    Tool(
        name="job_get",
        extension=True,
        access="Read · Basic",
        summary="Return a job's state, fence, lane, progress, errors and result (as JSON text). Can wait for its end.",
        arguments=arguments.JobGetArguments,
        result=results.JobInfo,
        boundaries=_WITHIN_GRANTS,
        lifecycle=_READ_ONLY,
        error_codes=("job_not_found",),
        events=(),
        example={"job_id": _UUID},
        example_result={
            "job_id": _UUID,
            "kind": "delivery",
            "project": "shared-ops",
            "lane_id": "",
            "state": "completed",
            "status": "completed",
            "attempts": 1,
            "max_attempts": 5,
            "result_ref": "verdict:<uuid>",
            "reason": "",
            "created_at": _TIMESTAMP,
            "changed_at": _TIMESTAMP,
            "due_at": "",
            "owner": "worker-1",
            "fence": 1_800_000_000_000,
            "lease_until": "",
            "lane": None,
            "result": "",
            "errors": [],
            "progress": None,
        },
    ),
    Tool(
        name="job_list",
        extension=True,
        access="Read · Basic",
        summary="List jobs, newest first; delayed jobs by due time.",
        arguments=arguments.JobListArguments,
        result=results.JobListResult,
        boundaries="Only jobs within the caller's grants. A short page is not necessarily the last: pass the returned "
        "cursor until it is empty. A cursor reveals the number of events in the profile.",
        lifecycle=_READ_ONLY,
        error_codes=(),
        events=(),
        example={"status": "exhausted", "limit": 20},
        example_result={
            "jobs": [
                {
                    "job_id": _UUID,
                    "status": "exhausted",
                    "kind": "delivery",
                    "project": "shared-ops",
                    "lane_id": "",
                    "state": "claimed",
                    "owner": "worker-1",
                    "holder": "host-1/4711",
                    "attempts": 5,
                    "max_attempts": 5,
                    "priority": 0,
                    "group": "",
                    "group_limit": 0,
                    "unique_key": "",
                    "after": [],
                    "blocked_by": [],
                    "cancelled": False,
                    "last_error": "lease expired",
                    "fence": 1_800_000_000_000,
                    "lease_until": _TIMESTAMP,
                    "due_at": "",
                    "created_at": _TIMESTAMP,
                    "changed_at": _TIMESTAMP,
                    "result_ref": "",
                    "reason": "",
                    "event": 4_711,
                }
            ],
            "cursor": "",
            "now": _TIMESTAMP,
        },
    ),
    Tool(
        name="job_history",
        extension=True,
        access="Read · Basic",
        summary="List a job's events, newest first.",
        arguments=arguments.JobHistoryArguments,
        result=results.JobHistoryResult,
        boundaries=_WITHIN_GRANTS,
        lifecycle=_READ_ONLY,
        error_codes=("job_not_found",),
        events=(),
        example={"job_id": _UUID},
        example_result={
            "events": [
                {
                    "id": 7,
                    "event": "job.created",
                    "entity_id": _UUID,
                    "project": "shared-ops",
                    "actor": "conductor-1",
                    "holder": "host-1/4711",
                    "at": _TIMESTAMP,
                    "to": "queued",
                    "request_id": "create-7",
                }
            ],
            "cursor": "",
            "now": _TIMESTAMP,
        },
    ),
    Tool(
        name="queue_status",
        extension=True,
        access="Read · Basic",
        summary="Count jobs by status, per kind and per project.",
        arguments=arguments.QueueStatusArguments,
        result=results.QueueStatusResult,
        boundaries="Only jobs within the caller's grants. If partial is true, a scan limit was reached and the counts "
        "may be too low. damaged is null unless the caller's grants cover every project.",
        lifecycle=_READ_ONLY,
        error_codes=(),
        events=(),
        example={},
        example_result={
            "kinds": [{"kind": "delivery", **_COUNTS, "limit": None, "rate": None, "paused": False}],
            "projects": [{"project": "shared-ops", **_COUNTS, "jobs": 4, "bytes": 400}],
            "total": _COUNTS,
            "partial": False,
            "damaged": None,
            "now": _TIMESTAMP,
        },
    ),
    Tool(
        name="job_explain",
        extension=True,
        access="Read · Basic",
        summary="Explain whether the caller could claim a job now, and if not, why.",
        arguments=arguments.JobArguments,
        result=results.JobExplainResult,
        boundaries=_WITHIN_GRANTS,
        lifecycle=_READ_ONLY,
        error_codes=("job_not_found",),
        events=(),
        example={"job_id": _UUID},
        example_result={
            "job_id": _UUID,
            "claimable": False,
            "reason": "delayed",
            "message": "It is not due yet.",
            "until": _TIMESTAMP,
            "since": "",
            "jobs_ahead": 0,
            "kind": "delivery",
            "kind_limit": None,
            "attempts": 1,
            "attempts_max": 5,
            "priority": 0,
            "group": "",
            "group_limit": 0,
            "deferred": False,
            "now": _TIMESTAMP,
        },
    ),
    Tool(
        name="lane_get",
        extension=True,
        access="Read · Basic",
        summary="Return a lane with its repo, branch and worktree, and its job counts by status.",
        arguments=arguments.LaneGetArguments,
        result=results.LaneInfo,
        boundaries="For callers that see the lane in lane_list, or hold a live lease on one of its jobs. Others get "
        "unknown_lane. Only jobs within the caller's grants are counted.",
        lifecycle=_READ_ONLY,
        error_codes=("unknown_lane",),
        events=(),
        example={"lane_id": _UUID},
        example_result={
            **_LANE,
            "depends_on": "",
            "repo": "saphira-memory",
            "branch": "feat-x",
            "base_ref": "main",
            "worktree": "",
            "jobs": {"claimed": 1, "completed": 2},
        },
    ),
    Tool(
        name="quorum_open",
        extension=True,
        access="Write · Conductor only",
        summary="Open a quorum: a group of principals that work on lanes of one project.",
        arguments=arguments.QuorumOpenArguments,
        result=results.QuorumResult,
        boundaries="Requires the conductor role and an explicit grant for the project; a * grant is not enough.",
        lifecycle="The quorum starts as open. Its project never changes.",
        error_codes=("denied", "request_id_reused", "unknown_principal"),
        events=("quorum.opened", "quorum.participant_added"),
        example={"project": "shared-ops", "participants": ["worker-1"]},
        example_result={"quorum_id": _UUID, "changed": True},
    ),
    Tool(
        name="quorum_close",
        extension=True,
        access="Write · Conductor only",
        summary="Close a quorum to new lanes.",
        arguments=arguments.QuorumArguments,
        result=results.QuorumResult,
        boundaries=_EXPLICIT_GRANT,
        lifecycle="Closing is final. Existing lanes and jobs are not affected.",
        error_codes=("denied", "request_id_reused", "unknown_quorum"),
        events=("quorum.closed",),
        example={"quorum_id": _UUID},
        example_result={"quorum_id": _UUID, "changed": True},
    ),
    Tool(
        name="quorum_set_participant",
        extension=True,
        access="Write · Conductor only",
        summary="Add a principal to a quorum, or remove it.",
        arguments=arguments.QuorumSetParticipantArguments,
        result=results.QuorumResult,
        boundaries=_EXPLICIT_GRANT,
        lifecycle="A participant sees the quorum's lanes if it also has a grant for the project.",
        error_codes=("denied", "request_id_reused", "unknown_quorum", "unknown_principal", "limit_reached"),
        events=("quorum.participant_added", "quorum.participant_removed"),
        example={"quorum_id": _UUID, "client_id": "worker-2"},
        example_result={"quorum_id": _UUID, "changed": True},
    ),
)

TOOLS = tuple(tool for tool in ALL_TOOLS if not tool.extension)
EXTENSIONS = tuple(tool for tool in ALL_TOOLS if tool.extension)
BY_NAME = {tool.name: tool for tool in ALL_TOOLS}
