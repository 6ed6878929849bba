"""What each form does. A form names the version that its page showed, and does nothing to a newer one."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from itertools import islice
from typing import Any

from starlette.datastructures import URL

from shampoo_queue.contract.errors import ERRORS_BY_CODE, InvalidArgument, NotFound, Unavailable
from shampoo_queue.operations import batches, lanes, plans
from shampoo_queue.operations.calls.tool_script import ToolScript
from shampoo_queue.operations.manage.bulk_actions import warn_about_batch
from shampoo_queue.operations.manage.registry import RegistryOperations
from shampoo_queue.operations.queries.triage import CANCEL_REASON, Selection, date_cancel_reason
from shampoo_queue.server.service import ToolService
from shampoo_queue.server.ui.filters import format_job_count
from shampoo_queue.server.ui.forms import Form, read_text, refuse_outdated
from shampoo_queue.server.ui.outcomes import RESULT_PATH, Outcome
from shampoo_queue.server.ui.rendering import Page

# The tool behind each change of a lane, the form fields that become its arguments, and its message.
_LANE_CHANGES: dict[str, tuple[ToolScript[Any], list[str], str]] = {
    "state": (lanes.SET_STATE, ["state"], "Execution state updated."),
    "review": (lanes.REVIEW, ["decision"], "Review state updated."),
    "merge": (lanes.MERGE, ["outcome", "result_commit"], "Merge outcome recorded."),
}
_BULK_MESSAGES = {
    "retry": "Retried {}",
    "run-now": "{} due now",
    "prioritize": "Changed the priority of {}",
    "cancel": "Cancelled {}",
}
_HELD_BACK_REASONS = {
    "parent_failed": "another of its parents has failed",
    "ttl_expired": "it is too late to start it",
    "unique_key_in_use": "another job has its unique key",
    "quota_exceeded": "its project is at its quota",
}
_MAX_LISTED_JOBS = 20


async def update_job(service: ToolService, page: Page, form: Form, job_id: str, action: str) -> Outcome:
    """Change one job, as ``action`` says. The version is a claim's fence, or the last event."""
    user = page.user
    fence = _read_number(form, "fence")
    event = _read_number(form, "event") or 0
    if action == "release":
        await service.call(user, "job_release", {"job_id": job_id}, fence=fence, interface="ui")
        return Outcome("Job released.")
    if action == "fail":
        arguments = {"job_id": job_id, "outcome": "failed", "result_ref": form.get("result_ref", "")}
        await service.call(user, "job_complete", arguments, fence=fence, interface="ui")
        return Outcome("Job marked as failed.")
    if action == "retry":
        result = await user.execute(user.controls.retry(job_id, fence=fence, event=event))
        outcome = Outcome("Job requeued and its attempts reset.", result.warnings)
        return _add_dependents(outcome, result.dependents_retried, result.dependents_held_back)
    if action == "cancel":
        await user.execute(user.controls.cancel(job_id, form.get("reason") or CANCEL_REASON, event=event))
        return Outcome("Job cancelled.")
    if action == "run-now":
        await user.execute(user.controls.run_now(job_id, event=event))
        return Outcome("The job is due now.")
    if action == "prioritize":
        priority = _read_priority(form)
        await user.execute(user.controls.prioritize(job_id, priority, event=event))
        return Outcome(f"Priority set to {priority}.")
    raise NotFound


def _add_dependents(outcome: Outcome, retried: int, held_back: Mapping[str, str]) -> Outcome:
    """Add what a retry did to the jobs that had failed with their parents."""
    details = list(outcome.details)
    if retried:
        details.append(f"Also retried: {format_job_count(retried)} that had failed with a parent.")
    if held_back:
        details.append(f"Not retried: {format_job_count(len(held_back))} that had failed with a parent.")
    listed = islice(held_back.items(), _MAX_LISTED_JOBS)
    jobs = {job_id: f"stays failed, because {_HELD_BACK_REASONS.get(code, code)}" for job_id, code in listed}
    return replace(outcome, details=details, jobs=jobs)


def _read_number(form: Form, name: str) -> int | None:
    if not re.fullmatch("[0-9]{0,18}", form.get(name, "")):
        raise InvalidArgument(f"{name} must be an integer")
    return int(form[name]) if form.get(name) else None


