"""Breadth-first search over queue states: try every step in every distinct state, up to a depth."""

import itertools
import pickle
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass

from shampoo_queue.storage.keys import prefix
from tests.system.model.harness import Harness
from tests.system.model.model import Model

Step = Callable[[], object]

# KEYS[1] is a hash of checkpoints, ARGV[1] a field of it, and ARGV[2] a pattern that matches the profile's keys.
_SAVE = """
local saved = {}
for n, key in ipairs(redis.call('KEYS', ARGV[2])) do
  saved[n] = { key, math.max(0, redis.call('PTTL', key)), redis.call('DUMP', key) }
end
return redis.call('HSET', KEYS[1], ARGV[1], cmsgpack.pack(saved))
"""
_RESTORE = """
redis.call('DEL', unpack(redis.call('KEYS', ARGV[2])))
for _, entry in ipairs(cmsgpack.unpack(redis.call('HGET', KEYS[1], ARGV[1]))) do
  redis.call('RESTORE', unpack(entry))
end
return 1
"""


@dataclass(frozen=True)
class _Checkpoint:
    number: int
    model: bytes
    trace: list[str]


class Explorer:
    """Explores from the harness's current state.

    Args:
        harness: The queue and model. Both are restored from a checkpoint between steps.
        steps: Returns the steps to try in the harness's current state.
        fingerprint: Equal for states that behave alike from now on.
    """

    def __init__(
        self, harness: Harness, steps: Callable[[Harness], Iterable[Step]], fingerprint: Callable[[Model], Hashable]
    ) -> None:
        self._harness, self._steps, self._fingerprint = harness, steps, fingerprint
        self._key = f"checkpoints:{harness.queue.profile}"
        self._numbers = itertools.count()
        self._visited = {fingerprint(harness.model)}

    def explore(self, depth: int) -> int:
        """Cover all sequences of up to `depth` steps, and return the number of distinct states."""
        frontier = [self._save()]
        for _ in range(depth):
            frontier = [child for checkpoint in frontier for child in self._expand(checkpoint)]
        self._harness.queue.command("DEL", self._key)
        return len(self._visited)

    def _expand(self, checkpoint: _Checkpoint) -> Iterator[_Checkpoint]:
        harness = self._harness
        self._restore(checkpoint)
        harness.compare_state()
        contents, before = harness.queue.contents(), self._observe()
        for step in list(self._steps(harness)):
            result = step()
            may_update_indexes = result in ({"claimed": False}, []) or step in (harness.expire, harness.prune)
            # A renewal stores the lease's length even if its end stays the same.
            is_renewal = isinstance(result, dict) and result.keys() == {"job_id", "lease_until"}
            if self._observe() == before and not may_update_indexes and not is_renewal:
                harness.assert_equal(harness.queue.contents(), contents)  # rejections and no-ops write nothing
                del harness.trace[len(checkpoint.trace) :]
                continue
            if (fingerprint := self._fingerprint(harness.model)) not in self._visited:
                self._visited.add(fingerprint)
                yield self._save()
            self._restore(checkpoint)

    def _observe(self) -> Hashable:
        model = self._harness.model
        return self._fingerprint(model), model.now, len(model.events)

    def _save(self) -> _Checkpoint:
        checkpoint = _Checkpoint(next(self._numbers), pickle.dumps(self._harness.model), list(self._harness.trace))
        self._run_script(_SAVE, checkpoint)
        return checkpoint

    def _restore(self, checkpoint: _Checkpoint) -> None:
        harness = self._harness
        self._run_script(_RESTORE, checkpoint)
        harness.model, harness.trace = pickle.loads(checkpoint.model), list(checkpoint.trace)
        harness.clock.now = harness.model.now

    def _run_script(self, script: str, checkpoint: _Checkpoint) -> None:
        queue = self._harness.queue
        queue.command("EVAL", script, 1, self._key, checkpoint.number, f"{prefix(queue.profile)}*")
