"""The model of claim order: which jobs a claim may return. Where the contract promises no order, there are several.

A claim of one kind follows that kind's rotation. A claim of any kind merges the rotation "" with those of the limited
kinds that have a free slot. The entry that has waited longest has the turn, and its project spends it on its first job.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from math import ceil, inf

from tests.system.model.order import Job
from tests.system.model.reservations import Reservation, Reservations


@dataclass(frozen=True)
class Turn:
    """One way to explain why a claim got a job."""

    rotation: str
    front: float  # no entry that is behind this tick can have had the turn
    is_new: bool  # False for a further job of the project's share


@dataclass
class UnclearTurns:
    """Since a tick, a project has gone to the back in `count` of these rotations."""

    since: int
    rotations: set[str]
    count: int = 0


class Turns(Reservations):
    def __init__(self, now: int) -> None:
        super().__init__(now)
        self.last_rotations: set[str] = set()  # those in whose turn the last job may have been claimed
        self.unclear_turns: dict[str, UnclearTurns] = {}  # by project

    def choose_job(self, kind: str, chosen: Job | None, batch: list[Job], batch_size: int) -> Job | None:
        """Return what the caller gets after the jobs already in its `batch`. None is an empty claim.

        That is `chosen` if it is legal. Otherwise it is something legal, so that the results differ.
        """
        self.note_claim(kind)
        self.recheck_groups()
        ready = [job for job in self.find_ready(kind) if self.principal.covers(job.project)]
        possible = self.find_possible_reservations(ready)
        legal = self._find_legal_claims(kind, ready, possible.values(), batch, batch_size)
        job_id = chosen.job_id if chosen else ""
        if job_id not in legal:
            job_id = next(iter(legal))
        for resource, reservation in possible.items():
            others = [other for other in possible.values() if other is not reservation]
            if job_id not in self._find_legal_claims(kind, ready, others, batch, batch_size):
                self.note_reservation(resource, reservation)
        if not job_id:
            return None
        self.tick += 1
        self._move_back(self.jobs[job_id], legal[job_id])
        self.end_reservations(self.jobs[job_id])
        return self.jobs[job_id]

    def _find_legal_claims(
        self, kind: str, ready: list[Job], reservations: Iterable[Reservation], batch: list[Job], batch_size: int
    ) -> dict[str, list[Turn]]:
        """Return the turns in which each job may be claimed, by job ID. An empty ID is an empty claim."""
        allowed, required = self.apply_limits(ready, {job_id for each in reservations for job_id in each.job_ids})
        waiting = {(self._find_rotation(kind, job), job.project) for job in required}
        front = min((self.find_latest_position(*entry) for entry in waiting), default=inf)
        entries = {(kind, job.project) for job in ready}
        entries |= {
            (self._find_rotation(kind, job), job.project) for job in ready if self.count_kind_slots(job.kind)[1] > 0
        }
        turns = [
            (project, Turn(name, front, True)) for name, project in entries if self.rotation[name, project] <= front
        ]
        for name in self.last_rotations if batch else ():  # a project's share may come in one piece
            project = batch[-1].project
            share = ceil(batch_size / max(1, sum(other == name for other, _ in waiting)))
            if sum(job.project == project for job in batch[-share:]) < share:
                turns.append((project, Turn(name, front, False)))
        legal: dict[str, list[Turn]] = {} if required else {"": []}
        for project, turn in turns:
            for job in self._find_first_jobs(turn.rotation, project, allowed, required):
                legal.setdefault(job.job_id, []).append(turn)
        return legal

    def _find_rotation(self, kind: str, job: Job) -> str:
        """Return the rotation that is sure to lead a claim with this kind filter to a job."""
        return job.kind if self.is_limited(job.kind) else kind

    def _find_first_jobs(self, rotation: str, project: str, allowed: list[Job], required: list[Job]) -> list[Job]:
        """Return the jobs that a project may spend a turn on.

        Outside its own turn, a limited kind has only the slots that the projects ahead cannot need: with 3 free slots
        and 2 projects ahead, it has 1.
        """
        candidates = [job for job in allowed if job.project == project]
        surely_open = {job.kind for job in candidates}
        maybe_open = set(surely_open)
        for kind in filter(self.is_limited, maybe_open - {rotation}):
            fewest_slots, most_slots = self.count_kind_slots(kind)
            if fewest_slots <= len(self.find_projects_maybe_ahead(kind, project)):
                surely_open.remove(kind)
            if most_slots <= len(self.find_projects_surely_ahead(kind, project)):
                maybe_open.remove(kind)
        ranks = [job.rank for job in required if job.project == project and job.kind in surely_open]
        return [job for job in candidates if job.kind in maybe_open and job.best_rank <= min(ranks, default=job.rank)]

    def _move_back(self, job: Job, turns: list[Turn]) -> None:
        """Move a project back in the rotation whose turn it was, and in a limited kind that it was served."""
        self.last_rotations = {turn.rotation for turn in turns}
        self.coverage["limited kind's turn spent on another"] += self.last_rotations.isdisjoint(("", job.kind))
        for name in self.last_rotations:
            self.maybe_moved[name, job.project] = self.tick
        if len(self.last_rotations) == 1:
            self.rotation[turns[0].rotation, job.project] = self.tick
        elif all(turn.is_new for turn in turns):
            self._count_unclear_turn(job.project, turns[0].front)
        if self.is_limited(job.kind):
            self.rotation[job.kind, job.project] = self.tick

    def _count_unclear_turn(self, project: str, front: float) -> None:
        """A project that is ahead of another in 2 rotations gets 2 turns before it, even if their order is unknown."""
        unclear = self.unclear_turns.get(project)
        if not unclear or unclear.since <= front:  # the same entry may have had both turns
            unclear = self.unclear_turns[project] = UnclearTurns(self.tick, set())
        unclear.rotations |= self.last_rotations
        unclear.count += 1
        if unclear.count >= len(unclear.rotations):
            for name in unclear.rotations:
                self.rotation[name, project] = max(self.rotation[name, project], unclear.since)
