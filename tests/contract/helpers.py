"""Shared setup and assertions for tests of tools and operations."""

import uuid
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import pytest

from shampoo_queue import Client, ToolError, ToolResult
from shampoo_queue.contract import BY_NAME, COMMON_ERRORS, JobClaimResult
from shampoo_queue.contract.errors import ERRORS_BY_CODE, CallError
from tests.support.queue import Clock, Queue

PROJECT = "p"
MISSING = "00000000-0000-4000-8000-000000000000"

# For cases that never reach the server, or that only add volume.
single_backend = pytest.mark.parametrize("engine", ["embedded"], indirect=True)

ROLES: dict[str, dict[str, Any]] = {
    "disabled": {"conductor": True, "grants": (PROJECT, "", "*")},
    "worker": {"grants": (PROJECT,)},
    "participant": {"grants": (PROJECT,)},
    "outsider": {"grants": ("q",)},
    "star": {"grants": ("*",)},
    "bare conductor": {"conductor": True},
    "conductor": {"conductor": True, "grants": (PROJECT,)},
    "star conductor": {"conductor": True, "grants": ("*",)},
}


def add_roles(queue: Queue) -> dict[str, Client]:
    """Register one principal per role and return their clients, plus an unregistered `unknown`."""
    for role, fields in ROLES.items():
        queue.shampoo.registry.add_principal(role, **fields)
    queue.shampoo.registry.disable_principal("disabled")
    return {role: queue.shampoo.client(role, holder="h") for role in ("unknown", *ROLES)}


def expected_by_role(result: str, **overrides: str) -> dict[str, str]:
    """Map each role to its expected `result_code`. In `overrides`, an underscore stands for a space."""
    results = dict.fromkeys(ROLES, result) | {"unknown": "unauthenticated", "disabled": "unauthenticated"}
    return results | {role.replace("_", " "): other for role, other in overrides.items()}


def result_code[**P](call: Callable[P, object], *args: P.args, **kwargs: P.kwargs) -> str:
    """Make a call and return its error code, or `done` if it succeeds."""
    try:
        call(*args, **kwargs)
    except ToolError as error:
        return error.code
    return "done"


def unchanged(queue: Queue, before: dict[str, Any]) -> bool:
    """Return whether the keys still equal `before`, ignoring idempotency records that have expired since."""
    now = queue.contents()
    return now.items() <= before.items() and all(":replay:" in key for key in before.keys() - now.keys())


def rejected[**P](queue: Queue, code: str, call: Callable[P, object], *args: P.args, **kwargs: P.kwargs) -> CallError:
    """Assert that a call fails with `code` and changes no key. Return the error."""
    before = queue.contents()
    error = _expect_error(code, call, *args, **kwargs)
    assert queue.contents() == before, f"{code} changed something"
    return error


def rejected_identically(
    queue: Queue, code: str, client: Client, tool: str, calls: Iterable[Mapping[str, Any]]
) -> None:
    """Assert that the calls fail with indistinguishable errors and change no key."""
    before = queue.contents()
    fingerprints = {error_fingerprint(_expect_error(code, client.call, tool, arguments)) for arguments in calls}
    assert len(fingerprints) == 1, fingerprints
    assert queue.contents() == before, f"{code} changed something"


def _expect_error[**P](code: str, call: Callable[P, object], *args: P.args, **kwargs: P.kwargs) -> CallError:
    with pytest.raises(CallError) as caught:
        call(*args, **kwargs)
    error = caught.value
    assert error.code == code
    assert type(error) is ERRORS_BY_CODE[code]
    assert error.message.startswith(error.base_message)
    assert (error.retryable, error.outcome_unknown) == (False, False)
    method = getattr(call, "__name__", "")
    if tool := BY_NAME.get(str(args[0]) if method == "call" else method):
        assert code in (*COMMON_ERRORS, *tool.error_codes, "unknown_tool"), f"{tool.name} does not declare {code}"
    return error


def error_fingerprint(error: CallError) -> tuple[object, ...]:
    """Return everything a caller can observe about an error, except its request ID."""
    fields = {name: value for name, value in vars(error).items() if name != "request_id"}
    return type(error), error.args, str(error), error.http_status, repr(sorted(fields.items()))


def unknown_ids(real: str) -> list[str]:
    """Return IDs that must match nothing: unused UUIDs and malformed variants of a real ID."""
    forms = ["{%s}", "urn:uuid:%s", "%s\n", " %s", "%s\0", "%s-", "lane:%s", "*"]
    variants = [form % real if "%" in form else form for form in forms]
    variants += [real.upper(), real.replace("-", ""), real[:-1], real[:8] + "*", "", "-", "x" * 10_240, "😀"]
    return [MISSING, str(uuid.uuid4())] + [form for form in variants if form != real]


# Calls to other tools, for reusing a request ID.
_OTHER_CALLS: dict[str, dict[str, Any]] = {
    "job_complete": {"job_id": MISSING, "outcome": "failed"},
    "job_create": {"kind": "k", "project": PROJECT},
    "job_release": {"job_id": MISSING},
    "job_claim": {"kind": "elsewhere"},
}


