"""Dashboard forms, and which of them to show. Hiding a form is a convenience: the Lua scripts enforce the rules."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Awaitable, Mapping
from typing import Any

from starlette.responses import Response

from shampoo_queue.contract import LANE_TRANSITIONS, JobInfo
from shampoo_queue.contract.errors import ERRORS_BY_CODE, CallError, InvalidArgument, NotFound, QuotaExceeded
from shampoo_queue.operations import lanes, plans
from shampoo_queue.operations.manage.registry import RegistryOperations, Token
from shampoo_queue.operations.queries import records
from shampoo_queue.operations.queries.triage import ACTION_STATUSES, CANCEL_REASON, Selection
from shampoo_queue.server.auth import RequestContext, Role
from shampoo_queue.server.service import ToolService
from shampoo_queue.server.ui.filters import build_job_url, build_lane_url, build_plan_url
from shampoo_queue.server.ui.login import Form
from shampoo_queue.server.ui.rendering import Page

# The tool behind each action, and the form fields that become its arguments.
_LANE_ACTIONS = {
    "state": ("lane_set_state", ["state"]),
    "review": ("lane_review", ["decision"]),
    "merge": ("lane_merge", ["outcome", "result_commit"]),
    "note": ("lane_note", ["text"]),
}
_WAITING_STATUSES = ("queued", "delayed", "retrying", "blocked", "expired")
_REVIEW_DECISIONS = {"": ("submit",), "changes_requested": ("submit",), "pending": ("approve", "request-changes")}


async def update_job(service: ToolService, page: Page, form: Form, job_id: str, action: str) -> Response:
    """Release, fail, retry or cancel a job, or make it due now."""
    # The form has the fence that the page displayed, so that a stale page cannot affect a newer claim.
    if not re.fullmatch("[0-9]{0,18}", form.get("fence", "")):
        raise InvalidArgument("fence must be an integer")
    fence = int(form["fence"]) if form.get("fence") else None
    if action == "release":
        change = service.call(page.user, "job_release", {"job_id": job_id}, fence=fence, interface="ui")
    elif action == "fail":
        arguments = {"job_id": job_id, "outcome": "failed", "result_ref": form.get("result_ref", "")}
        change = service.call(page.user, "job_complete", arguments, fence=fence, interface="ui")
    elif action == "retry":
        change = page.user.execute(page.user.controls.retry(job_id, fence=fence))
    elif action == "cancel":
        change = page.user.execute(page.user.controls.cancel(job_id, form.get("reason") or CANCEL_REASON))
    elif action == "run-now":
        change = page.user.execute(page.user.controls.run_now(job_id))
    else:
        raise NotFound
    return await _apply(page, change, build_job_url(job_id), action)


async def update_jobs(page: Page, form: Form, action: str) -> Response:
    """Act on the jobs that the confirmation page counted. Its form lists them as ``job_id.event``."""
    controls = page.user.controls
    if action not in ACTION_STATUSES:
        raise NotFound
    await page.user.verify()
    pairs = re.findall(r"([0-9a-f-]{36})\.([0-9]{1,18})", form.get("jobs", ""))
    reason = form.get("reason") or CANCEL_REASON
    succeeded = 0
    rejected = Counter[str]()
    for batch in Selection({job_id: int(event) for job_id, event in pairs}).batches():
        if action == "retry":
            operation = controls.retry_many(batch)
        elif action == "run-now":
            operation = controls.run_now_many(batch)
        else:
            operation = controls.cancel_many(batch, reason)
        result = await page.user.execute(operation)
        succeeded += len(result.succeeded)
        rejected.update(ERRORS_BY_CODE[code].base_message for _, code in result.rejected)
    next_query = page.request.url.query if "partial" in form or rejected else None
    return page.render("bulk_result.html", action=action, succeeded=succeeded, rejected=rejected, next=next_query)


async def update_kind(page: Page, form: Form) -> Response:
    """Pause or resume a kind."""
    action = form.get("action", "")
    controls = page.user.controls
    change = {"pause": controls.pause, "resume": controls.resume}.get(action)
    if change is None:
        raise NotFound
    return await _apply(page, page.user.execute(change("kind", form.get("kind", ""))), "/ui/kinds", action)


async def update_lane(service: ToolService, page: Page, form: Form, lane_id: str, action: str) -> Response:
    """Change a lane's execution, review or merge state, or add a note. A review's ``text`` becomes a note too."""
    if action not in _LANE_ACTIONS:
        raise NotFound
    return await _change_lane(service, page, form, lane_id, action, build_lane_url(lane_id))


async def review_task(service: ToolService, page: Page, form: Form, name: str) -> Response:
    """Record a review decision from a plan's page, unless the task has submitted a newer diff than the page showed."""
    lane_id = form.get("lane_id", "")
    diff = await page.user.run(plans.find_last_note, lane_id, "diff")
    if not diff or str(diff["number"]) != form.get("diff"):
        return page.redirect_with_flash(build_plan_url(name), "outdated")
    return await _change_lane(service, page, form, lane_id, "review", build_plan_url(name))


