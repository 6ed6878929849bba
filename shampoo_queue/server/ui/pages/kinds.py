"""The pages of kinds, and the form that pauses or resumes one."""

from collections.abc import Mapping
from typing import Any

from starlette.responses import Response

from shampoo_queue.contract.errors import NotFound
from shampoo_queue.contract.results import QueueStatusResult
from shampoo_queue.operations.queries import triage
from shampoo_queue.operations.reports import rates, unserved
from shampoo_queue.operations.reports.counts import count_jobs
from shampoo_queue.server.ui import charts, choices
from shampoo_queue.server.ui.addresses import read_window
from shampoo_queue.server.ui.forms import Form
from shampoo_queue.server.ui.outcomes import Outcome
from shampoo_queue.server.ui.rendering import Page


async def show_kinds(page: Page) -> Response:
    """Show each kind's counts, activity, limits and pause or, with ``kind``, the page of one kind."""
    counts = await page.shared.run(count_jobs)
    role = await page.user.verify()
    kinds: dict[str, dict[str, Any]] = {row["kind"]: dict(row) for row in counts.kinds}
    # Add the paused or limited kinds that have no jobs, which `count_jobs` omits.
    if role.all_projects:
        controls = await page.user.execute(page.user.controls.controls())
        paused = controls["paused_kinds"]
        limits = controls["limited_kinds"]
        rate_limits = controls["rate_limits"]
        for kind in (*paused, *limits, *rate_limits):
            kinds.setdefault(kind, {"paused": kind in paused, "limit": limits.get(kind), "rate": rate_limits.get(kind)})
    values: dict[str, Any] = {"now": counts.now, "partial": counts.partial}
    values["can_pause"] = role.all_projects and await choices.can_operate(page.user)
    chosen = page.get("kind")
    if chosen:
        rows = [row for row in await list_unserved(page, counts) if row["kind"] == chosen]
        return await _show_kind(page, chosen, kinds.get(chosen, {}), values | {"unserved": rows})
    summaries = {kind: charts.Summary(each) for kind, each in (await page.shared.run(rates.read_kind_rates)).items()}
    for kind, summary in summaries.items():
        # List a kind with recent activity, even if retention has deleted all its jobs.
        if any(summary.totals.values()):
            kinds.setdefault(kind, {})
    return page.render("kinds.html", kinds=kinds, summaries=summaries, no_activity=charts.Summary([]), **values)


async def _show_kind(page: Page, kind: str, row: Mapping[str, Any], values: Mapping[str, Any]) -> Response:
    window = read_window(page)
    buckets = (await page.shared.run(rates.read_kind_rates, window, kind))[kind]
    return page.render(
        "kind.html",
        kind=kind,
        row=row,
        activity=charts.Activity(buckets, window),
        failures=await page.shared.run(triage.group_failures, kind=kind),
        **values,
    )


async def list_unserved(page: Page, counts: QueueStatusResult) -> list[unserved.UnservedKind]:
    """Return rows whose jobs a link can select: a whole kind or, if some of its due jobs are served, each project."""
    queues = await page.shared.run(unserved.list_unserved_queues)
    due = {row["kind"]: row["queued"] + row["expired"] for row in counts.kinds}
    rows = [row for row in unserved.merge_projects(queues) if row["jobs"] >= due.get(row["kind"], 0)]
    whole = {row["kind"] for row in rows}
    rows += [queue for queue in queues if queue["kind"] not in whole]
    return sorted(rows, key=lambda row: -row["jobs"])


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
