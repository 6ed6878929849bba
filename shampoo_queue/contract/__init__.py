"""The public contract: tools, arguments, results, limits, errors and events. Nothing here touches Redis."""

from shampoo_queue.contract.arguments import KIND, Arguments
from shampoo_queue.contract.events import EVENT_FIELDS, FIELDS_BY_EVENT
from shampoo_queue.contract.failures import AttemptError, FailedAttempt
from shampoo_queue.contract.limits import LIMITS, limit
from shampoo_queue.contract.options import JobOptions
from shampoo_queue.contract.results import (
    JobClaimResult,
    JobCompleteResult,
    JobCreateResult,
    JobInfo,
    JobReleaseResult,
    JobRenewResult,
    LaneCreateResult,
    LaneEntry,
    LaneListResult,
    LaneMergeResult,
    LaneReviewResult,
    LaneSetStateResult,
    Meta,
    Progress,
    Result,
    ToolResult,
)
from shampoo_queue.contract.schemas import argument_schema, result_schema
from shampoo_queue.contract.states import JOB_STATES, LANE_STATES, LANE_TRANSITIONS
from shampoo_queue.contract.tools import ALL_TOOLS, BY_NAME, COMMON_ERRORS, EXTENSIONS, TOOLS, Tool
from shampoo_queue.contract.validation import safe_name, validate_arguments

__all__ = [
    "ALL_TOOLS",
    "BY_NAME",
    "COMMON_ERRORS",
    "EVENT_FIELDS",
    "EXTENSIONS",
    "FIELDS_BY_EVENT",
    "JOB_STATES",
    "KIND",
    "LANE_STATES",
    "LANE_TRANSITIONS",
    "LIMITS",
    "TOOLS",
    "Arguments",
    "AttemptError",
    "FailedAttempt",
    "JobClaimResult",
    "JobCompleteResult",
    "JobCreateResult",
    "JobInfo",
    "JobOptions",
    "JobReleaseResult",
    "JobRenewResult",
    "LaneCreateResult",
    "LaneEntry",
    "LaneListResult",
    "LaneMergeResult",
    "LaneReviewResult",
    "LaneSetStateResult",
    "Meta",
    "Progress",
    "Result",
    "Tool",
    "ToolResult",
    "argument_schema",
    "limit",
    "result_schema",
    "safe_name",
    "validate_arguments",
]
