"""A batch waits for the jobs whose duplicates it has skipped."""

import pytest

from shampoo_queue import Client
from shampoo_queue.contract.errors import InvalidArgument
from tests.engine.batches.helpers import fill, finish, follow, statuses
from tests.support.queue import Queue
from tests.support.retention import prune_jobs, set_retention


@pytest.fixture
def holder(client: Client) -> str:
    return client.enqueue(kind="k", project="p", unique_key="u", max_attempts=1).job_id


def describe(client: Client, batch_id: str) -> tuple[str, int, int]:
    batch = client.batch(batch_id)
    return batch.status, batch.skipped_pending, batch.skipped_failed


@pytest.mark.usefixtures("holder")
def test_follow_up_waits_for_the_skipped_job(client: Client) -> None:
    batch_id, _ = fill(client, 2, unique_key="u")
    report = follow(client, after=[batch_id])
    assert (describe(client, batch_id), statuses(client, report)) == (("running", 1, 0), ["blocked"])
    finish(client, "completed")
    assert (describe(client, batch_id), statuses(client, report)) == (("completed", 0, 0), ["queued"])


@pytest.mark.parametrize("is_exhausted", [False, True])
def test_batch_fails_with_the_skipped_job_and_returns_with_its_retry(
    client: Client, holder: str, is_exhausted: bool
) -> None:
    batch_id, _ = fill(client, 1, unique_key="u")
    report = follow(client, after=[batch_id])
    for _ in range(2):
        if is_exhausted:
            client.job_release(job_id=client.job_claim(kind="k").job_id)
        else:
            finish(client, "failed")
        assert (describe(client, batch_id), statuses(client, report)) == (("failed", 0, 1), ["failed"])
        client.retry(holder)
        assert (describe(client, batch_id), statuses(client, report)) == (("running", 1, 0), ["blocked"])
    finish(client, "completed")
    assert statuses(client, report) == ["queued"]


@pytest.mark.usefixtures("holder")
def test_batch_stays_failed_once_the_skipped_job_is_deleted(client: Client, queue: Queue) -> None:
    batch_id, _ = fill(client, 1, unique_key="u", close=False)
    finish(client, "failed")
    set_retention(queue, keep_failed=0)
    prune_jobs(queue)
    assert client.batch_close(batch_id).status == "failed"


@pytest.mark.costly
def test_more_batches_than_one_step_visits_wait_for_one_job(client: Client, holder: str) -> None:
    for _ in range(130):
        fill(client, 1, unique_key="u")

    def list_statuses() -> set[str]:
        client.job_claim(kind="nothing")  # takes the cascade's next step
        return {status for status in ("running", "completed", "failed") if client.batches(status=status).batches}

    finish(client, "failed")
    assert list_statuses() == {"failed"}
    client.retry(holder)
    assert list_statuses() == {"running"}
    finish(client, "completed")
    assert list_statuses() == {"completed"}


def test_cancelling_the_batch_leaves_the_skipped_job_alone(client: Client, holder: str) -> None:
    batch_id, _ = fill(client, 1, unique_key="u")
    assert (client.batch_cancel(batch_id).status, statuses(client, holder)) == ("failed", ["queued"])
    finish(client, "completed")
    assert client.batch(batch_id).status == "failed"


def test_duplicate_of_a_job_that_waits_for_the_batch_is_refused(client: Client, queue: Queue) -> None:
    batch_id, _ = fill(client, 0, close=False)
    client.enqueue(kind="k", project="p", unique_key="u", after=[follow(client, after_any=[batch_id])])
    before = queue.contents()
    with pytest.raises(InvalidArgument, match="waits for the batch"):
        client.enqueue(kind="k", unique_key="u", batch_id=batch_id)
    assert queue.contents() == before


def test_job_cannot_wait_for_a_batch_that_has_skipped_a_job_which_waits_for_its_own(client: Client) -> None:
    first, _ = fill(client, 0, close=False)
    client.enqueue(kind="k", project="p", unique_key="u", after=[first])
    second, _ = fill(client, 1, unique_key="u")
    with pytest.raises(InvalidArgument, match="the batch that it is in"):
        client.enqueue(kind="k", batch_id=first, after=[second])
