"""The moves of lanes, in the situations whose commands are counted."""

from __future__ import annotations

from functools import partial
from typing import Any

from benchmarks.situations import MINE, MISSING, SITUATIONS, Call, Situation, again, refused, situation
from benchmarks.stage import PROJECT, Stage

LINKS = {"repo": "shop/website", "branch": "lane/1", "base_ref": "main", "worktree": "tree/1"}


# lane_create ------------------------------------------------------------------------------------------------------


@situation("lane_create", "plain")
def _create(stage: Stage) -> Call:
    return partial(stage.conductor.lane_create, quorum_id=stage.quorum())


@situation("lane_create", "with every link")
def _create_linked(stage: Stage) -> Call:
    quorum, task = stage.quorum(), stage.queue.registry.add_task("task-1")
    before = stage.conductor.lane_create(quorum_id=quorum).lane_id
    links = LINKS | {"assignee_client_id": "worker", "task_id": task, "depends_on": before}
    return partial(stage.conductor.lane_create, quorum_id=quorum, **links)


@situation("lane_create", "repeated")
def _create_again(stage: Stage) -> Call:
    return again(partial(stage.conductor.lane_create, quorum_id=stage.quorum(), request_id=MINE))


@situation("lane_create", "refused as denied")
def _create_denied(stage: Stage) -> Call:
    return refused("denied", partial(stage.worker.lane_create, quorum_id=stage.quorum("worker")))


@situation("lane_create", "refused as unknown_lane")
def _create_nowhere(stage: Stage) -> Call:
    return refused("unknown_lane", partial(stage.conductor.lane_create, quorum_id=MISSING))


@situation("lane_create", "refused as quorum_not_open")
def _create_closed(stage: Stage) -> Call:
    quorum = stage.quorum()
    stage.queue.registry.close_quorum(quorum)
    return refused("quorum_not_open", partial(stage.conductor.lane_create, quorum_id=quorum))


# lane_set_state, lane_review, lane_merge --------------------------------------------------------------------------


@situation("lane_set_state", "plain")
def _set_state(stage: Stage) -> Call:
    return partial(stage.conductor.lane_set_state, lane_id=stage.lane(), state="in_progress")


@situation("lane_set_state", "refused as illegal_lane_transition")
def _set_illegal_state(stage: Stage) -> Call:
    move = partial(stage.conductor.lane_set_state, lane_id=stage.lane(), state="done")
    return refused("illegal_lane_transition", move)


@situation("lane_set_state", "refused as denied")
def _set_state_denied(stage: Stage) -> Call:
    return refused("denied", partial(stage.worker.lane_set_state, lane_id=stage.lane(), state="in_progress"))


@situation("lane_review", "submitted by the assignee")
def _submit(stage: Stage) -> Call:
    return partial(stage.worker.lane_review, lane_id=stage.lane("in_progress"), decision="submit")


@situation("lane_review", "approved")
def _approve(stage: Stage) -> Call:
    lane = stage.lane("in_progress")
    stage.worker.lane_review(lane_id=lane, decision="submit")
    return partial(stage.conductor.lane_review, lane_id=lane, decision="approve")


@situation("lane_review", "refused as denied")
def _approve_denied(stage: Stage) -> Call:
    return refused("denied", partial(stage.worker.lane_review, lane_id=stage.lane(), decision="approve"))


@situation("lane_review", "refused as unknown_lane")
def _submit_nothing(stage: Stage) -> Call:
    return refused("unknown_lane", partial(stage.worker.lane_review, lane_id=MISSING, decision="submit"))


@situation("lane_merge", "merged")
def _merge(stage: Stage) -> Call:
    lane = stage.lane("done")
    stage.worker.lane_review(lane_id=lane, decision="submit")
    stage.conductor.lane_review(lane_id=lane, decision="approve")
    return partial(stage.conductor.lane_merge, lane_id=lane, outcome="merged", result_commit="0123abc")


@situation("lane_merge", "skipped")
def _skip(stage: Stage) -> Call:
    return partial(stage.conductor.lane_merge, lane_id=stage.lane(), outcome="skipped")


@situation("lane_merge", "refused as lane_not_mergeable")
def _merge_too_early(stage: Stage) -> Call:
    move = partial(stage.conductor.lane_merge, lane_id=stage.lane(), outcome="merged", result_commit="0123abc")
    return refused("lane_not_mergeable", move)


# lane_list --------------------------------------------------------------------------------------------------------


def _listing(quorums: int, found: int, by: str = "worker", only_first: bool = False, **filters: Any) -> Situation:
    """List as somebody who joined so many quorums with one lane each; so many lanes must be seen."""

    def begin(stage: Stage) -> Call:
        names = [stage.quorum("worker") for _ in range(quorums)]
        for name in names:
            stage.conductor.lane_create(quorum_id=name, **LINKS)
        client = stage.principal("star", "*") if by == "star" else getattr(stage, by)
        given: dict[str, Any] = filters | ({"quorum_id": names[0]} if only_first else {})

        def listed() -> None:
            if (count := client.lane_list(**given).count) != found:
                raise AssertionError(f"{count} lanes are seen")

        return listed

    return begin


SITUATIONS["lane_list"] = {
    "nothing joined": _listing(0, 0),
    "joined 1 quorum": _listing(1, 1),
    "joined 10 quorums": _listing(10, 10),
    "joined 100 quorums": _listing(100, 50),
    "joined 1,000 quorums": _listing(1000, 50),
    "joined 10 quorums, only one asked for": _listing(10, 1, only_first=True),
    "joined 10 quorums, of the project": _listing(10, 10, project=PROJECT),
    "joined 10 quorums, in one state": _listing(10, 10, state="open"),
    "joined 1,000 quorums, in one state": _listing(1000, 50, state="open"),
    "joined 1,000 quorums, in a state of no lane": _listing(1000, 0, state="failed"),
    "joined 1,000 quorums, the most that are shown": _listing(1000, 100, limit=100),
    "star, 100 lanes": _listing(100, 50, by="star"),
    "conductor, 100 lanes": _listing(100, 50, by="conductor"),
    "conductor, 100 lanes, of the project": _listing(100, 50, by="conductor", project=PROJECT),
    "conductor, 100 lanes, of one quorum": _listing(100, 1, by="conductor", only_first=True),
}


@situation("lane_list", "refused as unauthenticated")
def _list_by_nobody(stage: Stage) -> Call:
    return refused("unauthenticated", stage.queue.client("nobody", holder="h").lane_list)
