"""Build histories by hand, to test the checker."""

from dataclasses import dataclass
from typing import Any

from tests.soak.decoding import Event
from tests.soak.history import Entity, History, ServerClock
from tests.soak.invariants import EVENT_OF_ACTION
from tests.soak.model import ACCEPTED, ACTIONS_WITHOUT_EVENT, UNKNOWN, Call, Claim
from tests.soak.workload import ROLES

LEASE_MS = 10_000
NS_PER_MS = 1_000_000


@dataclass(frozen=True)
class Timeline:
    """An immutable list of calls on one job or lane. Times are milliseconds, and all clocks agree."""

    calls: tuple[Call, ...] = ()

    def call(
        self,
        at: int,
        client: str,
        action: str,
        result: Any = ACCEPTED,
        *,
        argument: Any = 0,
        fence: int = 0,
        until: float | None = None,
    ) -> Timeline:
        """Append a call that starts at `at`, and returns a millisecond after `until` (by default, after `at`)."""
        has_event = action == "claim" or (result in (ACCEPTED, UNKNOWN) and action not in ACTIONS_WITHOUT_EVENT)
        version = 1 + sum(call.version > 0 for call in self.calls) if has_event else 0
        start, end = at * NS_PER_MS, ((until or at) + 1) * NS_PER_MS
        latest = at if has_event else until or at
        call = Call(start, end, client, ROLES[client], action, argument, fence, result, at, latest, version)
        return Timeline((*self.calls, call))

    def claim(self, at: int, client: str, attempt: int, fence: int | None = None) -> Timeline:
        """Append a successful claim. The fence defaults to the time."""
        return self.call(at, client, "claim", Claim(attempt, fence or at, at + LEASE_MS), argument=LEASE_MS)

    def amend(self, **fields: Any) -> Timeline:
        """Replace fields of the last call."""
        return Timeline((*self.calls[:-1], self.calls[-1]._replace(**fields)))

    def to_job(self, job_id: str = "job") -> Entity:
        """Return a job of kind ``k`` with these calls and matching events."""
        events = []
        for call in self.calls:
            if call.version:
                attempts, fence, _ = call.result if call.action == "claim" else (0, 0, 0)
                name = f"job.{EVENT_OF_ACTION[call.action]}"
                events.append(
                    Event(name, job_id, call.client, call.earliest_ms, attempts, fence, "", call.start, call.version)
                )
        return Entity(list(self.calls), events, "k", "p")


def build_job_history(**jobs: Timeline) -> History:
    """Return the history of a queue with only these jobs."""
    clock = ServerClock((call.start, call.end, call.earliest_ms) for job in jobs.values() for call in job.calls)
    return History({job_id: job.to_job(job_id) for job_id, job in jobs.items()}, clock=clock)


QUEUED = Timeline().call(1_000, "c1", "create")
CLAIMED = QUEUED.claim(2_000, "w1", 1)  # the lease expires at 12,000
RENEWED = CLAIMED.call(11_000, "w1", "renew", argument=LEASE_MS, fence=2_000)
RELEASED = CLAIMED.call(3_000, "w1", "release")
COMPLETED = CLAIMED.call(3_000, "w1", "completed")
