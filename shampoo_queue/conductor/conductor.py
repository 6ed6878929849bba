"""The conductor's loop: read, decide, write."""

import re
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import assert_never

from shampoo_queue.client import Client
from shampoo_queue.conductor import decisions as writes
from shampoo_queue.conductor import texts
from shampoo_queue.conductor.decisions import Decision, Write
from shampoo_queue.conductor.plan import Plan, Task
from shampoo_queue.conductor.reader import RESTORE_TARGET, Reader, log
from shampoo_queue.conductor.repository import Repository
from shampoo_queue.conductor.rules import decide
from shampoo_queue.conductor.state import Lane
from shampoo_queue.contract import errors, limit
from shampoo_queue.contract.errors import ConfigurationError, Unavailable, UnknownLane
from shampoo_queue.operations.plans import REMOVED, Status
from shampoo_queue.util import clock
from shampoo_queue.util.git import GitError

POLL_SECONDS = 1.0
# While a task waits for a person, who may push without telling the queue, the repository is read this often.
WATCH_SECONDS = 5.0
# A task is stuck once its writes have failed this many times in a row. Errors in `OBSTACLES` do not count, and neither
# does an exceeded quota while the plan has an active job.
MAX_FAILURES = 5
# A lane with this many notes gets no more routine status notes, which leaves room for the notes that the rules need.
MAX_NOTES_FOR_STATUS = limit("notes") * 3 // 4
# Errors that fail one task's writes without stopping the conductor. Most mean that somebody changed the queue or the
# repository since we read it, and go away after the next read.
REJECTIONS = (
    GitError,
    errors.IllegalLaneTransition,
    errors.ReviewClosed,
    errors.NothingUnderReview,
    errors.LaneNotMergeable,
    errors.JobAlreadyTerminal,
    errors.JobNotFound,
    errors.LimitReached,
    errors.QuorumNotOpen,
    errors.QuotaExceeded,
)
# Patterns of Git errors that are temporary, each with its remedy. A write that fails with one is retried for ever.
OBSTACLES = {
    "is currently checked out|checked out branch": "switch to another branch in the repository",
    r"Unable to create '.*\.lock'": "let the other Git process finish, or delete the lock file",
}

Decisions = dict[str, Decision]


