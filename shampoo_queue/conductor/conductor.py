"""The conductor's loop: read, decide, write."""

from __future__ import annotations

import fcntl
import hashlib
import json
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import assert_never

from shampoo_queue import clock
from shampoo_queue.client import Client
from shampoo_queue.conductor import decisions as writes
from shampoo_queue.conductor.decisions import Decision, Write
from shampoo_queue.conductor.plan import Plan, Task
from shampoo_queue.conductor.reader import Reader, log
from shampoo_queue.conductor.repository import Repository
from shampoo_queue.conductor.rules import decide
from shampoo_queue.contract import errors
from shampoo_queue.contract.errors import ConfigurationError, Unavailable, UnknownLane
from shampoo_queue.git import GitError

POLL_SECONDS = 1.0
MAX_FAILURES = 5  # of the same writes in a row, after which the task is stuck
# Most of these mean that somebody else has changed something since it was read, and go away with the next read.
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

Decisions = dict[str, Decision]


class Conductor:
    """Takes a plan's tasks to the target. It keeps no state, so another one can continue after any write."""

    def __init__(self, client: Client, repository: Repository, plan: Plan, quorum_id: str) -> None:
        self.plan = plan
        self.quorum_id = quorum_id
        self._client = client
        self._repository = repository
        self._reader = Reader(client, repository, plan, quorum_id)
        self._failures = Counter[str]()

    def start(self) -> None:
        """Check the plan against its existing lanes, and create the target. Raises `ConfigurationError`."""
        self._reader.read_queue(poll=False)
        for task in self.plan.tasks:
            lanes = self._reader.lanes_of(task)
            if any(note.key == "task" and note.text != task.prompt for lane in lanes for note in lane.notes):
                raise ConfigurationError(
                    f"task {task.name!r}: prompt has changed since its lane was created. Restore it, and add a note "
                    f"instead: shampoo call lane_note --lane-id {lanes[-1].lane_id} --text TEXT"
                )
        base = self._repository.find_tip(self.plan.base)
        if base and not self._repository.find_tip(self.plan.target):
            self._repository.push(self.plan.target, base)

    def run(self, report: Callable[[Decisions], None]) -> Decisions:
        """Work until every task is merged or stuck, and return the last decisions. Outages are waited out."""
        polled_at = clock.now()
        outage = ""
        while True:
            poll = clock.now() - polled_at >= POLL_SECONDS
            if poll:
                polled_at = clock.now()
            try:
                decided = self.decide(poll=poll)
                report(decided)
                has_moved = self.apply(decided)
                outage = ""
            except (GitError, Unavailable) as error:
                if isinstance(error, Unavailable) and not error.retryable:
                    raise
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

    def decide(self, *, poll: bool = True) -> Decisions:
        """Read the queue and the repository, and return each task's next action."""
        return decide(self.plan, self._reader.read(poll=poll))

    def apply(self, decided: Decisions) -> bool:
        """Make the writes of each task, up to one that is rejected. Return whether any task has moved."""
        has_moved = False
        for task in self.plan.tasks:
            if not decided[task.name].writes:
                continue
            self._reader.invalidate(task)
            try:
                for write in decided[task.name].writes:
                    self.write(task, write)
            except REJECTIONS as error:
                if isinstance(error, errors.QuotaExceeded) and _has_active_job(decided):
                    del self._failures[task.name]  # the end of that job makes room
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
            case writes.Enqueue(lane_id, kind, key, max_attempts, payload):
                client.enqueue(kind=kind, lane_id=lane_id, payload=payload, unique_key=key, max_attempts=max_attempts)
            case writes.CancelJob(job_id):
                client.cancel(job_id, reason="the conductor no longer needs its result")
            case writes.StartBranch(start):
                self._repository.push(branch, start)
            case writes.MergeCommits(tip, commits):
                self._repository.merge(branch, tip, commits)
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
                "started on, or rename the plan's file to start again"
            ) from None

    def _delete_refs(self, branch: str, lane_ids: tuple[str, ...]) -> None:
        try:
            self._repository.delete_refs(branch, lane_ids)
        except GitError as error:  # a server may forbid deletions, which must not hold up the plan
            log.warning("could not delete %s and its refs: %s", branch, error)


@contextmanager
def open_conductor(
    client: Client, plan: Plan, data_directory: Path, *, profile: str, project: str, quorum_id: str | None = None
) -> Iterator[Conductor]:
    """Lock a plan's directory, and yield a started conductor for the given quorum, the saved one or a new one.

    Raises:
        ConfigurationError: The plan does not suit its repository or its lanes, or another conductor is running it.
        Denied: The client is not a conductor with an explicit grant for the project.
    """
    # Without the queue's URL, so that a new address or a switch to HTTP continues the plan instead of repeating it.
    digest = hashlib.sha256(json.dumps([profile, project, plan.repo]).encode()).hexdigest()
    directory = data_directory / "plans" / f"{plan.name}-{digest[:16]}"
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    with open(directory / "quorum", "a+") as saved:
        try:
            fcntl.flock(saved, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ConfigurationError(f"another conductor is running the plan {plan.name!r}: stop it first") from None
        repository = Repository(plan, directory / "clone.git")
        try:
            repository.open()
        except GitError as error:
            raise ConfigurationError(f"repo: {error}") from None
        if quorum_id is not None:
            _check_quorum(client, quorum_id)
        saved.seek(0)
        known = saved.read().split()[-1:]
        if quorum_id is None:
            quorum_id = known[0] if known else client.quorum_open(project=project).quorum_id
        if known != [quorum_id]:
            print(quorum_id, file=saved, flush=True)  # appended, so that a crash cannot lose the previous one
        conductor = Conductor(client, repository, plan, quorum_id)
        try:
            conductor.start()
        except GitError as error:
            raise ConfigurationError(f"target: cannot create {plan.target!r}: {error}") from None
        yield conductor


def _has_active_job(decided: Decisions) -> bool:
    return any(decision.job_id and decision.step != "stuck" for decision in decided.values())


def _check_quorum(client: Client, quorum_id: str) -> None:
    """Keep a mistyped ID from replacing the saved one."""
    if not client.lane_list(quorum_id=quorum_id, limit=1).lanes:
        raise ConfigurationError("--quorum must be the ID that conduct printed, of a quorum that has lanes")
