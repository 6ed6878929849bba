"""The calls to compare. ``$label`` in the arguments refers to an entry created by `populate`."""

import json
import math
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from shampoo_queue import contract
from tests.contract.argument_cases import CONTROLS, EACH, REQUIRED, TABLE
from tests.contract.helpers import MISSING, PROJECT, create_lane
from tests.support.interfaces import Interface

NOW = 1_800_000_000_000  # the frozen clock, and therefore the fence of a job's first claim
ONCE = {"request_id": "once"}
UNKNOWN_TOOLS = ("nope", "JOB_CLAIM", "job_claim ", "job-claim", "job.claim", "__init__", "x" * 2_000, "ö")


@dataclass(frozen=True)
class Case:
    """A call and its expected code; None accepts any. ``arguments`` is a dict or raw JSON text."""

    client_id: str
    tool: str
    arguments: Any
    code: str | None = "ok"
    options: dict[str, Any] = field(default_factory=dict)

    def encode_arguments(self, ids: dict[str, str]) -> str:
        """Return the arguments as JSON text, with labels replaced by IDs."""
        text = self.arguments if isinstance(self.arguments, str) else json.dumps(self.arguments)
        for label, entry_id in ids.items():
            text = text.replace(f'"${label}"', json.dumps(entry_id))
        return text

    def __str__(self) -> str:
        return f"{self.client_id} {self.tool} {str(self.arguments)[:80]} {self.options}"


def populate(interface: Interface) -> dict[str, str]:
    """Create the principals and entries that the cases use. Return the entries' IDs by label."""
    queue, registry = interface.queue, interface.queue.shampoo.registry
    clock = queue.stop_clock(NOW - 60_000)
    conductor = queue.principal("c", "", PROJECT, "q", conductor=True)
    worker = queue.principal("w", PROJECT)
    queue.principal("x", "q")
    queue.principal("star", "*", conductor=True)
    for client_id in ("c", "w", "x", "star"):  # for every interface, so that event numbers match
        interface.token(client_id)
    registry.add_task("t")
    registry.close_task(registry.add_task("closed"))
    quorum_id = registry.quorum_open(PROJECT, ["w"])
    ids = {
        "quorum": quorum_id,
        "closed quorum": registry.quorum_open(PROJECT, ["w"]),
        "lane": create_lane(queue, conductor, quorum_id=quorum_id, assignee_client_id="w"),
        "reviewed lane": create_lane(queue, conductor, quorum_id=quorum_id, review="pending"),
        "done lane": create_lane(queue, conductor, quorum_id=quorum_id, state="done", review="approved"),
        "hidden lane": create_lane(queue, conductor, quorum_id=registry.quorum_open("q", ["x"])),
        "expired job": conductor.job_create(kind="l", project=PROJECT).job_id,
        "queued job": conductor.job_create(kind="w", project=PROJECT).job_id,
        "hidden job": conductor.job_create(kind="f", project="q").job_id,
    }
    registry.quorum_close(ids["closed quorum"])
    worker.job_claim(kind="l", lease_seconds=1)
    clock.set(NOW)
    return ids


def _example_cases() -> Iterator[Case]:
    overrides = {
        "job_complete": {"job_id": "$queued job"},
        "job_release": {"job_id": "$queued job"},
        "lane_create": {"quorum_id": "$quorum", "assignee_client_id": "w"},
        "lane_list": {"quorum_id": "$quorum"},
        "lane_merge": {"lane_id": "$done lane"},
        "lane_review": {"lane_id": "$reviewed lane"},
        "lane_set_state": {"lane_id": "$lane"},
        "job_create": {"project": PROJECT},
    }
    for tool in contract.TOOLS:
        code = "job_not_claimed" if tool.name in ("job_complete", "job_release") else "ok"
        yield Case("c", tool.name, {**tool.example, **overrides.get(tool.name, {})}, code)


