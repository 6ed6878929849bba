"""The driver of a worker's state machine (`state.machine`).

The dispatcher thread owns the machine and starts every job. It never waits for Redis, a handler or a log: other
threads carry out its commands, and post what came of them to its inbox.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from queue import Empty, SimpleQueue
from typing import Any

from shampoo_queue import systemd, trace
from shampoo_queue.client import Shampoo
from shampoo_queue.client.background import Scheduler
from shampoo_queue.clock import now
from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import ConfigurationError, ShampooError
from shampoo_queue.operations.jobs.waiting import new_waiter
from shampoo_queue.operations.jobs.workers import remove_worker, send_heartbeat
from shampoo_queue.worker.background import PeriodicThread
from shampoo_queue.worker.calls import JOIN_SECONDS, QueueCalls
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.hooks import Hooks
from shampoo_queue.worker.job import Job
from shampoo_queue.worker.link import LeaseLink
from shampoo_queue.worker.pools import OnFinished, Pool
from shampoo_queue.worker.pools.processes import ProcessPool
from shampoo_queue.worker.pools.tasks import TaskPool
from shampoo_queue.worker.pools.threads import ThreadPool
from shampoo_queue.worker.reports import Reporter
from shampoo_queue.worker.results import HandlerResult
from shampoo_queue.worker.stacks import PING_SECONDS, LoopMonitor, format_stack
from shampoo_queue.worker.state import commands
from shampoo_queue.worker.state.leases import Lease
from shampoo_queue.worker.state.machine import Machine, Settings
from shampoo_queue.worker.state.shutdown import Phase
from shampoo_queue.worker.telemetry import Stats, describe_lease, lifecycle_log, log, log_start

HEARTBEAT_SECONDS = 10.0


@dataclass(frozen=True, slots=True)
class RunOptions:
    """The settings of one run; see `Worker.run`."""

    concurrency: int | None
    grace_seconds: float
    schedules: Iterable[dict[str, Any]]
    projects: tuple[str, ...] | None = None
    principal: str | None = None
    holder: str | None = None
    burst: bool = False

    def __post_init__(self) -> None:
        if self.concurrency is not None and self.concurrency < 1:
            raise ConfigurationError("concurrency must be at least 1")
        if not self.grace_seconds >= 0:  # also rejects NaN
            raise ConfigurationError("grace_seconds must be at least 0")


class Dispatcher:
    """One run of a worker. Calls ``on_exit`` when it is over."""

    def __init__(
        self,
        shampoo: Shampoo,
        handlers: Collection[Handler],
        hooks: Hooks,
        options: RunOptions,
        loop: asyncio.AbstractEventLoop | None,
        on_exit: Callable[[], None],
    ) -> None:
        self._shampoo = shampoo
        self._burst = options.burst
        self._on_exit = on_exit
        self._client = shampoo.client(... if options.principal is None else options.principal, holder=options.holder)
        self._inbox: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._wakeups: SimpleQueue[None] = SimpleQueue()
        self._wakeup_pending = False
        self._stop_requested = False

        # A resent call, including its retries, must arrive while Redis still has the request ID.
        resend_seconds = limit("replay_library") / 1000 - shampoo.retry_seconds - 1
        settings = Settings(
            options.concurrency,
            options.projects,
            options.grace_seconds,
            options.burst,
            resend_seconds,
            can_prefetch=not shampoo.remote,
        )
        self._machine = Machine(handlers, settings, new_waiter(), format_stack, now())
        declared = [{"project": shampoo.project} | schedule for schedule in options.schedules]
        self._scheduler = Scheduler(self._client.caller, shampoo.profile, declared)
        self._execute_schedules = partial(self._client.execute, projects=[each["project"] for each in declared])
        self._calls = QueueCalls(self._client, self._machine, self._post, before_claim=self._fire_schedules_once)
        self._reporter = Reporter(hooks)
        self._pools = _create_pools(handlers, hooks, loop, partial(self._post, self._machine.jobs.handler_returned))
        self._on_lost = partial(self._post, self._machine.jobs.lost)
        self._timers = [PeriodicThread("heartbeat", HEARTBEAT_SECONDS, self._send_heartbeat, self._end_heartbeats)]
        watchdog_seconds = systemd.watchdog_seconds()
        if watchdog_seconds:
            self._timers.append(PeriodicThread("watchdog", watchdog_seconds, self._ping_watchdog))
        if loop:
            monitor = LoopMonitor(loop, self._machine.slots, partial(self._post, self._machine.fail))
            self._timers.append(PeriodicThread("loop-monitor", PING_SECONDS, monitor.ping))

    # Called from any thread

    @property
    def error(self) -> BaseException | None:
        """The exception that ended the run, if any."""
        return self._machine.error

    def start(self) -> None:
        """Start the dispatcher thread and its helpers."""
        trace.find_api(refresh=True)  # tracing may have been configured just now
        slots = self._machine.slots
        self._reporter.start()
        self._calls.start(partial(log_start, self._shampoo, self._client, slots.handlers, slots.projects, slots.total))
        for timer in self._timers:
            timer.start()
        if not self._burst:
            self._scheduler.start(self._execute_schedules)
        threading.Thread(target=self._run, name="shampoo-dispatcher", daemon=True).start()

    def stop(self, force: bool = False) -> None:
        """Request a shutdown; ``force`` skips the grace period. Safe to call from a signal handler."""
        self._stop_requested = True
        self._post(self._begin_shutdown, force)

    def stats(self) -> Stats:
        """Return a snapshot of this run."""
        machine = self._machine
        if self._stop_requested or machine.shutdown.phase is not Phase.WORKING:
            state = "stopping"
        elif self._calls.outage.active:
            state = "reconnecting"
        else:
            state = "working"
        counts: dict[str, Any] = dict(machine.jobs.outbox.counts)
        if machine.shutdown.phase is Phase.STOPPED:
            counts["unsent"] = machine.unsent
        return Stats(
            state,
            slots={kind: handler.concurrency for kind, handler in machine.slots.handlers.items()},
            running=tuple(map(describe_lease, list(machine.slots.running))),
            responsive=self._is_responsive(),
            abandoned=len(machine.slots.abandoned),
            **counts,
        )

    def _is_responsive(self) -> bool:
        return self._calls.outage.active or now() < self._machine.polling.overdue_at

    def _post(self, event: Callable[..., object], /, *arguments: object) -> None:
        """Have the dispatcher thread make a call, with the time as its last argument. Takes no lock."""
        self._inbox.append((event, arguments))
        if not self._wakeup_pending:
            self._wakeup_pending = True
            self._wakeups.put(None)

    # Called from helper threads

    def _fire_schedules_once(self) -> None:
        if self._burst and not self._scheduler.caught_up:  # not again, so that the run ends
            self._scheduler.poll(self._execute_schedules)

    def _ping_watchdog(self) -> None:
        if self._is_responsive():
            systemd.notify("WATCHDOG=1")

    def _send_heartbeat(self) -> None:
        """Stay in the list of live workers. Errors are left to claims and renewals to report."""
        slots = self._machine.slots
        worker_id = self._machine.polling.waiter
        with suppress(ShampooError):
            heartbeat = send_heartbeat(self._client.caller, worker_id, slots.handlers, slots.total, len(slots.running))
            self._client.execute(heartbeat)

    def _end_heartbeats(self) -> None:
        with suppress(ShampooError):
            self._client.execute(remove_worker(self._client.caller, self._machine.polling.waiter))

    # The dispatcher thread

    def _run(self) -> None:
        try:
            while self._machine.shutdown.phase is not Phase.STOPPED:
                self._deliver_events()
                self._step()
        except BaseException as error:
            log.error("the dispatcher failed", exc_info=error)
            self._machine.abort(error, now())
            self._step()
        finally:
            self._close()

    def _deliver_events(self) -> None:
        """Pass the inbox to the machine, waiting for the first event until the machine's next deadline."""
        with suppress(Empty):
            self._wakeups.get(timeout=max(0.0, self._machine.wake_at - now()))
        self._wakeup_pending = False  # cleared first, so an event that this pass misses wakes the thread again
        while self._inbox:
            event, arguments = self._inbox.popleft()
            event(*arguments, now())

    def _step(self) -> None:
        self._machine.hooks_backlogged = self._reporter.is_backlogged()
        for command in self._machine.step(now()):
            match command:
                case commands.Start():
                    self._start_jobs(command.leases)
                case commands.Refuse():
                    self._create_job(command.lease)
                case commands.Interrupt():
                    self._pools[command.lease.handler].interrupt(command.lease)
                case commands.Log() | commands.ReportDone() | commands.ReportFailure() | commands.ReportLost():
                    self._reporter.submit(command)
                case _:
                    self._calls.submit(command)

    def _create_job(self, lease: Lease) -> None:
        lease.job = Job.from_claim(lease.claim, LeaseLink(lease, self._client, self._on_lost))
        self._reporter.claimed(lease)

    def _start_jobs(self, leases: Sequence[Lease]) -> None:
        for pool, group in groupby(leases, key=lambda lease: self._pools[lease.handler]):
            batch = list(group)
            try:
                for lease in batch:
                    self._create_job(lease)
                pool.start(batch)
            except Exception as error:  # usually out of threads, or the event loop is closed
                self._post(self._machine.fail, f"cannot start handlers of kind {batch[0].handler.kind!r}: {error}")
                for lease in batch:
                    self._post(self._machine.jobs.handler_returned, lease, HandlerResult.from_error(error))

    def _begin_shutdown(self, force: bool, at: float) -> None:
        if self._machine.shutdown.phase is Phase.WORKING:
            running = len(self._machine.slots.running)
            self._reporter.later(lifecycle_log.info, "stopping: waiting for %d running jobs", running)
            systemd.notify("STOPPING=1")
            self._scheduler.stop()
        self._machine.shutdown.request(force, at)

    def _close(self) -> None:
        self._scheduler.stop(JOIN_SECONDS)
        self._calls.close()
        for pool in set(self._pools.values()):
            pool.close()
        for timer in self._timers:
            timer.close(JOIN_SECONDS)
        unsent = self._machine.unsent
        if unsent:
            message = f"could not send the results of {unsent} jobs; their leases will expire"
            self._reporter.submit(commands.Log(logging.ERROR, message))
        self._reporter.close()
        self._on_exit()


def _create_pools(
    handlers: Collection[Handler], hooks: Hooks, loop: asyncio.AbstractEventLoop | None, on_finished: OnFinished
) -> dict[Handler, Pool]:
    """Return each handler's pool. Only process handlers have their own, because a child imports one function."""
    shared: dict[str | None, Pool] = {"thread": ThreadPool(on_finished)}
    if loop:
        shared["async"] = TaskPool(on_finished, loop)
    return {handler: shared.get(handler.runs_in) or ProcessPool(handler, hooks, on_finished) for handler in handlers}
