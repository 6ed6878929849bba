"""The two counters of a job's attempts, and what ends the last one."""

import pytest

from shampoo_queue import AttemptError, Client, JobFailed, admin
from shampoo_queue.contract.errors import InvalidArgument
from tests.support.queue import Clock, Queue

ERROR = AttemptError("ConnectionError", "refused")


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "", conductor=True)


def report_errors(client: Client, count: int) -> None:
    for _ in range(count):
        client.release(client.job_claim(), error=ERROR)


def crash(client: Client, clock: Clock, count: int) -> None:
    for _ in range(count):
        assert client.job_claim(lease_seconds=1)
        clock.advance(1)


@pytest.mark.parametrize("max_attempts", [1, 5, 6, 100])
def test_error_on_the_last_attempt_fails_the_job(client: Client, max_attempts: int) -> None:
    job_id = client.enqueue(kind="k", max_attempts=max_attempts).job_id
    report_errors(client, max_attempts - 1)
    assert client.release(client.job_claim(), error=ERROR, delay_seconds=60).state == "failed"
    job = client.job(job_id)
    assert (job.status, job.attempts, job.last_error) == ("failed", max_attempts, "ConnectionError: refused")
    assert [error.attempt for error in job.errors] == list(range(1, max_attempts + 1))[-5:]
    with pytest.raises(JobFailed, match="refused"):
        client.result(job_id)


def test_resent_last_error_gets_the_same_reply(client: Client) -> None:
    job_id = client.enqueue(kind="k", max_attempts=1).job_id
    fence = client.job_claim().fence
    arguments = {"job_id": job_id, "outcome": "released", "error": {"type": "TypeError", "message": "no image"}}
    replies = [client.call("job_finish", arguments, fence=fence, request_id="r") for _ in range(2)]
    assert [(reply["state"], reply.meta.replayed) for reply in replies] == [("failed", False), ("failed", True)]


@pytest.mark.parametrize(("max_attempts", "counted"), [(5, 5), (6, 3), (100, 3)])
def test_claim_leaves_out_errors_only_if_the_job_has_more_than_five_attempts(
    client: Client, clock: Clock, max_attempts: int, counted: int
) -> None:
    job_id = client.enqueue(kind="k", max_attempts=max_attempts).job_id
    report_errors(client, 2)
    crash(client, clock, 1)
    client.job_release(job_id=client.job_claim().job_id)
    client.defer(client.job_claim())
    claims = [client.job_claim(request_id="r") for _ in range(2)]
    assert [(claim.attempts, claim.total_attempts) for claim in claims] == [(counted, 5)] * 2
    assert client.job(job_id).attempts == 5


@pytest.mark.parametrize("ending", ["crash", "job_release"])
def test_five_attempts_without_an_error_exhaust_any_job(
    queue: Queue, client: Client, clock: Clock, ending: str
) -> None:
    job_id = client.enqueue(kind="k", max_attempts=100).job_id
    crash(client, clock, 4)
    report_errors(client, 7)
    if ending == "crash":
        crash(client, clock, 1)
    else:
        client.job_release(job_id=client.job_claim().job_id)
    assert queue.shampoo.ops.explain(job_id).reason == "exhausted"
    assert not client.job_claim()
    assert [finding.key for finding in admin.doctor(queue.shampoo)] == ["test-clock"]

    queue.shampoo.ops.retry(job_id)
    claim = client.job_claim()
    assert (claim.attempts, claim.total_attempts) == (1, 1)


def test_job_release_on_the_last_attempt_does_not_fail_the_job(client: Client) -> None:
    job_id = client.enqueue(kind="k", max_attempts=1).job_id
    assert client.job_release(job_id=client.job_claim().job_id).state == "queued"
    assert client.job(job_id).status == "exhausted"


def test_error_after_the_lease_does_not_revive_an_exhausted_job(client: Client, clock: Clock) -> None:
    client.enqueue(kind="k", max_attempts=100)
    crash(client, clock, 4)
    claim = client.job_claim(lease_seconds=1)
    clock.advance(1)
    assert client.release(claim, error=ERROR).state == "failed"


def test_more_than_100_attempts_are_refused(client: Client) -> None:
    with pytest.raises(InvalidArgument, match="max_attempts must be from 1 to 100"):
        client.enqueue(kind="k", max_attempts=101)
