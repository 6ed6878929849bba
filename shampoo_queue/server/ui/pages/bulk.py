"""A bulk action: its confirmation, its form and its result."""

import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from urllib.parse import urlencode

from starlette.datastructures import URL
from starlette.responses import Response

from shampoo_queue.contract.errors import ERRORS_BY_CODE, Denied, NotFound, Unavailable
from shampoo_queue.operations import batches
from shampoo_queue.operations.manage.bulk_actions import warn_about_batch
from shampoo_queue.operations.queries import triage
from shampoo_queue.operations.queries.search import read_snippets
from shampoo_queue.operations.queries.triage import Selection, date_cancel_reason
from shampoo_queue.server.ui import choices
from shampoo_queue.server.ui.addresses import JOB_FILTERS, to_arguments
from shampoo_queue.server.ui.filters import format_job_count, name_error
from shampoo_queue.server.ui.forms import Form, read_priority
from shampoo_queue.server.ui.outcomes import RESULT_PATH, Outcome
from shampoo_queue.server.ui.pages.job import add_dependents
from shampoo_queue.server.ui.rendering import Page, format_now

_BULK_JOBS = 10_000
_BULK_SEARCH_SECONDS = 20
_BULK_MESSAGES = {
    "retry": "Retried {}",
    "run-now": "{} due now",
    "prioritize": "Changed the priority of {}",
    "cancel": "Cancelled {}",
}


async def confirm_bulk(page: Page, action: str) -> Response:
    """Count the jobs that a bulk action would change, and ask for confirmation."""
    if action not in triage.ACTION_STATUSES:
        raise NotFound
    if not await choices.can_operate(page.user):
        raise Denied("bulk actions require a conductor's token with the ops:write scope")
    filters = page.read_filters(*JOB_FILTERS)
    where = triage.JobFilter(**to_arguments(filters))
    # A new priority, unlike the other actions, leaves a job matching. So a second search must skip those that have it.
    priority = read_priority(page.request.query_params) if action == "prioritize" and page.get("priority") else None
    selection = await page.user.run(
        triage.select_jobs,
        action,
        where,
        priority=priority,
        with_cancelled=bool(page.get("with_cancelled")),
        limit=_BULK_JOBS,
        seconds=_BULK_SEARCH_SECONDS,
    )
    snippets = await page.user.run(read_snippets, selection.sample)
    return page.render(
        "bulk.html",
        live=False,
        now=format_now(),
        action=action,
        filters=filters,
        options=page.read_filters("with_cancelled"),
        reason=page.get("reason") or "",
        priority=page.get("priority") or "",
        selection=selection,
        snippets=snippets,
        origin=_find_origin(page),
    )


async def update_jobs(page: Page, form: Form, action: str) -> Outcome:
    """Act on the jobs that the confirmation page counted."""
    if action not in _BULK_MESSAGES:
        raise NotFound
    await page.user.verify()
    reason = form.get("reason") or date_cancel_reason()
    priority = read_priority(form) if action == "prioritize" else None
    where = triage.JobFilter(**to_arguments(page.read_filters(*JOB_FILTERS)))
    bulk = page.user.controls.begin_bulk(action, reason, priority, where=where)
    batch = None
    if action == "retry":
        batch = await page.user.execute(batches.prepare_retry(page.user.operator, where))

    problems = []
    try:
        await page.user.execute(bulk.run(_read_selection(form).chunks()))
    except Unavailable as error:
        if not bulk.count:
            raise
        problems.append(f"Stopped early, and a few more jobs may have been changed: {error.message}.")
    result = warn_about_batch(bulk.result, batch) if batch else bulk.result
    problems += _describe_skipped(result.rejected)

    text = _BULK_MESSAGES[action].format(format_job_count(bulk.count))
    outcome = Outcome(
        text,
        [*problems, *result.warnings],
        address=RESULT_PATH,
        origin=_find_origin(page),
        batch_id=page.get("batch") or "",
    )
    if problems or "partial" in form:
        outcome = replace(outcome, search_again=_build_confirmation_url(page, action, reason, priority))
    return add_dependents(outcome, len(result.dependents_retried), dict(result.dependents_held_back))


def _find_origin(page: Page) -> str:
    """Return the address of the page that shows the jobs of a bulk action's filters."""
    filters = page.read_filters(*JOB_FILTERS)
    if "cause" in filters:  # the cause itself may be gone afterwards
        return f"/ui/failures?{urlencode(page.read_filters('project', 'untagged', 'batch'))}".rstrip("?")
    return f"/ui/jobs?{urlencode(filters)}"


def _read_selection(form: Form) -> Selection:
    """Return the jobs in a confirmation's form, which lists each as ``job_id.event``."""
    pairs = re.findall(r"([0-9a-f-]{36})\.([0-9]{1,18})", form.get("jobs", ""))
    return Selection({job_id: int(event) for job_id, event in pairs})


def _describe_skipped(rejected: Iterable[tuple[str, str]]) -> list[str]:
    """Return a sentence for each error among pairs of a job's ID and an error code."""
    counts = Counter(name_error(ERRORS_BY_CODE[code]) for _, code in rejected)
    return [f"{format_job_count(count)} skipped: {message}." for message, count in counts.items()]


def _build_confirmation_url(page: Page, action: str, reason: str, priority: int | None) -> str:
    """Return the address that confirms the same action again, for the jobs that still match."""
    url = URL(f"/ui/bulk/{action}?{page.request.url.query}")
    if action == "cancel":
        url = url.include_query_params(reason=reason)
    if priority is not None:
        url = url.include_query_params(priority=priority)
    return str(url)


async def show_result(page: Page) -> Response:
    """Show the outcome of a bulk action, or that a form is still being carried out."""
    await page.user.verify()
    if not page.outcome:
        raise NotFound("this result is no longer kept; History has what was changed")
    return page.render("result.html", live=bool(page.outcome.running), outcome=page.outcome)
