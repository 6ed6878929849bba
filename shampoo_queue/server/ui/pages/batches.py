"""The pages and forms of batches."""

from contextlib import suppress

from starlette.responses import Response

from shampoo_queue.contract.errors import BatchNotFound, NotFound
from shampoo_queue.contract.states import BATCH_STATUSES
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations import batches
from shampoo_queue.operations.queries import records
from shampoo_queue.operations.queries.search import read_snippets
from shampoo_queue.server.auth import RequestContext
from shampoo_queue.server.ui import choices
from shampoo_queue.server.ui.addresses import PAGE_SIZE
from shampoo_queue.server.ui.filters import format_job_count
from shampoo_queue.server.ui.forms import Form, refuse_outdated
from shampoo_queue.server.ui.outcomes import Outcome
from shampoo_queue.server.ui.rendering import Page
from shampoo_queue.util import clock

_PENDING_ROWS = 10
_CANCEL_SECONDS = 2  # The upkeep cancels the jobs that a request leaves.


async def show_batches(page: Page) -> Response:
    """Show one page of batches with their progress, newest first."""
    filters = page.read_filters("status", "name", "project")
    cursor = page.get("cursor")
    listing = await page.user.run(batches.list_batches, limit=PAGE_SIZE, cursor=cursor, **filters)
    return page.render(
        "batches.html",
        live=not cursor,
        now=listing.now,
        listing=listing,
        filters=filters,
        cursor=cursor,
        statuses=BATCH_STATUSES,
    )


async def show_batch(page: Page, batch_id: str) -> Response:
    """Show a batch's progress, and the newest of the jobs that it waits for."""
    batch = await page.user.run(batches.get_batch, batch_id)
    pending = await page.user.run(records.list_pending_jobs, batch_id, _PENDING_ROWS)
    return page.render(
        "batch.html",
        now=pending.now,
        batch=batch,
        pending=pending.entries,
        snippets=await page.user.run(read_snippets, pending.entries),
        can_operate=await choices.can_operate(page.user),
    )


async def update_batch(page: Page, form: Form, batch_id: str, action: str) -> Outcome:
    """Close or cancel a batch."""
    if action not in ("close", "cancel"):
        raise NotFound
    operator = page.user.operator
    batch = await page.user.run(batches.get_batch, batch_id)
    if batch.status == "completed":
        return refuse_outdated("the batch has ended")
    if action == "close":
        # A batch that has grown is still being filled. Closing it would start its follow-ups on a part of its jobs.
        if batch.status != "open" or form.get("total") != str(batch.total):
            return refuse_outdated("the batch has changed")
        await page.user.execute(batches.close_batch(operator, batch_id))
        return Outcome("Batch closed.")
    deadline = clock.now() + _CANCEL_SECONDS
    batch = await page.user.execute(batches.cancel_some(operator, batch_id))
    while batch.clearing and clock.now() < deadline:
        batch = await page.user.execute(batches.cancel_some(operator, batch_id, resume=True))
    details = []
    if batch.clearing:
        remaining = format_job_count(batch.pending - batch.stopping)
        details.append(f"The queue is cancelling the remaining {remaining}, and starts none of them.")
    if batch.stopping:
        details.append(f"{format_job_count(batch.stopping)} still stopping.")
    return Outcome("Batch cancelled.", details)


async def is_batch(user: RequestContext, text: str) -> bool:
    """Return whether the text is the ID of a batch that the user can see."""
    with suppress(BatchNotFound):
        return bool(encode_id(text) == text and await user.run(batches.get_batch, text))
    return False
