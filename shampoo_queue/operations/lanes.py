"""The lane tools."""

from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from typing import Any, ClassVar

from shampoo_queue.contract import (
    LANE_STATES,
    LaneCreateResult,
    LaneListResult,
    LaneMergeResult,
    LaneNoteResult,
    LaneReviewResult,
    LaneSetStateResult,
    limit,
)
from shampoo_queue.contract.errors import UnknownLane
from shampoo_queue.contract.results import LaneEntry, LaneInfo, ToolReply
from shampoo_queue.contract.states import LaneState, MergeOutcome, ReviewDecision
from shampoo_queue.contract.text import INVALID_ID, encode_id
from shampoo_queue.operations.calls.arguments import ScriptArgs, new_id
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.calls.remote import remote
from shampoo_queue.operations.calls.tool_script import Fields, Reply, ToolScript
from shampoo_queue.operations.queries import records
from shampoo_queue.operations.queries.lanes import decode_listed_lane, read_lane
from shampoo_queue.operations.queries.scope import Scope, find_grants, run_query
from shampoo_queue.storage.codec import decode_int, decode_text
from shampoo_queue.storage.protocol import Operation


class _Create(ToolScript[LaneCreateResult]):
    def encode(self, arguments: Fields) -> ScriptArgs:
        return (
            new_id(),
            encode_id(arguments["quorum_id"]),
            arguments.get("assignee_client_id", ""),
            arguments.get("task_id", ""),
            encode_id(arguments["depends_on"]) if "depends_on" in arguments else "",
            *(arguments.get(name, "") for name in ("repo", "branch", "base_ref", "worktree")),
        )

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        _effect, lane_id, project = map(decode_text, reply)
        return {"lane_id": lane_id, "project": project, "state": "open"}


class _List(ToolScript[LaneListResult]):
    def encode(self, arguments: Fields) -> ScriptArgs:
        # Replace an overlong project or an unknown state with a value that no lane has, so that nothing matches.
        project = arguments.get("project", "")
        if len(project) > limit("project"):
            project = "*"
        state = arguments.get("state", "")
        if state not in LANE_STATES:
            state = ""
        values = {"quorum_id": encode_id(arguments.get("quorum_id")), "project": project, "state": state}
        filters = []
        for name, value in values.items():
            # The script takes a name and a value for each filter. An empty name turns the filter off.
            filters += [name if name in arguments else "", value]
        scope = ""  # makes the script run with the principal's rights, not an operator's
        return (scope, *filters, str(arguments.get("limit", limit("list_default"))))

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        _now, rows = reply
        lanes = [LaneEntry(**decode_listed_lane(row)) for *row, _cursor in rows]
        return {"lanes": lanes, "count": len(lanes)}


class _OutdatedError(Exception):
    """The lane has changed since the version that the call named."""


class _Change[R: ToolReply](ToolScript[R]):
    """Changes a lane's execution, review or merge state. The last item of the reply is the new state."""

    field: ClassVar[str]  # the name of that state in the result

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        if decode_text(reply[0]) == "unchanged":
            raise _OutdatedError
        return {"lane_id": arguments["lane_id"], self.field: decode_text(reply[-1])}


class _SetState(_Change[LaneSetStateResult]):
    field = "state"

    def encode(self, arguments: Fields) -> ScriptArgs:
        state = arguments["state"]
        if state not in LANE_STATES:
            state = INVALID_ID
        return (encode_id(arguments["lane_id"]), state, arguments.get("version", ""))


class _Review(_Change[LaneReviewResult]):
    field = "review_state"

    def needs_conductor(self, arguments: Fields) -> bool:
        return arguments["decision"] in ("approve", "request-changes")

    def encode(self, arguments: Fields) -> ScriptArgs:
        review = (encode_id(arguments["lane_id"]), arguments["decision"], arguments.get("version", ""))
        if "comment" in arguments:
            return (*review, arguments["comment"])
        return review


