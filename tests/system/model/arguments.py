"""The contract's argument rules, written independently of the package's validation."""

from collections.abc import Callable, Mapping
from typing import Any
from unicodedata import category

Check = Callable[[Any], bool]


def text(
    maximum: float = float("inf"), minimum: int = 0, *, name: bool = False, size: Callable[[str], int] = len
) -> Check:
    """Accept a string without surrogates and, if it is a `name`, without control characters."""

    def check(value: Any) -> bool:
        if not isinstance(value, str) or any(category(c) == "Cs" or (name and category(c) == "Cc") for c in value):
            return False
        return minimum <= size(value) <= maximum

    return check


def integer(minimum: float, maximum: float) -> Check:
    return lambda value: type(value) is int and minimum <= value <= maximum


def one_of(*words: str) -> Check:
    return lambda value: isinstance(value, str) and value in words


def count_bytes(value: str) -> int:
    return len(value.encode())


ANY, KIND, REFERENCE = text(), text(64, 1, name=True), text(128, 1)
PROJECT, GIT_LOCATION = text(128, name=True), text(512, name=True)
# A trailing ! marks a required argument.
ARGUMENTS: dict[str, dict[str, Check]] = {
    "job_claim": {"kind": KIND, "lease_seconds": integer(1, 3600)},
    "job_complete": {
        "job_id!": ANY,
        "outcome!": one_of("completed", "failed"),
        "result_ref": text(2048, size=count_bytes),
    },
    "job_create": {"kind!": KIND, "lane_id": REFERENCE, "payload": text(2**20, size=count_bytes), "project": PROJECT},
    "job_release": {"job_id!": ANY},
    "lane_create": {"quorum_id!": ANY, "assignee_client_id": REFERENCE, "task_id": REFERENCE, "depends_on": REFERENCE}
    | dict.fromkeys(("repo", "branch", "base_ref", "worktree"), GIT_LOCATION),
    "lane_list": {"limit": integer(-(10**9), 10**9), "project": text(name=True), "quorum_id": ANY, "state": ANY},
    "lane_merge": {"lane_id!": ANY, "outcome!": one_of("merged", "conflicted", "skipped"), "result_commit": PROJECT},
    "lane_review": {"lane_id!": ANY, "decision!": one_of("submit", "approve", "request-changes")},
    "lane_set_state": {"lane_id!": ANY, "state!": ANY},
}
EMPTY_IS_ABSENT = {"payload", "result_ref", "result_commit", "project", "repo", "branch", "base_ref", "worktree"}


def normalize_arguments(tool: str, arguments: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the arguments without those that count as omitted, or None if any is invalid."""
    checks = ARGUMENTS[tool]
    provided = {name: value for name, value in arguments.items() if value is not None}
    if any(name not in checks and f"{name}!" not in checks for name in arguments):
        return None
    for name, check in checks.items():
        field = name.removesuffix("!")
        if not (check(provided[field]) if field in provided else field == name):
            return None
    if tool == "job_create" and provided.get("project") == "*":
        return None
    absent = set() if tool == "lane_list" else EMPTY_IS_ABSENT
    return {name: value for name, value in provided.items() if value != "" or name not in absent}


UNKNOWN_ID = "00000000-0000-4000-8000-000000000000"
# Rejected with invalid_argument for every caller and in every state.
INVALID_CALLS: tuple[tuple[str, dict[str, Any]], ...] = (
    ("job_claim", {"kind": ""}),
    ("job_claim", {"kind": "k" * 65}),
    ("job_claim", {"kind": "k\n"}),
    ("job_claim", {"lease_seconds": 0}),
    ("job_claim", {"lease_seconds": 3601}),
    ("job_claim", {"lease_seconds": True}),
    ("job_claim", {"lease_seconds": "60"}),
    ("job_claim", {"lease_seconds": 1.5}),
    ("job_claim", {"project": "p"}),
    ("job_create", {}),
    ("job_create", {"kind": None}),
    ("job_create", {"kind": "k", "project": "*"}),
    ("job_create", {"kind": "k", "project": "p" * 129}),
    ("job_create", {"kind": "k", "lane_id": ""}),
    ("job_create", {"kind": "k", "lane_id": "l" * 129}),
    ("job_create", {"kind": "k", "payload": {"a": 1}}),
    ("job_create", {"kind": "k", "payload": "\ud800"}),
    ("job_complete", {"job_id": UNKNOWN_ID}),
    ("job_complete", {"job_id": UNKNOWN_ID, "outcome": "done"}),
    ("job_complete", {"job_id": UNKNOWN_ID, "outcome": "failed", "result_ref": "é" * 1025}),
    ("job_release", {"job_id": 5}),
    ("lane_create", {"quorum_id": UNKNOWN_ID, "task_id": ""}),
    ("lane_create", {"quorum_id": UNKNOWN_ID, "repo": "r\x85"}),
    ("lane_create", {"quorum_id": UNKNOWN_ID, "branch": "b" * 513}),
    ("lane_list", {"limit": "5"}),
    ("lane_list", {"state": 1}),
    ("lane_merge", {"lane_id": UNKNOWN_ID, "outcome": "done"}),
    ("lane_review", {"lane_id": UNKNOWN_ID, "decision": "approved"}),
    ("lane_set_state", {"lane_id": UNKNOWN_ID}),
)
