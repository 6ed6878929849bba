"""A task that runs a step and waits for a message."""

from typing import Any

import pytest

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
