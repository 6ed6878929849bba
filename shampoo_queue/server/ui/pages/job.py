"""The pages and forms of one job. A form names the version that its page showed, and does nothing to a newer one."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import groupby, islice

from starlette.datastructures import URL
from starlette.responses import Response

from shampoo_queue.contract import LogEntry, limit
from shampoo_queue.contract.errors import Denied, JobNotFound, NotFound
from shampoo_queue.operations.jobs import logs
from shampoo_queue.operations.jobs.retries import NEEDS_RETRY, describe_parent
from shampoo_queue.operations.queries import history, records, saved
from shampoo_queue.operations.queries.triage import CANCEL_REASON
from shampoo_queue.operations.reports import explain
from shampoo_queue.server.service import ToolService
from shampoo_queue.server.ui import choices
from shampoo_queue.server.ui.filters import build_batch_url, format_job_count
from shampoo_queue.server.ui.forms import Form, read_number, read_priority
from shampoo_queue.server.ui.outcomes import Outcome
from shampoo_queue.server.ui.pages.batches import is_batch, read_own_batches
from shampoo_queue.server.ui.pages.inbox import find_place
from shampoo_queue.server.ui.rendering import Page, read_address, redirect
from shampoo_queue.util.masking.excerpts import Excerpt, count_characters, take_excerpt
from shampoo_queue.util.masking.patterns import CONTEXT_CHARS

_PAYLOAD_PREVIEW_BYTES = 16_384
_RESULT_PREVIEW_CHARS = 16_384
# Enough pages to read a log of the maximum size, even if each page is one entry short of full. Without a limit,
# `show_log` might never finish for a job that keeps writing.
_MAX_LOG_PAGES = limit("log") // (limit("log_page") - limit("log_entry")) + 1
_SAVED_ENTRIES = 100
_SAVED_BYTES = 16_384  # of each entry on a job's page
_SAVED_PREVIEW_BYTES = 512  # of each entry on the page that lists all
_HELD_BACK_REASONS = {
    "parent_failed": "another of its parents has failed",
    "batch_cancelled": "its batch is cancelled",
    "ttl_expired": "it is too late to start it",
    "unique_key_in_use": "another job has its unique key",
    "quota_exceeded": "its project is at its quota",
}
_MAX_LISTED_JOBS = 20


async def show_job(page: Page, job_id: str) -> Response:
    """Show a job's fields, latest output, payload and history, and explain whether it can be claimed."""
    before = page.get("before")
    try:
        detail = await page.user.run(records.preview_job, job_id, payload_bytes=_PAYLOAD_PREVIEW_BYTES + CONTEXT_CHARS)
    except JobNotFound:
        if await is_batch(page.user, job_id):  # a job's page links to its parents without knowing which are batches
            return redirect(page.request, build_batch_url(job_id))
        raise
    explanation = await page.user.run(explain.observe_job, job_id)
    role = await page.user.verify()
    actions = choices.list_job_actions(page.user, role, detail.job, group_delayed=bool(explanation.group_delayed_until))
    may_unmask = await choices.can_operate(page.user)
    latest = await page.user.run(history.job_history, job_id)
    place = find_place(page, detail.job)
    return page.render(
        "job.html",
        address=str(URL(read_address(page.request)).include_query_params(**place)),
        place=place,
        now=detail.now,
        job=detail.job,
        detail=detail,
        explanation=explanation,
        output=_join_attempts((await page.user.run(logs.job_log, job_id)).entries),
        events=await page.user.run(history.job_history, job_id, cursor=before) if before else latest,
        # This is read after the job's version, so that no form has a version that is newer than what the page shows.
        saved=await page.user.run(saved.read_saved, job_id, last=_SAVED_ENTRIES, max_bytes=_SAVED_BYTES),
        may_unmask=may_unmask,
        may_still_run=choices.may_still_run(detail.job, latest.entries),
        before=before,
        own_batches=await page.user.run(read_own_batches, detail.job),
        actions=actions,
        excerpts=_take_excerpts(detail, unmasked=may_unmask or bool(actions)),
    )


def _take_excerpts(detail: records.JobPreview, *, unmasked: bool) -> dict[str, Excerpt]:
    """Return what the page shows of a job's ``payload`` and ``result``. It masks all that a list or a step would."""
    take = partial(take_excerpt, unmasked=unmasked, strict=True)
    payload_length = count_characters(detail.payload, _PAYLOAD_PREVIEW_BYTES)
    result, end = detail.job.result or "", _RESULT_PREVIEW_CHARS + CONTEXT_CHARS
    return {
        "payload": take(detail.payload, payload_length, has_more=detail.truncated),
        "result": take(result[:end], _RESULT_PREVIEW_CHARS, has_more=len(result) > end),
    }


