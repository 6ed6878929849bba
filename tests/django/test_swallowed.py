"""A task's swallowed decision decides its outcome."""

import pytest

from tests.django.helpers import Site
from tests.worker import swallowing


def test_swallowed_decision_decides(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.worker.reactions.react", swallowing.ship)
    site.configure(max_attempts=3)
    results = {action: site.tasks.react.enqueue(action) for action in swallowing.OUTCOMES}
    site.work()
    jobs = {action: site.client.job(result.id) for action, result in results.items()}
    assert {action: (job.status, job.attempts) for action, job in jobs.items()} == swallowing.OUTCOMES
