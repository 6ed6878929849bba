"""The pump cleans up Django's connections around the lookup of a secret, and not around the delivery."""

import threading
from collections.abc import Iterator
from typing import Any

import pytest
from asgiref.sync import sync_to_async
from django import db

from shampoo_queue import Job, Shampoo
from shampoo_queue.pump import Pump, Sender, Signer
from tests.pump.helpers import LOOPBACK, Producer, enqueue
from tests.pump.sink import Sink
from tests.support.queue import Queue

pytestmark = pytest.mark.usefixtures("_django")

SECRET = "whsec_" + "A" * 44
Events = list[tuple[str, threading.Thread]]


@pytest.fixture
def events(monkeypatch: pytest.MonkeyPatch) -> Events:
    """Each cleanup with its thread. It closes only the connections of that thread."""
    events: Events = []
    for owner, name in ((db, "close_old_connections"), (db.connections, "close_all")):
        monkeypatch.setattr(owner, name, lambda name=name: events.append((name, threading.current_thread())))
    return events


def make_pump(function: Any) -> Pump:
    return Pump(Signer.lookup(function), sender=Sender(allowed=LOOPBACK))


def deliver(queue: Queue, pump: Pump, *others: Shampoo) -> None:
    with Sink() as sink:
        enqueue(Producer(queue), sink.uri(), group="ann", group_limit=4, max_attempts=1)
        assert pump.run([queue.shampoo, *others], "w", burst=True).completed == 1


def middleware(_job: Job) -> Iterator[None]:
    yield


@pytest.mark.parametrize("form", ["plain", "sync_to_async", "decorated"])
def test_cleanup_runs_in_the_thread_of_the_query(queue: Queue, events: Events, form: str) -> None:
    def find(_job: Job) -> str:
        events.append(("query", threading.current_thread()))
        return SECRET

    forms = {"plain": find, "sync_to_async": sync_to_async(find), "decorated": lambda job: sync_to_async(find)(job)}
    deliver(queue, make_pump(forms[form]))
    in_thread = [name for name, thread in events if thread is dict(events)["query"]]
    if form == "plain":
        assert in_thread == ["close_old_connections", "query", "close_old_connections"]
    else:
        assert in_thread == ["query", "close_all"]


@pytest.mark.parametrize("has_middleware", [False, True])
def test_only_the_applications_middleware_gets_a_cleanup_after_the_delivery(
    queue: Queue, unaudited: Queue, events: Events, has_middleware: bool
) -> None:
    unaudited.principal("w", "p")  # for a second profile, the worker adds middleware of its own
    pump = make_pump(lambda _job: SECRET)
    if has_middleware:
        pump.worker.middleware(middleware)
    deliver(queue, pump, unaudited.shampoo)
    assert ("close_all" in dict(events)) == has_middleware


@pytest.mark.parametrize("has_middleware", [False, True])
def test_cleanup_that_gets_no_thread_fails_no_delivery(
    queue: Queue, monkeypatch: pytest.MonkeyPatch, has_middleware: bool
) -> None:
    start = threading.Thread.start

    def start_only_ours(thread: threading.Thread) -> None:
        if not thread.name.startswith("shampoo"):
            raise RuntimeError("can't start new thread")
        start(thread)

    async def find(_job: Job) -> str:
        monkeypatch.setattr(threading.Thread, "start", start_only_ours)
        return SECRET

    pump = make_pump(find)
    pump.worker.on_shutdown(monkeypatch.undo)
    if has_middleware:
        pump.worker.middleware(middleware)
    deliver(queue, pump)
