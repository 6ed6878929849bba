"""Carry out the state machine's calls to the queue, and post each reply back as an event.

Each sort of call has its own thread, so a slow claim delays no renewal, and a long poll delays nothing.
"""

import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import batched
from typing import Protocol, cast

from shampoo_queue.client import Client
from shampoo_queue.contract import JobClaimResult, Progress, limit
from shampoo_queue.contract.errors import CallError, NotDurable, RequestRejected, ToolError
from shampoo_queue.operations.jobs.bulk import FinishAndClaimReply, worker_finish_and_claim
from shampoo_queue.operations.jobs.leases import report_progress
from shampoo_queue.operations.jobs.waiting import POLL_SECONDS, unregister_waiter, wait_for_wakeup
from shampoo_queue.operations.reports.counts import has_due_jobs
from shampoo_queue.util import systemd
from shampoo_queue.util.clock import now
from shampoo_queue.worker.handlers import list_max_attempts
from shampoo_queue.worker.runtime.helper_threads import SerialThread
from shampoo_queue.worker.runtime.outage import OutageBackoff
from shampoo_queue.worker.runtime.project_scope import ProjectScope
from shampoo_queue.worker.state.commands import (
    CheckBacklog,
    FinishAndClaim,
    Leave,
    QueueCommand,
    Renew,
    SendLog,
    SendProgress,
    WaitForWork,
)
from shampoo_queue.worker.state.leases import Lease
from shampoo_queue.worker.state.machine import WorkerStateMachine
from shampoo_queue.worker.state.refusals import is_outage
from shampoo_queue.worker.telemetry import lifecycle_log, log

WAIT_RETRY_SECONDS = 1.0
LOG_THREADS = 4
WARNING_INTERVAL_SECONDS = 30.0


class Post(Protocol):
    """Has the dispatcher thread call an event method of the machine, with the time as its last argument."""

    def __call__(self, event: Callable[..., object], /, *arguments: object) -> None: ...


