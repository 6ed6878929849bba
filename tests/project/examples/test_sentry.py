"""The Sentry example, with the real SDK and a DSN on this machine."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from scripts.generate import ROOT
from tests.support.cli import Cli
from tests.support.queue import Queue
from tests.support.sentry import Sentry, run_sentry

pytestmark = pytest.mark.costly

# The SDK imports every framework that is installed, which would take seconds in each process.
HIDDEN_PACKAGES = "aiohttp celery django fastapi flask httpx httpx2 mcp rq sqlalchemy starlette"


@pytest.fixture
def sentry() -> Iterator[Sentry]:
    with run_sentry() as server:
        yield server


def summarize(event: dict[str, Any]) -> tuple[str, str, int, str]:
    """Return an event's tags, and its exception's type and last two frames or else its message."""
    if "exception" in event:
        exception = event["exception"]["values"][-1]
        caller, raiser = exception["stacktrace"]["frames"][-2:]
        error = f"{exception['type']} in {caller['function']} > {raiser['function']}"
    else:
        error = event["message"]
    tags = event["tags"]
    return tags["job.id"], tags["job.kind"], int(tags["job.attempt"]), error


def work(queue: Queue, sentry: Sentry, folder: Path) -> None:
    for name in HIDDEN_PACKAGES.split():
        (folder / f"{name}.py").write_text("raise ImportError")
    env = {"SENTRY_DSN": sentry.dsn, "no_proxy": "127.0.0.1", "PYTHONPATH": f"{folder}{os.pathsep}{ROOT}"}
    result = Cli(queue).process("work", "tests.project.examples.sentry_jobs", "--as", "c", "--burst", env=env, cwd=ROOT)
    assert result.status == 0, result.err


def test_no_event_has_an_argument(queue: Queue, sentry: Sentry, tmp_path: Path) -> None:
    client = queue.principal("c", "p", conductor=True)
    for kind in ("gives_up", "logs"):
        client.enqueue(kind=kind, project="p", payload={"card": "number-4711"})
    work(queue, sentry, tmp_path)
    assert len(sentry.events) >= 2
    assert "number-4711" not in str(sentry.events)


def test_each_failed_attempt_is_one_tagged_event(queue: Queue, sentry: Sentry, tmp_path: Path) -> None:
    client = queue.principal("c", "p", conductor=True)

    def create(kind: str, payload: str = "{}", attempts: int = 1) -> str:
        return client.enqueue(kind=kind, project="p", payload=payload, max_attempts=attempts).job_id

    crash = create("in_process", '{"crash": true}')
    retried = create("in_thread", attempts=2)
    expected = [
        (crash, "in_process", 1, "ProcessDied: the handler's process exited with status 3"),
        (retried, "in_thread", 1, "CardDeclined in in_thread > charge"),
        (retried, "in_thread", 2, "CardDeclined in in_thread > charge"),
    ]
    for kind in ("in_task", "in_task", "in_process", "gives_up"):
        expected.append((create(kind), kind, 1, f"CardDeclined in {kind} > charge"))
    # A report from another task can block the event loop for so long that the worker gives up on stopping this one.
    tasks = [job_id for job_id, kind, *_ in expected if kind == "in_task"]
    hangs = client.enqueue(kind="hangs", project="p", payload="{}", max_attempts=1, after_any=tasks).job_id
    expected.append((hangs, "hangs", 1, "TimeLimitExceeded: time limit of 0.01 s exceeded"))
    deferred = create("defers")
    completed = create("succeeds")

    work(queue, sentry, tmp_path)

    # On a busy machine the task with the time limit can be slow to stop, and the worker logs that as an error.
    events = [event for event in sentry.events if "abandoning the handler" not in str(event.get("logentry"))]
    assert sorted(map(summarize, events)) == sorted(expected)
    assert (queue.events(deferred)[-1], queue.events(completed)[-1]) == ("job.deferred", "job.completed")
