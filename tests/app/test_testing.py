"""`App.testing`."""

import asyncio
import sys
import threading
from collections.abc import Iterator
from contextvars import ContextVar

import pytest

from shampoo_queue import App, JobFailed, Release, current_job
from shampoo_queue.worker import Job, Lost, WorkerFailed
from shampoo_queue.worker.inline import InlineWorker


def test_delays_and_retries_take_no_time(app: App, inline: InlineWorker) -> None:
    @app.job(backoff=[86400])
    def flaky() -> int:
        assert current_job().attempts == 3
        return threading.get_ident()

    handle = flaky.options(delay_seconds=3600).enqueue()
    assert inline.drain(3000) == []
    assert [(job.status, job.attempts) for job in inline.drain(600)] == [("retrying", 1)]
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


@pytest.mark.costly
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


@pytest.mark.costly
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


def test_log_is_stored_when_the_job_ends(app: App, inline: InlineWorker) -> None:
    @app.job
    def chatty() -> None:
        current_job().log("x" * 100_000)
        current_job().log("done")

    handle = chatty.enqueue()
    handle.result()
    assert app.client.job_log(job_id=handle.job_id).entries[-1].text.endswith("x\ndone\n")


def test_hooks_and_async_jobs_share_one_loop_for_the_whole_block(app: App) -> None:
    loops = []

    async def record() -> None:
        loops.append(asyncio.get_running_loop())

    job = app.job(app.worker.on_startup(app.worker.on_shutdown(record)))
    with app.testing():
        job.enqueue().result()
        asyncio.run(job.enqueue().aresult())
        job.enqueue().result()
        assert len(loops) == 4
    assert loops == [loops[0]] * 5
    assert loops[0].is_closed()


def test_failed_startup_hook_runs_no_job(app: App, inline: InlineWorker) -> None:
    app.worker.on_startup(lambda: 1 / 0)
    handle = app.job(kind="k")(lambda: None).enqueue()
    with pytest.raises(WorkerFailed, match="ZeroDivisionError"):
        inline.drain()
    assert handle.info().attempts == 0


def test_jobs_see_neither_the_loop_nor_the_context_of_the_test(app: App, inline: InlineWorker) -> None:
    user = ContextVar("user", default="nobody")

    @app.job
    async def in_task() -> str:
        return user.get()

    @app.job
    def in_thread() -> str:
        return asyncio.run(asyncio.sleep(0, user.get()))

    async def check() -> list[str]:
        user.set("ada")
        return [await in_task.enqueue().aresult(), in_thread.enqueue().result(), in_task.enqueue().result()]

    assert asyncio.run(check()) == ["nobody"] * 3


def test_results_can_be_awaited_together(app: App, inline: InlineWorker) -> None:
    @app.job
    async def attempts() -> int:
        await asyncio.sleep(0.01)  # lets the other drain find nothing to claim
        return current_job().attempts

    async def check() -> list[int]:
        first = attempts.enqueue()
        second = attempts.options(after=[first]).enqueue()
        return list(await asyncio.gather(first.aresult(), second.aresult()))

    assert asyncio.run(check()) == [1, 1]


@pytest.mark.costly
def test_job_keeps_its_lease_while_it_waits_for_a_delayed_job(app: App, inline: InlineWorker) -> None:
    @app.job(delay_seconds=7200)
    async def child() -> int:
        return 1

    @app.job
    async def parent() -> int:
        return await child.enqueue().aresult() + child.enqueue().result()

    handle = parent.enqueue()
    assert (handle.result(), handle.info().attempts) == (2, 1)


def test_time_limits_apply(app: App, inline: InlineWorker) -> None:
    @app.job(time_limit=0.01, max_attempts=1)
    async def hang() -> None:
        await asyncio.Event().wait()

    @app.job(time_limit=0.01, max_attempts=1)
    def spin() -> None:
        while not current_job().lost:
            pass

    for handle in (hang.enqueue(), spin.enqueue()):
        with pytest.raises(JobFailed, match=r"time limit of 0\.01 s exceeded"):
            handle.result()


def test_cancelled_job_is_lost(app: App, inline: InlineWorker) -> None:
    events = []

    @app.job
    def cancel_itself() -> None:
        app.handle(current_job().job_id).cancel()
        try:
            current_job().check()
        except Lost:
            events.append("stopped")

    app.worker.on_lost(lambda job: events.append("lost"))
    app.worker.on_done(lambda job, result: events.append("done"))
    cancel_itself.enqueue()
    inline.drain()
    assert events == ["stopped", "lost"]


def test_errors_are_logged_instead_of_raised(app: App, inline: InlineWorker, caplog: pytest.LogCaptureFixture) -> None:
    app.worker.on_claim(lambda job: 1 / 0)
    app.job(kind="k", max_attempts=1)(lambda: sys.exit(3)).enqueue()
    assert [job.status for job in inline.drain()] == ["failed"]
    assert "ZeroDivisionError" in caplog.text
    assert "SystemExit: 3" in caplog.text


@pytest.mark.costly
def test_schedules_fire_when_the_time_is_given(app: App, inline: InlineWorker) -> None:
    app.job(kind="k", cron="0 * * * *")(lambda: None)
    assert inline.drain() == []
    assert [job.status for job in inline.drain(3 * 3600)] == ["completed"] * 3


@pytest.mark.costly
def test_late_tick_is_logged(app: App, inline: InlineWorker, caplog: pytest.LogCaptureFixture) -> None:
    app.job(kind="k", cron="0 * * * *", ttl_seconds=0.001)(lambda: None)
    other = app.job(kind="other")(lambda: None)
    inline.drain(0)
    other.options(delay_seconds=7200).enqueue()
    inline.drain()  # skips to that job, and fires no schedule on the way
    inline.drain(0)
    (warning,) = caplog.messages
    assert "schedule 'code:k'" in warning and "ttl_seconds" in warning


@pytest.mark.integration
def test_weeks_of_retries_neither_stop_a_drain_nor_delete_its_jobs(
    app: App, inline: InlineWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shampoo_queue.worker.inline.MAX_SKIPS", 10)

    @app.job(max_attempts=60)
    def divide(number: int) -> float:
        return 1 / number

    divide.enqueue_many([(1,), (0,)])
    assert [(job.status, job.attempts) for job in inline.drain()] == [("completed", 1), ("failed", 60)]


@pytest.mark.costly
def test_drain_skips_to_a_deadline(app: App, inline: InlineWorker) -> None:
    @app.job
    def run() -> None: ...

    parent = run.options(delay_seconds=3600).enqueue()
    overdue = run.options(after=[parent], ttl_seconds=60).enqueue()
    cleanup = run.options(after_any=[overdue]).enqueue()
    assert [job.job_id for job in inline.drain(70)] == [cleanup.job_id]


@pytest.mark.usefixtures("inline")
def test_check_is_refused_only_in_an_async_job(app: App) -> None:
    @app.job(max_attempts=1)
    async def check() -> None:
        current_job().check()

    @app.job(max_attempts=1)
    def check_on_own_loop() -> None:
        asyncio.run(check())

    check_on_own_loop.enqueue().result()
    with pytest.raises(JobFailed, match="acheck"):
        check.enqueue().result()


@pytest.mark.costly
def test_delay_of_over_a_day_ago_warns(app: App, inline: InlineWorker, caplog: pytest.LogCaptureFixture) -> None:
    @app.job
    def mix_up_times() -> None:
        raise Release(delay_seconds=-1.8e9)

    mix_up_times.enqueue()
    inline.drain()
    assert caplog.text.count("Unix time") == 1
