"""Run jobs one at a time in a test, on an in-memory queue whose clock skips ahead."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from math import inf
from typing import Any

from shampoo_queue.client import Client, Shampoo
from shampoo_queue.contract import JobClaimResult, JobInfo, limit
from shampoo_queue.contract.results import Progress
from shampoo_queue.operations.jobs.demand import Demand
from shampoo_queue.operations.jobs.waiting import claim_or_register
from shampoo_queue.storage.commands import Command, run_step
from shampoo_queue.storage.keys import build_key
from shampoo_queue.transport import scripts
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.hooks import Hooks, JobResult
from shampoo_queue.worker.invoke import invoke, invoke_async
from shampoo_queue.worker.job import Job, WorkerLink
from shampoo_queue.worker.results import HandlerResult

MAX_SKIPS = 1000

RunCoroutine = Callable[[Coroutine[Any, Any, Any]], Any]


class InlineWorker:
    """Runs jobs with their middleware, job hooks and retries, but without time limits or startup hooks."""

    def __init__(
        self, queue: Shampoo, handlers: Mapping[str, Handler], hooks: Hooks, projects: tuple[str, ...] | None
    ) -> None:
        self._queue = queue
        self._client = queue.client()
        self._handlers = handlers
        self._hooks = hooks
        self._projects = projects
        self._skipped_ms = 0

    def drain(self, seconds: float = inf, *, until: str | None = None) -> list[JobInfo]:
        """Run jobs, including those that they enqueue. Plain functions run in the calling thread.

        Args:
            seconds: How far the queue's clock advances. By default, as far as delays and retries require.
            until: Stop once the job with this ID has ended.

        Returns:
            The state of each job that ran, in the order of first attempts. A failed job does not raise here.

        Raises:
            RuntimeError: Jobs keep scheduling more jobs.
        """
        with ThreadPoolExecutor(1) as thread:  # the calling thread may already have an event loop
            return self._drain(seconds, until, lambda call: thread.submit(asyncio.run, call).result())

    async def adrain(self, seconds: float = inf, *, until: str | None = None) -> list[JobInfo]:
        """Like `drain`, with async functions on the current event loop and plain ones in a thread."""
        loop = asyncio.get_running_loop()
        return await asyncio.to_thread(
            self._drain, seconds, until, lambda call: asyncio.run_coroutine_threadsafe(call, loop).result()
        )

    def _drain(self, seconds: float, until: str | None, run_coroutine: RunCoroutine) -> list[JobInfo]:
        job_ids, skips, max_skipped_ms = [], 0, self._skipped_ms + seconds * 1000
        while not (until and self._client.job(until).ended):
            if claim := self._claim():
                job_ids.append(claim.job_id)
                copy_context().run(self._run, claim, run_coroutine)
            elif not self._skip_ahead(max_skipped_ms):
                break
            elif (skips := skips + 1) > MAX_SKIPS:
                raise RuntimeError(
                    f"jobs are still pending after {MAX_SKIPS} delays: limit the time with drain(seconds)"
                )
        return [self._client.job(job_id) for job_id in dict.fromkeys(job_ids)]

    def _claim(self) -> JobClaimResult:
        kinds = tuple(self._handlers)
        demand = Demand(1, kinds, (limit("lease_max"),) * len(kinds), projects=self._projects)
        return self._client.execute(claim_or_register(self._client.caller, demand))

    def _skip_ahead(self, max_skipped_ms: float) -> bool:
        """Advance the queue's clock to its next timer, and return whether another claim is worth trying."""
        next_due = float(self._command("HGET", build_key(self._queue.profile, "profile"), "next_due") or inf)
        needed_ms = next_due - time.time() * 1000
        if self._skipped_ms < (target_ms := min(needed_ms, max_skipped_ms)) < inf:
            self._skipped_ms = int(target_ms) + 1
            self._command("FUNCTION", "LOAD", "REPLACE", scripts.library().with_clock_ahead(self._skipped_ms))
        return needed_ms <= self._skipped_ms

    def _command(self, *arguments: str) -> Any:
        return self._queue.execute(run_step(Command(arguments)))

    def _run(self, claim: JobClaimResult, run_coroutine: RunCoroutine) -> None:
        handler, middleware, started_at = self._handlers[claim.kind], self._hooks.middleware, time.monotonic()
        job = Job.from_claim(claim, _InlineLink(self._client, claim))
        for on_claim in self._hooks.on_claim:
            on_claim(job)
        try:
            if handler.runs_in == "async":
                value = run_coroutine(invoke_async(handler.function, middleware, job, inline=True))
            else:
                value = invoke(handler.function, middleware, job, inline=True)
            result = HandlerResult.from_value(value)
        except Exception as error:
            result = HandlerResult.from_error(error)
        outcome = result.to_outcome(claim, handler)
        self._client.finish_many([outcome])
        for on_done in self._hooks.on_done:
            on_done(job, JobResult(outcome.outcome, time.monotonic() - started_at, outcome.result_ref, outcome.reason))


class _InlineLink(WorkerLink):
    def __init__(self, client: Client, claim: JobClaimResult) -> None:
        self._claim = claim
        self._client = client

    @property
    def client(self) -> Client:
        return self._client

    def report(self, progress: Progress) -> None:
        self._client.progress(self._claim, progress.fraction, progress.message)
