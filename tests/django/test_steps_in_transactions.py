"""A rollback would not undo a step, a value or a message, so each is refused in a transaction."""

import unittest
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django import test
from django.db import transaction

from shampoo_queue import App, Job, current_job
from shampoo_queue.contract import JobInfo
from shampoo_queue.contract.errors import InvalidArgument

pytestmark = pytest.mark.usefixtures("databases")


def run(function: Callable[[], Any]) -> JobInfo:
    app = App()
    work = app.job(kind="work", max_attempts=3)(function)
    with app.testing() as worker:
        work.enqueue()
        return worker.drain()[0]


@pytest.mark.parametrize("alias", ["default", "other"])
@pytest.mark.parametrize(
    "use",
    [
        lambda job: job.step("book", str),
        lambda job: job.try_step("book", str),
        lambda job: job.save("cursor", 1),
        lambda job: job.wait("any batch"),
        lambda job: async_to_sync(job.astep)("book", str),
        lambda job: async_to_sync(job.asave)("cursor", 1),
    ],
)
def test_job_fails_at_once_inside_atomic(alias: str, use: Callable[[Job], Any]) -> None:
    def work() -> None:
        with suppress(Exception), transaction.atomic(using=alias):
            use(current_job())

    job = run(work)
    assert (job.status, job.attempts) == ("failed", 1) and "put the whole transaction inside a step" in str(job.reason)


def test_step_that_leaves_its_transaction_open_is_not_stored() -> None:
    def work() -> None:
        try:
            current_job().step("book", transaction.set_autocommit, False)
        finally:
            transaction.rollback()
            transaction.set_autocommit(True)

    assert "the step 'book' is inside an open transaction" in str(run(work).reason)


def test_transaction_inside_a_step_and_that_of_a_test_case_are_allowed() -> None:
    class Test(test.TestCase):
        def runTest(self) -> None:
            assert run(lambda: current_job().step("book", transaction.atomic(lambda: 7))).result == "7"

    result = unittest.TestResult()
    unittest.TestSuite([Test()]).run(result)
    assert (result.testsRun, result.errors, result.failures) == (1, [], [])


def test_message_is_refused_inside_atomic_unless_it_may_outlast_a_rollback() -> None:
    app = App()

    @app.job
    def refund() -> list[Any]:
        return [current_job().receive(name) for name in ("at once", "after the commit")]

    with app.testing():
        handle = refund.enqueue()
        with transaction.atomic():
            for send in (handle.send, async_to_sync(handle.asend), lambda *args: app.client.send(handle.job_id, *args)):
                with pytest.raises(InvalidArgument, match="send it after the commit"):
                    send("at once", "refused")
            handle.send("at once", 1, on_commit=False)
            transaction.on_commit(lambda: handle.send("after the commit", 2))
        assert handle.result() == [1, 2]


def test_job_that_sends_inside_atomic_is_not_retried() -> None:
    def work() -> None:
        with transaction.atomic():
            current_job().client.send(current_job().job_id, "approval", True)

    job = run(work)
    assert (job.status, job.attempts) == ("failed", 1) and "send it after the commit" in str(job.reason)
