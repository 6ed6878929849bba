"""The pages that are one list: schedules, workers and the history."""

from starlette.responses import Response

from shampoo_queue.contract.errors import NotFound
from shampoo_queue.operations import lanes, schedules
from shampoo_queue.operations.jobs.workers import WORKER_STATUSES, list_workers
from shampoo_queue.operations.queries import history
from shampoo_queue.server.ui import choices
from shampoo_queue.server.ui.addresses import PAGE_SIZE, describe_paging, read_typed_filters
from shampoo_queue.server.ui.forms import Form
from shampoo_queue.server.ui.outcomes import Outcome
from shampoo_queue.server.ui.rendering import Page

_EVENT_PREFIXES = ("job.", "lane.", "principal.", "quorum.", "task.", "token.", "kind.")


async def show_schedules(page: Page) -> Response:
    """Show the schedules, and why any of them is stopped."""
    rows = await page.user.run(schedules.list_schedules)
    return page.render("schedules.html", schedules=rows, can_pause=await choices.can_operate(page.user))


async def update_schedule(page: Page, form: Form) -> Outcome:
    """Pause or resume a schedule."""
    if form.get("action") not in ("pause", "resume"):
        raise NotFound
    paused = form["action"] == "pause"
    change = schedules.set_paused(page.user.operator, form.get("name", ""), form.get("project", ""), paused)
    changed = await page.user.execute(change)
    if paused:
        return Outcome("Schedule paused. Its existing jobs still run." if changed else "It was already paused.")
    return Outcome("Schedule resumed. It continues at its next tick." if changed else "It was not paused.")


async def show_workers(page: Page) -> Response:
    """Show the live workers and other lease holders."""
    listing = await page.shared.run(list_workers)
    return page.render("workers.html", now=listing.now, listing=listing, meanings=WORKER_STATUSES)


async def show_history(page: Page) -> Response:
    """Show one page of events, newest first."""
    filters = await read_typed_filters(page, "event", "project", "actor")
    listing = await page.user.run(history.list_events, limit=PAGE_SIZE, cursor=page.get("cursor"), **filters)
    # A conductor may read the events of every lane, but the dashboard shows only the lanes within the user's grants.
    projects = {event["project"] for event in listing.entries if event["event"].startswith("lane.")}
    hidden = projects - await page.user.run(lanes.find_covered, projects)
    paging = describe_paging(page, filters, listing.cursor)
    return page.render(
        "history.html",
        live=not page.get("cursor"),
        now=listing.now,
        events=[event for event in listing.entries if event.get("project") not in hidden],
        prefixes=_EVENT_PREFIXES,
        **paging,
    )