class Conductor:
    """Takes a plan's tasks to the target. It keeps no state, so another one can continue after any write."""

    def __init__(self, client: Client, repository: Repository, plan: Plan, quorum_id: str, directory: Path) -> None:
        self.plan = plan
        self.directory = directory
        self.quorum_id = quorum_id
        self._client = client
        self._repository = repository
        self._reader = Reader(client, repository, plan, quorum_id)
        self._failures = Counter[str]()
        self._obstacles: dict[str, tuple[str, str]] = {}  # by task: the message and the remedy

    def check(self) -> None:
        """Check the plan against its lanes and its repository, and change nothing. Raises `ConfigurationError`."""
        self._reader.read_queue(poll=False)
        plan = self.plan
        has_target = bool(self._repository.find_tip(plan.target))
        for task in plan.tasks:
            lanes = self._reader.lanes_of(task)
            if self._is_edited(task) and any(lane.has_started for lane in lanes):
                raise ConfigurationError(
                    f"task {task.name!r}: prompt has changed since an agent began it. Restore it, and add a note "
                    f"instead: shampoo call lane_note --lane-id {lanes[-1].lane_id} --text TEXT"
                )
            if not has_target and any(lane.merge_state == "merged" for lane in lanes):
                raise ConfigurationError(
                    f"target: the branch {plan.target!r} is missing, but {task.name} was merged there; {RESTORE_TARGET}"
                )

    def _is_edited(self, task: Task) -> bool:
        return any(lane.prompt not in (None, task.prompt) for lane in self._reader.lanes_of(task)[:1])

    @property
    def is_finished(self) -> bool:
        """Whether every task was merged when the queue was last read."""
        return all(lanes and lanes[-1].merge_state == "merged" for lanes in map(self._reader.lanes_of, self.plan.tasks))

    @property
    def start_branch(self) -> str:
        """The branch that tasks start from: the target, or the base until that exists."""
        return self.plan.target if self._repository.find_tip(self.plan.target) else self.plan.base

    def start(self) -> None:
        """Create the target if it is missing, and take up edited prompts. Raises `ConfigurationError`."""
        plan = self.plan
        base = self._repository.find_tip(plan.base)
        target = self._repository.find_tip(plan.target)
        if base and target:
            missing = self._repository.history.count_missing(target, base)
            if missing:
                message = "%s lacks %d of the commits on %s. Tasks see those only once you merge %s into %s"
                log.warning(message, plan.target, missing, plan.base, plan.base, plan.target)
        elif base:
            try:
                self._repository.create_target(base)
            except GitError as error:
                raise ConfigurationError(f"target: cannot create {plan.target!r}: {error}") from None
        if any(map(self._is_edited, plan.tasks)):
            # Replace the jobs that have an old prompt now, before the conductor's own workers start and claim them.
            self.apply(self.decide())

    def run(self, report: Callable[[Decisions], None]) -> Decisions:
        """Work until every task is merged or stuck, and return the last decisions. Outages are waited out."""
        polled_at = watched_at = clock.now()
        outage = ""
        decided: Decisions = {}
        while True:
            poll = clock.now() - polled_at >= POLL_SECONDS
            if poll:
                polled_at = clock.now()
            watch = polled_at - watched_at >= WATCH_SECONDS and any(each.remedy for each in decided.values())
            if watch:
                watched_at = polled_at
            try:
                decided = self.decide(poll=poll, fetch=watch)
                report(decided)
                self.note_statuses(decided)
                has_moved = self.apply(decided)
                outage = ""
            except (GitError, Unavailable) as error:
                if isinstance(error, Unavailable) and not error.retryable:
                    raise
                self._reader.invalidate_refs()
                if str(error) != outage:
                    log.warning("%s; retrying", error)
                outage = str(error)
                time.sleep(POLL_SECONDS)
                continue
            if poll and all(each.step in ("merged", "stuck") and not each.writes for each in decided.values()):
                return decided
            if all(each.step == "merged" for each in decided.values()):
                return decided
            if not has_moved:
                time.sleep(max(0, polled_at + POLL_SECONDS - clock.now()))

    def decide(self, *, poll: bool = True, fetch: bool = True) -> Decisions:
        """Return each task's next action. Without ``fetch``, the repository is read only if a lane has advanced."""
        if fetch:
            self._reader.invalidate_refs()
        decided = decide(self.plan, self._reader.read(poll=poll))
        for name, (message, remedy) in self._obstacles.items():
            if decided[name].writes:
                decided[name] = replace(decided[name], detail=f"waiting, because {message}", remedy=remedy)
        return decided

    def note_statuses(self, decided: Decisions) -> None:
        """Tell the dashboard what each task is doing, in a note on its lane whenever that changes."""
        for task in self.plan.tasks:
            decision = decided[task.name]
            lanes = self._reader.lanes_of(task)
            if lanes and (decision.remedy or not decision.writes):
                self._note_status(lanes[-1], decision.step, texts.format_status(decision))
        for lane in self._reader.list_removed():
            remedy = "" if lane.is_abandoned else "cancel its lane and its jobs"
            self._note_status(lane, REMOVED, Status(REMOVED, detail="no longer in the plan", remedy=remedy).encode())

    def _note_status(self, lane: Lane, step: str, text: str) -> None:
        is_known = [note.text for note in lane.list_notes("status")[-1:]] == [text]
        if is_known or (len(lane.notes) >= MAX_NOTES_FOR_STATUS and step not in ("stuck", "merged", REMOVED)):
            return
        self._reader.invalidate_lane(lane)
        with suppress(*REJECTIONS):
            self._client.lane_note(lane_id=lane.lane_id, key=f"status:{len(lane.notes) + 1}", text=text)

    def apply(self, decided: Decisions) -> bool:
        """Make the writes of each task, up to one that is rejected. Return whether any task has moved."""
        has_moved = False
        self._obstacles.clear()
        for task in self.plan.tasks:
            if not decided[task.name].writes:
                continue
            self._reader.invalidate(task)
            try:
                for write in decided[task.name].writes:
                    self.write(task, write)
            except REJECTIONS as error:
                self._reader.invalidate_refs()
                obstacle = _find_obstacle(error)
                if obstacle:
                    self._obstacles[task.name] = obstacle
                elif isinstance(error, errors.QuotaExceeded) and _has_active_job(decided):
                    del self._failures[task.name]
                    self._obstacles[task.name] = str(error), "wait for a job of the plan to end, or raise the quota"
                else:
                    self._count_failure(task, error)
            else:
                del self._failures[task.name]
                has_moved = True
        return has_moved

    def _count_failure(self, task: Task, error: Exception) -> None:
        self._failures[task.name] += 1
        if self._failures[task.name] >= MAX_FAILURES:
            self._reader.errors[task.name] = " ".join(str(error).split())

    def write(self, task: Task, write: Write) -> None:
        """Make one change in the queue or the repository."""
        client = self._client
        branch = self.plan.branch(task)
        match write:
            case writes.CreateLane(depends_on):
                self._create_lane(branch, depends_on)
            case writes.SetState(lane_id, state):
                client.lane_set_state(lane_id=lane_id, state=state)
            case writes.Review(lane_id, decision):
                client.lane_review(lane_id=lane_id, decision=decision)
            case writes.RecordMerge(lane_id, outcome, commit):
                client.lane_merge(lane_id=lane_id, outcome=outcome, result_commit=commit)
            case writes.AddNote(lane_id, key, text):
                client.lane_note(lane_id=lane_id, key=key, text=text)
            case writes.NoteDiff(lane_id, key, base, tip):
                text = texts.format_diff(base, tip, self._repository.read_diff(base, tip))
                client.lane_note(lane_id=lane_id, key=key, text=text)
            case writes.Enqueue(lane_id, step, kind, key, max_attempts, payload):
                client.enqueue(
                    kind=kind, lane_id=lane_id, payload=payload, unique_key=key, max_attempts=max_attempts, label=step
                )
            case writes.CancelJob(job_id):
                client.cancel(job_id, reason="the conductor no longer needs its result")
            case writes.StartBranch(old_tip, target):
                self._repository.start_branch(branch, old_tip, target)
            case writes.MergeResult(tip, job_id, start, result, target):
                self._repository.merge_result(branch, tip, job_id, start, result, target)
            case writes.MergeTarget(tip, target):
                self._repository.merge_target(branch, tip, target)
            case writes.Land(lane_id, tip, parent):
                self._repository.land(task, lane_id, tip, parent)
            case writes.DeleteRefs(lane_ids):
                self._delete_refs(branch, lane_ids)
            case _:
                assert_never(write)

    def _create_lane(self, branch: str, depends_on: str | None) -> None:
        plan = self.plan
        try:
            self._client.lane_create(
                quorum_id=self.quorum_id, repo=plan.repo, branch=branch, base_ref=plan.target, depends_on=depends_on
            )
        except UnknownLane:
            raise ConfigurationError(
                f"this queue has no quorum {self.quorum_id} that you can use: connect to the queue that the plan was "
                "started on, or add --restart to start again"
            ) from None

    def _delete_refs(self, branch: str, lane_ids: tuple[str, ...]) -> None:
        try:
            self._repository.delete_refs(branch, lane_ids)
        except GitError as error:  # a server may forbid deletions, which must not hold up the plan
            log.warning("could not delete %s and its refs: %s", branch, error)


def _find_obstacle(error: Exception) -> tuple[str, str] | None:
    """If the error matches one of `OBSTACLES`, return the matching line of Git's message and the remedy."""
    for pattern, remedy in OBSTACLES.items():
        for line in str(error).splitlines():
            if re.search(pattern, line):
                return f"Git says: {line.rpartition('error: ')[2].strip()}", remedy
    return None


def _has_active_job(decided: Decisions) -> bool:
    return any(decision.job_id and decision.step != "stuck" for decision in decided.values())
