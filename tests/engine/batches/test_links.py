"""A job and the batches that it has created name each other."""

import pytest

from shampoo_queue import Client
from shampoo_queue.contract.states import CompletionOutcome
from tests.engine.batches.helpers import fan_out, fill, finish, follow, open_batch, start_filler
from tests.support.queue import Queue


def list_batches(client: Client, job_id: str) -> list[tuple[str, str]]:
    return [(batch.name, batch.status) for batch in client.job(job_id).batches]


@pytest.mark.parametrize("outcome", ["completed", "failed"])
def test_links_outlast_the_job(client: Client, outcome: CompletionOutcome) -> None:
    claim = start_filler(client)
    batch_id = fan_out(client, claim, 1)
    assert list_batches(client, claim.job_id) == [("b", "running")]
    finish(client, outcome)
    client.job_complete(job_id=claim.job_id, outcome=outcome)
    assert [(batch.batch_id, batch.status) for batch in client.job(claim.job_id).batches] == [(batch_id, outcome)]
    assert client.batch(batch_id).from_job == client.batches().batches[0].from_job == claim.job_id


def test_batch_that_no_job_has_created_names_none(client: Client) -> None:
    batch_id, [job_id] = fill(client, 1)
    assert (client.batch(batch_id).from_job, client.job(job_id).batches) == ("", [])


def test_job_lists_its_25_newest_batches_whatever_else_depends_on_it(client: Client) -> None:
    claim = start_filler(client)
    for number in [*range(27), 0]:
        open_batch(client, claim, str(number))
    for _ in range(30):
        follow(client, after=[claim.job_id])
    assert list_batches(client, claim.job_id) == [(str(number), "open") for number in range(26, 1, -1)]


@pytest.mark.second_run
@pytest.mark.parametrize(("from_start", "expected"), [(False, [("b", "completed")]), (True, [])])
def test_only_a_retry_from_the_start_forgets_the_batches(
    queue: Queue, client: Client, from_start: bool, expected: list[tuple[str, str]]
) -> None:
    claim = start_filler(client)
    batch_id = fan_out(client, claim, 0)
    client.job_complete(job_id=claim.job_id, outcome="failed")
    queue.shampoo.ops.retry(claim.job_id, from_start=from_start)
    assert (list_batches(client, claim.job_id), client.batch(batch_id).from_job) == (expected, claim.job_id)


def test_neither_link_leaves_the_callers_grants(queue: Queue, client: Client) -> None:
    both, jobs_only = queue.principal("both", "p", "q", conductor=True), queue.principal("jobs", "q")
    both.enqueue(kind="filler", project="q")
    claim = both.job_claim(kind="filler")
    batch_id = open_batch(both, claim)
    assert (both.batch(batch_id).from_job, list_batches(both, claim.job_id)) == (claim.job_id, [("b", "open")])
    assert queue.principal("all", "*").batch(batch_id).from_job == claim.job_id
    assert list_batches(jobs_only, claim.job_id) == []
    views = [client.batch(batch_id), *client.batches().batches, client.batch_close(batch_id)]
    assert [batch.from_job for batch in views] == ["", "", ""]


def test_cancelled_job_does_not_name_a_filler_of_another_project(queue: Queue) -> None:
    both, one = queue.principal("both", "p", "q", conductor=True), queue.principal("one", "q")
    claim = start_filler(both)
    batch_id = both.batch_create("b", project="q", from_job=claim.job_id, fence=claim.fence).batch_id
    child = both.enqueue(kind="k", batch_id=batch_id).job_id
    both.cancel(claim.job_id)
    assert not one.job_claim(kind="k").claimed
    assert "because job (not shown) was cancelled by both" in (one.job(child).reason or "")
    assert (one.batch(batch_id).from_job, both.batch(batch_id).from_job) == ("", claim.job_id)
