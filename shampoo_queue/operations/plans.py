"""The dashboard's view of the plans of `shampoo conduct`.

The queue has no record of a plan. Its lanes have branches such as `lanes/search/api`, and the conductor notes each
task's status and the change that it submits. So the server needs neither Git nor the conductor's rules.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from shampoo_queue.contract import JobInfo, limit
from shampoo_queue.contract.errors import JobNotFound
from shampoo_queue.operations import lanes
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.calls.tool_script import gather_all
from shampoo_queue.operations.queries import records
from shampoo_queue.operations.queries.lanes import read_lane
from shampoo_queue.storage.protocol import Operation

MAX_SEARCHED = 10 * limit("list_max")
"""Plans have no index, so they are looked for among this many of the newest lanes."""

_BRANCH = re.compile(r"lanes/(?P<plan>[\w.-]+)/(?P<task>[\w.-]+)", re.ASCII)
_NOTES_PER_CALL = 6  # this many notes always fit into one page (128 KiB), even at their maximum size

REMOVED = "removed"
"""The step of a task that is no longer in its plan."""

DIFF_CUT = "\n\n[The rest is left out. To see it, run the command in the first line.]"
"""Ends the note of a change that is too large for a note."""

_STAT_LINE = re.compile(r"^ (.+?) +\| +(?:\d|Bin|Unmerged)", re.MULTILINE)
# A running conductor reads the queue every second. We allow more, because it may be waiting for Git.
_ANSWER_TIME = timedelta(seconds=10)
_VERDICTS = {"approved": "approved", "changes_requested": "changes were requested"}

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


class Omission(NamedTuple):
    """What the note of a change leaves out.

    Attributes:
        command: Shows the whole change.
        files: The files that are missing from its patch, or cut short.
        has_more: Whether even the list of files is cut short.
    """

    command: str
    files: list[str]
    has_more: bool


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
        unanswered_since: When something happened that the conductor has yet to act on, such as a verdict.
        version: The version of its lane if that waits for a review, or else 0.
        diff: The note with the change to review.
    """

    name: str
    lane: Lane
    replaced: list[Lane]
    status: Status
    job: JobInfo | None
    unanswered_since: datetime | None
    version: int
    diff: dict[str, Any] | None

    @property
    def step(self) -> str:
        """The step in its status or, without one, the state of its lane."""
        lane = self.lane
        return self.status.step or (
            lane["state"] if lane["state"] in ("failed", "cancelled") else lane["merge_state"] or lane["state"]
        )

    def is_neglected(self, now: str) -> bool:
        """Return whether a running conductor would have moved the task on by now."""
        return bool(self.unanswered_since and datetime.fromisoformat(now) - self.unanswered_since > _ANSWER_TIME)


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


def find_omission(diff: str) -> Omission | None:
    """Return what the note of a change leaves out, if anything. Its summary lists the files in the patch's order."""
    if not diff.endswith(DIFF_CUT):
        return None
    command, _, rest = diff.removesuffix(DIFF_CUT).partition("\n")
    summary, *patches = rest.split("\ndiff --git ")
    # Count the different headers, because Git prints a file twice if its type has changed.
    begun = len({patch.partition("\n")[0] for patch in patches})
    return Omission(command, _STAT_LINE.findall(summary)[max(0, begun - 1) :], has_more=not patches)


def list_runs(caller: Caller) -> Operation[list[PlanRun]]:
    """Return the runs of the plans that the caller may see, newest first."""
    runs: dict[tuple[str, str], dict[str, Lane]] = {}
    for lane in (yield from list_newest_lanes(caller)):
        names = parse_branch(lane["branch"])
        if names:
            plan, task = names
            runs.setdefault((plan, lane["quorum_id"]), {}).setdefault(task, lane)
    abandoned = [lane for by_task in runs.values() for lane in by_task.values() if is_abandoned(lane)]
    notes = yield from gather_all(find_last_note(caller, lane["lane_id"], "status") for lane in abandoned)
    removed = {
        lane["lane_id"]
        for lane, note in zip(abandoned, notes, strict=True)
        if _decode_status(lane, note).step == REMOVED
    }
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
    for lane in reversed((yield from list_newest_lanes(caller, quorum_id=quorum_id))):
        plan, task = parse_branch(lane["branch"]) or ("", "")
        if plan == name:
            by_task.setdefault(task, []).append(lane)
    return (yield from gather_all(read_task(caller, task, own_lanes) for task, own_lanes in by_task.items()))


def read_task(caller: Caller, name: str, own_lanes: list[Lane]) -> Operation[TaskRow]:
    """Return a task, given its lanes, oldest first."""
    *replaced, lane = own_lanes
    note = yield from find_last_note(caller, lane["lane_id"], "status")
    status = _decode_status(lane, note)
    version, diff = 0, None
    if awaits_review(lane):
        # Read the version first, so that it is never newer than the diff.
        version = yield from lanes.read_version(caller, lane["lane_id"])
        diff = yield from find_last_note(caller, lane["lane_id"], "diff")
    job = yield from _find_job(caller, status.job_id)
    unanswered_since = job.changed_at if job and job.status == "completed" else None
    if note and status.step == "review" and lane["review_state"] in _VERDICTS:
        # The status asks for a verdict or a comment. It is out of date if either has followed it.
        last = yield from read_lane(caller, lane["lane_id"], notes_after=note["number"])
        answered_at = max([lane["changed_at"], *(each["at"] for each in last["notes"] if not each["key"])])
        if answered_at > note["at"] or lane["review_state"] == "approved":
            status, job = Status(status.step, status.round, _VERDICTS[lane["review_state"]]), None
            unanswered_since = datetime.fromisoformat(answered_at)
    return TaskRow(name, lane, replaced, status, job, unanswered_since, version, diff)


def _decode_status(lane: Lane, note: Mapping[str, Any] | None) -> Status:
    status = Status.decode(note["text"]) if note else Status()
    # The conductor may have stopped before the lane ended, and then its last status is out of date.
    has_ended = is_abandoned(lane) or lane["merge_state"] == "merged"
    if has_ended and status.step not in ("merged", "stuck", REMOVED):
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


def list_newest_lanes(caller: Caller, /, **filters: str) -> Operation[list[Lane]]:
    """Return the caller's own lanes among the newest `MAX_SEARCHED`. ``filters`` are those of ``lane_list``."""
    found: list[Lane] = []
    cursor = ""
    for _ in range(MAX_SEARCHED // limit("list_max")):
        page, cursor = yield from lanes.list_own_lanes(caller, cursor, **filters)
        found += page
        if not cursor:
            break
    return found