class QueueCalls:
    """A worker's calls to one profile.

    Args:
        profile: See `Settings.profile`.
        before_claim: Called on the claim thread before each claim.
    """

    def __init__(
        self,
        client: Client,
        machine: WorkerStateMachine,
        scope: ProjectScope,
        profile: str,
        post: Post,
        before_claim: Callable[[], None],
    ) -> None:
        self.outage = OutageBackoff(on_recovery=lambda: post(machine.reconnected), profile=profile)
        self._client = client
        self._machine = machine
        self._max_attempts = list_max_attempts(machine.slots.handlers.values())
        self._scope = scope
        self._post = post
        self._before_claim = before_claim
        self._closed = threading.Event()
        self._ready = False
        self._warmed_up = False
        self._logged_blocked = False
        self._wait_failed = False
        self._warn_at = now()
        self._warn_of_durability_at = now()
        self._threads = {
            name: SerialThread(name, on_error=self._abort) for name in ("claim", "finish", "wait", "renew", "progress")
        }

    def start(self, first_call: Callable[[], None]) -> None:
        """Start the threads. ``first_call`` precedes the first claim."""
        self._threads["claim"].submit(first_call)
        for thread in self._threads.values():
            thread.start()

    def close(self) -> list[threading.Thread]:
        """Let the threads exit, and return them."""
        self._closed.set()
        for thread in self._threads.values():
            thread.close(0)
        return list(self._threads.values())

    def submit(self, command: QueueCommand) -> None:
        """Begin a call."""
        match command:
            case FinishAndClaim(spec=None):
                self._threads["finish"].submit(self._finish_and_claim, command)
            case FinishAndClaim():
                self._threads["claim"].submit(self._finish_and_claim, command)
            case WaitForWork():
                self._threads["wait"].submit(self._wait_for_work, command)
            case Leave():
                self._threads["claim"].submit(self._leave, command)
            case CheckBacklog():
                self._threads["claim"].submit(self._check_backlog)
            case Renew():
                self._threads["renew"].submit(self._renew, command)
            case SendProgress():
                self._threads["progress"].submit(self._send_progress, command)
            case SendLog():
                self._choose_log_thread(command.lease).submit(self._send_log, command.lease)

    def _choose_log_thread(self, lease: Lease) -> SerialThread:
        """These threads start on demand, because most workers never log."""
        name = f"job-log-{hash(lease.claim.job_id) % LOG_THREADS}"
        if name not in self._threads:
            thread = SerialThread(name, on_error=self._abort)
            try:
                thread.start()
            except RuntimeError:
                # The process is out of threads. Borrow a running one, because a log must not stop the worker.
                return self._threads["progress"]
            self._threads[name] = thread
        return self._threads[name]

    def _send_log(self, lease: Lease) -> None:
        assert lease.log is not None
        self._post(self._machine.jobs.logs.sent, lease, lease.log.send(self._client))

    def _abort(self, error: BaseException) -> None:
        log.error("a call to the queue failed unexpectedly", exc_info=error)
        self._post(self._machine.abort, error)

    def _finish_and_claim(self, command: FinishAndClaim) -> None:
        sent_at = now()
        try:
            reply = self._send_finish_and_claim(command)
        except ToolError as error:
            retry_seconds = 0.0
            if is_outage(error, has_outcomes=bool(command.outcomes)):
                retry_seconds = self.outage.record_failure(error, sent_at)
            self._post(self._machine.call_failed, command, error, retry_seconds)
            return
        self.outage.record_success()
        if not self._ready:
            self._ready = True
            systemd.notify("READY=1")
        _results, claims, *_ = reply
        if claims and not self._warmed_up:
            self._warm_up(claims[0])
        self._post(self._machine.call_returned, command, reply)

    def _send_finish_and_claim(self, command: FinishAndClaim) -> FinishAndClaimReply:
        try:
            if command.unconfirmed:
                return cast(FinishAndClaimReply, self._client.resend(command.unconfirmed))
            if command.spec:
                self._before_claim()
                command.spec.projects = self._scope.resolve()
                command.spec.max_attempts = self._max_attempts or None
            operation = worker_finish_and_claim(
                self._client.caller, command.outcomes, command.spec, command.waiter, command.cursor
            )
            return self._client.execute(operation)
        except NotDurable as error:
            # Treat this as success. The primary has applied the call, and a missing replica must not stop the work.
            self._warn_of_durability(error)
            return cast(FinishAndClaimReply, error.result)

    def _warn_of_durability(self, error: NotDurable) -> None:
        if now() >= self._warn_of_durability_at:
            self._warn_of_durability_at = now() + WARNING_INTERVAL_SECONDS
            log.warning(
                "continuing although a claim, renewal or result is not durable, so a job may run again or on two "
                "workers at once, even with max_attempts=1: %s",
                error.message.partition(": ")[2],
            )

    def _warm_up(self, claim: JobClaimResult) -> None:
        """Load the renewal script now, before handlers compete for the GIL."""
        self._warmed_up = True
        with suppress(ToolError):
            self._client.renew(claim)

    def _wait_for_work(self, command: WaitForWork) -> None:
        try:
            woken = self._client.execute(wait_for_wakeup(self._client.caller, command.waiter, POLL_SECONDS))
        except ToolError as error:
            if not (self._wait_failed or self._closed.is_set()):
                log.warning("cannot wait for notifications, so polling every second: %s", error.message)
            self._wait_failed = True
            self._closed.wait(WAIT_RETRY_SECONDS)
            woken = True
        else:
            self._wait_failed = False
        self._post(self._machine.wait_ended, woken)

    def _leave(self, command: Leave) -> None:
        with suppress(ToolError):  # the registration expires by itself
            self._client.execute(unregister_waiter(self._client.caller, command.waiter, command.interrupt))

    def _check_backlog(self) -> None:
        kinds = list(self._machine.slots.handlers)
        try:
            blocked = self._client.execute(has_due_jobs(self._client.caller, kinds, self._scope.projects))
        except ToolError:
            # Assume that jobs are due, so that the worker claims again. If the error persists, that claim reports it.
            self._post(self._machine.backlog_checked, True)
            return
        if blocked and not self._logged_blocked:
            self._logged_blocked = True
            lifecycle_log.info(
                "waiting for due jobs that are held back by a concurrency limit, a rate limit or a group delay"
            )
        self._post(self._machine.backlog_checked, blocked)

    def _renew(self, command: Renew) -> None:
        sent_at = now()
        replies: Sequence[object]
        try:
            replies = self._client.renew_many([lease.claim for lease in command.leases])
        except ToolError as error:
            replies = [error] * len(command.leases)
        self._warn_if_late(command)
        self._post(self._machine.jobs.renewed, command.leases, replies, sent_at)
        for reply in replies:
            if isinstance(reply, NotDurable):
                self._warn_of_durability(reply)
        last = replies[-1]
        if is_outage(last) and isinstance(last, ToolError) and not isinstance(last, NotDurable):
            self.outage.record_failure(last, sent_at)
        else:
            self.outage.record_success()

    def _warn_if_late(self, command: Renew) -> None:
        lease = min(command.leases, key=lambda lease: lease.expires_at)
        late_seconds = now() - lease.renew_at
        if late_seconds > lease.handler.lease_seconds / 3 and not self.outage.active and now() >= self._warn_at:
            self._warn_at = now() + WARNING_INTERVAL_SECONDS
            log.warning(
                "lease renewals are %.1f s late: Redis was slow or unreachable, the process was suspended, "
                "or handlers are holding the GIL; use a longer lease, or runs_in='process' for CPU-bound handlers",
                late_seconds,
            )

    def _send_progress(self, command: SendProgress) -> None:
        changes = [(lease.claim, progress) for lease, progress in command.reports]
        batch_size = limit("chunk_jobs")
        errors: list[CallError | None] = []
        with suppress(ToolError):
            for batch in batched(changes, batch_size, strict=False):
                errors += self._report_progress(list(batch))
        self._post(self._machine.jobs.progress_sent, command.reports, errors)

    def _report_progress(self, changes: list[tuple[JobClaimResult, Progress | None]]) -> list[CallError | None]:
        """Send progress reports. If a proxy rejects one, the reason takes the place of its message."""
        try:
            return self._client.execute(report_progress(self._client.caller, changes))
        except RequestRejected as error:
            message = f"cannot store the message: {error.detail}"
        if len(changes) > 1:
            middle = len(changes) // 2
            return self._report_progress(changes[:middle]) + self._report_progress(changes[middle:])
        claim, progress = changes[0]
        if progress:
            with suppress(RequestRejected):
                replaced = [(claim, Progress(progress.fraction, message))]
                return self._client.execute(report_progress(self._client.caller, replaced))
        # Drop the report without an error. If the job has been lost, its next renewal will find that out.
        return [None]
