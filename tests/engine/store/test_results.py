"""The result stored with a job. The `queue` fixture audits the byte counts after each test."""

from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome, admin
from shampoo_queue.admin.export import export_pages
from shampoo_queue.contract.errors import InvalidArgument
from tests.contract.helpers import rejected
from tests.support.queue import Queue
from tests.support.retention import prune_jobs

LARGEST = f'"{"é" * (2**19 - 1)}"'


@pytest.fixture
def client(queue: Queue) -> Client:
    return queue.principal("c", "p", conductor=True)


@pytest.fixture
def job_id(client: Client) -> str:
    return client.job_create(kind="k", project="p", payload="x").job_id


def test_repeated_completion_keeps_the_first_result(client: Client, job_id: str) -> None:
    claim, value = client.job_claim(), {"n": 10**30 + 1, "text": "\x00😀\n"}
    client.complete(claim, result=value, result_ref="r")
    assert client.complete(claim, result=2).idempotent
    assert (client.result(job_id), client.job(job_id).result_ref) == (value, "r")


@pytest.mark.parametrize("result", [float("nan"), "\ud800", {1}, LARGEST], ids=range(4))
def test_invalid_result_is_rejected(queue: Queue, client: Client, job_id: str, result: Any) -> None:
    rejected(queue, "invalid_argument", client.complete, client.job_claim(), result=result)


@pytest.mark.parametrize("text", ["", "NaN", '"\ud800"', {}, LARGEST + " "], ids=range(5))
def test_invalid_result_json_is_rejected(client: Client, job_id: str, text: Any) -> None:
    (error,) = client.finish_many([JobOutcome(client.job_claim(), "completed", result_json=text)])
    assert isinstance(error, InvalidArgument)


@pytest.mark.parametrize("value", ["text", "1", "", 0, False, [1.5], {"a": None}])
def test_result_arrives_as_it_was_given(client: Client, job_id: str, value: Any) -> None:
    client.complete(client.job_claim(), result=value)
    assert repr(client.result(job_id)) == repr(value)


def test_large_results_are_written_and_exported_one_at_a_time(queue: Queue, client: Client) -> None:
    client.create_many([{"kind": "k", "project": "p"}] * 2)
    replies = client.finish_many(JobOutcome(claim, "completed", result_json=LARGEST) for claim in client.claim_many(2))
    assert len({reply.request_id for reply in replies}) == 2
    assert [line["result"] for line in next(export_pages(queue.shampoo, "jobs:0"))] == [LARGEST]
    assert admin.doctor(queue.shampoo) == []


def test_result_is_pruned_with_its_job(queue: Queue, client: Client, job_id: str) -> None:
    client.complete(client.job_claim(), result=1)
    queue.shampoo.ops.change_setting("keep_jobs", 0)
    assert prune_jobs(queue) == 1
    assert not queue.command("EXISTS", queue.key("result", job_id))
