"""Who sees and changes a batch, and how batches and their jobs are listed."""

import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import patch

import pytest

from shampoo_queue import CallError, Client
from shampoo_queue.contract.errors import Denied, InvalidArgument, LimitReached
from shampoo_queue.operations.queries.triage import JobFilter, select_jobs
from tests.engine.batches.helpers import fill, finish, follow
from tests.support.queue import Clock, Queue

CALLS: dict[str, Callable[[Client, str], object]] = {
    "get": lambda client, batch_id: client.batch(batch_id),
    "wait": lambda client, batch_id: client.batch_wait(batch_id, timeout=1),
    "close": lambda client, batch_id: client.batch_close(batch_id),
    "cancel": lambda client, batch_id: client.batch_cancel(batch_id),
    "join": lambda client, batch_id: client.enqueue(kind="k", project="q", batch_id=batch_id),
    "after": lambda client, batch_id: client.enqueue(kind="k", project="q", after=[batch_id]),
    "job_list": lambda client, batch_id: client.call("job_list", {"batch_id": batch_id}),
    "by_status": lambda client, batch_id: client.call("job_list", {"batch_id": batch_id, "status": "retrying"}),
}


@pytest.mark.parametrize("call", CALLS)
def test_hidden_batch_looks_like_a_missing_one(queue: Queue, client: Client, call: str) -> None:
    hidden, _ = fill(client, 1, close=False)
    outsider = queue.principal("outsider", "q", conductor=True)
    before = queue.contents()
    errors = set()
    for batch_id in (hidden, str(uuid.uuid4()), "no ID"):
        with pytest.raises(CallError, match="not found") as raised:
            CALLS[call](outsider, batch_id)
        errors.add((type(raised.value), raised.value.message))
    assert len(errors) == 1
    assert queue.contents() == before


@pytest.mark.parametrize(("grant", "conductor"), [("p", False), ("*", True)])
def test_changing_a_batch_needs_the_role_and_an_explicit_grant(
    queue: Queue, client: Client, grant: str, conductor: bool
) -> None:
    batch_id, _ = fill(client, 1, close=False)
    reader = queue.principal("reader", grant, conductor=conductor)
    assert reader.batch(batch_id).pending == 1
    for call in (reader.batch_close, reader.batch_cancel, lambda name: reader.batch_create(name, project="p")):
        with pytest.raises(Denied):
            call(batch_id)
    with pytest.raises(Denied):
        reader.enqueue(kind="k", batch_id=batch_id)


@pytest.mark.parametrize("name", ["", "x" * 129, "two\nlines"])
def test_invalid_name_is_refused(client: Client, name: str) -> None:
    with pytest.raises(InvalidArgument, match="name"):
        client.batch_create(name, project="p")


def test_open_batches_of_a_project_are_limited(unaudited: Queue) -> None:
    client = unaudited.principal("c", "p", "q", conductor=True)
    entries = [part for number in range(10_000) for part in (number, f"batch-{number}")]
    unaudited.command("ZADD", unaudited.key("batches", "open", "p"), *entries)
    with pytest.raises(LimitReached, match="close or cancel some"):
        client.batch_create("b", project="p")
    assert client.batch_create("b", project="q").status == "open"


@pytest.mark.parametrize("engine", ["memory", "embedded"], indirect=True)
def test_listing_pages_through_the_granted_projects_newest_first(queue: Queue) -> None:
    owner = queue.principal("owner", "p", "q", "hidden", "", conductor=True)
    reader = queue.principal("reader", "p", "q", "")
    created = [owner.batch_create(f"n{n % 2}", project=name) for n, name in enumerate(["p", "hidden", "q", ""] * 2)]
    owner.batch_close(created[0].batch_id)

    def list_all(**filters: Any) -> list[int]:
        page = reader.batches(limit=2, **filters)
        found = page.batches
        while page.cursor:
            page = reader.batches(limit=2, cursor=page.cursor, **filters)
            found = [*found, *page.batches]
        return [[each.batch_id for each in created].index(batch.batch_id) for batch in found]

    assert list_all() == [7, 6, 4, 3, 2, 0]
    assert list_all(status="open", name="n0") == [6, 4, 2]
    assert list_all(status="completed") == [0]
    assert list_all(project="") == [7, 3]
    assert list_all(project="hidden") == list_all(project="*") == []
    assert len(queue.shampoo.ops.batches().batches) == 8


@pytest.mark.parametrize("engine", ["memory", "embedded"], indirect=True)
def test_jobs_are_filtered_by_batch(queue: Queue, client: Client, clock: Clock) -> None:
    fill(client, 1)
    finish(client, "failed")
    batch_id, (completed, failed, exhausted) = fill(client, 3, close=False, max_attempts=1)
    follow(client)
    queued = follow(client, batch_id=batch_id)
    follow(client)
    finish(client, "completed", "failed")
    client.job_claim(kind="k", lease_seconds=1)
    clock.advance(2)
    ops = queue.shampoo.ops

    def listed(**filters: Any) -> list[str]:
        return [job.job_id for job in ops.jobs(batch_id=batch_id, **filters).entries]

    assert listed() == [queued, exhausted, failed, completed]
    assert listed(cursor=ops.jobs(batch_id=batch_id, limit=2).cursor) == [failed, completed]
    for _ in range(2):  # before and after the last lease is handled
        by_status = [listed(status=status) for status in ("completed", "failed", "exhausted", "queued")]
        assert by_status == [[completed], [failed], [exhausted], [queued]]
        ops.expire()
    selection = ops.execute(select_jobs(ops.operator, "retry", JobFilter(batch_id=batch_id)))
    assert selection.events.keys() == {failed, exhausted}
    assert sum(group.count for group in ops.failures(batch_id=batch_id).groups) == 2


def test_end_of_a_batch_notifies_those_who_wait(queue: Queue, client: Client) -> None:
    batch_id, _ = fill(client, 1)
    client.execute(client.caller.run_script("batch_watch", "", batch_id, "listener"))
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(client.batch_wait, batch_id, timeout=60)
        finish(client, "failed")
        assert waiting.result().status == "failed"
    assert queue.command("LPOP", queue.key("wake", "listener")) == batch_id.encode()


def test_timeout_says_that_the_batch_is_still_open(client: Client) -> None:
    batch_id, _ = fill(client, 2, close=False)
    with pytest.raises(TimeoutError, match="2 of its 2 jobs are pending, and it is still open"):
        client.batch_wait(batch_id, timeout=0)


def test_rare_statuses_are_listed_without_reading_the_whole_batch(queue: Queue, client: Client, clock: Clock) -> None:
    for size in (1, 450):
        batch_id, (job_id, *_) = fill(client, size, max_attempts=1)
        client.job_claim(kind="k", lease_seconds=1)
    clock.advance(2)
    with patch("shampoo_queue.operations.queries.paging.PAGE_SECONDS", 0):  # a page takes one script call
        page = queue.shampoo.ops.jobs(batch_id=batch_id, status="exhausted")
    assert ([job.job_id for job in page.entries], page.cursor) == ([job_id], "")
