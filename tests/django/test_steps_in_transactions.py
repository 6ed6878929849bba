"""A rollback would not undo a step or a value, so each is refused in a transaction."""

from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.db import connections, transaction

from shampoo_queue import App, Job, current_job
from shampoo_queue.contract import JobInfo
from tests.django.helpers import inside_test_case

pytestmark = pytest.mark.usefixtures("databases")


def run(function: Callable[[], Any]) -> JobInfo:
    app = App()
    work = app.job(kind="work", max_attempts=3)(function)
    with app.testing() as worker:
        work.enqueue()
        return worker.drain()[0]


@pytest.mark.costly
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


@pytest.mark.costly
def test_step_that_leaves_its_transaction_open_is_not_stored() -> None:
    def work() -> None:
        try:
            current_job().step("book", transaction.set_autocommit, False)
        finally:
            transaction.rollback()
            transaction.set_autocommit(True)

    assert "the step 'book' is inside an open transaction" in str(run(work).reason)


def test_transaction_inside_a_step_and_that_of_a_test_case_are_allowed() -> None:
    with inside_test_case():
        assert run(lambda: current_job().step("book", transaction.atomic(lambda: 7))).result == "7"


@pytest.mark.costly
@pytest.mark.usefixtures("replica")
def test_transaction_on_a_replica_allows_steps_unless_another_is_open() -> None:
    def report() -> str:
        with transaction.atomic(using="other"):
            current_job().save("cursor", 1)
            return current_job().step("count", str, 7)

    assert run(report).result == '"7"'
    assert "open transaction" in str(run(lambda: transaction.atomic(report)()).reason)


@pytest.mark.costly
@pytest.mark.second_run
@pytest.mark.usefixtures("replica")
@pytest.mark.parametrize("way", ["step", "cursor", "batch"])
def test_interruption_in_a_replicas_transaction_loses_no_job(way: str) -> None:
    app = App()
    sent: list[int] = []

    @app.job
    def mail(user: int) -> None:
        sent.append(user)

    @app.job(max_attempts=1)
    def report() -> None:
        job = current_job()
        with transaction.atomic(using="other"):
            if way == "step":
                job.step("mail", mail.enqueue, 7)
            elif way == "batch":
                with app.batch("mails") as batch:
                    mail.options(batch=batch).enqueue(7)
                job.wait(batch)
            elif not job.load("cursor"):
                mail.enqueue(7)
                job.save("cursor", 1)

    with app.testing(interrupt=True) as worker:
        report.enqueue()
        assert [job.status for job in worker.drain()] == ["completed"] * 2
    assert sent == [7]


@pytest.mark.costly
def test_job_that_sends_with_autocommit_off_is_not_retried() -> None:
    def work() -> None:
        transaction.set_autocommit(False)
        with closing(connections["default"]):
            current_job().client.send(current_job().job_id, "approval", True)

    job = run(work)
    assert (job.status, job.attempts) == ("failed", 1) and "send it after the commit" in str(job.reason)
