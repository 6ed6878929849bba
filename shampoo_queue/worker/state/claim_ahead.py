"""Decides how many jobs a worker claims ahead of its free slots, and keeps them in line until they start.

With short jobs, a worker that claims only for free slots mostly waits for Redis. So each kind has an *allowance*: as
many jobs may wait as the worker has run in the last 50 ms. With 8 threads, that is 80 jobs of 5 ms each, and none of
200 ms. An idle worker has no allowance, so a burst of new jobs spreads over the fleet.

The server decides which jobs may wait; see `lua/engine/claim/ahead.lua`.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable
from itertools import count
from math import inf
from operator import itemgetter

from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.state.leases import Lease

# How many seconds of work may wait in the worker. A job that runs for this long or longer is not a short job.
AHEAD_SECONDS = 0.05
# The most jobs that may be claimed ahead: one full batch to run, and another on its way from the server.
MAX_AHEAD = 200
MAX_WAIT_SECONDS = 0.5
# A kind is claimed ahead only after more than this many short runs in a row. If half of a kind's jobs are long, such a
# streak is very unlikely.
WARM_UP_RUNS = 20


class Allowances:
    """Tracks each kind's recent short runs, which decide how many of its jobs may be claimed ahead."""

    def __init__(self) -> None:
        self._streaks: dict[str, int] = {}  # short runs in a row, by kind
        self._recent: deque[tuple[float, str]] = deque(maxlen=MAX_AHEAD)  # when a short run ended, and its kind

    def record_run(self, handler: Handler, seconds: float, now: float) -> None:
        """Allow one more job after a short run, and none after a long one.

        A handler with one attempt never gets an allowance, because a crash costs each waiting job an attempt.
        """
        if seconds >= AHEAD_SECONDS:
            self.reset(handler.kind)
        elif handler.attempts > 1:
            streak = self._streaks[handler.kind] = self._streaks.get(handler.kind, 0) + 1
            if streak > WARM_UP_RUNS:
                self._recent.append((now, handler.kind))

    def reset(self, kind: str) -> None:
        """Stop claiming a kind ahead, until it has again had more than `WARM_UP_RUNS` short runs in a row."""
        if self._streaks.pop(kind, 0) > WARM_UP_RUNS:
            others = [(ended_at, other) for ended_at, other in self._recent if other != kind]
            self._recent = deque(others, maxlen=MAX_AHEAD)

    def by_kind(self, now: float) -> Counter[str]:
        """Return how many jobs of each kind may wait."""
        while self._recent and self._recent[0][0] <= now - AHEAD_SECONDS:
            self._recent.popleft()
        return Counter(map(itemgetter(1), self._recent))


# A job's number in the order of the claims, the latest time at which it may start, and its lease.
_Entry = tuple[int, float, Lease]


class WaitingLine:
    """The claimed jobs that have not started. Each kind has its own queue, so a kind without a slot blocks no other."""

    def __init__(self) -> None:
        # A handler's entry is removed when its queue empties.
        self._queues: defaultdict[Handler, deque[_Entry]] = defaultdict(deque)
        self._numbers = count()

    def __len__(self) -> int:
        return sum(map(len, self._queues.values()))

    @property
    def next_deadline(self) -> float:
        """When the first job has waited for as long as it may."""
        earliest = inf
        for queue in self._queues.values():
            _, deadline, _ = queue[0]
            earliest = min(earliest, deadline)
        return earliest

    def by_kind(self) -> Counter[str]:
        """Return how many jobs of each kind are waiting."""
        return Counter({handler.kind: len(queue) for handler, queue in self._queues.items()})

    def add(self, lease: Lease, deadline: float) -> None:
        """Put a job at the back. Its deadline must not be earlier than those of the jobs before it."""
        self._queues[lease.handler].append((next(self._numbers), deadline, lease))

    def take_next(self, has_room: Callable[[Handler], bool]) -> Lease | None:
        """Remove and return the oldest job that has a slot."""
        oldest = None
        for handler, queue in self._queues.items():
            if has_room(handler) and (oldest is None or queue[0] < oldest[0]):
                oldest = queue
        if oldest is None:
            return None
        _, _, lease = oldest.popleft()
        if not oldest:
            del self._queues[lease.handler]
        return lease

    def take_kind(self, handler: Handler) -> list[Lease]:
        """Remove and return the jobs of one kind."""
        return [lease for _, _, lease in self._queues.pop(handler, ())]

    def take_all(self) -> list[Lease]:
        """Remove and return every job."""
        leases = [lease for queue in self._queues.values() for _, _, lease in queue]
        self._queues.clear()
        return leases
