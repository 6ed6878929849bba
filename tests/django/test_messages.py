"""In a transaction, a message waits for the last commit."""

import sys
from collections.abc import Callable, Iterator
from contextlib import closing, nullcontext
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.db import transaction

from shampoo_queue import App, JobHandle
from shampoo_queue.contract.errors import InvalidArgument, JobAlreadyTerminal, Unavailable
from tests.django.helpers import Site, inside_test_case
from tests.project.docs.pages import find_block
from tests.support.servers import HOST, free_port


@pytest.fixture
def app(site: Site) -> Iterator[App]:
    options: dict[str, Any] = site.connection
    with closing(App(**options)) as app:
        yield app


@pytest.fixture
def handle(app: App) -> JobHandle[Any]:
    return app.handle(app.client.enqueue(kind="refund").job_id)


def read_messages(site: Site, handle: JobHandle[Any]) -> dict[str, Any]:
    return dict(site.client.call("job_load", {"job_id": handle.job_id})["messages"])


@pytest.mark.parametrize("site", ["redis", "http"], indirect=True)
def test_message_is_encoded_at_the_call_and_sent_at_the_last_commit(
    site: Site, app: App, handle: JobHandle[Any]
) -> None:
    ways: dict[str, Callable[..., object]] = {
        "handle": handle.send,
        "async": async_to_sync(handle.asend),
        "client": partial(app.client.send, handle.job_id),
        "async client": partial(async_to_sync(app.connection.async_client.send), handle.job_id),
    }
    value = [20]
    with transaction.atomic("other"):
        with transaction.atomic():
            for name, send in ways.items():
                send(name, value)
                with pytest.raises(InvalidArgument, match="plain JSON"):
                    send("invalid", object())
                with pytest.raises(InvalidArgument, match="name"):
                    send("", 1)
            transaction.on_commit(lambda: handle.send("hook", [20]))
        value[0] = 200
        assert read_messages(site, handle) == {}
    assert read_messages(site, handle) == {name: [20] for name in [*ways, "hook"]}


@pytest.mark.parametrize("rolled_back", ["default", "other"])
def test_any_rollback_drops_a_message_unless_it_was_sent_at_once(
    site: Site, handle: JobHandle[Any], rolled_back: str
) -> None:
    with transaction.atomic("other"), transaction.atomic():
        handle.send("dropped")
        handle.send("at once", 1, on_commit=False)
        async_to_sync(handle.asend)("async", 2, on_commit=False)
        transaction.set_rollback(True, rolled_back)
    assert read_messages(site, handle) == {"at once": 1, "async": 2}


@pytest.mark.parametrize("is_test_case", [False, True])
def test_refusal_is_raised_from_the_commit_after_the_other_messages_are_sent(
    site: Site, app: App, handle: JobHandle[Any], caplog: pytest.LogCaptureFixture, is_test_case: bool
) -> None:
    cancelled = app.handle(app.client.enqueue(kind="refund").job_id)
    cancelled.cancel()

    @transaction.atomic
    def approve() -> None:
        cancelled.send("approval", "secret")
        handle.send("kept", 1)
        with transaction.atomic():
            handle.send("undone", 2)
            transaction.set_rollback(True)

    with inside_test_case() if is_test_case else nullcontext():
        with pytest.raises(JobAlreadyTerminal):
            approve()
        assert read_messages(site, handle) == {"kept": 1}
        with transaction.atomic():
            handle.send("later", 3)
    (error,) = caplog.records
    assert error.levelname == "ERROR" and cancelled.job_id in error.message and "secret" not in error.message


@pytest.mark.parametrize("is_test_case", [False, True])
def test_refusal_does_not_hold_back_a_later_job_of_its_commit(
    site: Site, app: App, handle: JobHandle[Any], is_test_case: bool
) -> None:
    @app.job
    def audit() -> None: ...

    @transaction.atomic
    def approve() -> None:
        handle.send("approval")
        transaction.on_commit(lambda: None)
        job_ids.append(audit.enqueue().job_id)

    job_ids: list[str] = []
    handle.cancel()
    with inside_test_case() if is_test_case else nullcontext():
        with pytest.raises(JobAlreadyTerminal):
            approve()
        assert site.client.job(job_ids[0]).status == "queued"


def test_outage_is_logged_and_raised_from_the_commit(handle: JobHandle[Any], caplog: pytest.LogCaptureFixture) -> None:
    app = App(f"redis://{HOST}:{free_port()}", retry_seconds=0)
    with closing(app), pytest.raises(Unavailable), transaction.atomic():
        app.handle(handle.job_id).send("approval")
    assert "the message 'approval' for job" in caplog.text


def test_message_reaches_a_job_of_the_same_transaction(site: Site, app: App) -> None:
    @app.job
    def refund() -> None: ...

    with transaction.atomic():
        handle = refund.enqueue()
        handle.send("first", 1)
        async_to_sync(handle.asend)("second", 2)
    assert read_messages(site, handle) == {"first": 1, "second": 2}


def test_transaction_of_a_test_case_does_not_count(site: Site, handle: JobHandle[Any]) -> None:
    with inside_test_case():
        handle.send("at once", 1)
        with transaction.atomic():
            handle.send("in a block", 2)
            assert read_messages(site, handle) == {"at once": 1}
        assert read_messages(site, handle) == {"at once": 1, "in a block": 2}


@pytest.mark.parametrize("in_block", [False, True])
def test_message_is_refused_with_autocommit_off(site: Site, handle: JobHandle[Any], in_block: bool) -> None:
    transaction.set_autocommit(False)
    try:
        with transaction.atomic() if in_block else nullcontext():
            with pytest.raises(InvalidArgument, match="on_commit=False"):
                handle.send("refused")
            handle.send("at once", 1, on_commit=False)
    finally:
        transaction.rollback()
        transaction.set_autocommit(True)
    assert read_messages(site, handle) == {"at once": 1}


def test_guides_example_approves_its_job(
    site: Site, app: App, handle: JobHandle[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "jobs", SimpleNamespace(refund=app.job(kind="refund")(lambda: None)))
    names: dict[str, Any] = {}
    exec(find_block("docs/how-to/transactions.md", "python", heading="Send a message"), names)
    names["approve"](SimpleNamespace(job_id=handle.job_id, save=lambda: None))
    assert read_messages(site, handle) == {"approval": True}
