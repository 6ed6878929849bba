"""Batches, rates for each customer, the listing index, time zones and Django's outbox.

A release runs the functions that begin with ``write``, and the working tree runs those that begin with ``check``.
"""

import json
import os
from datetime import datetime
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction
from django.tasks import task

from shampoo_queue import App

BERLIN = datetime(2027, 10, 31, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))  # in the repeated hour
ARGUMENTS = ["über", {"gift": True}]
ONCE = "1/9999d"  # so that a stored claim still counts, and its key has not expired
LISTED = 300
STORED = Path("pipelines.json")

settings.configure(
    INSTALLED_APPS=["shampoo_queue.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.sqlite3"}},
    TASKS={"default": {"BACKEND": "shampoo_queue.django.ShampooBackend"}},
)
django.setup()
app = App()


@app.job(kind="echo")
def echo(when: datetime) -> datetime:
    return when


@task  # type: ignore[untyped-decorator]
def echo_task(*arguments: object) -> list[object]:
    return list(arguments)


def save(**values: Any) -> None:
    STORED.write_text(json.dumps((load() if STORED.exists() else {}) | values))


def load() -> Any:
    return json.loads(STORED.read_text())


def describe_batches() -> dict[str, list[object]]:
    fields = ("status", "total", "pending", "completed", "failed", "skipped", "cancelled")
    return {batch.name: [getattr(batch, name) for name in fields] for batch in app.client.batches().batches}


def list_ids(**filters: Any) -> list[str]:
    page = app.queue.ops.jobs(**filters)
    jobs = list(page.entries)
    while page.cursor:
        page = app.queue.ops.jobs(cursor=page.cursor, **filters)
        jobs += page.entries
    return [job.job_id for job in jobs]


def claim_all(kind: str) -> list[str]:
    """Complete each claimable job of a kind, and return their payloads."""
    payloads = []
    while claim := app.client.job_claim(kind=kind):
        app.client.complete(claim)
        payloads.append(claim.payload)
    return sorted(payloads)


def write_batches() -> None:
    """Leave a batch in each status. Each but the open one has a follow-up."""
    for name in ("keep_jobs_seconds", "keep_failed_seconds"):
        app.queue.ops.change_setting(name, None)
    client = app.client
    ids = {name: client.batch_create(name).batch_id for name in ("completed", "failed", "cancelled", "running", "open")}
    ids["uncounted"] = client.batch_create("uncounted").batch_id
    results = [echo.options(batch=batch_id).enqueue(BERLIN).job_id for batch_id in ids.values()]
    client.enqueue(kind="broken", batch_id=ids["failed"])
    client.fail(client.job_claim(kind="broken"), reason="broken")
    app.run(burst=True)
    for name in ("cancelled", "running", "running", "open"):
        client.enqueue(kind="page", payload=name, batch_id=ids[name], unique_key=name)
    for _ in range(3):
        client.enqueue(kind="uncounted", batch_id=ids["uncounted"])
    for name in ids.keys() - {"open"}:
        client.enqueue(kind="follow-up", payload=name, after=[ids[name]])
        client.batch_close(ids[name])
    client.batch_cancel(ids["cancelled"])
    save(batch_ids=ids, finished=results[0], waiting=echo.enqueue(BERLIN).job_id)


def write_rates() -> None:
    """Use up the rates of a kind, of a project and of a group, each with another job waiting behind it."""
    scope: Any
    for scope in ("kind", "project", "group"):
        kind = f"per {scope}"
        app.queue.ops.rate_limit_kind(kind, ONCE, per=scope)
        for _ in range(2):
            app.client.enqueue(kind=kind, payload="a", group="a")
        assert claim_all(kind) == ["a"]


def write_listing() -> None:
    """Create enough jobs for several segments of the index."""
    for number in range(LISTED):
        app.client.enqueue(kind=f"listed {number % 2}")
    save(listed=list_ids(kind="listed 0"))


def write_outbox() -> None:
    """Commit a task, and die before it is sent."""
    call_command("migrate", verbosity=0)
    with transaction.atomic():
        transaction.on_commit(lambda: os._exit(0))
        save(task=echo_task.enqueue(*ARGUMENTS).id)


def check_batches() -> None:
    assert describe_batches() == {
        "completed": ["completed", 1, 0, 1, 0, 0, False],
        "failed": ["failed", 2, 0, 1, 1, 0, False],
        "cancelled": ["failed", 2, 0, 1, 1, 0, True],
        "running": ["running", 2, 1, 1, 0, 1, False],
        "open": ["open", 2, 1, 1, 0, 0, False],
        "uncounted": ["completed", 4, 0, 4, 0, 0, False],
    }, describe_batches()
    assert list(app.batch_handle(load()["batch_ids"]["completed"]).results()) == [BERLIN]
    assert claim_all("follow-up") == ["completed", "uncounted"]
    assert claim_all("page") == ["open", "running"]
    assert claim_all("follow-up") == ["running"]
    assert app.client.batch_close(load()["batch_ids"]["open"]).status == "completed"


def check_rates() -> None:
    """The stored claims still count, and the jobs behind them come back once the rates are gone."""
    scope: Any
    for scope in ("kind", "project", "group"):
        kind = f"per {scope}"
        app.client.enqueue(kind=kind, payload="b", group="b")
        assert claim_all(kind) == (["b"] if scope == "group" else [])
        app.queue.ops.rate_limit_kind(kind, None, per=scope)
        assert claim_all(kind) == (["a"] if scope == "group" else ["a", "b"])


def check_listing() -> None:
    assert list_ids(kind="listed 0") == list_ids(kind="listed 0", project="default") == load()["listed"]
    assert len(load()["listed"]) == LISTED // 2


def check_zones() -> None:
    app.run(burst=True)
    for name in ("finished", "waiting"):
        assert repr(echo.handle(load()[name]).result(timeout=0)) == repr(BERLIN)


def check_outbox() -> None:
    call_command("migrate", verbosity=0)
    call_command("shampoo_work", "--burst")
    assert echo_task.get_result(load()["task"]).return_value == ARGUMENTS