SCENARIO: list[Case] = [
    # The documented examples, then nulls, empty strings and defaults.
    *_example_cases(),
    Case("w", "job_claim", {"kind": "none"}),
    Case("c", "job_create", {"kind": "k", "lane_id": None, "payload": None, "project": None}),
    Case("c", "job_create", {"kind": "k", "payload": "", "project": ""}),
    Case("c", "job_create", {"kind": "n", "lane_id": "$lane", "payload": "a\0b\n\u2028\ud83d\ude00 {}"}),
    Case("w", "job_claim", {"kind": "n", "lease_seconds": None}),
    Case("w", "job_release", {"job_id": "$queued job"}, "job_not_claimed"),
    Case("w", "job_claim", {"kind": "w", "lease_seconds": 3600}),
    Case("w", "job_complete", {"job_id": "$queued job", "outcome": "failed"}, "lease_expired", {"fence": NOW - 1}),
    Case("w", "job_complete", {"job_id": "$queued job", "outcome": "failed"}, "lease_expired", {"fence": 0}),
    Case("w", "job_complete", {"job_id": "$queued job", "outcome": "completed", "result_ref": ""}, "ok",
         {"fence": NOW, "holder": "h2", "request_id": "done-1"}),
    Case("w", "job_complete", {"job_id": "$queued job", "outcome": "completed"}),
    Case("w", "job_complete", {"job_id": "$queued job", "outcome": "failed"}, "job_already_terminal"),
    # Expired leases and hidden jobs.
    Case("w", "job_complete", {"job_id": "$expired job", "outcome": "completed"}, "lease_expired"),
    Case("x", "job_complete", {"job_id": "$expired job", "outcome": "completed"}, "job_not_found"),
    Case("x", "job_release", {"job_id": "$queued job"}, "job_not_found"),
    Case("w", "job_release", {"job_id": "$hidden job"}, "job_not_found"),
    Case("w", "job_release", {"job_id": MISSING}, "job_not_found"),
    Case("w", "job_release", {"job_id": f"urn:uuid:{MISSING}"}, "job_not_found"),
    Case("w", "job_release", {"job_id": "{" * 10_000}, "job_not_found"),
    Case("star", "job_claim", {"kind": "f"}),
    Case("w", "job_release", {"job_id": "$hidden job"}, "job_not_found"),
    Case("star", "job_release", {"job_id": "$hidden job"}, "ok", {"holder": "other"}),
    # Retries.
    Case("c", "job_create", {"kind": "r", "project": PROJECT}, "ok", ONCE),
    Case("c", "job_create", {"kind": "r", "project": PROJECT, "payload": None}, "ok", ONCE),
    Case("c", "job_create", {"kind": "s", "project": PROJECT}, "request_id_reused", ONCE),
    Case("c", "job_claim", {}, "request_id_reused", ONCE),
    Case("w", "job_claim", {"kind": "r"}, "ok", ONCE),
    Case("w", "job_claim", {"kind": "r", "lease_seconds": 300}, "ok", ONCE),
    Case("w", "job_claim", {"kind": "r"}, "request_id_reused", ONCE | {"holder": "another"}),
    # Roles and projects.
    Case("w", "job_create", {"kind": "k", "project": PROJECT}, "denied"),
    Case("star", "job_create", {"kind": "k", "project": PROJECT}, "denied"),
    Case("star", "job_create", {"kind": "k"}, "denied"),
    Case("c", "job_create", {"kind": "k", "project": "r"}, "denied"),
    Case("c", "job_create", {"kind": "k", "project": "*"}, "invalid_argument"),
    Case("c", "job_create", {"kind": "k", "lane_id": MISSING}, "lane_not_found"),
    Case("c", "job_create", {"kind": "k", "lane_id": "$lane", "project": "q"}, "project_mismatch"),
    # Lanes.
    Case("w", "lane_create", {"quorum_id": "$quorum"}, "denied"),
    Case("c", "lane_create", {"quorum_id": MISSING}, "unknown_lane"),
    Case("c", "lane_create", {"quorum_id": ""}, "unknown_lane"),
    Case("star", "lane_create", {"quorum_id": "$quorum"}, "denied"),
    Case("c", "lane_create", {"quorum_id": "$closed quorum"}, "quorum_not_open"),
    Case("c", "lane_create", {"quorum_id": "$quorum", "assignee_client_id": "nobody"}, "unknown_client"),
    Case("c", "lane_create", {"quorum_id": "$quorum", "task_id": "closed"}, "task_not_found"),
    Case("c", "lane_create", {"quorum_id": "$quorum", "depends_on": "$hidden lane"}, "dependency_not_in_quorum"),
    Case("c", "lane_create", {"quorum_id": "$quorum", "depends_on": "$lane", "task_id": "t", "worktree": None}),
    Case("w", "lane_set_state", {"lane_id": "$lane", "state": "done"}, "denied"),
    Case("c", "lane_set_state", {"lane_id": MISSING, "state": "done"}, "unknown_lane"),
    Case("c", "lane_set_state", {"lane_id": "$lane", "state": ""}, "unknown_lane"),
    Case("c", "lane_set_state", {"lane_id": "$lane", "state": "in_progress"}, "illegal_lane_transition"),
    Case("w", "lane_review", {"lane_id": "$hidden lane", "decision": "submit"}, "unknown_lane"),
    Case("w", "lane_review", {"lane_id": "$lane", "decision": "approve"}, "denied"),
    Case("c", "lane_review", {"lane_id": "$lane", "decision": "approve"}, "nothing_under_review"),
    Case("w", "lane_review", {"lane_id": "$lane", "decision": "submit"}),
    Case("w", "lane_review", {"lane_id": "$lane", "decision": "submit"}, "review_closed"),
    Case("c", "lane_review", {"lane_id": "$lane", "decision": "request-changes"}),
    Case("c", "lane_merge", {"lane_id": "$lane", "outcome": "merged", "result_commit": "abc"}, "lane_not_mergeable"),
    Case("c", "lane_merge", {"lane_id": "$done lane", "outcome": "skipped", "result_commit": ""}, "lane_not_mergeable"),
    Case("c", "lane_merge", {"lane_id": "$reviewed lane", "outcome": "skipped", "result_commit": None}),
    *(Case("w", "lane_list", query) for query in ({}, {"state": "done"}, {"project": ""}, {"limit": -(10**30)})),
    *(Case(name, "lane_list", {"limit": 10**30, "quorum_id": None}) for name in ("c", "x", "star")),
    Case("c", "lane_list", {"state": "x" * 1_000, "project": "\ud83d\ude00" * 500}),
    # Errors that an interface might raise itself instead of leaving them to the contract.
    *(Case("w", "job_claim", {"lease_seconds": value}, "invalid_argument") for value in (True, "300", 300.0)),
    Case("c", "job_create", {"kind": None}, "invalid_argument"),
    *(Case("w", tool, {"no_such": ["x"]}, "unknown_tool") for tool in UNKNOWN_TOOLS),
]  # fmt: skip


