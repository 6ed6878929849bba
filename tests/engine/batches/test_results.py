"""A batch's results are whole or refused."""

from collections.abc import Sequence

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.contract.errors import InvalidArgument
from tests.engine.batches.helpers import fill, finish
from tests.support.queue import Queue
from tests.support.retention import prune_jobs, set_retention


def read(client: Client, batch_id: str, *, partial: bool = False) -> list[str | None]:
    return [each.result for each in client.batch_results(batch_id, partial=partial).results]


def check_refused(client: Client, batch_id: str, problem: str, rest: list[str]) -> None:
    with pytest.raises(InvalidArgument, match=problem):
        read(client, batch_id)
    assert read(client, batch_id, partial=True) == rest


def run_batch(client: Client, jobs: Sequence[tuple[str, str | None]]) -> str:
    """Return a batch whose jobs, each a kind and a result, have completed in this order."""
    batch_id = client.batch_create("b", project="p").batch_id
    created = client.create_many([{"kind": kind, "batch_id": batch_id} for kind, _ in jobs])
    client.batch_close(batch_id)
    claims = {claim.job_id: claim for claim in client.claim_many(len(jobs))}
    results = zip(created, jobs, strict=True)
    client.finish_many([JobOutcome(claims[job.job_id], "completed", result_json=text) for job, (_, text) in results])
    return batch_id


def test_results_are_refused_until_the_batch_has_completed(client: Client) -> None:
    batch_id, (_, second) = fill(client, 2, close=False)
    client.complete(client.job_claim(), result=1)
    check_refused(client, batch_id, "still open", ["1"])
    client.batch_close(batch_id)
    check_refused(client, batch_id, "has not ended", ["1"])
    finish(client, "failed")
    check_refused(client, batch_id, "has failed", ["1"])
    client.retry(second)
    client.batch_cancel(batch_id)
    check_refused(client, batch_id, "has failed", ["1"])
    client.retry(second)
    client.complete(client.job_claim(), result=2)
    assert read(client, batch_id) == ["1", "2"]


@pytest.mark.parametrize("results", [["1", None], [None, "1"]])
def test_kind_with_only_some_results_is_refused(client: Client, results: list[str | None]) -> None:
    batch_id = run_batch(client, [*(("k", result) for result in results), ("other", "2")])
    check_refused(client, batch_id, "only some jobs of one kind", ["1", "2"])


def test_kind_without_any_result_leaves_no_gap(client: Client) -> None:
    jobs = [("page", "1"), ("pag", None), ("age", None), ("+page", None), ("page", "null"), ("pag", None)]
    assert read(client, run_batch(client, jobs)) == ["1", "null"]
    assert read(client, run_batch(client, [])) == []


def test_job_without_a_result_counts_after_retention_has_deleted_it(queue: Queue, client: Client) -> None:
    batch_id, _ = fill(client, 2)
    finish(client, "completed")
    set_retention(queue, keep_jobs=0)
    assert prune_jobs(queue) == 1
    set_retention(queue, keep_jobs=10)
    client.complete(client.job_claim(), result=1)
    check_refused(client, batch_id, "only some jobs", ["1"])


def test_only_the_duplicate_of_a_job_outside_the_batch_is_missed(client: Client) -> None:
    first, _ = fill(client, 2, unique_key="u")
    second, _ = fill(client, 1, unique_key="u")
    client.complete(client.job_claim(), result=1)
    assert read(client, first) == ["1"]
    check_refused(client, second, "a job outside it", [])


@pytest.mark.costly
@pytest.mark.parametrize("uneven", [None, 0, 399])
def test_any_number_of_kinds_takes_bounded_room(queue: Queue, client: Client, uneven: int | None) -> None:
    kinds = [f"{number:064}" for number in range(400)]
    jobs: list[tuple[str, str | None]] = [("notify", None), *((kind, "1") for kind in kinds)]
    if uneven is not None:
        check_refused(client, run_batch(client, [*jobs, (kinds[uneven], None)]), "only some jobs", ["1"] * 50)
        return
    batch_id = run_batch(client, jobs)
    assert read(client, batch_id) == ["1"] * 50
    assert queue.command("HSTRLEN", queue.key("batch", batch_id), "result_kinds") < 17_000