def _read_priority(form: Form) -> int:
    if not re.fullmatch("-?[0-9]{1,18}", form.get("priority", "")):
        raise InvalidArgument("priority must be an integer")
    return int(form["priority"])


async def update_jobs(page: Page, form: Form, action: str) -> Outcome:
    """Act on the jobs that the confirmation page counted. Its form lists them as ``job_id.event``."""
    if action not in _BULK_MESSAGES:
        raise NotFound
    await page.user.verify()
    pairs = re.findall(r"([0-9a-f-]{36})\.([0-9]{1,18})", form.get("jobs", ""))
    reason = form.get("reason") or date_cancel_reason()
    priority = _read_priority(form) if action == "prioritize" else None
    bulk = page.user.controls.begin_bulk(action, reason, priority)
    batch_id = page.get("batch") if action == "retry" else None
    batch = await page.user.run(batches.get_batch, batch_id) if batch_id else None
    details = []
    try:
        await page.user.execute(bulk.run(Selection({job_id: int(event) for job_id, event in pairs}).chunks()))
    except Unavailable as error:
        if not bulk.count:
            raise
        details.append(f"Stopped early, and a few more jobs may have been changed: {error.message}.")
    result = warn_about_batch(bulk.result, batch) if batch else bulk.result
    rejected = Counter(ERRORS_BY_CODE[code].base_message for _, code in result.rejected)
    details += [f"{format_job_count(count)} skipped: {message}." for message, count in rejected.items()]
    search = URL(f"/ui/bulk/{action}?{page.request.url.query}")
    if action == "cancel":
        search = search.include_query_params(reason=reason)
    if priority is not None:
        search = search.include_query_params(priority=priority)
    text = _BULK_MESSAGES[action].format(format_job_count(bulk.count))
    search_again = str(search) if "partial" in form or details else ""
    outcome = Outcome(text, [*details, *result.warnings], address=RESULT_PATH, search_again=search_again)
    return _add_dependents(outcome, len(result.dependents_retried), dict(result.dependents_held_back))


async def update_kind(page: Page, form: Form) -> Outcome:
    """Pause or resume a kind."""
    user = page.user
    kind = form.get("kind", "")
    if form.get("action") == "pause":
        changed = await user.execute(user.controls.pause("kind", kind))
        return Outcome("Kind paused. Running jobs continue." if changed else "The kind was already paused.")
    if form.get("action") == "resume":
        changed = await user.execute(user.controls.resume("kind", kind))
        return Outcome("Kind resumed." if changed else "The kind was not paused.")
    raise NotFound


async def update_lane(page: Page, form: Form, lane_id: str, action: str) -> Outcome:
    """Add a note, or change a lane's execution, review or merge state. A review's ``text`` becomes a note too."""
    text = read_text(form, "text")
    if action == "note":
        await page.user.run(lanes.lane_note, lane_id=lane_id, text=text)
        return Outcome("Note added.")
    if action not in _LANE_CHANGES:
        raise NotFound
    tool, fields, message = _LANE_CHANGES[action]
    arguments = {"lane_id": lane_id} | {field: form.get(field, "") for field in fields}
    comment = text if action == "review" else ""
    # A note is no event, so the lane's version does not cover the diff.
    if "diff" in form:
        diff = await page.user.run(plans.find_last_note, lane_id, "diff")
        if form["diff"] != (str(diff["number"]) if diff else ""):
            return refuse_outdated("the task has submitted a newer change")
    if not await page.user.run(lanes.change_lane, tool, arguments, _read_number(form, "event") or 0, comment):
        return refuse_outdated("the lane has changed")
    return Outcome("Review state updated, and the comment added as a note." if comment else message)


async def revoke_token(page: Page, _form: Form, token_id: str) -> Outcome:
    """Revoke a token."""
    warnings: list[str] = []
    registry = RegistryOperations(page.user.operator, page.user.identity.profile, warnings.append)
    changed = await page.user.execute(registry.revoke_token(token_id))
    return Outcome("Token revoked." if changed else "The token was already revoked.", warnings)
