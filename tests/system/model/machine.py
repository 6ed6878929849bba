"""A Hypothesis state machine that sends the same operations to a real queue and the model."""

import operator
from collections import Counter
from typing import Any

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, precondition, rule

from tests.support.queue import Engine, Queue
from tests.system.model.arguments import INVALID_CALLS, UNKNOWN_ID
from tests.system.model.harness import OPERATIONS, Harness

PRINCIPALS = {  # client_id: (conductor, grants); hal exists only after a rule adds it
    "ann": (True, ("", "p")),
    "bob": (True, ("p", "p:k%3A")),
    "cyd": (True, ("*",)),
    "dan": (False, ("p",)),
    "eve": (False, ("", "p", "p:k%3A", "gone")),
    "fay": (False, ("*",)),
    "gil": (False, ()),
}
UNKNOWN_IDS = (UNKNOWN_ID, UNKNOWN_ID.upper(), f"{{{UNKNOWN_ID}}}", f"{UNKNOWN_ID}\n", "", "x" * 10_000)

# Repeated values weight the choice.
principals = st.sampled_from(("ann", "bob", "dan", "eve", "fay", "ann", "bob", "dan", "eve", "cyd", "gil", "hal"))
conductors = st.sampled_from(("ann", "bob", "ann", "bob", "ann", "bob", "cyd", "dan"))
projects = st.sampled_from(("p", "p", "", "p:k%3A"))
kinds = st.sampled_from(("k", "k", "l", "%3Ak:é"))
recent = st.integers(0, 7)
request_ids = st.sampled_from((None, None, None, None, "r1", "r2"))
holders = st.sampled_from(("h", "h", "h", "other"))
fences = st.sampled_from(("none", "none", "current", "stale"))
leases = st.sampled_from((None, 1, 1, 2, 60, 300, 3600))
ticks = st.sampled_from((1, 999, 1000, 1000, 2000, 61_000, 300_000, 600_000, -1, -1500))
outcomes = st.sampled_from(("completed", "failed"))
delays = st.sampled_from((1, 999, 1000, 5000, 61_000))
groups = st.sampled_from(({}, {"group": "g"}, {"group": "g"}, {"group": "g", "group_limit": 2}, {"group": "k:@%"}))
new_jobs = st.builds(
    operator.or_,
    groups,
    st.fixed_dictionaries(
        {"kind": kinds, "project": projects},
        optional={"delay": delays, "priority": st.sampled_from((-100, 1, 100)), "max_attempts": st.integers(1, 2)},
    ),
)
states = st.sampled_from(("open", "in_progress", "in_progress", "done", "done", "failed", "cancelled", "", "Open"))


