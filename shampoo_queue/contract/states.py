"""The states of jobs and lanes."""

from typing import Literal

LANE_STATES = ("open", "in_progress", "done", "failed", "cancelled")
JOB_STATES = ("queued", "claimed", "completed", "failed")
LANE_TRANSITIONS = {"open": ("in_progress", "cancelled"), "in_progress": ("done", "failed", "cancelled")}
# The review state that each decision leads to.
REVIEW_STATES = {"submit": "pending", "approve": "approved", "request-changes": "changes_requested"}

# A job's status is derived from its stored state, its attempts and the current time.
JobStatus = Literal["queued", "delayed", "blocked", "claimed", "expired", "exhausted", "completed", "failed", "damaged"]

# Why a job can or cannot be claimed.
ExplainReason = Literal[
    "claimable",
    "leased",
    "delayed",
    "blocked",
    "exhausted",
    "terminal",
    "group_full",
    "group_delayed",
    "kind_full",
    "rate_limited",
    "kind_paused",
    "project_drained",
    "profile_paused",
    "principal_drained",
    "holder_drained",
    "no_principal_covers",
    "unindexed",
    "damaged",
]
