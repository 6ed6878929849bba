"""The warning for a job that enqueues a job under its own unique key."""

import asyncio
from collections.abc import Callable, Iterator
from typing import Any
from uuid import uuid4

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from shampoo_queue import App, current_job


@pytest.fixture
def app() -> Iterator[App]:
    engine = sa.create_engine("sqlite://")
    yield App(outbox=engine)
    engine.dispose()


def enqueue_in_session(poll: Any) -> None:
    with Session() as session, session.begin():
        poll.options(session=session).enqueue()


@pytest.mark.costly
@pytest.mark.parametrize(
    "enqueue",
    [
        lambda poll: poll.enqueue(),
        lambda poll: poll.enqueue_many([()]),
        lambda poll: asyncio.run(poll.aenqueue()),
        lambda poll: current_job().client.enqueue(kind=poll.kind, unique_key="feed"),
        enqueue_in_session,
    ],
    ids=["enqueue", "many", "async", "client", "transaction"],
)
def test_kind_is_warned_once(app: App, enqueue: Callable[[Any], object], caplog: pytest.LogCaptureFixture) -> None:
    @app.job(kind=uuid4().hex, unique_key="feed")
    def poll() -> None:
        enqueue(poll)

    with app.testing() as worker:
        for _ in range(2):
            poll.enqueue()
            assert [job.status for job in worker.drain()] == ["completed"]
    (warning,) = caplog.records
    assert warning.levelname == "WARNING" and poll.kind in warning.message
    assert 'unique_until="started"' in warning.message


def test_advice_keeps_the_chain_going_and_other_duplicates_are_silent(
    app: App, caplog: pytest.LogCaptureFixture
) -> None:
    @app.job(kind=uuid4().hex, unique_key="feed", unique_until="started")
    def poll(page: int) -> None:
        if page < 3:
            assert poll.enqueue(page + 1) == poll.enqueue(page + 1)

    with app.testing() as worker:
        poll.enqueue(1)
        assert [job.status for job in worker.drain()] == ["completed"] * 3
    assert not caplog.records
