"""What the conductor has read from the queue and the repository. It is all that the rules know."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime

from shampoo_queue.contract.results import Note
from shampoo_queue.contract.states import JobStatus
from shampoo_queue.shell.uncommitted import split_output
from shampoo_queue.storage.codec import decode_int


@dataclass(frozen=True)
class Job:
    """A job of a lane.

    Attributes:
        key: Its `unique_key`.
        output: The end of a finished job's result, or else of its log.
        event: The ID of its latest event.
        last_error: A summary of why it failed or is back in the queue.
        error_type: The type of its last error, if it has failed.
        due_at: When it is due, if it is deferred or retrying.
        is_old: Whether it had completed before this conductor started. A person may have repaired the workers since,
            so such a job does not count towards `rules.MAX_RUNS_PER_TIP`.
        was_claimed: Whether a worker has ever had it.
        left_out: The paths that it had in its checkout but not in its commit, each with whether Git ignores it.
    """

    job_id: str
    key: str
    status: JobStatus
    cancelled: bool = False
    result_ref: str | None = None
    output: str = ""
    event: int = 0
    kind: str = ""
    last_error: str = ""
    error_type: str = ""
    due_at: datetime | None = None
    is_old: bool = False
    was_claimed: bool = False
    left_out: Mapping[str, bool] = field(default_factory=dict)

    @property
    def tip(self) -> str:
        """The branch's tip when the job was created."""
        return "".join(self.key.split(":")[3:])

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
    def progress(self) -> tuple[object, ...]:
        """A value that changes when the lane advances, and not with a status note or an unfinished job."""
        notes = len(self.notes) - len(self.list_notes("status"))
        finished = [job.event for job in self.jobs if job.is_finished]
        return self.state, self.review_state, self.merge_state, notes, finished

    @property
    def prompt(self) -> str | None:
        """The prompt that was noted last. The first has the key `task`, and an edited one `task:<n>`."""
        return next((note.text for note in reversed(self.notes) if note.key.partition(":")[0] == "task"), None)

    @property
    def has_started(self) -> bool:
        """Whether an agent has been given the prompt."""
        return bool(self.list_notes("answer")) or any(job.was_claimed for job in self.jobs)

    @property
    def left_out(self) -> Mapping[str, bool]:
        """The paths that this revision's code job left out of its commit, each with whether Git ignores it.

        Without a completed code job, they are read from the summary in the last `answer` note.
        """
        jobs = [job for job in self.find_jobs("code") if job.status == "completed"]
        if jobs:
            return jobs[-1].left_out
        answers = self.list_notes("answer")
        return split_output(answers[-1].text)[1] if answers else {}

    @property
    def problems(self) -> list[Note]:
        """The notes that sent the lane back for more work. Each used a round, except one about ignored files."""
        return self.list_notes("problem")

    @property
    def conflicts(self) -> list[Note]:
        """The notes that sent it back to resolve a conflict, which uses no round."""
        return self.list_notes("conflict")

    @property
    def revision(self) -> int:
        """How often the lane was sent back for a problem or a conflict. Keys of notes and jobs include this number."""
        return len(self.problems) + len(self.conflicts)

    @property
    def is_abandoned(self) -> bool:
        """Whether somebody has given the lane up."""
        return self.state in ("failed", "cancelled") or self.merge_state == "skipped"

    @property
    def submitted(self) -> str | None:
        """The commit that was submitted in this revision."""
        note = self.find_note(f"submit:{self.revision}")
        return note.text.rpartition(" ")[2] if note else None

    def list_notes(self, name: str) -> list[Note]:
        """Return the notes with keys such as `problem:1` and `problem:2`."""
        return [note for note in self.notes if note.key.startswith(f"{name}:")]

    def list_comments(self, after: str) -> list[Note]:
        """Return the notes without a key, which people write, that follow the note with the key ``after``."""
        start = self.find_note(after)
        assert start
        return [note for note in self.notes if note.number > start.number and not note.key]

    def find_note(self, key: str) -> Note | None:
        """Return the note that has this key."""
        return next((note for note in self.notes if note.key == key), None)

    def job_key(self, step: str, tip: str) -> str:
        """Return the `unique_key` of a step in this revision."""
        return f"{self.lane_id}:{step}:{self.revision}:{tip}"

    def find_jobs(self, step: str) -> list[Job]:
        """Return the jobs of a step in this revision."""
        return [job for job in self.jobs if job.key.split(":")[1:3] == [step, str(self.revision)]]


@dataclass(frozen=True)
class Branch:
    """A task's branch.

    Attributes:
        tip: Its newest commit.
        base: The commit of the target that it was last brought up to date with; see `history`.
        conflict: The tip's message, if it is a merge that was committed with conflicts.
        markers: The files that still have the conflict markers of such a merge.
        is_empty: Whether the tip has the same files as the base.
        matches_submission: Whether its tree is the submitted change, cleanly applied to the base.
        has_recorded_base: False if the tip is somebody else's commit, which does not name the base.
    """

    tip: str
    base: str
    conflict: str = ""
    markers: tuple[str, ...] = ()
    is_empty: bool = False
    matches_submission: bool = True
    has_recorded_base: bool = True


@dataclass(frozen=True)
class TaskState:
    """One task.

    Attributes:
        lanes: Its lanes, oldest first. Each replaces the one before it.
        landed: The commit that was pushed for the newest lane, if that is `done`.
        is_removed: Whether the newest lane is merged, but the target does not have its commit.
        has_result: Whether the `result_ref` of this revision's code job is a commit that can be merged.
        error: Why the conductor's writes for this task keep failing.
    """

    lanes: tuple[Lane, ...] = ()
    branch: Branch | None = None
    landed: str | None = None
    is_removed: bool = False
    has_result: bool = True
    error: str = ""

    @property
    def ticket(self) -> int:
        """The number of the task's latest ticket for the merge queue, or 0; see `rules.decide`."""
        notes = [note for lane in self.lanes for note in lane.list_notes("ticket")]
        return max((decode_int(note.key.removeprefix("ticket:")) for note in notes), default=0)


@dataclass(frozen=True)
class Snapshot:
    """The target's newest commit, each task by name, and the number of lanes in the quorum."""

    target: str
    tasks: Mapping[str, TaskState]
    lane_count: int

    @property
    def last_ticket(self) -> int:
        """The highest number that the merge queue has given out, or 0."""
        return max(state.ticket for state in self.tasks.values())
