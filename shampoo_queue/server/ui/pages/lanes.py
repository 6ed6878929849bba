"""The pages and forms of lanes. A form names the version that its page showed, and does nothing to a newer one."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from starlette.responses import Response

from shampoo_queue.contract import LANE_STATES
from shampoo_queue.contract.errors import NotFound
from shampoo_queue.operations import board, lanes, plans
from shampoo_queue.operations.calls.tool_script import ToolScript
from shampoo_queue.operations.queries import history, records
from shampoo_queue.operations.queries.search import read_snippets
from shampoo_queue.server.ui import choices
from shampoo_queue.server.ui.addresses import PAGE_SIZE, read_typed_filters
from shampoo_queue.server.ui.forms import Form, read_number, read_text, refuse_outdated
from shampoo_queue.server.ui.outcomes import Outcome
from shampoo_queue.server.ui.rendering import Page, format_now


class _Change(NamedTuple):
    """A change of a lane: its tool, the form fields that become the tool's arguments, and the message for success."""

    tool: ToolScript[Any]
    fields: list[str]
    message: str


_CHANGES = {
    "state": _Change(lanes.SET_STATE, ["state"], "Execution state updated."),
    "review": _Change(lanes.REVIEW, ["decision"], "Review state updated."),
    "merge": _Change(lanes.MERGE, ["outcome", "result_commit"], "Merge outcome recorded."),
}


async def show_lanes(page: Page) -> Response:
    """Show a column of lanes for each execution state."""
    filters = await read_typed_filters(page, "project", "quorum_id", "state", "review")
    role = await page.user.verify()
    review_state = filters.get("review")
    if review_state == "none":
        review_state = ""
    scope = {name: filters[name] for name in ("project", "quorum_id") if name in filters}
    states = [state for state in LANE_STATES if filters.get("state", state) == state]
    return page.render(
        "lanes.html",
        now=format_now(),
        columns=[await page.user.run(board.read_column, state, review_state, **scope) for state in states],
        filters=filters,
        states=LANE_STATES,
        can_review=role.conductor and page.user.has_scope("ops:write"),
        needs_quorum=choices.needs_quorum(role),
        column_size=board.COLUMN_SIZE,
        max_searched=board.MAX_SEARCHED,
    )


async def show_lane(page: Page, lane_id: str) -> Response:
    """Show a lane's states, fields, notes, jobs and history."""
    before = page.get("before")
    # Read the version first, so that it is never newer than what the page shows.
    version = await page.user.run(lanes.read_version, lane_id)
    lane = await page.user.run(lanes.read_own_lane, lane_id)
    notes = lane["notes"]
    is_conducted = plans.is_conducted(lane, notes)
    plan, task = plans.parse_branch(lane["branch"]) or ("", "")
    jobs = await page.user.run(records.list_jobs, lane_id=lane_id, limit=PAGE_SIZE, brief=True)
    return page.render(
        "lane.html",
        now=jobs.now,
        lane=lane,
        notes=notes,
        version=version,
        diff=_find_diff(lane),
        is_conducted=is_conducted,
        plan=plan,
        task=await page.user.run(plans.read_task, task, [lane]) if is_conducted else None,
        can_add_note=await choices.can_add_note(page.user, lane),
        jobs=jobs,
        snippets=await page.user.run(read_snippets, jobs.entries),
        events=await page.user.run(history.lane_history, lane_id, cursor=before),
        before=before,
        choices=choices.list_lane_choices(page.user, await page.user.verify(), lane, is_conducted=is_conducted),
    )


async def update_lane(page: Page, form: Form, lane_id: str, action: str) -> Outcome:
    """Add a note, or change a lane's execution, review or merge state. A review's ``text`` becomes a note too."""
    text = read_text(form, "text")
    if action not in (*_CHANGES, "note"):
        raise NotFound
    lane = await page.user.run(lanes.read_own_lane, lane_id)
    if action == "note":
        await page.user.run(lanes.lane_note, lane_id=lane_id, text=text)
        return Outcome("Note added.")
    if plans.is_conducted(lane, lane["notes"]) and not choices.CONDUCTORS_STEPS.isdisjoint(
        map(form.get, _CHANGES[action].fields)
    ):
        return Outcome("Nothing was done, because only the plan's conductor may take this step.", is_refusal=True)
    # A note is no event, so the lane's version does not cover the diff.
    diff = _find_diff(lane)
    if "diff" in form and form["diff"] != (str(diff["number"]) if diff else ""):
        return refuse_outdated("the task has submitted a newer change")
    change = _CHANGES[action]
    arguments = {"lane_id": lane_id} | {field: form.get(field, "") for field in change.fields}
    version = read_number(form, "event") or 0
    comment = text if action == "review" else ""
    if not await page.user.run(lanes.change_lane, change.tool, arguments, version, comment):
        return refuse_outdated("the lane has changed")
    if comment:
        return Outcome("Review state updated, and the comment added as a note.")
    return Outcome(change.message)


def _find_diff(lane: Mapping[str, Any]) -> Mapping[str, Any] | None:
    """Return the note with the lane's latest change, if it has one."""
    return next((note for note in reversed(lane["notes"]) if note["key"].startswith("diff:")), None)