class _Merge(_Change[LaneMergeResult]):
    field = "merge_state"

    def encode(self, arguments: Fields) -> ScriptArgs:
        commit = arguments.get("result_commit", "")
        return (encode_id(arguments["lane_id"]), arguments["outcome"], commit, arguments.get("version", ""))


class _Note(ToolScript[LaneNoteResult]):
    def encode(self, arguments: Fields) -> ScriptArgs:
        return (encode_id(arguments["lane_id"]), arguments["text"], arguments.get("key", ""))

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        _effect, number, duplicate = reply
        return {"lane_id": arguments["lane_id"], "number": number, "duplicate": bool(duplicate)}


CREATE = _Create("lane_create", LaneCreateResult)
LIST = _List("lane_list", LaneListResult)
SET_STATE = _SetState("lane_set_state", LaneSetStateResult)
REVIEW = _Review("lane_review", LaneReviewResult)
MERGE = _Merge("lane_merge", LaneMergeResult)
NOTE = _Note("lane_note", LaneNoteResult)
SCRIPTS: tuple[ToolScript[Any], ...] = (CREATE, LIST, SET_STATE, REVIEW, MERGE, NOTE)


def lane_create(
    caller: Caller,
    *,
    quorum_id: str,
    assignee_client_id: str | None = None,
    base_ref: str | None = None,
    branch: str | None = None,
    depends_on: str | None = None,
    repo: str | None = None,
    task_id: str | None = None,
    worktree: str | None = None,
    request_id: str | None = None,
) -> Operation[LaneCreateResult]:
    """Create a lane, a reviewable stream of work.

    Args:
        quorum_id: An open quorum. The lane inherits its project.
        assignee_client_id: The principal that may submit the lane for review. Assigning it does not add it to the
            quorum. An assignee outside the quorum gets ``unknown_lane`` on submitting, unless it is a conductor or
            has the ``*`` grant.
        base_ref: The Git ref the work starts from.
        branch: The Git branch.
        depends_on: Another lane of the same quorum.
        repo: The Git repository.
        task_id: The task the lane works on.
        worktree: The path of the Git worktree.

    Raises:
        Denied: The caller is not a conductor or has no explicit grant for the project.
        UnknownLane: The quorum is missing or outside the caller's grants.
        QuorumNotOpen: The quorum is closed.
        UnknownClient: The assignee is missing or disabled.
        TaskNotFound: The task is missing or closed.
        DependencyNotInQuorum: `depends_on` is not a lane of this quorum.

    Examples:
        >>> quorum = client.quorum_open("shop")
        >>> lane = client.lane_create(quorum_id=quorum.quorum_id, branch="search")
        >>> lane.project, lane.state
        ('shop', 'open')
    """
    arguments = {
        "quorum_id": quorum_id,
        "assignee_client_id": assignee_client_id,
        "base_ref": base_ref,
        "branch": branch,
        "depends_on": depends_on,
        "repo": repo,
        "task_id": task_id,
        "worktree": worktree,
    }
    return CREATE.run(caller, arguments, request_id=request_id)


def lane_list(
    caller: Caller,
    *,
    limit: int | None = None,
    project: str | None = None,
    quorum_id: str | None = None,
    state: LaneState | None = None,
) -> Operation[LaneListResult]:
    """List the lanes visible to the caller, newest first.

    Args:
        limit: The page size, clamped to between 1 and 100. Defaults to 50.
        project: Only lanes of this project; `""` selects untagged lanes.
        quorum_id: Only lanes of this quorum.
        state: Only lanes in this execution state.

    Examples:
        >>> quorum = client.quorum_open("shop")
        >>> lane = client.lane_create(quorum_id=quorum.quorum_id, branch="search")
        >>> page = client.lane_list(quorum_id=quorum.quorum_id)
        >>> [entry.state for entry in page.lanes]
        ['open']
    """
    return LIST.run(caller, {"limit": limit, "project": project, "quorum_id": quorum_id, "state": state})


