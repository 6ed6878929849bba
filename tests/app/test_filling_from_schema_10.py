"""A job that schema 10 left waiting, with its batch, finishes without a repeat."""

import hashlib
from typing import Any

import pytest

from shampoo_queue import App, current_job
from tests.app.filling import Pipeline, list_statuses
from tests.support.queue import Queue

pytestmark = pytest.mark.costly


def hash_text(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def return_to_schema_10(queue: Queue, job_id: str, batch_id: str) -> None:
    """Check that the batch has the ID and the keys of schema 10, and remove what that did not store."""
    digits = hash_text(f'\n["{job_id}", "p", "document", "", 0]')
    assert (batch_id[:8], batch_id[-12:]) == (digits[:8], digits[-12:])
    page = hash_text("""('page', None, '{"number":1}', '')""")
    assert {f"{page}.1".encode(), f"{page}.2".encode()} < set(queue.command("HKEYS", queue.key("batch_fill", batch_id)))
    queue.command("HDEL", queue.key("batch", batch_id), "opening", "opened_by")
    queue.command("DEL", queue.key("batch_named", batch_id))


@pytest.mark.parametrize("place", ["inside", "inside, after a cursor", "after"])
def test_waiting_job_finishes_without_a_repeat(connected: App, queue: Queue, place: str) -> None:
    jobs = Pipeline(connected)
    batch_ids: list[str] = []

    @connected.job
    def split() -> None:
        with connected.batch("document") as batch:
            if not (batch_ids and place == "inside, after a cursor"):  # such a batch is not checked at its close
                jobs.page.options(batch=batch).enqueue_many([(1,), (1,)])
            batch_ids.append(batch.batch_id)
            if place != "after":
                current_job().receive("go")
            jobs.page.options(batch=batch).enqueue(2)
            jobs.combine.options(after=[batch]).enqueue(batch.batch_id)
        if place == "after":
            current_job().receive("go")

    handle: Any = split.enqueue()
    connected.run(burst=True)
    return_to_schema_10(queue, handle.job_id, batch_ids[0])
    handle.send("go", True)
    connected.run(burst=True)
    assert (handle.info().status, list_statuses(connected)) == ("completed", ["completed"])
    assert (sorted(jobs.pages), jobs.combined) == ([1, 1, 2], [[1, 1, 2]])
