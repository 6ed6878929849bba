"""Periodic tasks of workers and servers, such as firing schedules. A failure never stops the host process."""

import asyncio
import threading
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache, partial
from typing import Any

from shampoo_queue.client import AsyncShampoo
from shampoo_queue.client.binding import AsyncExecute, SyncExecute
from shampoo_queue.contract.errors import EngineError, ShampooError, Unavailable
from shampoo_queue.operations import schedules
from shampoo_queue.operations.calls.caller import Caller, Operator
from shampoo_queue.operations.queries.scope import Scope
from shampoo_queue.storage.keys import build_key
from shampoo_queue.storage.protocol import Command, Operation
from shampoo_queue.util import trace
from shampoo_queue.util.safe_logger import SafeLogger

ListProfiles = Callable[[], Awaitable[Mapping[str, AsyncShampoo]]]

# Periodic tasks do not log these errors. The worker or server already reports outages. A paused profile also raises
# `Unavailable`, but a pause is deliberate and needs no warning.
QUIET_ERRORS = (Unavailable, EngineError)

log = SafeLogger(__name__)


class PeriodicTask(ABC):
    """Repeats an operation, and logs each problem once for as long as it lasts."""

    def __init__(self, action: str, interval_seconds: float, *, start_now: bool = False) -> None:
        self.wait_seconds = 0 if start_now else interval_seconds  # the time until the next pass
        self.caught_up = False  # whether any pass has ended without one of the `QUIET_ERRORS`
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

        @trace.background()
        def run() -> None:
            while not self._stopped.wait(self.wait_seconds):
                self.poll(execute)

        thread = threading.Thread(target=run, name=f"shampoo-{type(self).__name__.lower()}", daemon=True)
        thread.start()
        # Store the thread only after it has started. A concurrent `stop` would fail to join an unstarted thread.
        self._thread = thread

    @property
    def is_started(self) -> bool:
        """Whether `start` was called."""
        return self._thread is not None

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
        previous_error = self._last_error
        self._last_error = None
        try:
            yield
        except Exception as error:
            # Errors are compared by type, because a message can contain a new ID each time.
            if not (isinstance(error, QUIET_ERRORS) or type(error) is previous_error or self._stopped.is_set()):
                reason = error if isinstance(error, ShampooError) else type(error).__name__
                self._record([f"cannot {self._action}: {reason}"])
            self._last_error = type(error)

    def _record(self, problems: list[str]) -> None:
        for problem in sorted(set(problems) - self._problems):
            log.warning("%s", problem)
        self.caught_up = True
        self._problems = set(problems)


class Scheduler(PeriodicTask):
    """Fires the schedules that one caller can see."""

    def __init__(self, scope: Scope, profile: str, declared: Sequence[Mapping[str, Any]] = ()) -> None:
        super().__init__("fire schedules", schedules.POLL_SECONDS, start_now=True)
        self._scope = scope
        self._profile = profile
        self._index = build_key(profile, "schedules")
        self._declared = declared
        # The project and name of each declared schedule that the caller was not allowed to store in the latest pass.
        self.denied: list[tuple[str, str]] = []

    def once(self) -> Operation[list[str]]:
        """Create the jobs that are due, and shorten the wait if a tick is near."""
        remote = isinstance(self._scope, Caller) and self._scope.remote
        if not self._declared and not remote and not (yield Command(("EXISTS", self._index))):
            return []
        result = yield from schedules.fire_schedules(self._scope, self._declared, replace=not self.caught_up)
        self.wait_seconds = result["wait_seconds"]
        self.denied = result["denied"]
        # Add the profile to a suggested command. One process can serve several, and an operation does not know its own.
        command = f"{schedules.RETRY_COMMAND} --profile {self._profile}"
        return [problem.replace(schedules.RETRY_COMMAND, command) for problem in result["problems"]]


async def run_schedules(list_profiles: ListProfiles) -> None:
    """Fire the schedules of every listed profile, until cancelled."""
    get_task = cache(partial(Scheduler, Operator("scheduler")))
    while True:
        passes = []
        with suppress(ShampooError):
            passes = [get_task(name).poll_async(queue.execute) for name, queue in (await list_profiles()).items()]
        await asyncio.sleep(min(await asyncio.gather(*passes), default=schedules.POLL_SECONDS))
