"""The list of the jobs that wait for a message."""

from starlette.responses import Response

from shampoo_queue.operations.queries import records
from shampoo_queue.operations.queries.search import read_snippets
from shampoo_queue.server.ui.addresses import PAGE_SIZE, describe_paging, read_typed_filters, to_arguments
from shampoo_queue.server.ui.rendering import Page


async def show_inbox(page: Page) -> Response:
    """Show one page of the jobs that wait for a message, the longest wait first."""
    filters = await read_typed_filters(page, "waiting_for", "kind", "project")
    cursor = page.get("cursor")
    listing = await page.shared.run(
        records.list_jobs, waiting=True, brief=True, limit=PAGE_SIZE, cursor=cursor, **to_arguments(filters)
    )
    return page.render(
        "inbox.html",
        live=not cursor,
        now=listing.now,
        jobs=listing.entries,
        snippets=await page.user.run(read_snippets, listing.entries),
        **describe_paging(page, filters, listing.cursor),
    )
