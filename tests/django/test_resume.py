"""A task that runs a step and waits for a message."""

import asyncio
from contextlib import suppress
from typing import Any

import pytest
from asgiref.sync import async_to_sync

from shampoo_queue import current_job
from tests.django.helpers import Site


def test_task_waits_for_a_message_with_its_only_attempt(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    quotes: list[str] = []

    def refund(order: str) -> Any:
        current_job().step("quote", quotes.append, order)
        return current_job().receive("approval")

    monkeypatch.setattr("tests.worker.reactions.react", refund)
    result = site.tasks.react.enqueue("order")
    site.work()
    result.refresh()
    assert (result.status, result.errors, site.client.job(result.id).waiting_for) == ("READY", [], "approval")
    result.task.get_backend().client.send(result.id, "approval", {"by": "ada"})
    site.work()
    result.refresh()
    assert (result.return_value, quotes) == ({"by": "ada"}, ["order"])


@pytest.mark.second_run
@pytest.mark.parametrize("is_in_step,status", [(False, "FAILED"), (True, "READY")])
def test_task_may_wait_only_after_an_enqueue_in_a_step(
    site: Site, monkeypatch: pytest.MonkeyPatch, is_in_step: bool, status: str
) -> None:
    def mail() -> str:
        return str(site.tasks.react.enqueue("mail").id)

    def refund(order: str) -> None:
        if order != "mail":
            _ = current_job().step("mail", mail) if is_in_step else mail()
            current_job().receive("approval")

    monkeypatch.setattr("tests.worker.reactions.react", refund)
    result = site.run(site.tasks.react, "order")
    assert result.status == status
    assert is_in_step or "follows an enqueue" in str(site.client.job(result.id).reason)


def test_async_code_does_not_go_on_without_its_message(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    paid: list[object] = []

    async def refund(_order: str) -> None:
        paid.append(await asyncio.gather(current_job().areceive("approval"), return_exceptions=True))

    monkeypatch.setattr("tests.worker.reactions.react", async_to_sync(refund))
    result = site.tasks.react.enqueue("order")
    site.work()
    result.refresh()
    assert (result.status, result.errors, paid) == ("READY", [], [])


def test_task_cannot_go_past_the_error_of_a_step(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    def refund(order: str) -> None:
        with suppress(ValueError):
            current_job().step("quote", int, order)
        current_job().step("pay", str)

    monkeypatch.setattr("tests.worker.reactions.react", refund)
    result = site.run(site.tasks.react, "order")
    assert [error.exception_class for error in result.errors] == [ValueError]
    assert "cannot go past the step 'quote'" in str(site.client.job(result.id).reason)


@pytest.mark.costly
def test_running_step_of_an_async_task_finishes_after_its_error(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    async def refund(order: str) -> None:
        job = current_job()
        await asyncio.gather(job.astep("pay", asyncio.sleep, 0.2), job.astep("quote", int, order))

    monkeypatch.setattr("tests.worker.reactions.react_async", refund)
    result = site.run(site.tasks.react_async, "order")
    assert (result.status, site.client.call("job_load", {"job_id": result.id})["steps"]) == ("FAILED", {"pay": None})
