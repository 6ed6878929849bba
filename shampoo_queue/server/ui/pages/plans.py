"""The pages of plans."""

from urllib.parse import urlencode

from starlette.responses import Response

from shampoo_queue.contract.errors import NotFound
from shampoo_queue.operations import plans
from shampoo_queue.operations.queries.scope import read_rights
from shampoo_queue.server.ui import choices
from shampoo_queue.server.ui.addresses import read_typed_filters
from shampoo_queue.server.ui.filters import build_plan_url
from shampoo_queue.server.ui.rendering import Page, format_now


async def show_plans(page: Page) -> Response:
    """List the runs of plans."""
    runs = await page.user.run(plans.list_runs)
    needs_quorum = choices.needs_quorum(await page.user.verify())
    return page.render(
        "plans.html", now=format_now(), runs=runs, needs_quorum=needs_quorum, max_searched=plans.MAX_SEARCHED
    )


async def show_plan(page: Page, name: str) -> Response:
    """Show a plan's tasks, and the changes that wait for a review. Without `quorum_id`, show its newest run."""
    quorum_id = (await read_typed_filters(page, "quorum_id")).get("quorum_id")
    if not quorum_id:
        runs = await page.user.run(plans.list_runs)
        quorum_id = next((run.quorum_id for run in runs if run.name == name), None)
    tasks = await page.user.run(plans.read_tasks, name, quorum_id) if quorum_id else []
    if not tasks and choices.needs_quorum(await page.user.verify()):
        raise NotFound(
            "you are in no quorum with a plan of that name; an operator can add you with: shampoo quorum add"
        )
    if not tasks:
        raise NotFound(f"your projects have no plan of that name among the newest {plans.MAX_SEARCHED:,} lanes")
    _rights, now = await page.user.run(read_rights)
    can_review = await choices.can_operate(page.user)
    return page.render(
        "plan.html",
        address=f"{build_plan_url(name)}?{urlencode({'quorum_id': quorum_id})}",
        now=now,
        plan=name,
        quorum_id=quorum_id,
        tasks=tasks,
        can_review=can_review,
        can_add_note=await choices.can_add_note(page.user, tasks[0].lane),
    )