def lane_set_state(
    caller: Caller, *, lane_id: str, state: LaneState, request_id: str | None = None
) -> Operation[LaneSetStateResult]:
    """Change a lane's execution state.

    A lane goes from `open` to `in_progress`, and then to `done` or `failed`. Until then it can be `cancelled`.

    Raises:
        Denied: The caller is not a conductor.
        UnknownLane: The lane or the state does not exist.
        IllegalLaneTransition: The lane cannot reach `state` from its current state.

    Examples:
        >>> quorum = client.quorum_open("shop")
        >>> lane = client.lane_create(quorum_id=quorum.quorum_id, branch="search")
        >>> client.lane_set_state(lane_id=lane.lane_id, state="in_progress").state
        'in_progress'
    """
    return SET_STATE.run(caller, {"lane_id": lane_id, "state": state}, request_id=request_id)


def lane_review(
    caller: Caller, *, lane_id: str, decision: ReviewDecision, request_id: str | None = None
) -> Operation[LaneReviewResult]:
    """Submit a lane for review, or decide a pending review.

    Args:
        decision: `"submit"` (assignee or conductor), `"approve"` or `"request-changes"` (conductor only).

    Raises:
        Denied: The caller may not make this decision.
        UnknownLane: The lane is missing or not visible to the caller.
        ReviewClosed: The lane was submitted while its review is pending or approved.
        NothingUnderReview: There is no pending review to decide.

    Examples:
        >>> quorum = client.quorum_open("shop")
        >>> lane = client.lane_create(quorum_id=quorum.quorum_id, branch="search")
        >>> review = client.lane_review(lane_id=lane.lane_id, decision="submit")
        >>> review.review_state
        'pending'
    """
    return REVIEW.run(caller, {"lane_id": lane_id, "decision": decision}, request_id=request_id)


def lane_merge(
    caller: Caller,
    *,
    lane_id: str,
    outcome: MergeOutcome,
    result_commit: str | None = None,
    request_id: str | None = None,
) -> Operation[LaneMergeResult]:
    """Record the outcome of merging a lane. This does not run Git.

    Args:
        outcome: `"merged"` (the lane must be done and approved), `"conflicted"` (in progress or done) or
            `"skipped"` (not done).
        result_commit: The resulting commit. Required for `"merged"`.

    Raises:
        Denied: The caller is not a conductor.
        UnknownLane: The lane does not exist.
        LaneNotMergeable: The outcome's conditions are not met, or the lane is already merged.

    Examples:
        >>> quorum = client.quorum_open("shop")
        >>> lane = client.lane_create(quorum_id=quorum.quorum_id, branch="search")
        >>> for state in ("in_progress", "done"):
        ...     _ = client.lane_set_state(lane_id=lane.lane_id, state=state)
        ...
        >>> for decision in ("submit", "approve"):
        ...     _ = client.lane_review(lane_id=lane.lane_id, decision=decision)
        ...
        >>> client.lane_merge(
        ...     lane_id=lane.lane_id, outcome="merged", result_commit="4f2a9c1"
        ... ).merge_state
        'merged'
    """
    arguments = {"lane_id": lane_id, "outcome": outcome, "result_commit": result_commit}
    return MERGE.run(caller, arguments, request_id=request_id)


def lane_note(
    caller: Caller, *, lane_id: str, text: str, key: str | None = None, request_id: str | None = None
) -> Operation[LaneNoteResult]:
    """Add a note to a lane, in any state. Notes expire 30 days after the lane is merged, failed or cancelled.

    Args:
        text: The note, of 1 to 16,384 UTF-8 bytes.
        key: A name of up to 128 characters, which only conductors may set. If the lane already has a note with this
            key, nothing is added and the result has that note's number and `duplicate` set.

    Raises:
        Denied: The caller set `key` without being a conductor, has no explicit grant for the project, or is neither a
            conductor nor a participant of the quorum.
        UnknownLane: The lane is missing or not visible to the caller.
        LimitReached: The lane has 200 notes, or 100 if the caller is not a conductor.
    """
    return NOTE.run(caller, {"lane_id": lane_id, "text": text, "key": key}, request_id=request_id)


