"""What the specification fixes about the nine tools. Written by hand: never derive it from the code."""

from dataclasses import dataclass, field
from typing import Any

UUID = "<uuid>"
TIMESTAMP = "<iso-8601>"


@dataclass(frozen=True, kw_only=True)
class Specified:
    """One tool's interface.

    Attributes:
        access: Its access label.
        required: The arguments that a call must have.
        optional: All other arguments.
        result_keys: Every key that a result can have.
        errors: The fixed error strings, by the code that this package gives them.
        example: The arguments of the documented call.
        example_result: What that call returns.
    """

    access: str
    required: set[str] = field(default_factory=set)
    optional: set[str] = field(default_factory=set)
    result_keys: set[str]
    errors: dict[str, str] = field(default_factory=dict)
    example: dict[str, Any]
    example_result: dict[str, Any]


# The keys of each entry in the result of lane_list.
LANE_KEYS = {
    "assignee",
    "changed_at",
    "created_at",
    "lane_id",
    "merge_state",
    "project",
    "quorum_id",
    "result_commit",
    "review_state",
    "state",
    "task_id",
}

SPECIFICATION = {
    "job_claim": Specified(
        access="Write · Advanced",
        optional={"kind", "lease_seconds"},
        result_keys={"claimed", "job_id", "kind", "payload", "lease_until", "attempts"},
        example={"kind": "delivery", "lease_seconds": 300},
        example_result={
            "claimed": True,
            "job_id": UUID,
            "kind": "delivery",
            "payload": "{}",
            "lease_until": TIMESTAMP,
            "attempts": 1,
        },
    ),
    "job_complete": Specified(
        access="Write · Advanced",
        required={"job_id", "outcome"},
        optional={"result_ref"},
        result_keys={"job_id", "state", "idempotent"},
        errors={
            "job_not_found": "job not found",
            "job_not_claimed": "job is not claimed",
            "lease_expired": "lease expired",
            "job_already_terminal": "job already terminal",
        },
        example={"job_id": UUID, "outcome": "completed", "result_ref": "verdict:<uuid>"},
        example_result={"job_id": UUID, "state": "completed"},
    ),
    "job_create": Specified(
        access="Write · Conductor only",
        required={"kind"},
        optional={"project", "lane_id", "payload"},
        result_keys={"job_id", "state"},
        errors={"denied": "outside client scope", "lane_not_found": "lane not found"},
        example={"kind": "delivery", "payload": '{"uri":"https://example.com/hook"}', "project": "shared-ops"},
        example_result={"job_id": UUID, "state": "queued"},
    ),
    "job_release": Specified(
        access="Write · Advanced",
        required={"job_id"},
        result_keys={"job_id", "state"},
        errors={"job_not_found": "job not found", "job_not_claimed": "job is not claimed"},
        example={"job_id": UUID},
        example_result={"job_id": UUID, "state": "queued"},
    ),
    "lane_create": Specified(
        access="Write · Conductor only",
        required={"quorum_id"},
        optional={"assignee_client_id", "task_id", "depends_on", "repo", "branch", "base_ref", "worktree"},
        result_keys={"lane_id", "state", "project"},
        errors={"unknown_lane": "unknown_lane", "task_not_found": "task not found"},
        example={"quorum_id": UUID, "assignee_client_id": "worker-1", "repo": "website", "branch": "new-search"},
        example_result={"lane_id": UUID, "state": "open", "project": "shared-ops"},
    ),
    "lane_list": Specified(
        access="Read · Advanced",
        optional={"quorum_id", "project", "state", "limit"},
        result_keys={"lanes", "count"},
        example={"quorum_id": UUID, "limit": 20},
        example_result={
            "lanes": [
                {"lane_id": UUID, "quorum_id": UUID, "project": "shared-ops", "state": "open", "assignee": "worker-1"}
            ],
            "count": 1,
        },
    ),
    "lane_merge": Specified(
        access="Write · Conductor only",
        required={"lane_id", "outcome"},
        optional={"result_commit"},
        result_keys={"lane_id", "merge_state"},
        errors={"unknown_lane": "unknown_lane", "lane_not_mergeable": "lane not mergeable"},
        example={"lane_id": UUID, "outcome": "merged", "result_commit": "abc123"},
        example_result={"lane_id": UUID, "merge_state": "merged"},
    ),
    "lane_review": Specified(
        access="Write · Advanced",
        required={"lane_id", "decision"},
        result_keys={"lane_id", "review_state"},
        errors={
            "unknown_lane": "unknown_lane",
            "review_closed": "review closed",
            "nothing_under_review": "nothing under review",
        },
        example={"lane_id": UUID, "decision": "approve"},
        example_result={"lane_id": UUID, "review_state": "approved"},
    ),
    "lane_set_state": Specified(
        access="Write · Conductor only",
        required={"lane_id", "state"},
        result_keys={"lane_id", "state"},
        errors={"unknown_lane": "unknown_lane", "illegal_lane_transition": "illegal lane transition"},
        example={"lane_id": UUID, "state": "in_progress"},
        example_result={"lane_id": UUID, "state": "in_progress"},
    ),
}
