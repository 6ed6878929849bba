"""Registering handlers and hooks, and starting a worker."""

import asyncio
from typing import Any

import pytest

from shampoo_queue.contract.errors import ConfigurationError, Unauthenticated
from shampoo_queue.worker import Job, Worker
from tests.worker.handlers import handle, handle_async
from tests.worker.helpers import Harness, WorkerClock, make_worker


def test_handlers_can_be_called_without_a_queue() -> None:
    assert Worker().handles("k")(handle) is handle
    assert handle(Job(payload='["check"]')) is None
    assert asyncio.run(handle_async(Job(payload='["acheck"]'))) is None
    job = Job("id", kind="k", payload='{"n": 1}', attempts=2, fence=7)
    assert (job.fence, job.json(), job.lost) == (7, {"n": 1}, False)
    assert repr(job) == "Job('id', kind='k', attempts=2)"
    with pytest.raises(RuntimeError, match="only in thread and async"):
        _ = job.client


@pytest.mark.parametrize(
    "option, values",
    [
        ("kind", ["", None, "k" * 65]),
        ("lease_seconds", [0, 3601, 1.5]),
        ("runs_in", ["fiber", []]),
        ("concurrency", [0, True]),
        ("attempts", [0, 101]),
        ("time_limit", [0, "5", True]),
        ("backoff", [[-1], [1e9], [True], ["1"], 5, [float("nan")]]),
    ],
)
def test_invalid_handler_options_are_rejected(option: str, values: list[Any]) -> None:
    for value in values:
        options: dict[str, Any] = {"kind": "k", option: value}
        with pytest.raises(ConfigurationError, match=option):
            Worker().handles(**options)(handle)


@pytest.mark.parametrize(
    "function, pool, message",
    [
        (handle, "async", "needs async def"),
        (handle_async, "thread", "needs def"),
        (handle_async, "process", "needs def"),
        (lambda job: None, "process", "top level"),
        ("text", None, "must be callable"),
    ],
)
def test_function_must_suit_its_pool(function: Any, pool: Any, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        Worker().handles("k", runs_in=pool)(function)


def test_second_handler_for_a_kind_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match="'k' already has a handler"):
        make_worker().handles("k")(handle)


def test_async_hook_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match="plain function"):
        Worker().on_claim(handle_async)


@pytest.mark.parametrize(
    "options",
    [
        {"concurrency": 0},
        {"projects": "shop"},
        {"projects": []},
        {"projects": ["*", "shop"]},
        {"grace_seconds": -1},
        {"grace_seconds": float("nan")},
    ],
)
def test_invalid_worker_options_are_rejected(options: dict[str, Any]) -> None:
    with pytest.raises(ConfigurationError):
        Worker(**options)


def test_worker_can_run_again_but_not_concurrently(harness: Harness) -> None:
    worker = make_worker()
    with harness.run(worker):
        harness.await_idle()
        with pytest.raises(ConfigurationError, match="already running"):
            worker.run(harness.shampoo, "w")
    harness.create()
    assert harness.burst(worker).completed == 1


def test_unknown_principal_raises(harness: Harness) -> None:
    with pytest.raises(Unauthenticated):
        make_worker().run(harness.shampoo, "nobody")


@pytest.mark.costly
def test_disabling_the_principal_stops_an_idle_worker(harness: Harness, worker_clock: WorkerClock) -> None:
    with harness.run(make_worker()) as run:
        harness.await_idle()
        harness.queue.shampoo.registry.disable_principal("w")
        harness.create()
        worker_clock.advance(8)  # to its next poll
        with pytest.raises(Unauthenticated):
            run.join()


def test_arun_uses_the_current_loop_and_stops_when_cancelled(harness: Harness) -> None:
    job_id = harness.create()
    worker = Worker()

    async def main() -> None:
        handler_loop = asyncio.get_running_loop().create_future()

        @worker.handles("k")
        async def hang(job: Job) -> None:
            handler_loop.set_result(asyncio.get_running_loop())
            await asyncio.Event().wait()

        task = asyncio.create_task(worker.arun(harness.shampoo, "w"))
        assert await handler_loop is asyncio.get_running_loop()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())
    assert (harness.job(job_id).state, worker.stats().deferred) == ("queued", 1)