def find_covered(caller: Caller, projects: Collection[str]) -> Operation[set[str]]:
    """Return those of the projects that the caller's grants cover."""
    if not projects:
        return set()
    grants = (yield from find_grants(caller, list(projects))).projects
    return set(projects) if "*" in grants else set(projects).intersection(grants)


def list_own_lanes(caller: Caller, cursor: str, **filters: str) -> Operation[tuple[list[dict[str, str]], str]]:
    """Read a page of `lane_list`, and return its lanes within the caller's grants and the next cursor, if any.

    The tool shows a conductor the lanes of all projects, but not their notes and jobs. The dashboard leaves those out.
    """
    arguments = LIST.encode(LIST.validate({**filters, "limit": limit("list_max")}))
    _now, rows = yield from caller.run_script("lane_list", *arguments, cursor)
    page = [decode_listed_lane(row) for *row, _cursor in rows]
    covered = yield from find_covered(caller, {lane["project"] for lane in page})
    cursor = decode_text(rows[-1][-1]) if len(rows) == limit("list_max") else ""
    return [lane for lane in page if lane["project"] in covered], cursor


def read_own_lane(caller: Caller, lane_id: str) -> Operation[dict[str, Any]]:
    """Return a lane with all its notes. Raises `UnknownLane`, also for a conductor without a grant for it."""
    lane = yield from read_lane(caller, lane_id, notes_after=0)
    if not (yield from find_covered(caller, [lane["project"]])):
        raise UnknownLane
    notes = list(lane["notes"])
    while lane["notes"] and notes[-1]["number"] < lane["note_count"]:
        lane = yield from read_lane(caller, lane_id, notes_after=notes[-1]["number"])
        notes += lane["notes"]
    return lane | {"notes": notes}


def read_version(caller: Caller, lane_id: str) -> Operation[int]:
    """Return the number of a lane's last event, for `change_lane`. Raises `UnknownLane`."""
    _now, (event,), _count, _notes = yield from run_query(caller, "lane_get", encode_id(lane_id), "", "", "last_event")
    return decode_int(event)


def change_lane(
    caller: Caller, tool: ToolScript[Any], arguments: Fields, version: int, comment: str = ""
) -> Operation[bool]:
    """Run `SET_STATE`, `REVIEW` or `MERGE`, unless the lane has changed since ``version``. Return whether it ran.

    A review's ``comment`` becomes a note in the same script, so that an error of either leaves the lane unchanged.
    """
    extra = {"version": str(version)}
    if comment:
        NOTE.validate({"lane_id": arguments["lane_id"], "text": comment})
        extra["comment"] = comment
    try:
        yield from tool.run(caller, arguments, extra=extra)
    except _OutdatedError:
        return False
    return True


@remote("lane.get.v1", "lane_get")
def get_lane(scope: Scope, lane_id: str, *, notes_after: int = 0) -> Operation[LaneInfo]:
    """Return a lane with its job counts and notes. This reads every job of the lane; `job(job_id).lane` does not.

    Args:
        notes_after: Return only notes with a higher number. A call returns up to 128 KiB of notes, so repeat it with
            the last note's number until that reaches `note_count`.

    Raises:
        UnknownLane: The lane is missing, or the caller neither sees it nor holds a live lease on one of its jobs.
    """
    counts = Counter[str](dict.fromkeys(records.STATUSES, 0))
    lane = None
    cursor = b"0"
    while cursor:
        statuses, held, cursor = yield from run_query(scope, "lane_jobs", encode_id(lane_id), cursor.decode())
        counts.update(map(decode_text, statuses))
        # `held` is a job of this lane on which the caller has a live lease. That gives it access to the lane.
        if held and not lane:
            with suppress(UnknownLane):
                lane = yield from read_lane(scope, lane_id, held.decode(), notes_after=notes_after)
    lane = lane or (yield from read_lane(scope, lane_id, notes_after=notes_after))
    return LaneInfo.model_validate({**lane, "jobs": counts})
