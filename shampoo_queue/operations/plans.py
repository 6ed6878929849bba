"""The dashboard's view of the plans of `shampoo conduct`.

The queue has no record of a plan. Its lanes have branches such as `lanes/search/api`, and the conductor notes each
task's status and the change that it submits. So the server needs neither Git nor the conductor's rules.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from shampoo_queue.contract import JobInfo, limit
from shampoo_queue.contract.errors import JobNotFound
from shampoo_queue.operations import lanes
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.calls.tool_script import gather_all
from shampoo_queue.operations.queries import records
from shampoo_queue.operations.queries.lanes import decode_listed_lane, read_lane
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.steps import Operation

MAX_SEARCHED = 10 * limit("list_max")
"""Plans have no index, so they are looked for among this many of the newest lanes."""

_BRANCH = re.compile(r"lanes/(?P<plan>[\w.-]+)/(?P<task>[\w.-]+)", re.ASCII)
_NOTES_PER_CALL = 6  # this many notes always fit into one page (128 KiB), even at their maximum size

REMOVED = "removed"
"""The step of a task that is no longer in its plan."""

Lane = dict[str, str]


class Status(NamedTuple):
    """What a task is doing, as the conductor notes it with the key `status:<n>`. Each value is one line."""

    step: str = ""
    round: str = ""
    detail: str = ""
    remedy: str = ""
    job_id: str = ""

    def encode(self) -> str:
        """Return lines such as `step: review`."""
        return "\n".join(f"{name}: {value}" for name, value in self._asdict().items() if value)

    @classmethod
    def decode(cls, text: str) -> Status:
        """Reverse `encode`, and ignore any other line."""
        values = dict(line.partition(": ")[::2] for line in text.split("\n"))
        return cls(*(values.get(name, "") for name in cls._fields))


class PlanRun(NamedTuple):
    """A plan in one quorum, and the newest lane of each task that it still has. `--restart` begins another run."""

    name: str
    quorum_id: str
    project: str
    changed_at: str
    lanes: list[Lane]


@dataclass(frozen=True, slots=True)
class TaskRow:
    """A task of a plan.

    Attributes:
        lane: Its newest lane.
        replaced: Its earlier lanes, oldest first.
        job: The job that its status names.
        version: The version of its lane if that waits for a review, or else 0.
        diff: The note with the change to review.
    """

    name: str
    lane: Lane
    replaced: list[Lane]
    status: Status
    job: JobInfo | None
    version: int
    diff: dict[str, Any] | None


def parse_branch(branch: str) -> tuple[str, str] | None:
    """Return the names of the plan and the task that a branch belongs to, if any."""
    match = _BRANCH.fullmatch(branch)
    return (match["plan"], match["task"]) if match else None


def is_abandoned(lane: Mapping[str, Any]) -> bool:
    """Return whether somebody has given a lane up."""
    return lane["state"] in ("failed", "cancelled") or lane["merge_state"] == "skipped"


def awaits_review(lane: Mapping[str, Any]) -> bool:
    """Return whether a lane needs a verdict. An abandoned lane keeps its review state, but needs none."""
    return lane["review_state"] == "pending" and not is_abandoned(lane)


def is_conducted(lane: Mapping[str, Any], notes: Iterable[Mapping[str, Any]]) -> bool:
    """Return whether a lane belongs to a plan. One that was made by hand has no such notes, whatever its branch."""
    has_notes = any(note["key"].partition(":")[0] in ("task", "status", "diff") for note in notes)
    return has_notes and parse_branch(lane["branch"]) is not None


def list_runs(caller: Caller) -> Operation[list[PlanRun]]:
    """Return the runs of the plans that the caller may see, newest first."""
    runs: dict[tuple[str, str], dict[str, Lane]] = {}
    for lane in (yield from _list_lanes(caller)):
        names = parse_branch(lane["branch"])
        if names:
            plan, task = names
            runs.setdefault((plan, lane["quorum_id"]), {}).setdefault(task, lane)
    abandoned = [lane for by_task in runs.values() for lane in by_task.values() if is_abandoned(lane)]
    statuses = yield from gather_all(_read_status(caller, lane) for lane in abandoned)
    removed = {lane["lane_id"] for lane, status in zip(abandoned, statuses, strict=True) if status.step == REMOVED}
    found = []
    for (plan, quorum_id), by_task in runs.items():
        newest = list(by_task.values())
        kept = [lane for lane in newest if lane["lane_id"] not in removed]
        changed_at = max(lane["changed_at"] for lane in newest)
        found.append(PlanRun(plan, quorum_id, newest[0]["project"], changed_at, kept))
    return found


def read_tasks(caller: Caller, name: str, quorum_id: str) -> Operation[list[TaskRow]]:
    """Return the tasks of a run, in the order in which they got their first lanes."""
    by_task: dict[str, list[Lane]] = {}
    for lane in reversed((yield from _list_lanes(caller, quorum_id=quorum_id))):
        plan, task = parse_branch(lane["branch"]) or ("", "")
        if plan == name:
            by_task.setdefault(task, []).append(lane)
    return (yield from gather_all(_read_task(caller, task, own_lanes) for task, own_lanes in by_task.items()))


def _read_task(caller: Caller, name: str, own_lanes: list[Lane]) -> Operation[TaskRow]:
    *replaced, lane = own_lanes
    status = yield from _read_status(caller, lane)
    version, diff = 0, None
    if awaits_review(lane):
        # Read the version first, so that it is never newer than the diff.
        version = yield from lanes.read_version(caller, lane["lane_id"])
        diff = yield from find_last_note(caller, lane["lane_id"], "diff")
    job = yield from _find_job(caller, status.job_id)
    return TaskRow(name, lane, replaced, status, job, version, diff)


def _read_status(caller: Caller, lane: Lane) -> Operation[Status]:
    note = yield from find_last_note(caller, lane["lane_id"], "status")
    status = Status.decode(note["text"]) if note else Status()
    # The conductor may have stopped before the lane was abandoned, and then its last status is out of date.
    if is_abandoned(lane) and status.step not in ("stuck", REMOVED):
        return Status()
    return status


def find_last_note(caller: Caller, lane_id: str, name: str) -> Operation[dict[str, Any] | None]:
    """Return a lane's newest note whose key starts with `<name>:`, such as `diff:2`.

    The pages are read from last to first, because that note is usually recent.
    """
    lane = yield from read_lane(caller, lane_id, notes_after=limit("notes"))
    for end in range(lane["note_count"], 0, -_NOTES_PER_CALL):
        page = yield from read_lane(caller, lane_id, notes_after=max(0, end - _NOTES_PER_CALL))
        notes: list[dict[str, Any]] = [note for note in page["notes"] if note["key"].startswith(f"{name}:")]
        if notes:
            return notes[-1]
    return None


def _find_job(caller: Caller, job_id: str) -> Operation[JobInfo | None]:
    if not job_id:
        return None
    try:
        return (yield from records.get_job(caller, job_id))
    except JobNotFound:  # retention has deleted it
        return None


def _list_lanes(caller: Caller, **filters: str) -> Operation[list[Lane]]:
    arguments = lanes.LIST.encode(lanes.LIST.validate({**filters, "limit": limit("list_max")}))
    found: list[Lane] = []
    cursor = ""
    while len(found) < MAX_SEARCHED:
        _now, rows = yield from caller.run_script("lane_list", *arguments, cursor)
        found += [decode_listed_lane(row) for *row, _cursor in rows]
        if len(rows) < limit("list_max"):
            break
        cursor = decode_text(rows[-1][-1])
    return found
