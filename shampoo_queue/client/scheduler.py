"""Fire schedules in the background of workers and servers. Failures are logged and never stop the host process."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from shampoo_queue.client import AsyncShampoo
from shampoo_queue.client.binding import SyncExecute
from shampoo_queue.contract.errors import EngineError, ShampooError, Unavailable
from shampoo_queue.operations import schedules
from shampoo_queue.operations.caller import Caller, Operator
from shampoo_queue.operations.queries import Scope
from shampoo_queue.storage.commands import Command, Operation
from shampoo_queue.storage.keys import build_key

log = logging.getLogger(__name__)


class Scheduler:
    """Fires the schedules that one caller can see. ``caught_up`` is set once a pass has reached the server."""

    def __init__(self, scope: Scope, profile: str, declared: Sequence[Mapping[str, Any]] = ()) -> None:
        self.caught_up = False
        self._scope = scope
        self._index = build_key(profile, "schedules")
        self._declared = declared
        self._problems: list[str] = []
        self._stopped = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self, execute: SyncExecute) -> None:
        """Run passes on a new thread."""

        def run() -> None:
            while not self._stopped.is_set():
                self._stopped.wait(self.poll(execute))

        self._thread = threading.Thread(target=run, name="shampoo-scheduler", daemon=True)
        self._thread.start()

    def stop(self, wait_seconds: float = 0.0) -> None:
        """Let the thread exit after its current pass."""
        self._stopped.set()
        if self._thread:
            self._thread.join(wait_seconds)

    def poll(self, execute: SyncExecute) -> float:
        """Run one pass, and return the seconds until the next."""
        try:
            return execute(self._fire())
        except Exception as error:
            return self._record_failure(error)

    async def poll_async(self, shampoo: AsyncShampoo) -> float:
        """Like `poll`."""
        try:
            return await shampoo.execute(self._fire())
        except Exception as error:
            return self._record_failure(error)

    def _fire(self) -> Operation[float]:
        remote = isinstance(self._scope, Caller) and self._scope.remote
        if not self._declared and not remote and not (yield Command(("EXISTS", self._index))):
            self._record_pass([])
            return schedules.POLL_SECONDS
        result = yield from schedules.fire_schedules(self._scope, self._declared, replace=not self.caught_up)
        self._record_pass(result["problems"])
        return result["wait_seconds"]

    def _record_failure(self, error: Exception) -> float:
        if not isinstance(error, Unavailable | EngineError):  # The host process reports outages.
            reason = error if isinstance(error, ShampooError) else type(error).__name__
            self._record_pass([f"cannot fire schedules: {reason}"])
        return schedules.POLL_SECONDS

    def _record_pass(self, problems: list[str]) -> None:
        for problem in sorted({*problems} - {*self._problems}):
            log.warning("%s", problem)
        self.caught_up, self._problems = True, problems


async def run_schedules(list_profiles: Callable[[], Awaitable[Mapping[str, AsyncShampoo]]]) -> None:
    """Fire the schedules of every profile that ``list_profiles`` returns, until cancelled."""
    schedulers: dict[str, Scheduler] = {}
    while True:
        passes = []
        with suppress(ShampooError):
            for profile, shampoo in (await list_profiles()).items():
                scheduler = schedulers.setdefault(profile, Scheduler(Operator("scheduler"), profile))
                passes.append(scheduler.poll_async(shampoo))
        await asyncio.sleep(min(await asyncio.gather(*passes), default=schedules.POLL_SECONDS))
