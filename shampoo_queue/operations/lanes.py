"""Encode the arguments and decode the replies of the lane tools."""

from __future__ import annotations

from collections import Counter
from typing import Any

from shampoo_queue.contract import (
    LANE_STATES,
    LaneCreateResult,
    LaneListResult,
    LaneMergeResult,
    LaneReviewResult,
    LaneSetStateResult,
    limit,
)
from shampoo_queue.contract.results import LaneInfo, LaneSummary
from shampoo_queue.operations import queries
from shampoo_queue.operations.arguments import INVALID_ID, ScriptArgs, encode_id, new_id
from shampoo_queue.operations.caller import Caller
from shampoo_queue.operations.remote import remote
from shampoo_queue.operations.tool_script import Fields, Reply, ToolScript
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.commands import Operation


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
        # Each filter is a name (empty if unused) and a value. An impossible value is replaced by one that no lane has.
        project, state = arguments.get("project", ""), arguments.get("state", "")
        return (
            "",  # as a principal, not an operator
            "quorum_id" if "quorum_id" in arguments else "",
            encode_id(arguments.get("quorum_id")),
            "project" if "project" in arguments else "",
            project if len(project) <= limit("project") else "*",
            "state" if "state" in arguments else "",
            state if state in LANE_STATES else "",
            str(arguments.get("limit", limit("list_default"))),
        )

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        _now, rows = reply
        lanes = [queries.parse_row(LaneSummary, row) for row in rows]
        return {"lanes": lanes, "count": len(lanes)}


class _SetState(ToolScript[LaneSetStateResult]):
    def encode(self, arguments: Fields) -> ScriptArgs:
        state = arguments["state"]
        return (encode_id(arguments["lane_id"]), state if state in LANE_STATES else INVALID_ID)

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        return {"lane_id": arguments["lane_id"], "state": decode_text(reply[-1])}


class _Review(ToolScript[LaneReviewResult]):
    def encode(self, arguments: Fields) -> ScriptArgs:
        return (encode_id(arguments["lane_id"]), arguments["decision"])

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        return {"lane_id": arguments["lane_id"], "review_state": decode_text(reply[-1])}


class _Merge(ToolScript[LaneMergeResult]):
    def encode(self, arguments: Fields) -> ScriptArgs:
        return (encode_id(arguments["lane_id"]), arguments["outcome"], arguments.get("result_commit", ""))

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        return {"lane_id": arguments["lane_id"], "merge_state": decode_text(reply[-1])}


CREATE = _Create("lane_create", LaneCreateResult)
LIST = _List("lane_list", LaneListResult)
SET_STATE = _SetState("lane_set_state", LaneSetStateResult)
REVIEW = _Review("lane_review", LaneReviewResult)
MERGE = _Merge("lane_merge", LaneMergeResult)
SCRIPTS: tuple[ToolScript[Any], ...] = (CREATE, LIST, SET_STATE, REVIEW, MERGE)


@remote("lane_get")
def get_lane(caller: Caller, lane_id: str) -> Operation[LaneInfo]:
    """Return a lane with its job counts. Counting also finds a lease that gives the caller access to the lane."""
    counts = Counter(dict.fromkeys(queries.STATUSES, 0))
    detail, cursor = None, b"0"
    while cursor:
        statuses, held, cursor = yield from queries.run_query(caller, "lane_jobs", encode_id(lane_id), cursor.decode())
        counts.update(map(decode_text, statuses))
        if held and not detail:
            detail = yield from queries.or_none(queries.get_lane(caller, lane_id, held.decode()))
    detail = detail or (yield from queries.get_lane(caller, lane_id))
    return LaneInfo.model_validate({**detail.lane, "jobs": counts})