async def _change_lane(service: ToolService, page: Page, form: Form, lane_id: str, action: str, path: str) -> Response:
    text = form.get("text", "").replace("\r\n", "\n").rstrip()  # browsers send every line break as CRLF
    if action == "review" and text:
        review = page.user.run(lanes.review_with_comment, lane_id, form.get("decision", ""), text)
        return await _apply(page, review, path, "comment")
    form = {**form, "text": text}
    tool, fields = _LANE_ACTIONS[action]
    arguments = {"lane_id": lane_id} | {field: form.get(field, "") for field in fields}
    return await _apply(page, service.call(page.user, tool, arguments, interface="ui"), path, action)


async def revoke_token(page: Page, _form: Form, token_id: str) -> Response:
    """Revoke a token."""
    registry = RegistryOperations(page.user.operator, page.user.identity.profile)
    return await _apply(page, page.user.execute(registry.revoke_token(token_id)), "/ui/principals", "revoke")


async def _apply(page: Page, change: Awaitable[object], path: str, action: str) -> Response:
    """Make a change, and report success, a denial, a conflict or a full quota at ``path``. Raise other errors."""
    try:
        changed = await change
    except CallError as error:
        if error.http_status not in (403, 409) and not isinstance(error, QuotaExceeded):
            raise
        return page.redirect_with_flash(path, error.code)
    if action == "revoke" and not changed:
        return page.redirect_with_flash(path, "already_revoked")
    return page.redirect_with_flash(path, action)


def list_job_actions(user: RequestContext, role: Role, job: JobInfo, *, group_delayed: bool) -> set[str]:
    """Return the actions of `update_job` that would currently succeed for this user."""
    owns = job.owner == user.identity.client_id
    claimed = job.state == "claimed"
    waits_for_group = group_delayed and job.status in _WAITING_STATUSES
    allowed = {
        "release": claimed and (role.conductor or owns),
        "fail": claimed and (role.conductor or (owns and job.status == "claimed")),
        **{action: role.conductor and job.status in statuses for action, statuses in ACTION_STATUSES.items()},
    }
    allowed["run-now"] |= role.conductor and waits_for_group
    return {action for action in allowed if allowed[action] and user.has_scope("ops:write")}


def list_lane_choices(user: RequestContext, role: Role, lane: Mapping[str, Any]) -> dict[str, tuple[str, ...]]:
    """Return the ``states``, review ``decisions`` and merge ``outcomes`` that would currently succeed for this user."""
    can_write = user.has_scope("ops:write")
    decisions = _REVIEW_DECISIONS.get(lane["review_state"], ())
    if not (can_write and role.conductor):
        can_submit = can_write and "submit" in decisions and lane["assignee"] == user.identity.client_id
        if not can_submit:
            decisions = ()
        return {"states": (), "decisions": decisions, "outcomes": ()}
    allowed = {
        "merged": lane["state"] == "done" and lane["review_state"] == "approved",
        "conflicted": lane["state"] in ("in_progress", "done"),
        "skipped": lane["state"] != "done",
    }
    outcomes = tuple(outcome for outcome in allowed if allowed[outcome] and lane["merge_state"] != "merged")
    return {"states": LANE_TRANSITIONS.get(lane["state"], ()), "decisions": decisions, "outcomes": outcomes}


async def can_add_note(user: RequestContext, lane: Mapping[str, Any]) -> bool:
    """Return whether the user has the scope and the explicit grant that a note on this lane needs."""
    return user.has_scope("ops:write") and lane["project"] in await user.run(records.list_grants)


async def can_operate(user: RequestContext) -> bool:
    """Return whether the user may retry, run now and cancel the jobs that they can see."""
    return user.has_scope("ops:write") and (await user.verify()).conductor


def can_revoke(user: RequestContext, role: Role, token: Token) -> bool:
    """Return whether the user may revoke a token: their own, or any as a conductor with access to all projects."""
    owns = token.principal == user.identity.client_id
    return user.has_scope("ops:write") and (owns or (role.conductor and role.all_projects))