async def show_saved(page: Page, job_id: str) -> Response:
    """Show the start of all of a job's steps, values and messages, or the whole of those with one name.

    Only someone who may answer the job can ask for them ``unmasked``.
    """
    name = page.get("name") or ""
    max_bytes = limit("value") if name else _SAVED_PREVIEW_BYTES
    unmasked = bool(name and page.get("unmasked"))
    may_unmask = await choices.can_operate(page.user)
    if unmasked and not may_unmask:
        raise Denied("the text as stored requires a conductor's token with the ops:write scope")
    entries = await page.user.run(saved.read_saved, job_id, name=name, max_bytes=max_bytes, unmasked=unmasked)
    return page.render(
        "saved.html",
        live=False,
        job_id=job_id,
        only=name,
        saved=entries,
        unmasked=unmasked,
        may_unmask=may_unmask,
        place=find_place(page),
    )


async def show_log(page: Page, job_id: str) -> Response:
    """Show all that is kept of a job's log."""
    log = await page.user.run(logs.job_log, job_id, cursor="0")
    entries = list(log.entries)
    dropped = log.dropped
    for _ in range(_MAX_LOG_PAGES - 1):
        log = await page.user.run(logs.job_log, job_id, cursor=log.cursor)
        if not log.entries:
            break
        entries += log.entries
        dropped = dropped or log.dropped
    return page.render("log.html", live=False, job_id=job_id, output=_join_attempts(entries), dropped=dropped)


def _join_attempts(entries: Sequence[LogEntry]) -> list[tuple[int, str]]:
    """Return the number and the output of each attempt in turn."""
    attempts = groupby(entries, key=lambda entry: entry.attempt)
    return [(attempt, "".join(entry.text for entry in group)) for attempt, group in attempts]


async def update_job(service: ToolService, page: Page, form: Form, job_id: str, action: str) -> Outcome:
    """Change one job, as ``action`` says. The version is a claim's fence, or the last event."""
    user = page.user
    fence = read_number(form, "fence")
    event = read_number(form, "event") or 0
    if action == "release":
        await service.call(user, "job_release", {"job_id": job_id}, fence=fence, interface="ui")
        return Outcome("Job released.")
    if action == "fail":
        arguments = {"job_id": job_id, "outcome": "failed", "result_ref": form.get("result_ref", "")}
        await service.call(user, "job_complete", arguments, fence=fence, interface="ui")
        return Outcome("Job marked as failed.")
    if action in ("retry", "from-start", "ignore-parents"):
        options = {"from_start": action == "from-start", "ignore_parents": action == "ignore-parents"}
        result = await user.execute(user.controls.retry(job_id, fence=fence, event=event, **options))
        outcome = Outcome("Job requeued and its attempts reset.", result.warnings)
        return add_dependents(outcome, result.dependents_retried, result.dependents_held_back)
    if action == "cancel":
        await user.execute(user.controls.cancel(job_id, form.get("reason") or CANCEL_REASON, event=event))
        return Outcome("Job cancelled.")
    if action == "run-now":
        await user.execute(user.controls.run_now(job_id, event=event))
        return Outcome("The job is due now.")
    if action == "prioritize":
        priority = read_priority(form)
        await user.execute(user.controls.prioritize(job_id, priority, event=event))
        return Outcome(f"Priority set to {priority}.")
    raise NotFound


def add_dependents(outcome: Outcome, retried: int, held_back: Mapping[str, str]) -> Outcome:
    """Add what a retry did to the jobs that had failed with their parents."""
    parents = [job_id for job_id, code in held_back.items() if code == NEEDS_RETRY]
    held_back = {job_id: code for job_id, code in held_back.items() if code != NEEDS_RETRY}
    commands = set(map(describe_parent, parents))  # the page has a button in place of each
    details = [detail for detail in outcome.details if detail not in commands]
    if retried:
        details.append(f"Also retried: {format_job_count(retried)} that had failed with a parent.")
    if held_back:
        details.append(f"Not retried: {format_job_count(len(held_back))} that had failed with a parent.")
    listed = islice(held_back.items(), _MAX_LISTED_JOBS)
    jobs = {job_id: f"stays failed, because {_HELD_BACK_REASONS.get(code, code)}" for job_id, code in listed}
    return replace(outcome, details=details, jobs=jobs, parents=parents)
