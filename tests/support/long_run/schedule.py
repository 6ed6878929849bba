"""Plan when faults are injected, and follow such a plan."""

import random
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

Entry = tuple[float, str]  # the seconds since the start, and the name of a fault or of the process to kill


class Schedule:
    """The clock of a run. While it waits, it calls `watch` every `poll_seconds`."""

    def __init__(self, watch: Callable[[], None], poll_seconds: float) -> None:
        self._watch = watch
        self._poll_seconds = poll_seconds
        self.restart()

    def restart(self) -> None:
        """Count the time from now."""
        self.started_at = time.monotonic()

    def now(self) -> float:
        """Return the seconds since the start."""
        return time.monotonic() - self.started_at

    def wait_until(self, at: float) -> None:
        """Wait, and call `watch` at least once."""
        self._watch()
        while self.now() < at:
            time.sleep(self._poll_seconds)
            self._watch()

    def wait(self, seconds: float) -> None:
        """Like `wait_until`, for a duration."""
        self.wait_until(self.now() + seconds)

    def follow(self, plan: Iterable[Entry], inject: Callable[[str], None], until: float) -> None:
        """Inject each fault at its time, or as soon as the one before it is over. None starts after `until`."""
        for at, name in plan:
            if at >= until:
                return
            self.wait_until(at)
            if self.now() < until:
                inject(name)

    def draw(self, rng: random.Random, weights: Mapping[str, int], mean_seconds: float) -> Iterator[Entry]:
        """Yield an endless plan. Each fault comes a random time after the end of the one before it."""
        while weights:
            (name,) = rng.choices(list(weights), list(weights.values()))
            yield self.now() + rng.expovariate(1 / mean_seconds), name


def spread(rng: random.Random, names: Sequence[str], first: float, last: float) -> Iterator[Entry]:
    """Yield a plan that has each name once, in random order, and evenly spread between two times."""
    for index, name in enumerate(rng.sample(names, len(names))):
        yield first + (last - first) * (index + rng.random()) / len(names), name
