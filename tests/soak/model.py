"""Sequential models of one job and one lane: the specification that recorded calls are checked against.

A model takes a state, a call and the server time, and returns the expected result and the new state. If the call
changes nothing, it returns the same state object.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

ACCEPTED = "accepted"
UNKNOWN = None  # the reply was lost
TERMINAL_STATES = ("completed", "failed")
MAX_ATTEMPTS = 5
KEPT_ERRORS = 5
SUSPECT_EXPIRIES = 2
ACTIONS_WITHOUT_EVENT = ("read", "read_output", "duplicate", "renew", "progress", "stop")
LANE_TRANSITIONS = {"open": ("in_progress", "cancelled"), "in_progress": ("done", "failed", "cancelled")}
REVIEW_STATES = {"submit": "pending", "approve": "approved", "request-changes": "changes_requested"}


class Claim(NamedTuple):
    """The result of a successful claim."""

    attempts: int
    fence: int
    lease_until: int


class Options(NamedTuple):
    """The options of a new job or an outcome, other than a relative delay."""

    priority: int = 0
    run_at_ms: int = 0
    max_attempts: int = MAX_ATTEMPTS
    group: str = ""
    group_limit: int = 1
    unique_key: str = ""
    after: Sequence[str] = ()
    after_any: Sequence[str] = ()
    batch_id: str = ""
    result: str = ""
    error: object = None
    remembered_fence: int = 0  # of the client's own claim; it sends this if it is given no fence


class Call(NamedTuple):
    """One call on one job or lane.

    Attributes:
        start: When it was sent, in nanoseconds of the machine's monotonic clock.
        end: When the reply arrived; infinite if it never did.
        role: ``conductor``, ``operator``, ``worker``, or ``outsider`` for a client without a matching grant.
        argument: Depends on the action: a delay or lease in milliseconds, an assignee, a state, and so on.
        fence: The fencing token sent with the call, or 0.
        result: `ACCEPTED`, `UNKNOWN`, an error code, a `Claim`, or the fields that a read returned.
        earliest_ms: Lower bound on the server time at which it ran.
        latest_ms: Upper bound on that time.
        version: The position of its event among those of the job or lane, from 1; 0 if it has no event.
        lease_uncertain: For a claim, whether a renewal with a lost reply may have extended the lease.
    """

    start: int
    end: float
    client: str
    role: str
    action: str
    argument: Any
    fence: int
    result: Any
    earliest_ms: int
    latest_ms: float
    version: int
    lease_uncertain: bool = False
    options: Options = Options()

    @property
    def due_at(self) -> int:
        """For a call that queued a job, the server time at which the delay ends; 0 without a delay."""
        return self.earliest_ms + self.argument if self.argument else self.options.run_at_ms


class Job(NamedTuple):
    """The state of a job. Times are server milliseconds."""

    state: str
    changed_at: int
    due_at: int
    max_attempts: int
    owner: str = ""
    attempts: int = 0
    fence: int = 0
    lease_until: int = 0
    lease_uncertain: bool = False
    result: str = ""
    error_count: int = 0
    is_revived: bool = False  # a parent's retry requeued it, so its own retry may succeed without an effect


def apply_to_job(job: Job | None, call: Call, now: int) -> tuple[Any, Job | None]:
    """Return the expected result of a call and the job's new state."""
    expected, new = _apply(job, call, now)
    if job and new and new is not job and (job.error_count or call.options.error or call.options.result):
        error_count = min(KEPT_ERRORS, job.error_count + bool(call.options.error))
        new = new._replace(result=call.options.result, error_count=error_count)
    if job and new and new is not job:
        new = new._replace(is_revived=call.role == "system" if call.action == "requeue" else job.is_revived)
    return expected, new


def _apply(job: Job | None, call: Call, now: int) -> tuple[Any, Job | None]:
    if call.action == "create":
        if call.options.after and call.result == "job_not_found":  # `scheduling` checks that a parent was deleted
            return call.result, job
        if call.options.batch_id and call.result == "batch_closed":  # `batches` checks that it was being closed
            return call.result, job
        return (
            ("already exists", job) if job else (ACCEPTED, Job("queued", now, call.due_at, call.options.max_attempts))
        )
    if job is None or call.role == "outsider":
        return "job_not_found", job
    if call.action == "delete":
        return (ACCEPTED, None) if job.state in TERMINAL_STATES else ("unfinished", job)
    if call.action == "read":
        return (job.state, job.attempts, job.changed_at), job
    if call.action == "read_output":  # the workload's progress message is the fence of its attempt
        *_, message = call.result
        return (job.result, job.error_count, str(job.fence) if message and _is_live(job, call, now) else ""), job
    if call.action == "duplicate":
        return "its key is free" if job.state in TERMINAL_STATES or _is_exhausted(job, call, now) else ACCEPTED, job
    if call.action == "claim":
        return _claim(job, call, now)
    if call.action == "cancel":
        return ("job_already_terminal", job) if job.state in TERMINAL_STATES else _finish(job, "failed", now)
    if call.action == "expedite":
        return _enqueue(job, call, now, job.attempts) if now < job.due_at else ("not waiting", job)
    if call.action == "requeue":
        return _requeue(job, call, now)
    return _use_claim(job, call, now)


