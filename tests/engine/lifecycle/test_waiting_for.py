"""The tool job_defer with `waiting_for`."""

from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome, errors
from shampoo_queue.operations.jobs.values import receive_text
from tests.engine.batches.helpers import defer, fan_out, fill, finish, open_batch, start_filler, statuses
from tests.support.queue import Clock, Queue


@pytest.fixture
def client(queue: Queue) -> Client:
    return queue.principal("c", "p", conductor=True)


@pytest.mark.parametrize("engine", ["embedded", "memory"], indirect=True)
def test_job_waits_for_a_message_without_an_end_or_a_deadline(client: Client, clock: Clock) -> None:
    claim = start_filler(client, ttl_seconds=10)
    defer(client, claim, waiting_for="approval")
    clock.advance(86_400)
    assert not client.job_claim().claimed
    job = client.job(claim.job_id)
    assert (job.status, job.waiting_for, job.due_at, job.start_by) == ("delayed", "approval", None, None)
    assert job.waiting_since
    client.send(claim.job_id, "approval", True)
    assert client.job_claim().attempts == 1


def test_message_from_before_the_claim_makes_the_job_due_at_once(client: Client) -> None:
    job_id = client.enqueue(kind="k", project="p").job_id
    client.send(job_id, "approval", False)
    defer(client, client.job_claim(), waiting_for="approval", delay_seconds=60)
    assert statuses(client, job_id) == ["queued"]


def test_wait_that_has_timed_out_in_python_is_over(client: Client) -> None:
    claim = start_filler(client)
    client.execute(receive_text(client.caller, claim, "approval", 0))
    defer(client, claim, waiting_for="approval")
    assert statuses(client, claim.job_id) == ["queued"]


def test_delay_ends_the_wait_and_a_later_message_still_counts(client: Client, clock: Clock) -> None:
    claim = start_filler(client)
    defer(client, claim, waiting_for="approval", delay_seconds=60)
    since = client.job(claim.job_id).waiting_since
    clock.advance(61)
    defer(client, client.job_claim(), waiting_for="approval", delay_seconds=0)
    defer(client, client.job_claim(), waiting_for="approval", delay_seconds=60)
    job = client.job(claim.job_id)
    assert (job.status, job.waiting_since) == ("delayed", since)
    client.send(claim.job_id, "approval", True)
    assert client.job_claim().claimed


@pytest.mark.parametrize("is_early", [False, True])
def test_job_is_due_once_its_batch_has_failed(client: Client, is_early: bool) -> None:
    claim = start_filler(client, ttl_seconds=3600)
    batch_id = fan_out(client, claim, 1)
    if is_early:
        finish(client, "failed")
    defer(client, claim, waiting_for=batch_id)
    if not is_early:
        job = client.job(claim.job_id)
        assert (job.status, job.waiting_for, job.waiting_for_batch) == ("delayed", None, batch_id)
        finish(client, "failed")
    job = client.job(claim.job_id)
    assert (job.status, job.start_by) == ("queued", None)


def test_batch_that_cannot_be_waited_for_is_not_taken_for_a_message(queue: Queue, client: Client) -> None:
    claim = start_filler(client, ttl_seconds=3600)
    for batch_id, cause in ((open_batch(client, claim), "still open"), (fill(client, 1)[0], "has not opened")):
        before = queue.contents()
        with pytest.raises(errors.InvalidArgument, match=cause):
            defer(client, claim, waiting_for=batch_id)
        assert queue.contents() == before


def test_batch_outside_the_grants_looks_like_any_other_name(queue: Queue, client: Client) -> None:
    hidden = queue.principal("other", "q", conductor=True).batch_create("b", project="q").batch_id
    claim = start_filler(client)
    defer(client, claim, waiting_for=hidden)
    assert client.job(claim.job_id).waiting_for == hidden


def test_recorded_wait_replaces_a_deferral_that_allows_it(client: Client) -> None:
    claim = start_filler(client, max_attempts=1)
    client.execute(receive_text(client.caller, claim, "approval", None))
    client.finish_many([JobOutcome(claim, "deferred", delay_seconds=300, unless_waiting=True)])
    job = client.job(claim.job_id)
    assert (job.status, job.waiting_for, job.attempts, job.due_at) == ("delayed", "approval", 0, None)


@pytest.mark.parametrize("outcome", ["completed", "failed", "released"])
@pytest.mark.parametrize("has_arrived", [False, True])
def test_recorded_wait_refuses_any_other_outcome(queue: Queue, client: Client, outcome: Any, has_arrived: bool) -> None:
    claim = start_filler(client)
    client.execute(receive_text(client.caller, claim, "approval", None))
    if has_arrived:
        client.send(claim.job_id, "approval", True)
    before = queue.contents()
    (refusal,) = client.finish_many([JobOutcome(claim, outcome, unless_waiting=True)])
    assert "exited with 75, but the command did not" in str(refusal)
    assert queue.contents() == before


def test_run_stops_waiting_once_it_has_received_its_message(client: Client) -> None:
    claim = start_filler(client)
    client.execute(receive_text(client.caller, claim, "approval", None))
    client.send(claim.job_id, "approval", True)
    client.execute(receive_text(client.caller, claim, "approval", None))
    client.finish_many([JobOutcome(claim, "completed", unless_waiting=True)])
    assert statuses(client, claim.job_id) == ["completed"]


@pytest.mark.second_run
def test_each_run_receives_a_name_once_but_a_call_can_be_resent(client: Client) -> None:
    def receive(*tokens: str) -> list[str]:
        return [client.execute(receive_text(client.caller, claim, "approval", None, each)).status for each in tokens]

    claim = start_filler(client)
    client.send(claim.job_id, "approval", True)
    assert receive("a", "a", "b") == ["message", "message", "repeated"]
    (refusal,) = client.finish_many([JobOutcome(claim, "deferred", unless_waiting=True)])
    assert "give each question its own name" in str(refusal)

    client.defer(claim)
    claim = client.job_claim()
    assert receive("c") == ["message"]
    client.finish_many([JobOutcome(claim, "completed", unless_waiting=True)])
    assert statuses(client, claim.job_id) == ["completed"]


def test_resent_call_does_not_defer_the_next_run(client: Client) -> None:
    claim = start_filler(client)
    arguments = {"job_id": claim.job_id, "fence": claim.fence, "waiting_for": "approval"}
    first = client.call("job_defer", arguments, request_id="r")
    client.send(claim.job_id, "approval", True)
    client.job_claim()
    assert client.call("job_defer", arguments, request_id="r") == first
    assert statuses(client, claim.job_id) == ["claimed"]
