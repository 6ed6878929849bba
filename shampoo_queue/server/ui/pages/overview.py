"""The overview page."""

import time
from collections.abc import Mapping
from typing import Any

from starlette.responses import Response

from shampoo_queue.contract.results import QueueStatusResult
from shampoo_queue.operations.jobs.workers import read_statuses
from shampoo_queue.operations.queries import probes, records, triage
from shampoo_queue.operations.queries.search import read_snippets
from shampoo_queue.operations.reports import rates, stats
from shampoo_queue.operations.reports.counts import count_jobs
from shampoo_queue.server.ui import charts
from shampoo_queue.server.ui.addresses import read_window
from shampoo_queue.server.ui.pages.kinds import list_unserved
from shampoo_queue.server.ui.rendering import Page

_OVERVIEW_ROWS = 10


async def show_overview(page: Page) -> Response:
    """Show job counts, throughput, active leases, the backlog and Redis health."""
    counts = await page.shared.run(count_jobs)
    claims = await page.shared.run(records.list_claims, limit=_OVERVIEW_ROWS)
    window = read_window(page)
    buckets = await page.shared.run(rates.read_rates, window=window)
    backlog = sorted((row for row in counts.kinds if row["oldest_since"]), key=lambda row: str(row["oldest_since"]))
    started_at = time.perf_counter()
    role = await page.user.verify()
    round_trip_ms = (time.perf_counter() - started_at) * 1_000
    redis_info = None
    if role.all_projects:
        redis_info = await page.user.queue.execute(stats.read_info())
    return page.render(
        "overview.html",
        now=counts.now,
        counts=counts,
        rejection=await page.user.queue.execute(probes.find_rejection()),
        unserved=await list_unserved(page, counts),
        paused=await _list_paused(page, counts, sees_all=role.all_projects),
        backlog=backlog[:_OVERVIEW_ROWS],
        claims=claims,
        holders=await page.user.run(read_statuses, [(job.owner or "", job.holder or "") for job in claims.claims]),
        snippets=await page.user.run(read_snippets, claims.claims),
        failing=sorted(filter(_count_failures, counts.kinds), key=_count_failures, reverse=True),
        activity=charts.Activity(buckets, window),
        redis=redis_info,
        round_trip_ms=round_trip_ms,
    )


async def _list_paused(page: Page, counts: QueueStatusResult, *, sees_all: bool) -> dict[str, list[str]]:
    """Return the paused names by their type. Without the wildcard grant, only those of the user's own jobs."""
    controls = await page.user.execute(page.user.controls.controls())
    names = controls["drained"]
    if sees_all:
        paused = {"kinds": controls["paused_kinds"], "projects": names["projects"]}
        return paused | {"principals": names["principals"], "holders": names["holders"]}
    return {
        "kinds": [row["kind"] for row in counts.kinds if row["paused"]],
        "projects": [row["project"] for row in counts.projects if row["project"] in names["projects"]],
    }


def _count_failures(counts: Mapping[str, Any]) -> int:
    return sum(counts[status] for status in triage.FAILURE_STATUSES)
