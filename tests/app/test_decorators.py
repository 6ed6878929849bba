"""A worker refuses to start if it would skip a decorator above `@app.job`."""

import asyncio
import functools
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any
from unittest.mock import create_autospec

import pytest

from shampoo_queue import App
from shampoo_queue.contract.errors import ConfigurationError
from tests.support.queue import Queue

NIGHTLY = "0 3 * * *"
REFUSAL = r"close_accounts \(.*:\d+\): a worker would skip the decorator above @app.job: move it below"


def with_wraps(function: Any) -> Any:
    return functools.wraps(function)(lambda: function())


def without_wraps(function: Any) -> Any:
    return lambda: function()


class Guard:
    def __init__(self, function: Any) -> None:
        self._steps = [function]

    def __call__(self) -> None:
        self._steps[0]()


def define(app: App, decorators: str, rest: str = "") -> dict[str, Any]:
    """Run a module that defines `close_accounts` with these decorators, and return its namespace."""
    namespace = {**globals(), "__name__": "accounts", "app": app}
    lines = [f"@{name}" for name in decorators.split()]
    exec("\n".join([*lines, "def close_accounts(): ...", rest]), namespace)
    return namespace


@pytest.fixture
def app(queue: Queue) -> Iterator[App]:
    with closing(App(queue.engine.url, profile=queue.profile)) as app:
        yield app


@pytest.mark.parametrize(
    "decorators",
    [
        "with_wraps app.job",
        "without_wraps app.job(kind='other')",
        "Guard app.job(cron=NIGHTLY)",
        "functools.cache app.job",
        "functools.partial app.job",
        "Guard without_wraps app.job with_wraps",
        "lambda*f:Guard(app.job(*f))",
    ],
)
def test_wrapper_above_is_refused(app: App, decorators: str) -> None:
    define(app, decorators)
    with pytest.raises(ConfigurationError, match=REFUSAL):
        app.run(burst=True)


@pytest.mark.parametrize(
    "start",
    [
        lambda app: app.worker.run(app.queue, burst=True, projects=["*"]),
        lambda app: asyncio.run(app.worker.arun(app.queue, burst=True)),
        lambda app: app.testing().__enter__(),
    ],
)
def test_every_start_refuses_a_wrapper_inside_a_function(app: App, start: Callable[[App], object]) -> None:
    def register() -> None:
        @without_wraps
        @app.job
        async def close_accounts() -> None: ...

    register()
    with pytest.raises(ConfigurationError, match=REFUSAL):
        start(app)


def test_worker_for_other_kinds_starts(app: App) -> None:
    define(app, "with_wraps app.job")
    app.job(kind="other")(lambda: None).enqueue()
    assert app.run(kinds=["other"], burst=True).completed == 1


@pytest.mark.parametrize(
    ("decorators", "rest"),
    [
        ("app.job with_wraps", ""),
        ("lambda*f:f[0] app.job", ""),  # only registers it
        ("[].append app.job", ""),  # and returns None
        ("staticmethod app.job", ""),
        ("app.job", "for_the_site = with_wraps(close_accounts)"),
        ("app.job", "close_accounts = close_accounts.options(priority=1)"),
        ("app.job", "def close_accounts(app=app): app.jobs['close_accounts'].enqueue()"),
        ("", "job = app.job(close_accounts)"),
    ],
)
def test_other_uses_of_the_name_are_allowed(app: App, decorators: str, rest: str) -> None:
    define(app, decorators, rest)
    app.jobs["close_accounts"].enqueue()
    assert app.run(burst=True).completed == 1


def test_mock_in_place_of_a_job_is_allowed(app: App) -> None:
    namespace = define(app, "app.job")
    job = namespace["close_accounts"]
    namespace["close_accounts"] = create_autospec(job, wraps=job)
    job.enqueue()
    assert app.run(burst=True).completed == 1
