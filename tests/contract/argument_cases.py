"""Valid and invalid values for every tool argument, written independently of the argument models."""

from dataclasses import dataclass
from typing import Any

from tests.contract.helpers import MISSING

WIDE = "\U0001f600"  # one character, four bytes
CONTROLS = [*map(chr, range(0x20)), *map(chr, range(0x7F, 0xA0))]


@dataclass(frozen=True)
class Text:
    """The constraints on a string argument."""

    max_length: int | None = None
    max_bytes: int | None = None
    controls: bool = True
    empty: bool = True
    choices: tuple[str, ...] = ()

    def good(self) -> list[str]:
        if self.choices:
            return list(self.choices)
        values = [" ", "null", "0", "{}", "é", "e\u0301", "\u2028\u00ad\ufeff", WIDE]
        values += ["a\0b", "a\nb", "\x9f"] if self.controls else []
        values += [""] if self.empty else []
        if self.max_bytes:
            return [*values, "x" * self.max_bytes, WIDE * (self.max_bytes // 4)]
        return [*values, WIDE * (self.max_length or 20_000)]

    def bad(self) -> list[str]:
        values = ["\ud800", "x\udfff", "\ud83d"]
        values += [] if self.controls else [f"a{control}b" for control in CONTROLS] + ["line\n", "\0"]
        values += [] if self.empty else [""]
        values += ["x" * (self.max_length + 1), WIDE * (self.max_length + 1)] if self.max_length else []
        if self.max_bytes:
            values += [
                "x" * (self.max_bytes + 1),
                WIDE * (self.max_bytes // 4) + "x",
                "é" * (self.max_bytes // 2) + "x",
            ]
        if self.choices:
            values += ["", *(word for choice in self.choices for word in (choice.upper(), choice + " ", choice + "\n"))]
        return values


@dataclass(frozen=True)
class Integer:
    """Sample values for an integer argument."""

    accepted: tuple[int, ...]
    rejected: tuple[int, ...] = ()

    def good(self) -> list[int]:
        return list(self.accepted)

    def bad(self) -> list[Any]:
        return [*self.rejected, True, False, 5.0, 5.5, float("nan"), float("inf"), "5", "", " 5", b"5", "five"]


ID = Text()
NAME = Text(128, controls=False)
LINK = Text(128, empty=False)
GIT_LOCATION = Text(512, controls=False)

TABLE: dict[str, dict[str, Text | Integer]] = {
    "job_claim": {
        "kind": Text(64, controls=False, empty=False),
        "lease_seconds": Integer((1, 300, 3600), (0, -1, 3601, 10**30, -(10**30))),
    },
    "job_complete": {
        "job_id": ID,
        "outcome": Text(choices=("completed", "failed")),
        "result_ref": Text(max_bytes=2_048),
    },
    "job_create": {
        "kind": Text(64, controls=False, empty=False),
        "lane_id": LINK,
        "payload": Text(max_bytes=1_048_576),
        "project": NAME,
    },
    "job_release": {"job_id": ID},
    "lane_create": {
        "quorum_id": ID,
        "assignee_client_id": LINK,
        "base_ref": GIT_LOCATION,
        "branch": GIT_LOCATION,
        "depends_on": LINK,
        "repo": GIT_LOCATION,
        "task_id": LINK,
        "worktree": GIT_LOCATION,
    },
    "lane_list": {
        "limit": Integer((1, 50, 100, 0, -1, 101, 10**30, -(10**30))),
        "project": Text(controls=False),
        "quorum_id": ID,
        "state": Text(),
    },
    "lane_merge": {"lane_id": ID, "outcome": Text(choices=("merged", "conflicted", "skipped")), "result_commit": NAME},
    "lane_review": {"lane_id": ID, "decision": Text(choices=("submit", "approve", "request-changes"))},
    "lane_set_state": {"lane_id": ID, "state": Text()},
}

REQUIRED: dict[str, dict[str, str]] = {
    "job_claim": {},
    "job_complete": {"job_id": MISSING, "outcome": "failed"},
    "job_create": {"kind": "k"},
    "job_release": {"job_id": MISSING},
    "lane_create": {"quorum_id": MISSING},
    "lane_list": {},
    "lane_merge": {"lane_id": MISSING, "outcome": "skipped"},
    "lane_review": {"lane_id": MISSING, "decision": "submit"},
    "lane_set_state": {"lane_id": MISSING, "state": "open"},
}

EMPTY_IS_ABSENT = {
    "job_complete": {"result_ref"},
    "job_create": {"payload", "project"},
    "lane_create": {"repo", "branch", "base_ref", "worktree"},
    "lane_merge": {"result_commit"},
}

EACH = [(tool, name) for tool, arguments in TABLE.items() for name in arguments]
