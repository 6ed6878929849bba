"""What the queue stores when a step makes a run the job's first attempt."""

import pytest

from shampoo_queue import Client, admin, errors
from shampoo_queue.contract import AttemptError, JobClaimResult
from shampoo_queue.operations.jobs.values import save_text
from tests.support.queue import Clock, Queue

pytestmark = pytest.mark.second_run


@pytest.fixture
def client(queue: Queue) -> Client:
    return queue.principal("boss", "p", conductor=True)


def get_further(client: Client, claim: JobClaimResult, name: str = "plan") -> None:
    client.execute(save_text(client.caller, claim, name, "1", step=True, restarts_attempts=True))


def claim_last_attempt(client: Client) -> JobClaimResult:
    client.enqueue(kind="k", project="p", max_attempts=2)
    client.release(client.job_claim())
    return client.job_claim(lease_seconds=1)


def test_last_attempt_that_gets_further_is_retried_after_a_crash(queue: Queue, client: Client, clock: Clock) -> None:
    claim = claim_last_attempt(client)
    get_further(client, claim)
    clock.advance(1)
    total = client.call("queue_status")["total"]
    assert (total["expired"], total["exhausted"]) == (1, 0)
    assert [finding.key for finding in admin.doctor(queue.shampoo)] == ["test-clock"]
    assert client.job_claim().attempts == 2
    history = [(event["event"], event.get("attempts")) for event in queue.shampoo.history() if "job." in event["event"]]
    assert history[3:] == [("job.claimed", 2), ("job.saved", 1), ("job.reclaimed", None), ("job.claimed", 2)]


def test_refunded_errors_are_forgotten_too(client: Client) -> None:
    client.enqueue(kind="k", project="p", max_attempts=20)
    for _ in range(7):
        client.release(client.job_claim(), error=AttemptError("ConnectionError", "refused"))
    claim = client.job_claim()
    get_further(client, claim)
    client.release(claim)
    claim = client.job_claim()
    assert (claim.attempts, claim.total_attempts) == (2, 2)


def test_job_that_crashes_its_workers_stays_a_suspect(client: Client, clock: Clock) -> None:
    """It may now crash more than five of them, so it must stay apart from the jobs that it has hit."""
    client.enqueue(kind="k", project="p")
    for number in range(7):
        claim = client.job_claim(lease_seconds=1)
        assert claim.meta.expiries == number
        get_further(client, claim, f"step {number}")
        clock.advance(1)


def test_only_a_new_step_of_the_live_claim_restarts_the_attempts(queue: Queue, client: Client) -> None:
    client.enqueue(kind="k", project="p")
    former = client.job_claim()
    get_further(client, former)
    client.release(former)
    claim = client.job_claim()
    with pytest.raises(errors.LeaseExpired):
        get_further(client, former, "late")
    get_further(client, claim)
    client.call("job_save", {"job_id": claim.job_id, "fence": claim.fence, "name": "tool", "value": 1, "step": True})
    assert queue.shampoo.ops.job(claim.job_id).attempts == 2


def test_doctor_notices_attempts_that_no_step_has_restarted(unaudited: Queue) -> None:
    client = unaudited.principal("boss", "p", conductor=True)
    claim = claim_last_attempt(client)
    client.execute(save_text(client.caller, claim, "plan", "1", step=True))
    unaudited.command("HSET", unaudited.key("job", claim.job_id), "attempts", 1)
    assert "record_altered" in {finding.code for finding in admin.doctor(unaudited.shampoo)}