def _is_json(value: Any) -> bool:
    return not isinstance(value, bytes) and not (isinstance(value, float) and not math.isfinite(value))


def invalid_cases() -> Iterator[Case]:
    """Yield calls with exactly one invalid argument or option. Control characters are only sampled."""
    skipped = [f"a{control}b" for n, control in enumerate(CONTROLS) if n % 13]
    for tool, name in EACH:
        lookalikes: list[Any] = ["5", "\uff15", "0x5", " 5 ", "1_0"] if name in ("limit", "lease_seconds") else [5]
        values: list[Any] = [*TABLE[tool][name].bad(), [], {"a": 1}, True, 5.5, *lookalikes]
        for value in values:
            if _is_json(value) and value not in skipped:
                yield Case("c", tool, REQUIRED[tool] | {name: value}, "invalid_argument")
    for number in ("1e2", "1E+2", "-0.0", "1e400", "-0", "9" * 900):
        yield Case("c", "job_claim", f'{{"lease_seconds":{number}}}', "invalid_argument")
    for tool, arguments in REQUIRED.items():
        for name in arguments:
            yield Case("c", tool, arguments | {name: None}, "invalid_argument")
            yield Case("c", tool, {key: arguments[key] for key in arguments if key != name}, "invalid_argument")
        for unknown in ("Kind", "profile", "request_id", "fence", "", "\ud800", "\x1b[2J", "n" * 5_000, "__class__"):
            yield Case("c", tool, arguments | {unknown: 1}, "invalid_argument")
    invalid_options: list[dict[str, Any]] = [{"fence": 10**18}, {"fence": -(10**18)}, {"holder": "h" * 129}]
    invalid_options += [{"request_id": request_id} for request_id in ("", "x" * 129, "a b", "a\tb")]
    for options in invalid_options:
        yield Case("c", "job_release", {"job_id": MISSING}, "invalid_argument", options)


def boundary_cases() -> Iterator[Case]:
    """Yield calls with extreme but valid values, and with null for each argument."""
    for tool, name in EACH:
        values: list[Any] = TABLE[tool][name].good()
        for value in [*values, None]:
            yield Case("c", tool, REQUIRED[tool] | {name: value}, None)
