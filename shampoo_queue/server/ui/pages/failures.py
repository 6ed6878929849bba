"""The pages of failures, grouped by cause."""

from typing import Any

from starlette.responses import Response

from shampoo_queue.contract.errors import BatchNotFound, InvalidArgument
from shampoo_queue.operations.queries import records, triage
from shampoo_queue.operations.queries.search import read_snippets
from shampoo_queue.operations.reports import explain
from shampoo_queue.operations.reports.counts import count_jobs
from shampoo_queue.server.ui import choices
from shampoo_queue.server.ui.addresses import read_typed_filters, refuse_filters, to_arguments
from shampoo_queue.server.ui.rendering import Page


async def show_failures(page: Page) -> Response:
    """Show failures by cause or, with ``cause``, one group and its latest error."""
    try:
        filters = await read_typed_filters(page, "status", "kind", "project", "untagged", "batch", "error")
        failures = await page.shared.run(triage.group_failures, **to_arguments(filters))
    except (BatchNotFound, InvalidArgument) as error:
        return refuse_filters(page, "failures", error, statuses=triage.FAILURE_FILTERS)
    values: dict[str, Any] = page.read_filters("cause") | {"failures": failures, "filters": filters}
    values["statuses"] = triage.FAILURE_FILTERS
    values["can_operate"] = await choices.can_operate(page.user)
    for group in failures.groups:
        if group.has_cause(values.get("cause")):
            values["cause"] = group.cause
            detail = await page.user.run(records.preview_job, group.jobs[0].job_id)
            values["snippets"] = await page.user.run(read_snippets, group.jobs)
            values["advice"] = explain.advise_on_expiry(group.jobs[0])
            return page.render("cause.html", now=detail.now, group=group, detail=detail, **values)
    values["now"] = page.shared.as_of
    if failures.partial:
        values["counts"] = await page.shared.run(count_jobs)
    return page.render("failures.html", **values)
