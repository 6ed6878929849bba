"""`retry_on` and `no_retry_on`."""

import threading
from typing import Any

import pytest

from shampoo_queue import App, ConfigurationError, Defer, Fail, Job, Release, Worker, current_job
from tests.worker.handlers import Gate
from tests.worker.helpers import Harness, each_pool, make_worker


class UnpicklableError(LookupError):
    def __init__(self) -> None:
        self.lock = threading.Lock()


ERRORS = {each.__name__: each for each in (UnpicklableError, KeyError, ValueError, Fail, Release)}


def raise_named(job: Job) -> None:
    raise ERRORS[job.payload]


async def raise_named_async(job: Job) -> None:
    raise_named(job)


@each_pool
def test_only_listed_exceptions_are_retried(harness: Harness, pool: Any) -> None:
    expected = {"UnpicklableError": 2, "KeyError": 1, "ValueError": 1, "Fail": 1, "Release": 2}
    ids = {name: harness.conductor.enqueue(kind="k", project="p", payload=name).job_id for name in expected}
    worker = Worker()
    register = worker.handles(
        "k", runs_in=pool, concurrency=1, attempts=2, backoff=[], retry_on=LookupError, no_retry_on=[KeyError]
    )
    register(raise_named_async if pool == "async" else raise_named)
    assert harness.burst(worker).failed == len(expected)
    jobs = {name: harness.job(job_id) for name, job_id in ids.items()}
    assert {name: job.attempts for name, job in jobs.items()} == expected
    (error,) = jobs["KeyError"].errors
    assert error.type == "KeyError"
    assert "in raise_named" in error.detail


def test_death_of_a_process_is_always_retried(harness: Harness) -> None:
    harness.create("exit", 1)
    assert harness.burst(make_worker("process", backoff=[3600], retry_on=[])).released == 1


@pytest.mark.parametrize(
    ("options", "status"),
    [
        ({"retry_on": TimeoutError}, "retrying"),
        ({"retry_on": KeyError}, "failed"),
        ({"no_retry_on": TimeoutError}, "failed"),
    ],
)
def test_time_limit_counts_as_timeout_error(harness: Harness, gate: Gate, options: Any, status: str) -> None:
    job_id = harness.create("wait", gate.path)
    harness.burst(make_worker(time_limit=0.01, backoff=[3600], **options))
    job = harness.job(job_id)
    assert job.status == status
    assert [error.type for error in job.errors] == ["TimeLimitExceeded"]


@pytest.mark.parametrize("pool", ["thread", "async"])
def test_shutdown_defers_a_job_that_retries_nothing(harness: Harness, gate: Gate, pool: str) -> None:
    harness.create("wait", gate.path)
    with harness.run(make_worker(pool, retry_on=[])) as run:
        gate.await_arrival()
        assert run.stop(now=True).deferred == 1


@pytest.mark.costly
def test_testing_applies_the_options_and_still_defers() -> None:
    app = App()
    errors = [Defer(delay_seconds=1), KeyError(), ValueError()]

    @app.job(no_retry_on=ValueError)
    def plain() -> None:
        raise errors.pop(0)

    @app.job(retry_on=KeyError)
    async def awaited() -> None:
        raise KeyError if current_job().attempts < 3 else ValueError

    with app.testing() as inline:
        plain.enqueue()
        awaited.enqueue()
        ended = {job.kind: (job.status, job.attempts) for job in inline.drain()}
    assert ended == {"plain": ("failed", 2), "awaited": ("failed", 3)}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"retry_on": KeyError()}, "retry_on must be an exception class"),
        ({"retry_on": ""}, "retry_on must be an exception class"),
        ({"no_retry_on": [KeyError, int]}, "no_retry_on must be an exception class"),
        ({"retry_on": [Fail]}, "does not apply to Fail"),
        ({"no_retry_on": Defer}, "does not apply to Defer"),
        ({"retry_on": type("Hidden", (Exception,), {}), "runs_in": "process"}, "Hidden at the top level"),
        ({"attempts": 101}, "from 1 to 100: .* raise Defer"),
    ],
)
def test_invalid_option_fails_at_decoration(options: Any, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        Worker().handles("k", **options)(raise_named)
