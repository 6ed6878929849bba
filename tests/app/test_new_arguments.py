"""A worker with old code gets a job that is meant for new code."""

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from typing import Any

import pytest
from pydantic import BaseModel, ConfigDict

from shampoo_queue import App, ConfigurationError
from tests.app.helpers import echo_of
from tests.support.queue import Clock, Queue

NewApp = Callable[..., App]


@dataclass
class Address:
    city: str


class Place(BaseModel):
    city: str


class TolerantPlace(Place):
    model_config = ConfigDict(extra="ignore")


def old_greet(name: str) -> str:
    return f"Hello, {name}"


async def old_async_greet(name: str) -> str:
    return f"Hello, {name}"


def new_greet(name: str, word: str = "Hello") -> str:
    return f"{word}, {name}"


@pytest.fixture
def new_app(queue: Queue) -> Iterator[NewApp]:
    """Returns a function that builds an app whose job `greet` is the given function."""
    queue.principal("c", "p", conductor=True)
    with ExitStack() as stack:

        def build(function: Any, **settings: Any) -> App:
            app = App(queue.engine.url, profile=queue.profile, principal="c", project="p", **settings)
            app.job(kind="greet", max_attempts=1)(function)
            return stack.enter_context(closing(app))

        yield build


@pytest.mark.parametrize("function", [old_greet, old_async_greet])
def test_job_waits_for_a_newer_worker(
    new_app: NewApp, clock: Clock, caplog: pytest.LogCaptureFixture, function: Any
) -> None:
    old = new_app(function)
    new = new_app(new_greet)
    handle = new.jobs["greet"].enqueue("Ada", word="Welcome")
    for _ in range(2):
        old.run(burst=True)
        clock.advance(60)
    info = handle.info()
    assert (info.state, info.attempts, len(info.errors)) == ("queued", 0, 1)
    for text in (info.errors[0].message, caplog.text):
        assert "does not know the argument 'word'" in text
        assert "Welcome" not in text
    new.run(burst=True)
    assert handle.result(0) == "Welcome, Ada"


@pytest.mark.parametrize(("settings", "seconds"), [({}, 3600), ({"unknown_argument_seconds": 600}, 600)])
def test_wait_is_limited_and_starts_when_a_worker_first_sees_the_job(
    new_app: NewApp, clock: Clock, settings: dict[str, float], seconds: int
) -> None:
    old = new_app(old_greet, **settings)
    handle = new_app(new_greet).jobs["greet"].enqueue("Ada", word="Welcome")

    def run_after(seconds: int) -> str | None:
        clock.advance(seconds)
        old.run(burst=True)
        return handle.info().state

    assert [run_after(7200), run_after(seconds - 100), run_after(101)] == ["queued", "queued", "failed"]
    assert "deploy a worker" in str(handle.info().reason)
    old.client.retry(handle.job_id)
    assert run_after(0) == "queued"


@pytest.mark.usefixtures("inline")
@pytest.mark.parametrize("record", [Address, Place])
def test_unknown_field_also_waits(app: App, record: type) -> None:
    job = app.job(echo_of(record))
    job_id = app.client.job_create(kind="echo", payload=json.dumps({"value": {"city": "Ulm", "zip": "1"}})).job_id
    app.run(burst=True)
    assert job.handle(job_id).info().state == "queued"
    assert "a field in the argument 'value'" in job.handle(job_id).info().errors[0].message


@pytest.mark.usefixtures("inline")
@pytest.mark.parametrize(("record", "notes"), [(TolerantPlace, {}), (Place, {"__unset__": ["zip"]})])
def test_unknown_field_is_dropped_if_the_model_says_so_or_nobody_set_it(
    app: App, record: type, notes: dict[str, list[str]]
) -> None:
    job = app.job(echo_of(record))
    payload = json.dumps({"value": {"city": "Ulm", "zip": "1", **notes}})
    job_id = app.client.job_create(kind="echo", payload=payload).job_id
    app.run(burst=True)
    assert job.handle(job_id).result(0) == record(city="Ulm")


@pytest.mark.parametrize("seconds", [-1, float("nan"), "1"])
def test_invalid_wait_is_rejected(seconds: Any) -> None:
    with pytest.raises(ConfigurationError, match="unknown_argument_seconds"):
        App(unknown_argument_seconds=seconds)
