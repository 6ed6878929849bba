"""`@app.job(cron=...)`."""

from contextlib import closing
from typing import Any

import pytest

from shampoo_queue import App
from shampoo_queue.contract.errors import ConfigurationError
from tests.support.queue import Clock, Queue


def test_burst_worker_runs_a_missed_tick_once(queue: Queue, clock: Clock) -> None:
    queue.principal("c", "p", conductor=True)
    with closing(App(queue.engine.url, profile=queue.profile, principal="c", project="p")) as app:

        @app.job(cron="30 9 * * *", timezone="Europe/Berlin", priority=5, max_attempts=2)
        def report(days: int = 7) -> int:
            return days

        assert app.run(burst=True).completed == 0
        clock.advance(1800)
        assert [app.run(burst=True).completed for _ in range(2)] == [1, 0]


@pytest.mark.parametrize(
    ("function", "settings", "message"),
    [
        (lambda days: days, {"cron": "* * * * *"}, "days"),
        (lambda: 1, {"cron": "61 * * * *"}, "bad minute"),
        (lambda: 1, {"cron": "* * * * *", "timezone": "Berlin"}, "unknown time zone"),
        (lambda: 1, {"timezone": "UTC"}, "needs cron"),
    ],
)
def test_invalid_schedule_fails_at_definition(function: Any, settings: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        App().job(kind="k", **settings)(function)
