"""A pipeline of typed jobs, on a profile of its own: split a document, process its pages, and combine them.

The worker is killed while it fills batches, and an operator cancels batches and retries into them. Both write what they
do to a log, which `pipeline_checks` reads. Times are milliseconds of the wall clock, which the server shares.
"""

import json
import random
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from uuid import uuid4

from shampoo_queue import App, Shampoo, current_job
from shampoo_queue.contract import BatchInfo
from shampoo_queue.contract.errors import CallError
from shampoo_queue.operations import batches
from shampoo_queue.operations.queries.triage import JobFilter, select_jobs
from tests.soak.cleanup import DRAIN_SECONDS, check_consistency, list_batches
from tests.soak.pipeline_checks import LEASE_SECONDS, Entry
from tests.soak.workers import run_until_stopped
from tests.soak.workload import RoundConfig, Session

PROFILE = "pipelines"
PRINCIPAL = "documents"
PROJECT = "p"
LIMITS = {"keep_jobs": 0, "keep_history": 500}  # so that only the rule for batches keeps a result
PAGE_COUNTS = (6, 6, 20, 150)  # the last takes two steps to cancel
FILL_STEPS = 3
MAX_UNFINISHED_JOBS = 60  # back pressure on the operator


def set_up(url: str) -> None:
    """Create the profile."""
    with Shampoo.connect(url, profile=PROFILE) as queue:
        queue.registry.add_principal(PRINCIPAL, conductor=True, grants=[PROJECT])
        for setting, limit in LIMITS.items():
            queue.ops.change_setting(setting, limit)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _write(config: RoundConfig, action: str, **fields: Any) -> None:
    with Path(config.directory, "pipelines.log").open("ab", buffering=0) as file:
        file.write(json.dumps({"action": action, "at": _now_ms(), **fields}).encode() + b"\n")


def read_log(directory: str) -> list[Entry]:
    """Return the round's entries."""
    path = Path(directory, "pipelines.log")
    return [Entry(**json.loads(line)) for line in path.read_text().splitlines()] if path.exists() else []


def build_app(config: RoundConfig) -> App:
    """Return the pipeline."""
    settings: dict[str, Any] = {"lease_seconds": LEASE_SECONDS, "backoff": (0.1,)}
    app = App(config.url, profile=PROFILE, principal=PRINCIPAL, project=PROJECT)

    @contextmanager
    def logged(kind: str, batch_id: str, number: int = 0) -> Iterator[None]:
        job = current_job()
        run = {"kind": kind, "batch_id": batch_id, "number": number, "job_id": job.job_id, "claimed_at": job.fence}
        _write(config, "start", **run)
        try:
            yield
        finally:
            _write(config, "end", **run)

    @app.job(kind="page", concurrency=8, **settings)
    def page(number: int) -> int:
        with logged("page", current_job().batch_id or "", number):
            time.sleep(random.choice((0.001, 0.001, 0.001, 0.3)))
        return number

    @app.job(kind="combine", **settings)
    def combine(batch_id: str, pages: int) -> None:
        with logged("combine", batch_id):
            _write(
                config, "results", batch_id=batch_id, number=pages, results=list(app.batch_handle(batch_id).results())
            )

    @app.job(kind="tidy", **settings)
    def tidy(batch_id: str) -> None:
        with logged("tidy", batch_id):
            pass

    @app.job(kind="split", **settings)
    def split(document: str, pages: int) -> None:
        with app.batch(document) as batch:
            for step in range(FILL_STEPS):
                numbers = range(pages * step // FILL_STEPS, pages * (step + 1) // FILL_STEPS)
                page.options(batch=batch).enqueue_many((number,) for number in numbers)
                time.sleep(0.1)
            combine.options(after=[batch]).enqueue(batch.batch_id, pages)
            tidy.options(after_any=[batch]).enqueue(batch.batch_id)
            if current_job().attempts == 1 and random.random() < 0.3:
                _write(config, "refill")
                raise ConnectionError("planned")

    return app


def run_worker(session: Session) -> None:
    """Run the pipeline's jobs."""
    with closing(build_app(session.config)) as app:
        run_until_stopped(session, app.worker, lambda: app.run(signals=False, grace_seconds=1))


def run_operator(session: Session) -> None:
    """Upload documents. Cancel some of their batches as a caller that dies, and retry into those."""
    config, rng = session.config, session.rng
    cancelled = set()
    with closing(build_app(config)) as app:
        while not session.stopped.wait(0.3):
            with session.ignore_errors():
                queue = app.queue
                unfinished = [batch for batch in queue.ops.batches(limit=10).batches if not batch.ended]
                if sum(batch.pending + 10 for batch in unfinished) < MAX_UNFINISHED_JOBS:
                    app.jobs["split"].enqueue(uuid4().hex, rng.choice(PAGE_COUNTS))
                candidates = [batch for batch in unfinished if batch.batch_id not in cancelled]
                if candidates and rng.random() < 0.3:
                    batch = rng.choice(candidates)
                    cancelled.add(batch.batch_id)
                    _cancel_and_retry(session, queue, batch)


def _cancel_and_retry(session: Session, queue: Shampoo, batch: BatchInfo) -> None:
    config, rng, batch_id = session.config, session.rng, batch.batch_id
    _write(config, "cancelling", batch_id=batch_id)
    if not queue.execute(batches.cancel_some(queue.operator, batch_id)).cancelled:
        return
    _write(config, "cancelled", batch_id=batch_id)
    session.stopped.wait(rng.choice((0, 0, 0.5)))
    where = JobFilter(batch_id=batch_id)
    selection = queue.execute(select_jobs(queue.operator, "retry", where))
    if rng.random() < 0.5:
        _write(config, "retry", batch_id=batch_id)
        queue.execute(batches.prepare_retry(queue.operator, where))
        queue.ops.retry_many(selection.events)
    elif selection.events:
        job_id = min(selection.events, key=selection.events.__getitem__)  # the likeliest to be stopping
        _write(config, "retry", batch_id=batch_id, job_id=job_id)
        queue.ops.retry(job_id)


def finish(config: RoundConfig) -> tuple[list[BatchInfo], list[str]]:
    """Run the jobs that a round has left. Return the stored batches, and the problems of the stored data."""
    deadline = time.monotonic() + DRAIN_SECONDS
    with closing(build_app(config)) as app:
        while time.monotonic() < deadline:
            with suppress(CallError):
                app.run(burst=True, signals=False)
            counts = app.queue.ops.status(thorough=False).jobs
            stored = list_batches(app.queue)
            statuses = ("queued", "delayed", "retrying", "claimed", "expired", "blocked")
            if not any(counts[status] for status in statuses) and all(batch.ended for batch in stored):
                return stored, check_consistency(app.queue)
            time.sleep(0.2)
    return [], [f"pipelines are unfinished after {DRAIN_SECONDS:g} seconds: {counts}"]
