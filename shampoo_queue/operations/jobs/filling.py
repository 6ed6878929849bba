"""Name the jobs that a job creates for a batch, so that its next run creates none of them again.

The queue's side is in `lua/engine/creation/filling.lua`.
"""

import hashlib
import re
import threading
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from contextvars import ContextVar
from typing import Any

from shampoo_queue.contract.errors import InvalidArgument, ToolError
from shampoo_queue.operations.jobs.running_step import current_step

_KEY = re.compile(r"[0-9a-f-]{36} [0-9]{1,18} [0-9a-f]{32}\.[0-9]{1,18}")

current_fill: ContextVar[Fill | None] = ContextVar("current_fill", default=None)  # that of the innermost `with` block


class Fill:
    """One run's filling of one batch. Threads may share it.

    Attributes:
        secret: The same in each run, and unknown to other projects. The IDs of jobs in an outbox derive from it.
    """

    def __init__(self, batch_id: str, fence: int, secret: str = "") -> None:
        self.secret = secret
        self._prefix = f"{batch_id} {fence} "
        self._lock = threading.Lock()
        self._occurrences: Counter[str] = Counter()
        self._rejected: dict[str, list[str]] = defaultdict(list)

    def take_key(self, job: Mapping[str, Any]) -> str:
        """Return the key of the next occurrence of a job, whose payload is already encoded.

        The project counts too, so that a run which visits its tenants in another order leaves none out.
        """
        identity = repr((job.get("kind"), job.get("project"), job.get("payload") or "", current_step.get()))
        digest = hashlib.sha256(identity.encode()).hexdigest()[:32]
        with self._lock:
            if self._rejected.get(digest):
                return self._rejected[digest].pop()
            self._occurrences[digest] += 1
            return f"{self._prefix}{digest}.{self._occurrences[digest]}"

    def note_error(self, key: str, error: ToolError) -> None:
        """Free the key of a job that was rejected, such as by a quota. Enqueueing it again is no second occurrence."""
        if not (error.resend or error.outcome_unknown):
            self.free_key(key)

    def free_key(self, key: str) -> None:
        """Give the key of a job that was not created to its next occurrence."""
        with self._lock:
            self._rejected[key.removeprefix(self._prefix).partition(".")[0]].append(key)


def find_fill(options: Mapping[str, Any]) -> Fill | None:
    """Return the fill of a `Batch` that a job's options name, or else that of the block which enqueues it."""
    named = [options.get("batch_id")]
    for name in ("after", "after_any"):
        if name in options and isinstance(options[name], Collection):
            named += options[name]
    for batch in named:
        fill: Fill | None = getattr(batch, "_fill", None)
        if fill:
            return fill
    return current_fill.get()


def check_key(key: object) -> str:
    """Validate and return a key from `Fill.take_key`, which scripts take as the option `fill`."""
    if isinstance(key, str) and _KEY.fullmatch(key):
        return key
    raise InvalidArgument("fill is set by app.batch(): leave it out")


def drop_fence(key: str) -> str:
    """Return the key for a job that was committed to an outbox, and so stays valid when its run has ended."""
    batch_id, _fence, job = key.split()
    return f"{batch_id} 0 {job}"
