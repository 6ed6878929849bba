"""What the conductor has read from the queue and the repository. It is all that the rules know."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from shampoo_queue.contract.results import Note
from shampoo_queue.contract.states import JobStatus


@dataclass(frozen=True)
class Job:
    """A job of a lane.

    Attributes:
        key: Its `unique_key`.
        output: The end of a finished job's result, or else of its log.
        event: The ID of its latest event.
    """

    job_id: str
    key: str
    status: JobStatus
    cancelled: bool = False
    result_ref: str | None = None
    output: str = ""
    event: int = 0

    @property
    def is_finished(self) -> bool:
        """Whether it is too late to cancel the job."""
        return self.status in ("completed", "failed")


@dataclass(frozen=True)
class Lane:
    """A lane with its notes and the conductor's jobs, oldest first."""

    lane_id: str
    state: str = "open"
    review_state: str = ""
    merge_state: str = ""
    result_commit: str = ""
    changed_at: str = ""
    notes: tuple[Note, ...] = ()
    jobs: tuple[Job, ...] = ()

    @property
    def problems(self) -> list[Note]:
        """The notes that sent the lane back for more work."""
        return [note for note in self.notes if note.key.startswith("problem:")]

    @property
    def round(self) -> int:
        """The number of problems so far."""
        return len(self.problems)

    @property
    def is_abandoned(self) -> bool:
        """Whether somebody has given the lane up."""
        return self.state in ("failed", "cancelled") or self.merge_state == "skipped"

    @property
    def submitted(self) -> str | None:
        """The commit that was submitted in this round."""
        note = self.find_note(f"submit:{self.round}")
        return note.text.rpartition(" ")[2] if note else None

    def find_note(self, key: str) -> Note | None:
        """Return the note that has this key."""
        return next((note for note in self.notes if note.key == key), None)

    def job_key(self, step: str, tip: str = "") -> str:
        """Return the `unique_key` of a step in this round. A check or review is also specific to the tip."""
        return f"{self.lane_id}:{step}:{self.round}:{tip}".removesuffix(":")

    def find_jobs(self, step: str, tip: str = "") -> list[Job]:
        """Return the jobs of a step in this round."""
        key = self.job_key(step, tip)
        return [job for job in self.jobs if job.key == key]


@dataclass(frozen=True)
class Branch:
    """A task's branch.

    Attributes:
        tip: Its newest commit.
        conflict: The tip's message, if it is a merge that was committed with conflicts.
        markers: The files that still have the conflict markers of such a merge.
        contains_target: Whether the target's newest commit is an ancestor of the tip.
        matches_submission: Whether its tree is the submitted commit, cleanly merged with a commit of the target.
    """

    tip: str
    conflict: str = ""
    markers: tuple[str, ...] = ()
    contains_target: bool = True
    matches_submission: bool = True


@dataclass(frozen=True)
class TaskState:
    """One task.

    Attributes:
        lanes: Its lanes, oldest first. Each replaces the one before it.
        landed: The target's commit for the newest lane, if that is `done`.
        has_result: Whether the `result_ref` of this round's code job is a commit that can be merged.
        error: Why the conductor's writes for this task keep failing.
    """

    lanes: tuple[Lane, ...] = ()
    branch: Branch | None = None
    landed: str | None = None
    has_result: bool = True
    error: str = ""


@dataclass(frozen=True)
class Snapshot:
    """The target's newest commit, each task by name, and the number of lanes in the quorum."""

    target: str
    tasks: Mapping[str, TaskState]
    lane_count: int
