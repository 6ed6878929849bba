"""The list of jobs, and the search box."""

from collections.abc import Mapping
from typing import Any
from urllib.parse import urlencode

from starlette.responses import Response

from shampoo_queue.contract.text import clean_id, encode_id
from shampoo_queue.operations.queries import records, short_ids, triage
from shampoo_queue.operations.queries.search import read_snippets
from shampoo_queue.operations.reports.counts import count_jobs
from shampoo_queue.server.auth import RequestContext
from shampoo_queue.server.ui import choices
from shampoo_queue.server.ui.addresses import JOB_FILTERS, PAGE_SIZE, describe_paging, to_arguments
from shampoo_queue.server.ui.filters import build_batch_url, build_job_url, build_lane_url
from shampoo_queue.server.ui.pages.batches import is_batch
from shampoo_queue.server.ui.rendering import Page, redirect


async def show_jobs(page: Page) -> Response:
    """Show one page of jobs, most recently created first, or handle the search box, which sends ``id``."""
    text = page.request.query_params.get("id", "").strip()
    if text:
        return redirect(page.request, await _locate(page.user, text))
    filters = page.read_filters(*JOB_FILTERS)
    if "lane" in filters and encode_id(filters["lane"]) != filters["lane"]:
        lane_ids = (await page.user.run(short_ids.find_ids, filters["lane"])).lanes
        if len(lane_ids) == 1:
            filters["lane"] = lane_ids[0]
    id_matches = short_ids.IdMatches()
    if not page.get("cursor"):
        id_matches = await page.user.run(short_ids.find_ids, filters.get("search", ""))
    run = page.shared.run if "status" in filters else page.user.run  # most statuses have an index for each queue
    listing = await run(
        records.list_jobs, brief=True, limit=PAGE_SIZE, cursor=page.get("cursor"), **to_arguments(filters)
    )
    bulk_actions: Mapping[str, Any] = {}
    if await choices.can_operate(page.user):
        bulk_actions = triage.ACTION_STATUSES
    paging = describe_paging(page, filters, listing.cursor)
    return page.render(
        "jobs.html",
        live=not (page.get("cursor") or "search" in filters),  # a search reads every payload
        now=listing.now,
        jobs=listing.entries,
        snippets=await page.user.run(read_snippets, listing.entries),
        searched=listing.searched,
        id_matches=id_matches,
        **await _search_kinds_and_errors(page, filters),
        statuses=records.STATUSES,
        bulk_actions=bulk_actions,
        **paging,
    )


async def _search_kinds_and_errors(page: Page, filters: Mapping[str, str]) -> dict[str, Any]:
    """Return the kinds and the failure groups that match the search text.

    The page shows them apart from the matching jobs. Bulk actions use the same `search` filter, so if that matched
    kinds and errors too, it would widen what a bulk action cancels.
    """
    text = filters.get("search", "").lower()
    if not text or page.get("cursor"):
        return {"matching_kinds": [], "matching_causes": []}
    counts = await page.shared.run(count_jobs)
    failures = await page.shared.run(
        triage.group_failures, **to_arguments(page.read_filters("kind", "project", "batch"))
    )
    causes = [
        group
        for group in failures.groups
        if any(text in f"{job.label or ''} {job.last_error or ''}".lower() for job in group.jobs)
    ]
    kinds = sorted(row["kind"] for row in counts.kinds if text in row["kind"].lower())
    return {"matching_kinds": kinds[:PAGE_SIZE], "matching_causes": causes}


async def _locate(user: RequestContext, text: str) -> str:
    """Return the path of the only job or lane whose ID starts with the text, of that batch, or else of a search."""
    pasted = clean_id(text)
    if await is_batch(user, pasted):
        return build_batch_url(pasted)
    matches = await user.run(short_ids.find_ids, text)
    paths = [*map(build_job_url, matches.jobs), *map(build_lane_url, matches.lanes)]
    if len(paths) == 1:
        return paths[0]
    # If the lookup was incomplete but the text is a full ID, assume that it is a job's, and go to that page.
    if matches.partial and encode_id(pasted) == pasted:
        return build_job_url(pasted)
    return f"/ui/jobs?{urlencode({'search': text})}"