def _is_exhausted(job: Job, call: Call, now: int) -> bool:
    return job.state != "completed" and job.attempts >= job.max_attempts and not _is_live(job, call, now)


def _requeue(job: Job, call: Call, now: int) -> tuple[Any, Job]:
    if job.state != "failed" and not _is_exhausted(job, call, now):
        return ACCEPTED if job.is_revived and call.result == ACCEPTED else "job_not_retryable", job
    if call.result in ("unique_key_in_use", "parent_failed"):  # these depend on other jobs
        return call.result, job
    return _enqueue(job, call, now, 0)


def _claim(job: Job, call: Call, now: int) -> tuple[Any, Job]:
    if job.state in TERMINAL_STATES:
        return "already finished", job
    if job.attempts >= job.max_attempts:
        return "no attempts left", job
    if now < job.lease_until:
        return f"held by {job.owner}", job
    if now < job.due_at:
        return "not due", job
    claim = Claim(job.attempts + 1, max(job.fence + 1, now), now + call.argument)
    return claim, Job("claimed", now, 0, job.max_attempts, call.client, *claim, call.lease_uncertain)


def _use_claim(job: Job, call: Call, now: int) -> tuple[Any, Job]:
    """Apply a renewal, a progress report, a release, a deferral, or an outcome (``completed`` or ``failed``)."""
    overrides = call.role == "conductor" and call.action not in ("renew", "progress", "defer")
    authorized = job.owner == call.client or overrides
    fence_matches = call.fence in (0, job.fence)
    if job.state in TERMINAL_STATES and call.action != "release":
        is_repeat = job.state == call.action and authorized and fence_matches
        return "idempotent" if is_repeat else "job_already_terminal", job
    if job.state != "claimed":
        return "job_not_claimed", job
    if not fence_matches:
        return "lease_expired", job
    if not authorized:
        return "job_not_claimed", job
    if call.options.remembered_fence not in (0, job.fence):
        return "lease_expired", job
    if call.action == "release" and call.options.error and job.attempts >= job.max_attempts:
        return _finish(job, "failed", now)
    if call.action == "release":
        return _enqueue(job, call, now, job.attempts)
    if not _is_live(job, call, now) and not overrides:
        return "lease_expired", job
    if call.action == "defer":
        return _enqueue(job, call, now, job.attempts - 1)
    if call.action == "progress":
        return ACCEPTED, job
    if call.action == "renew":
        return ACCEPTED, job._replace(lease_until=now + call.argument)
    return _finish(job, call.action, now)


def _is_live(job: Job, call: Call, now: int) -> bool:
    # After a renewal with a lost reply, only the result shows whether the lease was still live.
    looks_live = call.result == "job_not_retryable" if call.action == "requeue" else call.result != "lease_expired"
    return now < job.lease_until or (job.lease_uncertain and looks_live)


def _enqueue(job: Job, call: Call, now: int, attempts: int) -> tuple[str, Job]:
    return ACCEPTED, Job("queued", now, call.due_at, job.max_attempts, "", attempts, job.fence)


def _finish(job: Job, state: str, now: int) -> tuple[str, Job]:
    return ACCEPTED, Job(state, now, 0, job.max_attempts, job.owner, job.attempts, job.fence)


class Lane(NamedTuple):
    """The state of a lane."""

    changed_at: int
    assignee: str
    state: str = "open"
    review_state: str = ""
    merge_state: str = ""


def apply_to_lane(lane: Lane | None, call: Call, now: int) -> tuple[Any, Lane | None]:
    """Return the expected result of a call and the lane's new state."""
    if call.action == "create":
        return ("already exists", lane) if lane else (ACCEPTED, Lane(now, call.argument))
    open_to_all = call.action == "read" or (call.action, call.argument) == ("review", "submit")
    if call.role != "conductor" and not open_to_all:
        return "denied", lane
    if lane is None or call.role == "outsider":
        return "unknown_lane", lane
    if call.action == "read":
        return (lane.state, lane.review_state, lane.merge_state, lane.changed_at), lane
    if call.action == "review":
        return _review(lane, call, now)
    if call.action == "merge":
        return _merge(lane, call, now)
    if call.argument not in LANE_TRANSITIONS.get(lane.state, ()):
        return "illegal_lane_transition", lane
    return ACCEPTED, lane._replace(state=call.argument, changed_at=now)


def _review(lane: Lane, call: Call, now: int) -> tuple[str, Lane]:
    if call.argument == "submit":
        if call.role != "conductor" and lane.assignee != call.client:
            return "denied", lane
        if lane.review_state not in ("", "changes_requested"):
            return "review_closed", lane
    elif lane.review_state != "pending":
        return "nothing_under_review", lane
    return ACCEPTED, lane._replace(review_state=REVIEW_STATES[call.argument], changed_at=now)


def _merge(lane: Lane, call: Call, now: int) -> tuple[str, Lane]:
    outcome, commit = call.argument
    allowed = {
        "merged": lane.state == "done" and lane.review_state == "approved" and commit != "",
        "conflicted": lane.state in ("in_progress", "done"),
        "skipped": lane.state != "done",
    }
    if not allowed[outcome] or lane.merge_state == "merged":
        return "lane_not_mergeable", lane
    return ACCEPTED, lane._replace(merge_state=outcome, changed_at=now)
