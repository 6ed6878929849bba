"""Carry out the state machine's reports: log lines, spans and job hooks.

Logs and hooks each have a thread. A full pipe or a slow hook then delays new claims, but never a renewal.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Any

from shampoo_queue.contract.errors import JobAlreadyTerminal
from shampoo_queue.operations.jobs.outcomes import JobOutcome
from shampoo_queue.util import trace
from shampoo_queue.util.clock import now
from shampoo_queue.worker import django_connections
from shampoo_queue.worker.hooks import Hooks, JobResult
from shampoo_queue.worker.outside_jobs import mark_outside_jobs
from shampoo_queue.worker.runtime import line_budget
from shampoo_queue.worker.runtime.helper_threads import PeriodicThread, SerialThread
from shampoo_queue.worker.state.commands import Log, Report, ReportDone, ReportFailure, ReportLost
from shampoo_queue.worker.state.leases import Lease
from shampoo_queue.worker.telemetry import lifecycle_log, log, log_failure, record_job_end, start_span, use_span

FLUSH_SECONDS = 5.0
HUNG_HOOK_SECONDS = 30.0
LAST_LINE_SECONDS = 2.0
POLL_SECONDS = 0.1
MAX_PENDING_CALLS = 1000


class Reporter:
    """Tells hooks, logs and traces about jobs."""

    def __init__(self, hooks: Hooks) -> None:
        self._hooks = hooks
        self._hook_thread = SerialThread("hooks")
        self._log_thread = SerialThread("log")
        self._budget = line_budget.LineBudget()
        self._budget_thread = PeriodicThread("budget", line_budget.PERIOD_SECONDS, self._budget.end_period)
        self._warned = False
        self._progress_at = now()  # when a hook last returned, or when `close` began to wait for hooks

    def start(self) -> None:
        """Start the threads."""
        self._hook_thread.start()
        self._log_thread.start()
        self._budget_thread.start()

    def close(self, grace_seconds: float, find_grace_end: Callable[[], float | None]) -> None:
        """Wait for pending hooks and log lines.

        Hooks get the rest of the grace period, which ends at ``find_grace_end()``, but at least `FLUSH_SECONDS`.
        While that returns None, as at the end of a burst, wait for all hooks, unless one call takes the whole grace
        period. That period is meant for jobs, so it is kept between `FLUSH_SECONDS` and `HUNG_HOOK_SECONDS` here.
        """
        hooks = self._hook_thread
        hooks.close(POLL_SECONDS)
        if hooks.backlog:
            self.later(lifecycle_log.info, "waiting for %d calls of job hooks", hooks.backlog)
        hung_seconds = max(FLUSH_SECONDS, min(grace_seconds, HUNG_HOOK_SECONDS))
        self._progress_at = now()
        flush_ends_at = now() + FLUSH_SECONDS
        while hooks.backlog:
            at = now()
            grace_ends_at = find_grace_end()
            if grace_ends_at is None:
                flush_ends_at = at + FLUSH_SECONDS
                deadline = self._progress_at + hung_seconds
            else:
                deadline = max(flush_ends_at, grace_ends_at)
            if at >= deadline:
                break
            hooks.join(POLL_SECONDS)
        self._budget_thread.close(POLL_SECONDS)
        self.later(self._budget.end_period)
        self._log_thread.close(FLUSH_SECONDS)
        if hooks.backlog:
            _log_dropped_calls(hooks.backlog)

    def is_backlogged(self) -> bool:
        """Return whether claiming should pause. Each pending call keeps a payload in memory."""
        hooks_behind = self._hook_thread.backlog >= MAX_PENDING_CALLS
        if hooks_behind and not self._warned:
            self._warned = True
            self.later(
                log.warning, "job hooks are %d calls behind; claims wait for them to catch up", MAX_PENDING_CALLS
            )
        return hooks_behind or self._log_thread.backlog >= MAX_PENDING_CALLS

    def later(self, write: Callable[..., object], *arguments: object) -> None:
        """Make a call that writes to the log, in order with the others."""
        self._log_thread.submit(write, *arguments)

    def claimed(self, lease: Lease) -> None:
        """Start a job's span, and run its `on_claim` hooks."""
        claim = lease.claim
        tracing = trace.find_api()
        lease.middleware = self._hooks.middleware
        if tracing or claim.meta.trace:
            if tracing:
                lease.span = start_span(tracing, claim, lease.policy.task)
            lease.middleware = [partial(use_span, lease.span, claim.meta.trace), *lease.middleware]
        for hook in self._hooks.on_claim:
            self._hook_thread.submit(self._call_hook, hook, lease.job)

    def submit(self, report: Report) -> None:
        """Carry out a report."""
        match report:
            case ReportDone():
                lowest_level = _find_lowest_level()
                for lease, outcome in report.outcomes:
                    self._report_done(lease, outcome, lowest_level)
            case ReportLost():
                self._report_lost(report.lease, report.reason)
            case ReportFailure():
                level = logging.ERROR if report.final else logging.WARNING
                lease = report.lease
                self.later(log_failure, lease.claim, report.result, level, lease.profile, lease.policy.task)
            case Log():
                self.later(log.log, report.level, "%s", report.message)

    def _report_done(self, lease: Lease, outcome: JobOutcome, lowest_level: int) -> None:
        level = self._choose_level(lease, outcome.outcome, lowest_level)
        if lease.span or level >= lowest_level:
            self.later(record_job_end, lease, outcome.outcome, level, "", outcome.delay_seconds)
        for hook in self._hooks.on_done:
            result = JobResult(
                outcome.outcome, lease.elapsed_seconds(now()), outcome.result_ref, outcome.reason, outcome.error
            )
            self._hook_thread.submit(self._call_hook, hook, lease.job, result)
        lease.job = None  # breaks a reference cycle, so the payload is freed without garbage collection

    def _choose_level(self, lease: Lease, outcome: str, lowest_level: int) -> int:
        """Return the level of the line for a job's end."""
        if outcome == "completed" and lowest_level == logging.INFO:
            return logging.INFO if self._budget.take_line(lease.profile, lease.claim.kind) else logging.DEBUG
        return logging.DEBUG if outcome == "deferred" else logging.INFO

    def _report_lost(self, lease: Lease, reason: str) -> None:
        if reason.endswith(JobAlreadyTerminal.details["cancelled"]):
            self.later(record_job_end, lease, "cancelled")
        else:
            self.later(record_job_end, lease, "lost", logging.WARNING, reason)
        for hook in self._hooks.on_lost:
            self._hook_thread.submit(self._call_hook, hook, lease.job)
        lease.job = None

    def _call_hook(self, hook: Callable[..., Any], *arguments: object) -> None:
        call_hook(hook, *arguments)
        self._progress_at = now()
        django_connections.close_after_error()


def _find_lowest_level() -> int:
    """Return the lowest level at which a job's end is logged."""
    if log.isEnabledFor(logging.DEBUG):
        return logging.DEBUG
    return logging.INFO if log.isEnabledFor(logging.INFO) else logging.WARNING


def _log_dropped_calls(count: int) -> None:
    """Use a new thread. The log's own may be far behind, and a full pipe must not block the caller."""
    thread = SerialThread("last-line")
    thread.submit(log.error, "%d calls of job hooks are unfinished, and are dropped when the process exits", count)
    with suppress(RuntimeError):  # out of threads
        thread.start()
        thread.close(LAST_LINE_SECONDS)


def call_hook(hook: Callable[..., Any], *arguments: object) -> None:
    """Call a job hook in a new context, and log its exception."""
    context = Context()
    context.run(mark_outside_jobs)
    try:
        context.run(hook, *arguments)
    except BaseException:
        log.exception("hook %s failed", getattr(hook, "__qualname__", "?"))
