"""Which forms a page offers. The Lua scripts enforce the queue's rules, whatever a page shows."""

from collections.abc import Iterable, Mapping
from typing import Any

from shampoo_queue.contract import LANE_TRANSITIONS, JobInfo
from shampoo_queue.operations import plans
from shampoo_queue.operations.manage.registry_records import Token
from shampoo_queue.operations.queries.history import Event
from shampoo_queue.operations.queries.scope import find_grants
from shampoo_queue.operations.queries.triage import ACTION_STATUSES
from shampoo_queue.server.auth import RequestContext, Role

CONDUCTORS_STEPS = frozenset({"in_progress", "done", "submit", "merged", "conflicted"})
"""The states, decisions and outcomes that `shampoo conduct` alone sets on a plan's lanes."""

_WAITING_STATUSES = ("queued", "delayed", "retrying", "blocked", "expired")


def list_job_actions(user: RequestContext, role: Role, job: JobInfo, *, group_delayed: bool) -> set[str]:
    """Return the actions of `update_job` that would currently succeed for this user."""
    owns = job.owner == user.identity.client_id
    claimed = job.state == "claimed"
    waits_for_group = group_delayed and job.status in _WAITING_STATUSES
    allowed = {
        "release": claimed and (role.conductor or owns),
        "fail": claimed and (role.conductor or (owns and job.status == "claimed")),
        "send": role.conductor and job.status == "delayed" and job.fence is not None,  # it is deferred
        **{action: role.conductor and job.status in statuses for action, statuses in ACTION_STATUSES.items()},
    }
    allowed["run-now"] &= not (job.waiting_for or job.waiting_for_batch)  # it would only wait again
    allowed["run-now"] |= role.conductor and waits_for_group
    return {action for action in allowed if allowed[action] and user.has_scope("ops:write")}


def may_still_run(job: JobInfo, events: Iterable[Event]) -> bool:
    """Return whether a job's last attempt was ended while its handler ran. ``events`` are its latest, newest first."""
    if not job.attempt_log:
        return False
    if job.state == "claimed" or [error.type for error in job.errors[-1:]] == ["TimeLimitExceeded"]:
        return True
    attempt = job.attempt_log[-1]
    for event in events:
        if event.from_ == "claimed":
            return bool(event.cancelled) or (event.actor, event.holder or "") != (attempt.owner, attempt.holder or "")
    return job.cancelled


def list_lane_choices(
    user: RequestContext, role: Role, lane: Mapping[str, Any], *, is_conducted: bool
) -> dict[str, Any]:
    """Return whether to offer ``submit`` and ``decide``, and the ``states`` and merge ``outcomes`` to offer.

    `shampoo conduct` starts, submits and merges its own lanes, together with their branches. A person who did so would
    leave the task stuck, and so may only review such a lane or give it up.
    """
    can_write = user.has_scope("ops:write")
    is_ready = lane["review_state"] in ("", "changes_requested") and not (is_conducted or plans.is_abandoned(lane))
    submit = can_write and is_ready and (role.conductor or lane["assignee"] == user.identity.client_id)
    if not (can_write and role.conductor):
        return {"submit": submit, "decide": False, "states": (), "outcomes": ()}
    allowed = {
        "merged": lane["state"] == "done" and lane["review_state"] == "approved",
        "conflicted": lane["state"] in ("in_progress", "done"),
        "skipped": lane["state"] != "done",
    }
    outcomes = tuple(outcome for outcome in allowed if allowed[outcome] and lane["merge_state"] != "merged")
    states = LANE_TRANSITIONS.get(lane["state"], ())
    if is_conducted:
        outcomes = tuple(outcome for outcome in outcomes if outcome not in CONDUCTORS_STEPS)
        states = tuple(state for state in states if state not in CONDUCTORS_STEPS)
    return {"submit": submit, "decide": plans.awaits_review(lane), "states": states, "outcomes": outcomes}


async def can_add_note(user: RequestContext, lane: Mapping[str, Any]) -> bool:
    """Return whether the user has the scope and the explicit grant that a note on this lane needs."""
    return user.has_scope("ops:write") and lane["project"] in (await user.run(find_grants, [lane["project"]])).projects


def needs_quorum(role: Role) -> bool:
    """Return whether a user sees only the lanes of the quorums that they have joined."""
    return not (role.conductor or role.all_projects)


async def can_operate(user: RequestContext) -> bool:
    """Return whether the user may retry, run now, prioritize and cancel the jobs that they can see."""
    return user.has_scope("ops:write") and (await user.verify()).conductor


def can_revoke(user: RequestContext, role: Role, token: Token) -> bool:
    """Return whether the user may revoke a token: their own, or any as a conductor with access to all projects."""
    owns = token.principal == user.identity.client_id
    return user.has_scope("ops:write") and (owns or (role.conductor and role.all_projects))
