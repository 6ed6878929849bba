"""The list of jobs, and the search box."""

import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlencode

from starlette.responses import Response

from shampoo_queue.contract import JobInfo
from shampoo_queue.contract.errors import BatchNotFound, InvalidArgument
from shampoo_queue.contract.text import clean_id, encode_id, parse_id_prefix
from shampoo_queue.operations.queries import paging, records, short_ids, triage
from shampoo_queue.operations.queries.causes import CAUSE_PATTERN
from shampoo_queue.operations.queries.search import read_snippets
from shampoo_queue.operations.reports.counts import count_jobs
from shampoo_queue.server.ui import choices
from shampoo_queue.server.ui.addresses import (
    JOB_FILTERS,
    PAGE_SIZE,
    complete_id,
    describe_paging,
    read_typed_filters,
    refuse_filters,
    to_arguments,
)
from shampoo_queue.server.ui.filters import build_batch_url, build_job_url, build_lane_url
from shampoo_queue.server.ui.pages.batches import is_batch
from shampoo_queue.server.ui.rendering import Page, redirect

_FAILED_JOBS = 10
_LINKED_FILTERS = ("cause", "error", "state", "no_holder")  # only links set these, and the form has no field for them
_ORDERS = {
    **dict.fromkeys(("delayed", "retrying"), "next due"),
    **dict.fromkeys(("claimed", "expired"), "latest lease"),
    **{status: f"most recently {status}" for status in ("blocked", "failed", "cancelled", "exhausted", "damaged")},
}


async def show_jobs(page: Page) -> Response:
    """Show one page of jobs, most recently created first, or handle the search box, which sends ``id``."""
    text = page.request.query_params.get("id", "").strip()
    if text:
        return redirect(page.request, await _locate(page, text))
    has_failures_only = bool(page.read_filters("cause", "error"))
    form: dict[str, Any] = {
        "statuses": triage.FAILURE_FILTERS if has_failures_only else records.STATUS_FILTERS,
        "linked_filters": page.read_filters(*_LINKED_FILTERS),
    }
    try:
        return await _render_jobs(page, form)
    except (BatchNotFound, InvalidArgument) as error:
        return refuse_filters(page, "jobs", error, **form)


async def _render_jobs(page: Page, form: Mapping[str, Any]) -> Response:
    filters = await read_typed_filters(page, *JOB_FILTERS)
    id_matches = short_ids.IdMatches()
    if not page.get("cursor"):
        id_matches = await page.user.run(short_ids.find_ids, filters.get("search", ""))
    listing = await _list_jobs(page, filters)
    bulk_actions: Mapping[str, Any] = {}
    if await choices.can_operate(page.user):
        bulk_actions = triage.ACTION_STATUSES
    found = await _search_kinds_and_errors(page, filters)
    error_filters = {name: value for name, value in filters.items() if name not in ("search", "status")}
    error_filters["error"] = filters.get("search", "")
    pages = describe_paging(page, filters, listing.cursor)
    # Only the first page searches errors. If it did not read them all, the search goes on there after the payloads.
    has_more_errors = "search" in filters and bool(found["failures"].partial or page.get("more_errors"))
    if has_more_errors:
        pages["next"] = pages["next"] | {"more_errors": 1} if listing.cursor else error_filters
    return page.render(
        "jobs.html",
        live=not (page.get("cursor") or filters.keys() & {"search", "cause", "error"}),  # these read many jobs
        now=listing.now,
        jobs=listing.entries,
        snippets=await page.user.run(read_snippets, [*listing.entries, *found["failed_jobs"]]),
        searched=listing.searched,
        id_matches=id_matches,
        order=_describe_order(filters),
        **found,
        error_filters=error_filters,
        has_more_errors=has_more_errors,
        bulk_actions=bulk_actions,
        is_paused="kind" in filters and await _is_paused(page, filters["kind"]),
        **form,
        **pages,
    )


async def _is_paused(page: Page, kind: str) -> bool:
    return any(row["kind"] == kind and row["paused"] for row in (await page.shared.run(count_jobs)).kinds)


def _describe_order(filters: Mapping[str, str]) -> str:
    if "," in filters.get("status", ""):
        return filters["status"].replace(",", " or ") + ", by status"
    if "cause" in filters or "error" in filters:
        return "retrying first"
    if "lane" in filters or "batch" in filters:
        return "most recently created first"
    return _ORDERS.get(filters.get("status", ""), "most recently created") + " first"


async def _list_jobs(page: Page, filters: Mapping[str, str]) -> paging.Page[JobInfo]:
    arguments = to_arguments(filters)
    cursor = page.get("cursor")
    run = page.shared.run if "status" in filters else page.user.run  # most statuses have an index for each queue
    if filters.keys() & _LINKED_FILTERS or "," in filters.get("status", ""):
        return await run(triage.list_matching, triage.JobFilter(**arguments), limit=PAGE_SIZE, cursor=cursor)
    return await run(records.list_jobs, brief=True, limit=PAGE_SIZE, cursor=cursor, **arguments)


async def _search_kinds_and_errors(page: Page, filters: Mapping[str, str]) -> dict[str, Any]:
    """Return the kinds and the failures that match the search text.

    The page shows them apart from the matching jobs. Bulk actions use the same `search` filter, so if that matched
    kinds and errors too, it would widen what a bulk action cancels.
    """
    text = filters.get("search", "").lower()
    if not text or page.get("cursor"):
        return {"matching_kinds": [], "failures": triage.Failures([], partial=False), "failed_jobs": []}
    counts = await page.shared.run(count_jobs)
    scope = {name: filters[name] for name in ("kind", "project", "untagged", "batch") if name in filters}
    failures = await page.shared.run(triage.group_failures, error=text, **to_arguments(scope))
    kinds = sorted(row["kind"] for row in counts.kinds if text in row["kind"].lower())
    where = triage.JobFilter(error=text)
    jobs = [job for group in failures.groups for job in group.jobs if where.matches(job)]
    jobs.sort(key=lambda job: -job.last_event)
    return {"matching_kinds": kinds[:PAGE_SIZE], "failures": failures, "failed_jobs": jobs[:_FAILED_JOBS]}


async def _locate(page: Page, text: str) -> str:
    """Return the path of the only job, lane, batch, quorum or cause with this ID, or else of a search."""
    pasted = clean_id(text)
    if await is_batch(page.user, pasted):
        return build_batch_url(pasted)
    matches = await page.user.run(short_ids.find_ids, text)
    paths = [
        *map(build_job_url, matches.jobs),
        *map(build_lane_url, matches.lanes),
        *map(build_batch_url, matches.batches),
    ]
    if len(paths) == 1:
        return paths[0]
    # If the lookup was incomplete but the text is a full ID, assume that it is a job's, and go to that page.
    if matches.partial and encode_id(pasted) == pasted:
        return build_job_url(pasted)
    if not paths and (prefix := parse_id_prefix(text)) and (quorum_id := await complete_id(page, "quorum_id", prefix)):
        return f"/ui/lanes?quorum_id={quorum_id}"
    if re.fullmatch(CAUSE_PATTERN, pasted):
        groups = (await page.shared.run(triage.group_failures)).groups
        if any(group.has_cause(pasted) for group in groups):
            return f"/ui/failures?cause={pasted}"
    return f"/ui/jobs?{urlencode({'search': text})}"
