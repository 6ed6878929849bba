"""The ways in which a handler can react to a shutdown, as raw handlers and as typed jobs."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from shampoo_queue import App, Defer, Fail, Job, Lost, Release, current_job
from tests.support.servers import wait_until

_DEFER_AT_ONCE = partial(Defer, delay_seconds=0)
DECISIONS: dict[str, Callable[[str], Exception]] = {
    "raises Fail": Fail,
    "raises Release": Release,
    "raises Defer": _DEFER_AT_ONCE,
}
WRAPPERS: dict[str, Callable[[str], Exception]] = {
    "wraps Lost in Fail": Fail,
    "wraps Lost in Release": Release,
    "wraps Lost in Defer": _DEFER_AT_ONCE,
}


def react(reaction: str) -> int:
    """Report progress, wait until the worker interrupts the job, and then react."""
    job = current_job()
    job.progress(0.5)
    wait_until(job._lease_handle.is_lost, "the job is interrupted")  # unlike `job.lost`, this does not count as seen
    if reaction == "swallows Lost from progress":
        with suppress(Exception):
            job.progress(0.6)
    elif reaction in ("swallows Lost from check", "fails after swallowing Lost"):
        with suppress(Exception):
            job.check()
    elif reaction not in ("does not notice", "fails without noticing"):
        assert job.lost
    return _end(reaction)


async def react_async(reaction: str) -> int:
    """Like `react`, but it learns of the shutdown by its cancellation."""
    if reaction in ("does not notice", "fails without noticing"):
        return react(reaction)  # blocks the loop, so the cancellation comes too late
    current_job().progress(0.5)
    with suppress(asyncio.CancelledError):
        await asyncio.Event().wait()
    task = asyncio.current_task()
    assert task
    task.uncancel()
    return _end(reaction)


def _end(reaction: str) -> int:
    if reaction in DECISIONS:
        raise DECISIONS[reaction]("on purpose")
    if reaction in WRAPPERS:
        try:
            current_job().progress(0.7)
        except Exception as error:
            raise WRAPPERS[reaction]("could not export") from error
    if reaction == "wraps its own Lost":
        try:
            raise Lost("stopped at row 44")  # noqa: TRY301
        except Exception:
            raise Fail("could not export") from None
    if reaction in ("fails after swallowing Lost", "fails without noticing"):
        raise Fail("some rows are missing")
    if reaction == "lets Lost propagate":
        current_job().progress(0.7)
    if reaction == "raises its own error":
        raise ValueError("cannot import row 44")
    if reaction == "returns an invalid result":
        return object()  # type: ignore[return-value]
    return 44


def handle(job: Job) -> int:
    return react(**job.json())


async def handle_async(job: Job) -> int:
    return await react_async(**job.json())


def register(app: App) -> None:
    """Add a kind for each way of running a job. None of them retries an exception."""
    app.worker.handles("thread", retry_on=[])(handle)
    app.worker.handles("async", retry_on=[])(handle_async)
    app.worker.handles("process", retry_on=[], runs_in="process")(handle)
    app.job(kind="typed thread", retry_on=[])(react)
    app.job(kind="typed async", retry_on=[])(react_async)
