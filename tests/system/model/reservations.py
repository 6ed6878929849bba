"""The model of reserved slots: when a claim may pass over a job although its limit or group has a free slot.

A limit or group may keep its last free slot for a queue that is ahead in line and has had a recent claim. Nobody sees
such a reservation begin, so the model counts from the first claim that nothing else explains. If that is at 0 s,
claims may be refused until 5 s, and again from 10 s or as soon as that queue has been served.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from tests.system.model.order import ClaimOrder, Job

RESERVATION_MS = 5000
REST_MS = 10_000  # after a reservation that was not used
RECENT_CLAIM_MS = 30_000
RECHECK_MS = 1000  # until a group notices that it need not reserve a slot any longer

Resource = tuple[str, ...]  # a limited kind, or a project and a group


@dataclass
class Reservation:
    """A slot that may be reserved for one of `queues`, so that `job_ids` have to wait."""

    seen_at: int
    queues: set[tuple[str, str]] = field(default_factory=set)  # project and kind
    job_ids: set[str] = field(default_factory=set)


class Reservations(ClaimOrder):
    def __init__(self, now: int) -> None:
        super().__init__(now)
        self.claimed_at: dict[tuple[str, str], int] = {}  # the last claim, by grant and kind filter
        self.reservations: dict[Resource, Reservation] = {}  # those that a claim has revealed
        self.highest_time = now

    def set_time(self, now: int) -> None:
        super().set_time(now)
        self.highest_time = max(self.highest_time, now)
        self.reservations = {
            resource: seen
            for resource, seen in self.reservations.items()
            if seen.seen_at <= now < seen.seen_at + REST_MS  # it may have begun almost 5 s before it was seen
        }
        self.note_group_rivals()

    def note_claim(self, kind: str) -> None:
        """Remember that the caller has asked for a kind, or with an empty `kind` for any."""
        for grant in self.principal.grants:
            self.claimed_at[grant, kind] = max(self.now, self.claimed_at.get((grant, kind), 0))
        self.note_group_rivals()

    def note_group_rivals(self) -> None:
        """Remember the kinds for which a group may keep its last slot. Call this after each change."""
        grouped = [job for job in self.find_ready("") if job.group and self.count_group_slots(job) > 0]
        for job in grouped:
            if self.count_group_slots(job) > 1:
                continue
            for kind in {other.kind for other in grouped if job.may_be_behind(other)} - {job.kind}:
                _, most_slots = self.count_kind_slots(kind)
                if most_slots > 0 and self._has_recent_claim(job.project, kind):
                    job.rivals[kind] = max(job.rivals.get(kind, 0), self.now + RECHECK_MS)

    def recheck_groups(self) -> None:
        """A project that has waited for a reserved slot may rejoin the rotations as late as this claim."""
        for job in self.find_ready(""):
            if job.rivals:
                self.last_change[job.project] = self.tick
            job.rivals = {kind: until for kind, until in job.rivals.items() if until > self.now}

    def find_possible_reservations(self, jobs: list[Job]) -> dict[Resource, Reservation]:
        """Return the reservations that may keep the caller from any of these jobs."""
        possible: dict[Resource, Reservation] = {}
        for job in jobs:
            for resource, queue in self._find_queues_ahead(job):
                seen = self.reservations.get(resource)
                if seen and (queue not in seen.queues or self.now >= seen.seen_at + RESERVATION_MS):
                    continue
                reservation = possible.setdefault(resource, Reservation(seen.seen_at if seen else self.now))
                reservation.queues.add(queue)
                reservation.job_ids.add(job.job_id)
        return possible

    def note_reservation(self, resource: Resource, reservation: Reservation) -> None:
        """Start to count the time of a reservation that a claim has revealed."""
        self.coverage["slot of a limit reserved" if len(resource) == 1 else "slot of a group reserved"] += 1
        if self.now == self.highest_time:  # otherwise it may have begun at a later time than this
            self.reservations[resource] = reservation

    def end_reservations(self, claimed: Job) -> None:
        for resource in ((claimed.kind,), (claimed.project, claimed.group)):
            seen = self.reservations.get(resource)
            if seen and (claimed.project, claimed.kind) in seen.queues:
                del self.reservations[resource]

    def _has_recent_claim(self, project: str, kind: str) -> bool:
        filters = [(grant, asked) for grant in (project, "*") for asked in (kind, "")]
        return any(self.now < self.claimed_at[each] + RECENT_CLAIM_MS for each in filters if each in self.claimed_at)

    def _find_queues_ahead(self, job: Job) -> Iterator[tuple[Resource, tuple[str, str]]]:
        for kind in job.rivals:
            yield (job.project, job.group), (job.project, kind)
        fewest_slots, _ = self.count_kind_slots(job.kind)
        if fewest_slots != 1:
            return
        for project in self.find_projects_maybe_ahead(job.kind, job.project):
            if not self.principal.covers(project) and self._has_recent_claim(project, job.kind):
                yield (job.kind,), (project, job.kind)
