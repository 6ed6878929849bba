"""The pages and forms of lanes. A form names the version that its page showed, and does nothing to a newer one."""

from typing import Any, NamedTuple

from starlette.responses import Response

from shampoo_queue.contract import LANE_STATES
from shampoo_queue.contract.errors import NotFound
from shampoo_queue.operations import board, lanes, plans
from shampoo_queue.operations.calls.tool_script import ToolScript
from shampoo_queue.operations.queries import history, records
from shampoo_queue.operations.queries.lanes import read_lane
from shampoo_queue.operations.queries.search import read_snippets
from shampoo_queue.server.ui import choices
from shampoo_queue.server.ui.addresses import PAGE_SIZE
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
    filters = page.read_filters("project", "quorum_id", "state", "review")
    role = await page.user.verify()
    review_state = filters.get("review")
    if review_state == "none":
        review_state = ""
    scope = page.read_filters("project", "quorum_id")
    states = [state for state in LANE_STATES if filters.get("state", state) == state]
    return page.render(
        "lanes.html",
        now=format_now(),
        columns=[await page.user.run(board.read_column, state, review_state, **scope) for state in states],
        filters=filters,
        states=LANE_STATES,
        can_review=role.conductor and page.user.has_scope("ops:write"),
        column_size=board.COLUMN_SIZE,
        max_searched=board.MAX_SEARCHED,
    )


async def show_lane(page: Page, lane_id: str) -> Response:
    """Show a lane's states, fields, notes, jobs and history."""
    before = page.get("before")
    # Read the version first, so that it is never newer than what the page shows.
    version = await page.user.run(lanes.read_version, lane_id)
    lane = await page.user.run(read_lane, lane_id, notes_after=0)
    notes = list(lane["notes"])
    while lane["notes"] and notes[-1]["number"] < lane["note_count"]:
        lane = await page.user.run(read_lane, lane_id, notes_after=notes[-1]["number"])
        notes += lane["notes"]
    is_conducted = plans.is_conducted(lane, notes)
    jobs = await page.user.run(records.list_jobs, lane_id=lane_id, limit=PAGE_SIZE, brief=True)
    return page.render(
        "lane.html",
        now=jobs.now,
        lane=lane,
        notes=notes,
        version=version,
        diff=next((note for note in reversed(notes) if note["key"].startswith("diff:")), None),
        is_conducted=is_conducted,
        can_read_notes=await choices.can_read_notes(page.user, lane),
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
    if action == "note":
        await page.user.run(lanes.lane_note, lane_id=lane_id, text=text)
        return Outcome("Note added.")
    if action not in _CHANGES:
        raise NotFound
    # A note is no event, so the lane's version does not cover the diff.
    if "diff" in form and form["diff"] != await _read_diff_number(page, lane_id):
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


async def _read_diff_number(page: Page, lane_id: str) -> str:
    """Return the number of the note with the lane's latest diff, or an empty string if it has none."""
    note = await page.user.run(plans.find_last_note, lane_id, "diff")
    return str(note["number"]) if note else ""