class QueueMachine(RuleBasedStateMachine):
    """Uses few names, so that operations collide. Some rules pick arguments that are likely to succeed."""

    def __init__(self, engine: Engine, coverage: set[tuple[str, str]], situations: Counter[str]) -> None:
        super().__init__()
        self.coverage = coverage
        self.situations = situations
        self.queue = Queue(engine)
        self.harness = Harness(self.queue)
        self.model = self.harness.model
        self.calls: list[tuple[str, str, dict[str, Any], dict[str, Any]]] = []
        for name, (conductor, grants) in PRINCIPALS.items():
            self.harness.operate("add_principal", name, conductor, grants)
        for project in ("p", "p", ""):
            quorum_id = self.harness.quorum_open(project, "dan", "eve")
            self.harness.call("ann", "lane_create", {"quorum_id": quorum_id, "assignee_client_id": "dan"})
            self.harness.call("ann", "job_create", {"kind": "k", "project": project})

    def call(self, client_id: str, tool: str, arguments: dict[str, Any], **options: Any) -> Any:
        """Call a tool, and add its outcome to `coverage`."""
        if options.get("request_id"):
            self.calls.append((client_id, tool, arguments, options))
        result = self.harness.call(client_id, tool, arguments, **options)
        self.coverage.add(
            (tool, result if isinstance(result, str) else "empty" if result.get("claimed") is False else "ok")
        )
        return result

    def pick_job(self, index: int) -> str:
        """Return a recent job ID, or sometimes a deleted or unknown one."""
        return pick([*self.model.deleted, *self.model.jobs], index)

    def pick_claimed(self, index: int) -> str:
        """Like `pick_job`, but prefer claimed jobs."""
        return pick(
            [job.job_id for job in self.model.jobs.values() if job.state == "claimed"] or [self.pick_job(index)], index
        )

    def pick_lane(self, index: int) -> str:
        return pick(list(self.model.lanes), index)

    def pick_quorum(self, index: int) -> str:
        return pick(list(self.model.quorums), index)

    def pick_owner(self, job_id: str) -> str:
        job = self.model.jobs.get(job_id)
        return (job and job.owner) or "eve"

    def pick_fence(self, job_id: str, choice: str) -> int | None:
        """Return the job's current fence, a stale one, or None."""
        job = self.model.jobs.get(job_id)
        last = job.fence if job and job.fence else 7
        return {"none": None, "current": last, "stale": last - 1}[choice]

    # The clock

    @rule(ms=ticks)
    def advance_clock(self, ms: int) -> None:
        self.harness.advance(ms)

    @precondition(lambda self: any(job.lease_until for job in self.model.jobs.values()))
    @rule(index=recent, before=st.sampled_from((0, 0, 1)))
    def advance_to_lease_expiry(self, index: int, before: int) -> None:
        expiries = sorted({job.lease_until for job in self.model.jobs.values() if job.lease_until})
        self.harness.advance(expiries[index % len(expiries)] - before - self.model.now)
        self.harness.expire()

    # Jobs

    @rule(client_id=conductors, kind=kinds, project=projects, request_id=request_ids)
    def create_job(self, client_id: str, kind: str, project: str, request_id: str | None) -> None:
        fields = {"kind": kind, "project": project, "payload": f'{{"n": {len(self.model.jobs)}}}\x00é'}
        self.call(client_id, "job_create", fields, request_id=request_id)

    @rule(
        client_id=conductors,
        kind=kinds,
        project=st.sampled_from((None, None, "", "p")),
        index=recent,
        request_id=request_ids,
    )
    def create_job_in_lane(
        self, client_id: str, kind: str, project: str | None, index: int, request_id: str | None
    ) -> None:
        fields = {"kind": kind, "project": project, "lane_id": self.pick_lane(index) or UNKNOWN_ID}
        self.call(client_id, "job_create", fields, request_id=request_id)

    @rule(client_id=principals, kind=kinds, lease=leases, request_id=request_ids, holder=holders)
    def claim_by_kind(self, client_id: str, kind: str, lease: int | None, request_id: str | None, holder: str) -> None:
        self.call(client_id, "job_claim", {"kind": kind, "lease_seconds": lease}, request_id=request_id, holder=holder)

    @rule(client_id=principals, lease=leases, request_id=request_ids)
    def claim_any_kind(self, client_id: str, lease: int | None, request_id: str | None) -> None:
        self.call(client_id, "job_claim", {"lease_seconds": lease}, request_id=request_id)

    @rule(client_id=principals)
    def claim_all(self, client_id: str) -> None:
        while (result := self.call(client_id, "job_claim", {"lease_seconds": 1})) != "unauthenticated" and result[
            "claimed"
        ]:
            pass

    @rule(index=recent, before=st.sampled_from((0, 0, 1)), client_id=principals)
    def reclaim_at_lease_expiry(self, index: int, before: int, client_id: str) -> None:
        job = self.model.jobs.get(self.pick_claimed(index))
        if job and job.lease_until:
            self.harness.advance(job.lease_until - before - self.model.now)
        self.call(client_id, "job_claim", {"kind": job.kind if job else None, "lease_seconds": 1})

    @rule(client_id=principals, index=recent, outcome=outcomes, fence=fences, request_id=request_ids)
    def complete(self, client_id: str, index: int, outcome: str, fence: str, request_id: str | None) -> None:
        fields = {"job_id": self.pick_job(index), "outcome": outcome, "result_ref": f"ref:{client_id}"}
        self.call(
            client_id, "job_complete", fields, fence=self.pick_fence(self.pick_job(index), fence), request_id=request_id
        )

    @rule(index=recent, outcome=outcomes, fence=fences)
    def complete_as_owner(self, index: int, outcome: str, fence: str) -> None:
        job_id = self.pick_claimed(index)
        fields = {"job_id": job_id, "outcome": outcome}
        self.call(self.pick_owner(job_id), "job_complete", fields, fence=self.pick_fence(job_id, fence))

    @rule(client_id=principals, index=recent, fence=fences, request_id=request_ids, holder=holders)
    def release(self, client_id: str, index: int, fence: str, request_id: str | None, holder: str) -> None:
        options = {
            "fence": self.pick_fence(self.pick_claimed(index), fence),
            "request_id": request_id,
            "holder": holder,
        }
        self.call(client_id, "job_release", {"job_id": self.pick_claimed(index)}, **options)

    @rule(index=recent, fence=fences, request_id=request_ids)
    def release_as_owner(self, index: int, fence: str, request_id: str | None) -> None:
        job_id = self.pick_job(index)
        options = {"fence": self.pick_fence(job_id, fence), "request_id": request_id}
        self.call(self.pick_owner(job_id), "job_release", {"job_id": job_id}, **options)

    # Client methods: job options, deferrals, renewals and reasons

    @rule(client_id=conductors, job=new_jobs)
    def enqueue(self, client_id: str, job: dict[str, Any]) -> None:
        self.harness.call_method(client_id, "job_create", job)

    @rule(
        client_id=st.one_of(st.none(), principals), index=recent, fence=fences, delay=st.just(0) | delays, group=groups
    )
    def defer(self, client_id: str | None, index: int, fence: str, delay: int, group: dict[str, Any]) -> None:
        job_id = self.pick_claimed(index)
        token = self.pick_fence(job_id, fence) or self.pick_fence(job_id, "current")
        fields = {"job_id": job_id, "delay": delay, **group}
        self.harness.call_method(client_id or self.pick_owner(job_id), "job_defer", fields, token)

    @precondition(lambda self: any(job.due_at for job in self.model.jobs.values()))
    @rule(index=recent, before=st.sampled_from((0, 0, 1)), client_id=principals, kind=st.one_of(st.none(), kinds))
    def claim_at_due_time(self, index: int, before: int, client_id: str, kind: str | None) -> None:
        due = sorted({job.due_at for job in self.model.jobs.values() if job.due_at})
        self.harness.advance(due[index % len(due)] - before - self.model.now)
        self.call(client_id, "job_claim", {"kind": kind})

    @rule(
        client_id=st.one_of(st.none(), principals), index=recent, fence=fences, lease=st.sampled_from((1, 2, 60, 3600))
    )
    def renew(self, client_id: str | None, index: int, fence: str, lease: int) -> None:
        job_id = self.pick_claimed(index)
        fields = {"job_id": job_id, "lease_seconds": lease}
        self.harness.call_method(
            client_id or self.pick_owner(job_id),
            "job_renew",
            fields,
            self.pick_fence(job_id, fence) or self.pick_fence(job_id, "current"),
        )

    @rule(client_id=st.one_of(st.none(), principals), index=recent, delay=delays)
    def release_with_delay(self, client_id: str | None, index: int, delay: int) -> None:
        job_id = self.pick_claimed(index)
        fields = {"job_id": job_id, "delay": delay, "reason": "not now"}
        self.harness.call_method(
            client_id or self.pick_owner(job_id), "job_release", fields, self.pick_fence(job_id, "current")
        )

    @rule(index=recent, outcome=outcomes, fence=st.sampled_from(("current", "current", "stale")))
    def finish_with_fence(self, index: int, outcome: str, fence: str) -> None:
        job_id = self.pick_claimed(index)
        fields = {"job_id": job_id, "outcome": outcome} | ({"reason": "why\x00é"} if outcome == "failed" else {})
        self.harness.call_method(self.pick_owner(job_id), "job_complete", fields, self.pick_fence(job_id, fence))

    # Jobs in batches

    @rule(client_id=conductors, jobs=st.lists(new_jobs, max_size=6))
    def create_many(self, client_id: str, jobs: list[dict[str, Any]]) -> None:
        self.harness.create_many(client_id, jobs)

    @rule(
        client_id=st.one_of(st.none(), principals),
        choices=st.lists(
            st.tuples(recent, st.sampled_from(list(OPERATIONS)), st.sampled_from((True, True, False))),
            max_size=6,
        ),
        count=st.integers(0, 5),
        kind=st.one_of(st.none(), kinds),
        lease=st.sampled_from((1, 2, 60, 3600)),
    )
    def finish_and_claim(
        self, client_id: str | None, choices: list[tuple[int, str, bool]], count: int, kind: str | None, lease: int
    ) -> None:
        fields: list[dict[str, Any]] = []
        for index, outcome, current in choices:
            job_id = self.pick_claimed(index)
            fence = self.pick_fence(job_id, "current" if current else "stale")
            extra: dict[str, dict[str, Any]] = {
                "completed": {},
                "deferred": {"group": "g"},
                "failed": {"reason": "why"},
                "released": {"reason": "later", "delay": 999 * (index % 2)},
            }
            fields.append({"job_id": job_id, "outcome": outcome, "fence": fence, **extra[outcome]})
        client_id = client_id or self.pick_owner(fields[0]["job_id"] if fields else "")
        self.harness.finish_and_claim(client_id, fields, count, kind, lease)

    @rule(kind=kinds, limit=st.sampled_from((1, 1, 2, None)))
    def limit_kind(self, kind: str, limit: int | None) -> None:
        self.harness.operate("limit_kind", kind, limit)

    @rule(index=recent)
    def requeue(self, index: int) -> None:
        ready = [
            job.job_id for job in self.model.jobs.values() if job.state == "failed" or job.attempts == job.max_attempts
        ]
        self.harness.operate("retry", pick(ready, index))

    @rule(index=recent)
    def cancel(self, index: int) -> None:
        self.harness.operate("cancel", self.pick_job(index), "no longer wanted")

    @rule()
    def expire(self) -> None:
        self.harness.expire()

    @rule(keep_jobs=st.sampled_from((0, 0, 1)), keep_failed=st.sampled_from((0, 0, 1)))
    def prune(self, keep_jobs: int, keep_failed: int) -> None:
        self.harness.operate("change_setting", "keep_jobs", keep_jobs)
        self.harness.operate("change_setting", "keep_failed", keep_failed)
        self.harness.prune()

    # Lanes

    @rule(
        client_id=conductors,
        index=recent,
        assignee=st.one_of(st.none(), principals),
        task=st.sampled_from((None, None, None, "t1", "t2")),
        depends=st.one_of(st.none(), recent),
        request_id=request_ids,
    )
    def create_lane(
        self,
        client_id: str,
        index: int,
        assignee: str | None,
        task: str | None,
        depends: int | None,
        request_id: str | None,
    ) -> None:
        depends_on = None if depends is None else self.pick_lane(depends) or UNKNOWN_ID
        fields = {
            "quorum_id": self.pick_quorum(index),
            "assignee_client_id": assignee,
            "task_id": task,
            "depends_on": depends_on,
        }
        self.call(client_id, "lane_create", fields | {"repo": "", "branch": "b"}, request_id=request_id)

    @rule(client_id=conductors, index=recent, state=states, request_id=request_ids)
    def set_lane_state(self, client_id: str, index: int, state: str, request_id: str | None) -> None:
        self.call(
            client_id, "lane_set_state", {"lane_id": self.pick_lane(index), "state": state}, request_id=request_id
        )
        self.call(client_id, "lane_list", {})

    @rule(
        client_id=principals,
        index=recent,
        decision=st.sampled_from(("submit", "approve", "request-changes")),
        request_id=request_ids,
    )
    def review_lane(self, client_id: str, index: int, decision: str, request_id: str | None) -> None:
        self.call(
            client_id, "lane_review", {"lane_id": self.pick_lane(index), "decision": decision}, request_id=request_id
        )

    @rule(index=recent)
    def make_lane_mergeable(self, index: int) -> None:
        lane_id = self.pick_lane(index)
        for state in ("in_progress", "done"):
            self.call("bob", "lane_set_state", {"lane_id": lane_id, "state": state})
        for decision in ("submit", "approve"):
            self.call("bob", "lane_review", {"lane_id": lane_id, "decision": decision})

    @rule(
        client_id=conductors,
        index=recent,
        outcome=st.sampled_from(("merged", "merged", "conflicted", "skipped")),
        commit=st.sampled_from((None, "", "abc", "def")),
        request_id=request_ids,
    )
    def merge_lane(self, client_id: str, index: int, outcome: str, commit: str | None, request_id: str | None) -> None:
        fields = {"lane_id": self.pick_lane(index), "outcome": outcome, "result_commit": commit}
        self.call(client_id, "lane_merge", fields, request_id=request_id)

    @rule(
        client_id=principals,
        project=st.sampled_from((None, None, None, "", "p", "p" * 200)),
        index=st.one_of(st.none(), recent),
        state=st.one_of(st.none(), states),
        limit=st.sampled_from((None, None, -1, 1, 2, 1000)),
    )
    def list_lanes(
        self, client_id: str, project: str | None, index: int | None, state: str | None, limit: int | None
    ) -> None:
        quorum_id = None if index is None else self.pick_quorum(index)
        self.call(client_id, "lane_list", {"project": project, "quorum_id": quorum_id, "state": state, "limit": limit})

    # Any tool

    @rule(client_id=principals, call=st.sampled_from(INVALID_CALLS), request_id=request_ids)
    def send_invalid_arguments(self, client_id: str, call: tuple[str, dict[str, Any]], request_id: str | None) -> None:
        assert self.call(client_id, *call, request_id=request_id) == "invalid_argument"

    @precondition(lambda self: self.calls)
    @rule(index=recent)
    def repeat_call(self, index: int) -> None:
        client_id, tool, arguments, options = self.calls[-1 - index % len(self.calls)]
        self.call(client_id, tool, arguments, **options)

    # The registry

    @rule(client_id=principals, project=st.sampled_from(("", "p", "p:k%3A", "*")), granted=st.booleans())
    def change_grant(self, client_id: str, project: str, granted: bool) -> None:
        self.harness.operate("grant" if granted else "revoke", client_id, project)

    @rule(
        client_id=principals,
        operation=st.sampled_from(("set_conductor", "set_live", "set_live", "add_principal")),
        to=st.booleans(),
    )
    def change_principal(self, client_id: str, operation: str, to: bool) -> None:
        self.harness.operate(operation, client_id, to, *((("p",),) if operation == "add_principal" else ()))

    @precondition(lambda self: not all(principal.live for principal in self.model.principals.values()))
    @rule()
    def enable_all_principals(self) -> None:
        for name in self.model.principals:
            self.harness.operate("set_live", name, True)

    @rule(
        index=recent,
        client_id=principals,
        operation=st.sampled_from(("quorum_open", "add_participant", "remove_participant", "quorum_close")),
        project=projects,
    )
    def change_quorum(self, index: int, client_id: str, operation: str, project: str) -> None:
        if operation == "quorum_open":
            self.harness.quorum_open(project, client_id, "dan")
        else:
            self.harness.operate(
                operation, self.pick_quorum(index), *(() if operation == "quorum_close" else (client_id,))
            )

    @rule(task=st.sampled_from(("t1", "t2")), operation=st.sampled_from(("add_task", "add_task", "close_task")))
    def change_task(self, task: str, operation: str) -> None:
        self.harness.operate(operation, task)

    def teardown(self) -> None:
        try:
            if not self.harness.diverged:
                self.check_final_state()
        finally:
            self.queue.close()

    def check_final_state(self) -> None:
        """Compare the stored state before and after claiming all remaining jobs."""
        self.harness.compare_state()
        for client_id in PRINCIPALS:
            self.call(client_id, "lane_list", {})
        self.harness.advance(3_600_000)
        for client_id in ("dan", "eve", "ann", "fay"):
            self.claim_all(client_id)
        self.harness.compare_state()
        self.prune(keep_jobs=0, keep_failed=0)
        self.harness.compare_state()
        self.situations.update(self.model.coverage)


def pick(ids: list[str], index: int) -> str:
    """Return one of the newest IDs, or sometimes an unknown one."""
    if index < 7 and ids:
        return ids[-1 - index % len(ids)]
    return UNKNOWN_IDS[len(ids) % len(UNKNOWN_IDS)]
