"""The states of jobs, batches and lanes."""

from typing import Literal, get_args

JobState = Literal["queued", "claimed", "completed", "failed"]
LaneState = Literal["open", "in_progress", "done", "failed", "cancelled"]
BatchStatus = Literal["open", "running", "completed", "failed"]
CompletionOutcome = Literal["completed", "failed"]
ReviewDecision = Literal["submit", "approve", "request-changes"]
MergeOutcome = Literal["merged", "conflicted", "skipped"]

JOB_STATES: tuple[JobState, ...] = get_args(JobState)
LANE_STATES: tuple[LaneState, ...] = get_args(LaneState)
BATCH_STATUSES: tuple[BatchStatus, ...] = get_args(BatchStatus)
FINISHED_STATES = ("completed", "failed")
LANE_TRANSITIONS = {"open": ("in_progress", "cancelled"), "in_progress": ("done", "failed", "cancelled")}

# A job's status is not stored. It is derived from its state, attempts, dependencies and the current time, and from
# whether the job is damaged.
JobStatus = Literal[
    "queued", "delayed", "retrying", "blocked", "claimed", "expired", "exhausted", "completed", "failed", "damaged"
]

# Why a job can or cannot be claimed.
JOB_REASONS = {
    "claimable": "The job can be claimed now.",
    "leased": "The job is claimed. It can be claimed again if the lease expires.",
    "delayed": "The job is not due yet. An operator can run it now.",
    "retrying": "An attempt failed, and the next one is not due yet. An operator can run it now.",
    "blocked": "The job is waiting for other jobs or batches to end.",
    "exhausted": "The job has no attempts left. Unlike a failed job it is unfinished, because its last attempt was "
    "released or its lease expired. Five attempts that end without a reported error have this effect, even if its "
    "`max_attempts` is higher. An operator can retry or cancel it.",
    "ttl_expired": "The job's `ttl_seconds` have ended, so no attempt can start. It is about to fail, and an "
    "operator can then retry it.",
    "terminal": "The job has already finished.",
    "group_full": "The job's group is at its concurrency limit.",
    "group_delayed": "A worker has delayed the job's whole group. An operator can end that with "
    "`shampoo job run-now` on a waiting job of the group.",
    "kind_full": "The job's kind is at its concurrency limit.",
    "rate_limited": "The job's kind is at its rate limit.",
    "slot_reserved": "The free slot of the job's limit or group is reserved for a job that is ahead in line. The "
    "reservation ends after five seconds if no worker takes that job.",
    "kind_paused": "The job's kind is paused. An operator can resume it.",
    "project_drained": "The job's project is paused. An operator can resume it.",
    "profile_paused": "The profile is paused. An operator can resume it.",
    "principal_drained": "The principal that would claim the job is paused. An operator can resume it.",
    "holder_drained": "The holder (worker process) that would claim the job is paused. An operator can resume it.",
    "no_principal_covers": "No enabled principal has a grant for the job's project. An operator can add one.",
    "unindexed": "The job is missing from the indexes. Run `shampoo doctor --repair`.",
    "damaged": "The job's record is corrupt, so claims skip it. Run `shampoo doctor`.",
}
