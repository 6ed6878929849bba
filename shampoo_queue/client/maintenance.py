"""Background retention for long-running processes such as workers and servers.

A lock with a timeout lets one process at a time prune a profile. Failures are logged and never stop the host process.
"""

from __future__ import annotations

import asyncio
import logging
import random
import threading
import uuid
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from shampoo_queue.clock import now
from shampoo_queue.contract.errors import NotDurable, ShampooError
from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.retention import Batch, Retention, Totals
from shampoo_queue.storage.commands import Operation, OperationCancelled, Sleep
from shampoo_queue.transport.durability import defer_not_durable

if TYPE_CHECKING:
    from shampoo_queue.client import AsyncShampoo, Shampoo

INTERVAL_SECONDS = 60.0
LOCK_SECONDS = 60.0
MAX_PASS_SECONDS = 20.0
MIN_PAUSE_SECONDS = 0.005
SHUTDOWN_SECONDS = 1.0

log = logging.getLogger(__name__)


class Maintenance:
    """Runs retention passes over one profile."""

    def __init__(self, profile: str) -> None:
        self._profile = profile
        self._lock_name = uuid.uuid4().hex
        self._retention = Retention(Operator("maintenance"), profile)
        # Deletions not yet recorded in the history. After a failed pass, the next one records them.
        self._deleted = Totals()
        self._last_problem = ""

    def once(self, should_stop: Callable[[], bool] = lambda: False) -> Operation[None]:
        """Run one pass, unless another process holds the lock. ``should_stop`` is checked between batches."""
        with suppress(NotDurable):  # If a deletion is rolled back, a later pass repeats it.
            yield from defer_not_durable(self._run_locked(should_stop))

    def log_failure(self, error: Exception) -> None:
        """Log why a pass failed, unless the previous pass failed the same way."""
        problem = type(error).__name__
        self._warn_once(problem, str(error) if isinstance(error, ShampooError) else problem)

    def _run_locked(self, should_stop: Callable[[], bool]) -> Operation[None]:
        if not (yield from self._retention.acquire_lock(self._lock_name, LOCK_SECONDS)):
            return
        try:
            yield from self._run_batches(should_stop)
        except OperationCancelled:
            yield from self._release_lock()
            raise
        yield from self._release_lock()

    def _release_lock(self) -> Operation[None]:
        yield from self._retention.release_lock(self._lock_name, self._deleted["jobs"], self._deleted["events"])
        self._deleted.clear()

    def _run_batches(self, should_stop: Callable[[], bool]) -> Operation[None]:
        deadline = now() + MAX_PASS_SECONDS
        error = ""
        for select in (self._retention.jobs_to_prune, self._retention.events_to_trim):
            previous = None
            while not should_stop() and now() < deadline:
                started_at = now()
                batch: Batch = yield from select(previous)
                deleted = yield from self._retention.delete(batch)
                self._deleted += deleted
                previous = batch if deleted else None
                error = error or batch.error
                # Pause as long as the batch took, leaving at least half of the server's time to other clients.
                yield Sleep(max(MIN_PAUSE_SECONDS, now() - started_at))
                if not batch.more:
                    break
        self._warn_once("corrupt" if error else "", error)

    def _warn_once(self, problem: str, message: str) -> None:
        if problem and problem != self._last_problem:
            log.warning("cannot prune profile %s: %s", self._profile, message)
        self._last_problem = problem


async def run_maintenance(list_profiles: Callable[[], Awaitable[Mapping[str, AsyncShampoo]]]) -> None:
    """Periodically prune every profile that ``list_profiles`` returns, until cancelled."""
    by_profile: dict[str, Maintenance] = {}
    last_error: type[Exception] | None = None
    while True:
        await asyncio.sleep(_next_delay())
        try:
            profiles = await list_profiles()
        except Exception as error:
            if type(error) is not last_error:
                log.warning("cannot list the profiles to prune: %s", error)
            last_error = type(error)
            continue
        last_error = None
        for profile, shampoo in profiles.items():
            maintenance = by_profile.setdefault(profile, Maintenance(profile))
            try:
                await shampoo.execute(maintenance.once())
            except Exception as error:
                maintenance.log_failure(error)


@contextmanager
def maintenance_thread(shampoo: Shampoo) -> Iterator[None]:
    """Periodically prune a profile in a background thread for the duration of a ``with`` block."""
    stop = threading.Event()
    thread = threading.Thread(target=_run_until_stopped, args=(shampoo, stop), name="maintenance", daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join(SHUTDOWN_SECONDS)  # An unreachable server must not delay shutdown.


def _run_until_stopped(shampoo: Shampoo, stop: threading.Event) -> None:
    maintenance = Maintenance(shampoo.profile)
    while not stop.wait(_next_delay()):
        try:
            shampoo.execute(maintenance.once(stop.is_set))
        except Exception as error:
            if not stop.is_set():
                maintenance.log_failure(error)


def _next_delay() -> float:
    """Return the seconds until the next pass, with jitter to spread out processes that started together."""
    return INTERVAL_SECONDS * random.uniform(0.5, 1.0)