def assert_idempotent(
    queue: Queue, client: Client, tool: str, arguments: Mapping[str, Any], *others: Mapping[str, Any]
) -> ToolResult:
    """Assert that a retry replays the result without writing, and that no other call can reuse its request ID.

    The request ID is "again". `others` are arguments that must count as a different call. Returns the first result.
    """
    first = client.call(tool, arguments, request_id="again", fence=None)
    before = queue.contents()
    again = client.call(tool, arguments, request_id="again", fence=None)
    assert again == first
    assert (first.meta.replayed, again.meta.replayed) == (False, True)
    assert (again.meta.fence, again.meta.request_id) == (first.meta.fence, "again")
    assert queue.contents() == before, "a replay wrote something"
    for other in others:
        rejected(queue, "request_id_reused", client.call, tool, other, request_id="again")
    rejected(queue, "request_id_reused", client.call, tool, arguments, request_id="again", fence=7)
    if tool == "job_claim":
        rejected(queue, "request_id_reused", client.call, tool, arguments, request_id="again", holder="another")
    else:
        assert client.call(tool, arguments, request_id="again", holder="another") == first
    for name, call in _OTHER_CALLS.items():
        if name != tool:
            rejected(queue, "request_id_reused", client.call, name, call, request_id="again")
    assert client.call(tool, arguments, request_id="again") == first
    return first


def reject_then_retry(
    queue: Queue, code: str, client: Client, tool: str, arguments: Mapping[str, Any]
) -> Callable[[], ToolResult]:
    """Assert that a call is rejected. Return a function that retries its request ID and expects no replay."""
    rejected(queue, code, client.call, tool, arguments, request_id="once-more")

    def retry() -> ToolResult:
        result = client.call(tool, arguments, request_id="once-more")
        assert not result.meta.replayed
        return result

    return retry


def claim_new_job(queue: Queue, conductor: Client, client: Client, lease_seconds: int = 300) -> tuple[str, int]:
    """Create a job and claim it as `client`. Return its ID and fence."""
    queue.create(conductor, project=PROJECT)
    claim = client.job_claim(lease_seconds=lease_seconds)
    assert claim.fence is not None
    return claim.job_id, claim.fence


def last_event(queue: Queue, entity_id: str) -> dict[str, Any]:
    """Return an entity's latest event without its ID, timestamp and request ID."""
    event = dict(queue.shampoo.history(entity_id, limit=1000)[-1])
    return {name: value for name, value in event.items() if name not in ("id", "at", "request_id")}


def quorum_with(queue: Queue, *participants: str, project: str = PROJECT) -> str:
    """Open a quorum and return its ID."""
    return queue.shampoo.registry.quorum_open(project, participants)


def create_lane(
    queue: Queue,
    conductor: Client,
    *,
    state: str = "open",
    review: str = "",
    quorum_id: str | None = None,
    **fields: Any,
) -> str:
    """Create a lane, advance it to `state` and `review`, and return its ID."""
    quorum_id = quorum_id or quorum_with(queue)
    lane_id = conductor.lane_create(quorum_id=quorum_id, **fields).lane_id
    transitions: dict[str, Any] = {"open": (), "cancelled": ("cancelled",), "in_progress": ("in_progress",)}
    for step in transitions.get(state, ("in_progress", state)):
        conductor.lane_set_state(lane_id=lane_id, state=step)
    verdicts: dict[str, Any] = {"approved": ("submit", "approve"), "changes_requested": ("submit", "request-changes")}
    for decision in verdicts.get(review, ("submit",) if review else ()):
        conductor.lane_review(lane_id=lane_id, decision=decision)
    return lane_id


def exhaust_attempts(queue: Queue, conductor: Client, clock: Clock, how: str = "expired") -> str:
    """Create a job and use all its attempts, leaving the last claim "live", "expired" or "released"."""
    (job_id,) = queue.create(conductor, project=PROJECT, kind="exhausted")
    for _ in range(5):
        clock.advance(10)
        assert conductor.job_claim(kind="exhausted", lease_seconds=10).job_id == job_id
    if how == "expired":
        clock.advance(10)
    if how == "released":
        conductor.job_release(job_id=job_id)
    return job_id


def claim_all(client: Client, count: int = 100, **options: Any) -> list[JobClaimResult]:
    """Claim jobs one by one until none is left or `count` is reached."""
    claims: list[JobClaimResult] = []
    while len(claims) < count and (claim := client.job_claim(**options)):
        claims.append(claim)
    return claims


def claim_ids(client: Client, count: int = 100, kind: str | None = None) -> list[str]:
    """Like `claim_all`, but return the job IDs."""
    return [claim.job_id for claim in claim_all(client, count, kind=kind)]


def create_with_id(client: Client, request_id: str) -> tuple[str, bool]:
    """Create a job with a request ID. Return the job ID and whether the result was replayed."""
    result = client.call("job_create", {"kind": "k", "project": PROJECT}, request_id=request_id)
    return result["job_id"], result.meta.replayed
