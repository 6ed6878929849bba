"""`App.testing`."""

import asyncio
import threading
from collections.abc import Iterator

import pytest

from shampoo_queue import App, JobFailed, current_job
from shampoo_queue.worker import Job
from shampoo_queue.worker.inline import InlineWorker


def test_delays_and_retries_take_no_time(app: App, inline: InlineWorker) -> None:
    @app.job(backoff=[86400])
    def flaky() -> int:
        assert current_job().attempts == 3
        return threading.get_ident()

    handle = flaky.options(delay_seconds=3600).enqueue()
    assert inline.drain(3000) == []
    assert [(job.status, job.attempts) for job in inline.drain(600)] == [("delayed", 1)]
    assert [(job.status, job.attempts) for job in inline.drain()] == [("completed", 3)]
    assert handle.result() == threading.get_ident()


def test_middleware_and_hooks_run(app: App, inline: InlineWorker) -> None:
    events = []

    @app.worker.middleware
    def wrap(job: Job) -> Iterator[None]:
        events.append("middleware")
        yield

    @app.job(max_attempts=1)
    async def broken() -> None:
        raise KeyError("missing")

    app.worker.on_claim(lambda job: events.append("claimed"))
    app.worker.on_done(lambda job, result: events.append(result.outcome))
    with pytest.raises(JobFailed, match="KeyError"):
        broken.enqueue().result()
    assert events == ["claimed", "middleware", "failed"]


def test_async_jobs_share_the_loop_of_an_async_test(app: App, inline: InlineWorker) -> None:
    @app.job
    async def loop_id() -> int:
        return id(asyncio.get_running_loop())

    async def check() -> None:
        assert await (await loop_id.aenqueue()).aresult() == await loop_id()

    asyncio.run(check())


def test_endless_chain_is_reported(app: App, inline: InlineWorker, monkeypatch: pytest.MonkeyPatch) -> None:
    @app.job(delay_seconds=60)
    def poll() -> None:
        poll.enqueue()

    monkeypatch.setattr("shampoo_queue.worker.inline.MAX_SKIPS", 3)
    poll.enqueue().result()
    with pytest.raises(RuntimeError, match=r"drain\(seconds\)"):
        inline.drain()
    with app.testing() as fresh:
        assert fresh.drain() == []


def test_handles_can_be_dependencies(app: App, inline: InlineWorker) -> None:
    @app.job
    def step() -> None:
        pass

    first = step.options(delay_seconds=60).enqueue()
    second = step.options(after=[first]).enqueue()
    assert [job.job_id for job in inline.drain()] == [first.job_id, second.job_id]


def test_progress_is_visible_through_a_handle(app: App, inline: InlineWorker) -> None:
    @app.job
    def halfway() -> float:
        current_job().progress(0.5)
        progress = app.handle(current_job().job_id).info().progress
        return progress.fraction if progress else 0

    assert halfway.enqueue().result() == 0.5
