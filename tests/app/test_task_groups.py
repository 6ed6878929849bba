"""`Fail`, `Release` and `Defer` keep their meaning inside an exception group."""

import asyncio
from collections.abc import Iterator

import pytest

from shampoo_queue import App, Defer, Fail, Job, Release


async def raise_together(errors: list[Exception]) -> None:
    async def throw(error: Exception) -> None:
        raise error

    async with asyncio.TaskGroup() as group:
        for error in errors:
            group.create_task(throw(error))


@pytest.mark.parametrize("runs_in", ["async", "thread"])
@pytest.mark.parametrize(
    ("errors", "status", "attempts", "last_error"),
    [
        ([Fail("stolen")], "failed", 1, "Fail: stolen"),
        ([ValueError(), ExceptionGroup("inner", [Fail("stolen")])], "failed", 1, "Fail: stolen"),
        ([Defer("soon", delay_seconds=60), Defer("later", delay_seconds=90)], "delayed", 0, "later"),
        ([Defer(delay_seconds=90), Release("busy", delay_seconds=60)], "retrying", 1, "Release: busy"),
        ([Defer(delay_seconds=90), ValueError()], "retrying", 1, "ExceptionGroup"),
    ],
)
def test_decision_in_a_task_group_decides(
    app: App, runs_in: str, *, errors: list[Exception], status: str, attempts: int, last_error: str
) -> None:
    seen = []

    @app.worker.middleware
    def observe(_job: Job) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            seen.append(error)
            raise

    async def on_loop() -> None:
        await raise_together(errors)

    def in_thread() -> None:
        asyncio.run(raise_together(errors))

    job = app.job(backoff=[60])(on_loop if runs_in == "async" else in_thread)
    with app.testing() as inline:
        handle = job.enqueue()
        inline.drain(seconds=1)
        info = handle.info()
    assert (info.status, info.attempts) == (status, attempts)
    assert (info.last_error or "").startswith(last_error)
    assert [isinstance(error, ExceptionGroup) for error in seen] == [last_error == "ExceptionGroup"]
