"""What the rules can decide for a task, and the writes that they can ask for."""

from dataclasses import dataclass

from shampoo_queue.contract.states import LaneState, MergeOutcome, ReviewDecision


@dataclass(frozen=True)
class CreateLane:
    """Create a lane on the task's branch."""

    depends_on: str | None


@dataclass(frozen=True)
class SetState:
    """Change a lane's execution state."""

    lane_id: str
    state: LaneState


@dataclass(frozen=True)
class Review:
    """Submit a lane, or record the verdict."""

    lane_id: str
    decision: ReviewDecision


@dataclass(frozen=True)
class RecordMerge:
    """Record a lane's merge state."""

    lane_id: str
    outcome: MergeOutcome
    commit: str | None = None


@dataclass(frozen=True)
class AddNote:
    """Add a note, unless the lane already has a note with this key."""

    lane_id: str
    key: str
    text: str


@dataclass(frozen=True)
class NoteDiff:
    """Add a note with the diff from `base` to `tip`, cut to fit, unless the lane already has a note with this key."""

    lane_id: str
    key: str
    base: str
    tip: str


@dataclass(frozen=True)
class Enqueue:
    """Create a job in a lane. Its label is the step."""

    lane_id: str
    step: str
    kind: str
    key: str
    max_attempts: int
    payload: str


@dataclass(frozen=True)
class CancelJob:
    """Cancel a job whose result is no longer needed."""

    job_id: str


@dataclass(frozen=True)
class StartBranch:
    """Start the task's branch with the target's files. `tip` is set if the branch exists from an earlier run."""

    tip: str | None
    target: str


@dataclass(frozen=True)
class MergeResult:
    """Apply a code job's change, from `start` to `result`, to the task's branch."""

    tip: str
    job_id: str
    start: str
    result: str
    target: str


@dataclass(frozen=True)
class MergeTarget:
    """Bring the task's branch up to date with the target."""

    tip: str
    target: str


@dataclass(frozen=True)
class Land:
    """Push the tip's tree to the target, as one commit on top of `parent`."""

    lane_id: str
    tip: str
    parent: str


@dataclass(frozen=True)
class DeleteRefs:
    """Delete the task's branch, and the refs that workers pushed for its lanes."""

    lane_ids: tuple[str, ...]


QueueWrite = CreateLane | SetState | Review | RecordMerge | AddNote | NoteDiff | Enqueue | CancelJob
GitWrite = StartBranch | MergeResult | MergeTarget | Land | DeleteRefs
Write = QueueWrite | GitWrite


@dataclass(frozen=True)
class Decision:
    """A task's next action. Without writes, the task waits, is stuck or is merged.

    Attributes:
        step: `waiting`, `start`, `code`, `check`, `review`, `problem`, `merge`, `merged` or `stuck`.
        detail: One line for a person.
        writes: To apply in order. The conductor may stop after any of them.
        job_id: The job that the task waits for, or that made it stuck.
        remedy: How to continue a task that is stuck or waits for a person.
        round: The number of the task's current round, from 1.
        is_warning: Whether a person should see the detail although the task goes on.
    """

    step: str
    detail: str
    writes: tuple[Write, ...] = ()
    job_id: str | None = None
    remedy: str | None = None
    round: int = 1
    is_warning: bool = False

    @property
    def is_passing(self) -> bool:
        """Whether this is a brief intermediate step, which is not printed because the next decision says more."""
        return bool(self.writes) and self.step not in ("problem", "merge") and not (self.remedy or self.is_warning)
