"""The model of the five lane tools. Checks run in the contract's order."""

from tests.system.model.registry import Fields, Registry, format_time, require

TRANSITIONS = {"open": ("in_progress", "cancelled"), "in_progress": ("done", "failed", "cancelled")}
STATES = ("open", "in_progress", "done", "failed", "cancelled")
REVIEWS = {"submit": "pending", "approve": "approved", "request-changes": "changes_requested"}


class Lanes(Registry):
    """Lanes in creation order, stored as `lane_list` entries with times in milliseconds."""

    def __init__(self, now: int) -> None:
        super().__init__(now)
        self.lanes: dict[str, Fields] = {}

    def lane_create(self, fields: Fields) -> Fields:
        require(self.principal.conductor, "denied")
        quorum = self.quorums.get(fields["quorum_id"])
        require(quorum and self.principal.covers(quorum.project), "unknown_lane")
        assert quorum
        require(quorum.project in self.principal.grants, "denied")
        require(quorum.open, "quorum_not_open")
        assignee, task_id = fields.get("assignee_client_id", ""), fields.get("task_id", "")
        require(not assignee or (assignee in self.principals and self.principals[assignee].live), "unknown_client")
        require(not task_id or self.tasks.get(task_id), "task_not_found")
        if "depends_on" in fields:
            same_quorum = self.lanes.get(fields["depends_on"], {}).get("quorum_id") == fields["quorum_id"]
            require(same_quorum, "dependency_not_in_quorum")
        assert self.new_id not in self.lanes
        lane = {"lane_id": self.new_id, "quorum_id": fields["quorum_id"], "project": quorum.project, "state": "open"}
        lane |= {"review_state": "", "merge_state": "", "assignee": assignee, "task_id": task_id, "result_commit": ""}
        self.lanes[self.new_id] = lane | {"created_at": self.now, "changed_at": self.now}
        self.record_event("lane.created", self.new_id, quorum.project, self.client_id, to="open")
        return {name: lane[name] for name in ("lane_id", "project", "state")}

    def lane_list(self, fields: Fields) -> Fields:
        limit = max(1, min(fields.get("limit", 50), 100))
        filters = {name: fields[name] for name in ("project", "quorum_id", "state") if name in fields}
        visible = [
            lane for lane in reversed(self.lanes.values()) if self._is_visible(lane) and filters.items() <= lane.items()
        ]
        timestamps = ("created_at", "changed_at")
        lanes = [lane | {name: format_time(lane[name]) for name in timestamps} for lane in visible[:limit]]
        return {"lanes": lanes, "count": len(lanes)}

    def _is_visible(self, lane: Fields) -> bool:
        if self.principal.conductor or "*" in self.principal.grants:
            return True
        return self.principal.covers(lane["project"]) and self.client_id in self.quorums[lane["quorum_id"]].participants

    def lane_set_state(self, fields: Fields) -> Fields:
        require(self.principal.conductor, "denied")
        require(fields["lane_id"] in self.lanes and fields["state"] in STATES, "unknown_lane")
        lane = self.lanes[fields["lane_id"]]
        require(fields["state"] in TRANSITIONS.get(lane["state"], ()), "illegal_lane_transition")
        return self._update(lane, "lane.state_changed", "state", fields["state"])

    def lane_review(self, fields: Fields) -> Fields:
        submits = fields["decision"] == "submit"
        require(submits or self.principal.conductor, "denied")
        lane = self.lanes.get(fields["lane_id"])
        require(lane and self._is_visible(lane), "unknown_lane")
        assert lane
        if submits:
            require(self.principal.conductor or lane["assignee"] == self.client_id, "denied")
            require(lane["review_state"] in ("", "changes_requested"), "review_closed")
        else:
            require(lane["review_state"] == "pending", "nothing_under_review")
        return self._update(lane, "lane.reviewed", "review_state", REVIEWS[fields["decision"]])

    def lane_merge(self, fields: Fields) -> Fields:
        outcome, commit = fields["outcome"], fields.get("result_commit", "")
        require(self.principal.conductor, "denied")
        require(fields["lane_id"] in self.lanes, "unknown_lane")
        lane = self.lanes[fields["lane_id"]]
        allowed = {
            "merged": lane["state"] == "done" and lane["review_state"] == "approved" and commit,
            "conflicted": lane["state"] in ("in_progress", "done"),
            "skipped": lane["state"] != "done",
        }
        require(allowed[outcome] and lane["merge_state"] != "merged", "lane_not_mergeable")
        lane["result_commit"] = commit or lane["result_commit"]
        return self._update(lane, "lane.merged", "merge_state", outcome)

    def _update(self, lane: Fields, event: str, field: str, to: str) -> Fields:
        previous, lane[field], lane["changed_at"] = lane[field], to, self.now
        self.record_event(event, lane["lane_id"], lane["project"], self.client_id, **{"from": previous, "to": to})
        return {"lane_id": lane["lane_id"], field: to}
