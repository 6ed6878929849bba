"""An executor that is no Python worker fills a batch with the tools, and passes its claim."""

from collections.abc import Iterator
from typing import Any

import pytest

from shampoo_queue import Client, Shampoo
from shampoo_queue.contract.errors import (
    BatchClosed,
    BatchNotFound,
    Denied,
    InvalidArgument,
    JobNotFound,
    LeaseExpired,
)
from tests.support.http_server import RunningServer
from tests.support.queue import Queue

MISSING = "00000000-0000-4000-8000-000000000000"


class Executor:
    """Holds a claim of a job in the project ``acme``."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.job_id = client.enqueue(kind="split", project="acme").job_id
        self._claimed = client.job_claim(kind="split")

    @property
    def claim(self) -> dict[str, Any]:
        return {"from_job": self.job_id, "fence": self._claimed.fence}

    def crash(self) -> None:
        self.client.release(self._claimed)
        self._claimed = self.client.job_claim(kind="split")

    def open(self, name: str = "pages", **options: Any) -> Any:
        return self.client.call("batch_create", {"name": name, **self.claim}, **options)["batch_id"]

    def enqueue(self, request_id: str | None = None, **arguments: Any) -> Any:
        return self.client.call("job_enqueue", {"kind": "page", **self.claim, **arguments}, request_id=request_id)

    def fill(self, *payloads: Any) -> Any:
        batch_id = self.open()
        for payload in payloads:
            self.enqueue(batch_id=batch_id, payload=payload)
        return batch_id


@pytest.fixture(params=["direct", "http"])
def executor(request: pytest.FixtureRequest, queue: Queue) -> Iterator[Executor]:
    client = queue.principal("agent", "acme", "other", "", conductor=True)
    if request.param == "direct":
        yield Executor(client)
        return
    server: RunningServer = request.getfixturevalue("server")
    with Shampoo.connect(server.url, token=queue.shampoo.registry.issue_token("agent").token) as remote:
        yield Executor(remote.client())


def test_next_claim_gets_the_same_batch_and_jobs(executor: Executor) -> None:
    def run(payload: dict[str, int]) -> list[Any]:
        batch_id = executor.open()
        assert executor.open() == batch_id
        return [
            executor.enqueue(batch_id=batch_id, payload=payload),
            executor.enqueue(batch_id=batch_id, payload=payload, kind="other"),
            executor.enqueue(batch_id=batch_id, payload=str(executor.claim), key="a"),
            executor.enqueue(after=[batch_id]),
            executor.enqueue(after_any=[batch_id], kind="clean up"),
        ]

    first = run({"a": 1, "b": 2})
    executor.crash()
    second = run({"b": 2, "a": 1})
    assert [job["duplicate"] for job in first] == [False] * 5
    assert second == [job | {"duplicate": True} for job in first]
    batch = executor.client.batch_close(executor.open())
    assert (batch.status, batch.total, batch.project, batch.reason) == ("running", 3, "acme", "")


def test_equal_jobs_need_different_keys(executor: Executor) -> None:
    batch_id = executor.open()
    replies = [executor.enqueue(batch_id=batch_id, key=key) for key in (None, None, "1", "2", "1")]
    assert [reply["duplicate"] for reply in replies] == [False, True, False, False, True]


def test_close_cancels_the_batch_and_its_job_if_the_latest_claim_has_left_out_a_job(executor: Executor) -> None:
    client = executor.client
    follow_up = executor.enqueue(after=[executor.fill("a", "b")])["job_id"]
    executor.crash()
    batch_id = executor.fill("a", "a", "c")
    executor.enqueue(after=[batch_id])
    batch = client.batch_close(batch_id)
    assert (batch.status, batch.cancelled, client.job(follow_up).status) == ("failed", True, "failed")
    job = client.job(executor.job_id)
    assert (job.status, job.reason) == ("failed", batch.reason)
    assert 'did not name 1 job (of the kind "page") that an earlier run had named' in batch.reason
    assert client.batch_close(batch_id).model_dump() == batch.model_dump()


def test_reason_names_no_kind_of_another_project(executor: Executor) -> None:
    batch_id = executor.open()
    options = {"fill": f"{batch_id} {executor.claim['fence']} {'0' * 32}.1 1 required"}
    executor.client.create_many([{"kind": "secret", "project": "other", **options}])
    executor.crash()
    assert "did not name 1 job that" in executor.client.batch_close(executor.open()).reason


def test_late_job_is_named_by_its_kind(executor: Executor) -> None:
    batch_id = executor.client.batch_close(executor.fill("a", "b")).batch_id
    with pytest.raises(BatchClosed, match='job of the kind "ü, 100% filled", and with 2 other jobs: '):
        executor.enqueue(batch_id=batch_id, kind="ü, 100% filled")


@pytest.mark.second_run
def test_lost_claim_cannot_close_the_batch_of_its_successor(executor: Executor, queue: Queue) -> None:
    client, stale = executor.client, executor.claim
    batch_id = executor.fill("a", "b")
    executor.crash()
    executor.fill("a")
    before = queue.contents()
    for closer in (client, queue.shampoo.ops):
        with pytest.raises(LeaseExpired):
            closer.batch_close(batch_id, **stale)
        with pytest.raises(InvalidArgument, match="needs the fence"):
            closer.batch_close(batch_id, from_job=executor.job_id)
        with pytest.raises(InvalidArgument, match="needs from_job"):
            closer.batch_close(batch_id, fence=stale["fence"])
        with pytest.raises(JobNotFound, match="from_job is missing"):
            closer.batch_close(batch_id, from_job=MISSING, fence=1)
    assert queue.contents() == before
    executor.fill("b")
    assert queue.shampoo.ops.batch_close(batch_id, **executor.claim).status == "running"


def test_close_that_is_resent_after_its_claim_has_ended_is_replayed(executor: Executor) -> None:
    arguments = {"batch_id": executor.fill("a"), **executor.claim}
    executor.client.call("batch_close", arguments, request_id="close")
    executor.crash()
    resent = executor.client.call("batch_close", arguments, request_id="close")
    assert (resent["status"], resent.meta.replayed) == ("running", True)


def test_null_is_a_result(executor: Executor) -> None:
    client = executor.client
    batch_id = client.batch_close(executor.fill("a", "b")).batch_id
    first, second = client.claim_many(2, kind="page")
    client.call("job_finish", {"job_id": first.job_id, "outcome": "released", "result": None})
    for claim, result in [(client.job_claim(kind="page"), None), (second, "b")]:
        client.call("job_finish", {"job_id": claim.job_id, "outcome": "completed", "result": result})
    assert [each.result for each in client.batch_results(batch_id).results] == ["null", '"b"']


def test_claim_that_does_not_open_the_batch_again_need_not_repeat_its_jobs(executor: Executor) -> None:
    batch_id = executor.fill("a", "b")
    executor.crash()
    assert [executor.enqueue(batch_id=batch_id, payload=each)["duplicate"] for each in "bc"] == [True, False]
    batch = executor.client.batch_close(batch_id)
    assert (batch.status, batch.total) == ("running", 3)


def test_closed_batch_takes_repeats_and_follow_ups_but_no_new_job(executor: Executor, queue: Queue) -> None:
    executor.client.batch_close(executor.fill("a", "b"))
    executor.crash()
    batch_id = executor.fill("a")
    before = queue.contents()
    with pytest.raises(BatchClosed, match="before the close"):
        executor.enqueue(batch_id=batch_id, payload="c")
    assert queue.contents() == before
    assert executor.client.batch_close(batch_id).status == "running"
    assert [executor.enqueue(after=[batch_id])["duplicate"] for _ in range(2)] == [False, True]


def test_request_id_of_an_earlier_claim_still_names_its_job(executor: Executor) -> None:
    job_ids = set()
    for _ in range(2):
        executor.crash()
        batch_id = executor.open(request_id="open")
        job_ids |= {executor.enqueue("first", batch_id=batch_id)["job_id"], executor.enqueue("plain")["job_id"]}
    assert (len(job_ids), executor.client.batch_close(batch_id).status) == (2, "running")


def test_project_defaults_to_that_of_the_job(executor: Executor) -> None:
    client = executor.client
    batch_id = client.batch_create("plain", project="other").batch_id
    calls: list[dict[str, Any]] = [{}, {}, {"project": "other"}, {"project": ""}, {"batch_id": batch_id}]
    jobs = [client.job(client.enqueue(kind="k", **executor.claim, **call).job_id) for call in calls]
    assert [job.project for job in jobs] == ["acme", "acme", "other", "", "other"]
    assert jobs[0].job_id != jobs[1].job_id
    batches = [client.batch_create("b", project=name, **executor.claim) for name in (None, "acme", "other", "")]
    assert [batch.project for batch in batches] == ["acme", "acme", "other", ""]
    assert len({batch.batch_id for batch in batches}) == 3


@pytest.mark.parametrize(("tool", "arguments"), [("batch_create", {"name": "b"}), ("job_enqueue", {"kind": "k"})])
def test_bad_claim_is_refused(executor: Executor, queue: Queue, tool: str, arguments: dict[str, str]) -> None:
    stale = executor.claim
    executor.crash()
    stranger = queue.principal("stranger", "other", conductor=True)
    reader = queue.principal("reader", "*", conductor=True)
    worker = queue.principal("worker", "acme")
    before = queue.contents()
    for client, claim, error, message in [
        (executor.client, stale, LeaseExpired, "has ended"),
        (executor.client, {"from_job": executor.job_id}, InvalidArgument, "needs the fence"),
        (executor.client, {"fence": 1}, InvalidArgument, "needs from_job"),
        (executor.client, {"from_job": "a b", "fence": 1}, JobNotFound, "from_job is missing"),
        (stranger, {"from_job": MISSING, "fence": 1}, JobNotFound, "from_job is missing"),
        (stranger, executor.claim, JobNotFound, "from_job is missing"),
        (reader, executor.claim, Denied, "explicit grant"),
        (worker, executor.claim, Denied, "conductor"),
    ]:
        with pytest.raises(error, match=message):
            client.call(tool, arguments | claim)
    assert queue.contents() == before


def test_fence_may_come_with_the_call(executor: Executor) -> None:
    batch = executor.client.call(
        "batch_create", {"name": "pages", "from_job": executor.job_id}, fence=executor.claim["fence"]
    )
    assert batch["batch_id"] == executor.open()


def test_key_is_refused_where_it_would_have_no_effect(executor: Executor) -> None:
    plain = executor.client.batch_create("plain", project="acme").batch_id
    for arguments in ({}, {"batch_id": plain}, {"from_job": None, "fence": None}):
        with pytest.raises(InvalidArgument, match="key needs"):
            executor.enqueue(key="a", **arguments)


def test_results_come_in_pages_in_the_order_of_creation(executor: Executor, queue: Queue) -> None:
    client = executor.client
    batch_id = executor.fill(*"abcde")
    first, second, third, fourth, fifth = client.claim_many(5, kind="page")
    client.call("job_finish", {"job_id": fifth.job_id, "outcome": "completed", "result": {"big": 2**53 + 1}})
    client.fail(fourth)
    client.job_complete(job_id=third.job_id, outcome="completed", result_ref="s3://c")
    client.complete(second)
    client.call("job_finish", {"job_id": first.job_id, "outcome": "completed", "result": "é"})
    page = client.call("batch_results", {"batch_id": batch_id, "limit": 2, "partial": True})
    last = client.batch_results(batch_id, cursor=page["cursor"], partial=True)
    assert [(each["job_id"], each["result"], each["result_ref"]) for each in page["results"]] == [
        (first.job_id, '"é"', None),
        (third.job_id, None, "s3://c"),
    ]
    assert ([each.result for each in last.results], last.cursor) == (['{"big":9007199254740993}'], "")
    with pytest.raises(InvalidArgument, match="cursor"):
        client.batch_results(batch_id, cursor="-1")
    with pytest.raises(BatchNotFound):
        queue.principal("stranger", "other").call("batch_results", {"batch_id": batch_id})
