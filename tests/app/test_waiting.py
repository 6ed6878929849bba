"""The warning about a job that waits for another job."""

import logging
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from datetime import timedelta
from typing import Any
from unittest.mock import patch

import pytest

from shampoo_queue import App
from shampoo_queue.app import handles
from tests.support.cli import Cli
from tests.support.queue import Queue


@pytest.fixture(autouse=True)
def _forget_warnings() -> Iterator[None]:
    with patch.dict(handles._warned_kinds, clear=True):
        yield


def price() -> int:
    return 7


def list_warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.usefixtures("inline")
def test_each_kind_that_waits_warns_once(app: App, caplog: pytest.LogCaptureFixture) -> None:
    child = app.job(price)

    @app.job
    def invoice() -> int:
        return child.enqueue().result()

    @app.job
    async def quote() -> int:
        return await (await child.aenqueue()).aresult(timeout=60)

    parents: list[Any] = [invoice, quote, invoice, quote]
    assert [parent.enqueue().result() for parent in parents] == [7] * 4
    first, second = list_warnings(caplog)
    assert "'invoice'" in first and "'quote'" in second
    assert "fill the worker" in first and "after=" in first


@pytest.mark.usefixtures("inline")
def test_waits_that_begin_together_warn_once(app: App, caplog: pytest.LogCaptureFixture) -> None:
    child = app.job(price)
    barrier = threading.Barrier(2)

    def find_unfinished(*_arguments: object, **_options: object) -> None:
        barrier.wait(30)
        raise TimeoutError

    @app.job
    def invoice() -> None:
        handle = child.enqueue()
        handle.cancel()
        with patch.object(handles, "result_json", find_unfinished), ThreadPoolExecutor(2) as threads:
            for _ in range(2):
                threads.submit(copy_context().run, handle.result)

    invoice.enqueue().result()
    assert len(list_warnings(caplog)) == 1


@pytest.mark.usefixtures("inline")
def test_join_does_not_warn_and_reads_each_parent_once(app: App, caplog: pytest.LogCaptureFixture) -> None:
    parent = app.job(price).enqueue()

    @app.job
    def join() -> list[int]:
        with patch.object(app.client, "_execute", wraps=app.client._execute) as execute:
            return [parent.result(), execute.call_count]

    @app.job
    async def async_join() -> int:
        return await parent.aresult()

    assert join.options(after=[parent]).enqueue().result() == [7, 1]
    assert async_join.options(after=[parent]).enqueue().result() == 7
    assert list_warnings(caplog) == []


@pytest.mark.usefixtures("inline")
@pytest.mark.parametrize("timeout", [0, timedelta(0), -1])
def test_poll_does_not_warn(app: App, caplog: pytest.LogCaptureFixture, timeout: Any) -> None:
    child = app.job(price)

    @app.job
    def poll() -> None:
        with suppress(TimeoutError):
            child.enqueue().result(timeout)

    poll.enqueue().result()
    assert list_warnings(caplog) == []


@pytest.mark.costly
def test_wait_outside_a_job_does_not_warn_and_makes_one_call(queue: Queue, caplog: pytest.LogCaptureFixture) -> None:
    queue.principal("web", "shop", conductor=True)
    app = App(queue.engine.url, profile=queue.profile, principal="web", project="shop")
    handle = app.job(price).enqueue()

    @app.job
    def invoice() -> int:
        return handle.result(timeout=0.01)

    with patch.object(app.client, "_execute", wraps=app.client._execute) as execute:
        with pytest.raises(TimeoutError):
            handle.result(timeout=0.01)
        with pytest.raises(TimeoutError):
            invoice()
    app.close()
    assert (execute.call_count, list_warnings(caplog)) == (2, [])


@pytest.mark.integration
def test_job_in_a_process_warns_in_the_workers_log(queue: Queue) -> None:
    client = queue.principal("web", "shop", conductor=True)
    unserved = client.enqueue(kind="unserved", project="shop").job_id
    for _ in range(2):
        client.enqueue(kind="wait_briefly", project="shop", payload={"job_id": unserved})
    result = Cli(queue).process("work", "tests.app.sample", "--burst", env={"SHAMPOO_PRINCIPAL": "web"})
    (warning,) = (line for line in result.err.splitlines() if "after=" in line)
    assert "wait_briefly" in warning
