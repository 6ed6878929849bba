"""A coroutine is true, so `if job.areceive(...)` without its `await` must not pass for an approval."""

import asyncio
import inspect
from contextlib import suppress
from typing import Any

import anyio
import pytest

from shampoo_queue import App, current_job
from tests.app.helpers import run

pytestmark = pytest.mark.second_run


@pytest.mark.parametrize("is_async", [False, True])
def test_message_that_was_not_awaited_approves_nothing(is_async: bool) -> None:
    paid = list[int]()

    def work() -> None:
        answer: Any = current_job().areceive("approval")
        if answer:
            paid.append(20)

    async def awork() -> None:
        work()

    job = run(App(), awork if is_async else work, max_attempts=3)
    assert (paid, job.status, job.attempts) == ([], "failed", 1)
    assert "write await job.areceive(...), or job.receive(...) in a plain function" in str(job.reason)


def test_catching_the_refusal_does_not_help() -> None:
    paid = list[int]()

    def work() -> None:
        with suppress(Exception):
            bool(current_job().areceive("approval"))
        current_job().step("pay", paid.append, 20)

    assert (run(App(), work).status, paid) == ("failed", [])


def test_call_still_serves_as_a_coroutine() -> None:
    app = App()

    @app.job
    async def work() -> list[str]:
        job = current_job()
        call = job.areceive("a")
        assert inspect.iscoroutinefunction(job.areceive) and inspect.iscoroutine(call)
        assert inspect.getcoroutinestate(call) == inspect.CORO_CREATED
        async with anyio.create_task_group() as group:
            group.start_soon(job.areceive, "b")
        cancelled = asyncio.create_task(job.areceive("never"))
        cancelled.cancel()
        return [await asyncio.create_task(call), await asyncio.wait_for(job.areceive("c"), 10)]

    with app.testing(interrupt=True):
        handle = work.enqueue()
        for name in "abc":
            handle.send(name, name)
        assert handle.result() == ["a", "c"]
