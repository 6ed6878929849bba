"""The periodic work of workers and servers: firing schedules and pruning. A failure never stops the host process."""

from __future__ import annotations

import asyncio
import logging
import random
import threading
import uuid
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache, partial
from typing import Any

from shampoo_queue.client import AsyncShampoo
from shampoo_queue.client.binding import AsyncExecute, SyncExecute
from shampoo_queue.clock import now
from shampoo_queue.contract.errors import EngineError, NotDurable, ShampooError, Unavailable
from shampoo_queue.operations import schedules
from shampoo_queue.operations.caller import Caller, Operator
from shampoo_queue.operations.queries import Scope
from shampoo_queue.operations.retention import Batch, CannotPrune, Retention, Totals
from shampoo_queue.storage.commands import Command, Operation, OperationCancelled, Sleep
from shampoo_queue.storage.keys import build_key
from shampoo_queue.transport.durability import defer_not_durable

INTERVAL_SECONDS = 60.0
MAX_PASS_SECONDS = 20.0
MIN_PAUSE_SECONDS = 0.005

ListProfiles = Callable[[], Awaitable[Mapping[str, AsyncShampoo]]]

log = logging.getLogger(__name__)


class PeriodicTask(ABC):
    """Repeats an operation, and logs each problem once for as long as it lasts."""

    quiet_errors: tuple[type[Exception], ...] = ()

    def __init__(self, action: str, interval_seconds: float, *, start_now: bool = False) -> None:
        self.wait_seconds = 0 if start_now else interval_seconds  # the time until the next pass
        self.caught_up = False  # a pass has ended without one of the `quiet_errors`, which are not logged
        self._action = action
        self._interval_seconds = interval_seconds
        self._problems: set[str] = set()
        self._last_error: type[Exception] | None = None
        self._stopped = threading.Event()
        self._thread: threading.Thread | None = None

    @abstractmethod
    def once(self) -> Operation[list[str]]:
        """Do one pass, and return a message for each problem that did not end it."""

    def start(self, execute: SyncExecute) -> None:
        """Run passes on a new thread."""

        def run() -> None:
            while not self._stopped.wait(self.wait_seconds):
                self.poll(execute)

        self._thread = threading.Thread(target=run, name=f"shampoo-{type(self).__name__.lower()}", daemon=True)
        self._thread.start()

    def stop(self, wait_seconds: float = 0.0) -> None:
        """Ask the thread to exit. The wait is limited, so that an unreachable server cannot delay a shutdown."""
        self._stopped.set()
        if self._thread:
            self._thread.join(wait_seconds)

    def poll(self, execute: SyncExecute) -> None:
        """Run one pass."""
        with self._guard_pass():
            self._record(execute(self.once()))

    async def poll_async(self, execute: AsyncExecute) -> float:
        """Run one pass, and return the seconds until the next."""
        with self._guard_pass():
            self._record(await execute(self.once()))
        return self.wait_seconds

    @contextmanager
    def _guard_pass(self) -> Iterator[None]:
        self.wait_seconds = self._interval_seconds
        previous_error, self._last_error = self._last_error, None
        try:
            yield
        except Exception as error:
            # Errors are compared by type, because a message can contain a new ID each time.
            if not (isinstance(error, self.quiet_errors) or type(error) is previous_error or self._stopped.is_set()):
                reason = error if isinstance(error, ShampooError) else type(error).__name__
                self._record([f"cannot {self._action}: {reason}"])
            self._last_error = type(error)

    def _record(self, problems: list[str]) -> None:
        for problem in sorted(set(problems) - self._problems):
            log.warning("%s", problem)
        self.caught_up, self._problems = True, set(problems)


class Scheduler(PeriodicTask):
    """Fires the schedules that one caller can see."""

    quiet_errors = (Unavailable, EngineError)  # The host process reports outages.

    def __init__(self, scope: Scope, profile: str, declared: Sequence[Mapping[str, Any]] = ()) -> None:
        super().__init__("fire schedules", schedules.POLL_SECONDS, start_now=True)
        self._scope = scope
        self._index = build_key(profile, "schedules")
        self._declared = declared

    def once(self) -> Operation[list[str]]:
        """Create the jobs that are due, and shorten the wait if a tick is near."""
        remote = isinstance(self._scope, Caller) and self._scope.remote
        if not self._declared and not remote and not (yield Command(("EXISTS", self._index))):
            return []
        result = yield from schedules.fire_schedules(self._scope, self._declared, replace=not self.caught_up)
        self.wait_seconds = result["wait_seconds"]
        return result["problems"]


class Maintenance(PeriodicTask):
    """Applies one profile's retention limits. A lock with a timeout lets one process at a time do so."""

    def __init__(self, profile: str) -> None:
        super().__init__(f"prune profile {profile}", _pick_interval())
        self._lock_name = uuid.uuid4().hex
        self._retention = Retention(Operator("maintenance"), profile)
        # Deletions not yet recorded in the history. After a failed pass, the next one records them.
        self._deleted = Totals()

    def once(self) -> Operation[list[str]]:
        """Prune for up to `MAX_PASS_SECONDS`, unless another process holds the lock."""
        with suppress(NotDurable):  # If a deletion is rolled back, a later pass repeats it.
            yield from defer_not_durable(self._run_locked())
        return []

    def _run_locked(self) -> Operation[None]:
        if not (yield from self._retention.acquire_lock(self._lock_name)):
            return
        try:
            yield from self._run_batches()
        except (OperationCancelled, CannotPrune):
            yield from self._release_lock()
            raise
        yield from self._release_lock()

    def _release_lock(self) -> Operation[None]:
        yield from self._retention.release_lock(self._lock_name, self._deleted["jobs"], self._deleted["events"])
        self._deleted.clear()

    def _run_batches(self) -> Operation[None]:
        deadline = now() + MAX_PASS_SECONDS
        for select in (self._retention.jobs_to_prune, self._retention.events_to_trim):
            previous, more = None, True
            while more and not self._stopped.is_set() and (started_at := now()) < deadline:
                batch: Batch = yield from select(previous)
                deleted = yield from self._retention.delete(batch)
                self._deleted += deleted
                previous, more = batch if deleted else None, batch.more
                # Pause as long as the batch took, leaving at least half of the server's time to other clients.
                yield Sleep(max(MIN_PAUSE_SECONDS, now() - started_at))


async def run_schedules(list_profiles: ListProfiles) -> None:
    """Fire the schedules of every listed profile, until cancelled."""
    get_task = cache(partial(Scheduler, Operator("scheduler")))
    while True:
        passes = []
        with suppress(ShampooError):
            passes = [get_task(name).poll_async(queue.execute) for name, queue in (await list_profiles()).items()]
        await asyncio.sleep(min(await asyncio.gather(*passes), default=schedules.POLL_SECONDS))


async def run_maintenance(list_profiles: ListProfiles) -> None:
    """Periodically prune the listed profiles, one at a time, until cancelled."""
    get_task = cache(Maintenance)
    while True:
        await asyncio.sleep(_pick_interval())
        with suppress(ShampooError):
            for name, queue in (await list_profiles()).items():
                await get_task(name).poll_async(queue.execute)


def _pick_interval() -> float:
    """Return the seconds between retention passes, with jitter to spread out processes that started together."""
    return INTERVAL_SECONDS * random.uniform(0.5, 1.0)
