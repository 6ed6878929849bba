"""``job_complete``: record the final outcome of a claimed job."""

import pytest

from tests.contract.helpers import (
    MISSING,
    PROJECT,
    add_roles,
    claim_new_job,
    expected_by_role,
    last_event,
    reject_then_retry,
    rejected,
    rejected_identically,
    result_code,
    unknown_ids,
)
from tests.support.queue import Clock, Queue
from tests.support.records import read_job


@pytest.mark.parametrize("state", ["completed", "failed"])
def test_owner_finishes_its_job(queue: Queue, clock: Clock, state: str) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    job_id, fence = claim_new_job(queue, conductor, worker)
    clock.advance(1)
    result = worker.call("job_complete", {"job_id": job_id, "outcome": state, "result_ref": "verdict:1"}, fence=fence)
    assert result == {"job_id": job_id, "state": state}
    job = read_job(queue.shampoo, job_id)
    assert (job["state"], job["owner"], job["result_ref"], job["attempts"]) == (state, "w", "verdict:1", 1)
    assert job["changed_at"] == "2027-01-15T08:00:01.000Z"
    assert job["lease_until"] is None
    assert last_event(queue, job_id) == {
        "event": f"job.{state}",
        "entity_id": job_id,
        "project": PROJECT,
        "actor": "w",
        "holder": "h",
        "from": "claimed",
        "to": state,
        "attempts": 1,
        "fence": fence,
    }
    clock.advance(10_000)
    assert not conductor.job_claim()


def test_result_ref_is_stored_verbatim(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    for result_ref in ("nul \0\n", "\U0001f600" * 512, "[]", " "):
        job_id, _ = claim_new_job(queue, conductor, conductor)
        conductor.job_complete(job_id=job_id, outcome="completed", result_ref=result_ref)
        assert read_job(queue.shampoo, job_id)["result_ref"] == result_ref


def test_access_by_role(queue: Queue) -> None:
    callers = add_roles(queue)
    holder = queue.principal("holder", PROJECT)
    results = {}
    for role, caller in callers.items():
        job_id, _ = claim_new_job(queue, callers["conductor"], holder)
        results[role] = result_code(caller.job_complete, job_id=job_id, outcome="completed")
    assert results == expected_by_role(
        "job_not_claimed",
        outsider="job_not_found",
        bare_conductor="job_not_found",
        conductor="done",
        star_conductor="done",
    )


def test_disabled_owner_is_unauthenticated(queue: Queue) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    job_id, fence = claim_new_job(queue, conductor, worker)
    queue.shampoo.registry.disable_principal("w")
    rejected(queue, "unauthenticated", worker.job_complete, job_id=job_id, outcome="completed", fence=fence)
    rejected(queue, "unauthenticated", worker.job_complete, job_id=MISSING, outcome="completed")


def test_missing_and_hidden_jobs_are_indistinguishable(queue: Queue, clock: Clock) -> None:
    conductor, outsider = queue.principal("c", PROJECT, conductor=True), queue.principal("o", "q", conductor=True)
    worker = queue.principal("w", PROJECT)
    ended, fence = claim_new_job(queue, conductor, worker)
    worker.job_complete(job_id=ended, outcome="failed")
    running, _ = claim_new_job(queue, conductor, worker)
    (queued,) = queue.create(conductor, project=PROJECT)
    names = [*unknown_ids(running), running, queued, ended]
    for fields in ({"outcome": "completed"}, {"outcome": "failed", "result_ref": "x"}):
        rejected_identically(queue, "job_not_found", outsider, "job_complete", [{"job_id": n, **fields} for n in names])
    rejected(queue, "job_not_found", outsider.job_complete, job_id=ended, outcome="completed", fence=fence + 1)
    queue.shampoo.registry.revoke("w", PROJECT)
    rejected(queue, "job_not_found", worker.job_complete, job_id=ended, outcome="failed")
    rejected(queue, "job_not_found", worker.job_complete, job_id=running, outcome="failed")


def test_malformed_id_is_not_found(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, "*", conductor=True)
    job_id, _ = claim_new_job(queue, conductor, conductor)
    calls = [{"job_id": name, "outcome": "completed"} for name in unknown_ids(job_id)]
    rejected_identically(queue, "job_not_found", conductor, "job_complete", calls)


def test_same_outcome_is_idempotent(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    job_id, fence = claim_new_job(queue, conductor, worker, lease_seconds=1)
    call = {"job_id": job_id, "outcome": "completed", "result_ref": "first"}
    worker.call("job_complete", call, request_id="r")
    clock.advance(10_000)
    before = queue.contents()
    for client, fence_, request_id in ((worker, fence, "r"), (worker, None, "s"), (conductor, None, None)):
        again = client.call("job_complete", call | {"result_ref": "second"}, request_id=request_id, fence=fence_)
        assert again == {"job_id": job_id, "state": "completed", "idempotent": True}
        assert again.meta.replayed
    assert queue.contents() == before


def test_finished_job_rejects_another_outcome_owner_or_fence(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    other = queue.principal("o", PROJECT)
    job_id, fence = claim_new_job(queue, conductor, worker)
    worker.job_complete(job_id=job_id, outcome="completed")
    for client in (worker, conductor, other):
        rejected(queue, "job_already_terminal", client.job_complete, job_id=job_id, outcome="failed", fence=fence)
        rejected(queue, "job_already_terminal", client.job_complete, job_id=job_id, outcome="failed", fence=fence + 1)
    for client in (worker, conductor):
        rejected(
            queue, "job_already_terminal", client.job_complete, job_id=job_id, outcome="completed", fence=fence + 1
        )
    rejected(queue, "job_already_terminal", other.job_complete, job_id=job_id, outcome="completed", fence=fence)


def test_queued_job_cannot_be_completed(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    job_id, fence = claim_new_job(queue, conductor, worker)
    worker.job_release(job_id=job_id)
    (untouched,) = queue.create(conductor, project=PROJECT)
    for client in (worker, conductor):
        for sent_fence in (None, fence, fence + 1):
            rejected(queue, "job_not_claimed", client.job_complete, job_id=job_id, outcome="failed", fence=sent_fence)
            rejected(
                queue, "job_not_claimed", client.job_complete, job_id=untouched, outcome="failed", fence=sent_fence
            )


def test_wrong_fence_is_an_expired_lease_for_every_role(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    other = queue.principal("o", PROJECT)
    job_id, fence = claim_new_job(queue, conductor, worker)
    for client in (worker, other, conductor):
        for differing in (fence - 1, fence + 1, 0, -fence):
            rejected(queue, "lease_expired", client.job_complete, job_id=job_id, outcome="failed", fence=differing)
    rejected(queue, "job_not_claimed", other.job_complete, job_id=job_id, outcome="failed", fence=fence)


def test_expired_lease_cannot_complete(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    other = queue.principal("o", PROJECT)
    job_id, fence = claim_new_job(queue, conductor, worker, lease_seconds=10)
    clock.advance(10)
    rejected(queue, "lease_expired", worker.job_complete, job_id=job_id, outcome="completed")
    rejected(queue, "lease_expired", worker.job_complete, job_id=job_id, outcome="completed", fence=fence)
    rejected(queue, "job_not_claimed", other.job_complete, job_id=job_id, outcome="completed")
    assert read_job(queue.shampoo, job_id)["state"] == "claimed"


def test_conductor_can_complete_its_own_expired_claim(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    job_id = queue.create(conductor, project=PROJECT)[0]
    conductor.job_claim(lease_seconds=10)
    clock.advance(10)
    assert conductor.job_complete(job_id=job_id, outcome="completed").state == "completed"


def test_completion_succeeds_in_the_last_millisecond(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    job_id, _ = claim_new_job(queue, conductor, worker, lease_seconds=10)
    clock.advance(9.999)
    assert worker.job_complete(job_id=job_id, outcome="completed").state == "completed"


def test_conductor_can_complete_any_claim(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    job_id, fence = claim_new_job(queue, conductor, worker, lease_seconds=10)
    clock.advance(10)
    assert conductor.job_complete(job_id=job_id, outcome="failed", fence=fence).state == "failed"
    assert read_job(queue.shampoo, job_id)["owner"] == "w"
    assert last_event(queue, job_id)["actor"] == "c"
    assert worker.job_complete(job_id=job_id, outcome="failed").idempotent


def test_fence_distinguishes_claims_of_one_principal(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.shampoo.registry.add_principal("w", grants=[PROJECT])
    first, second = (queue.shampoo.client("w", holder=holder) for holder in ("one", "two"))
    job_id, old = claim_new_job(queue, conductor, first, lease_seconds=1)
    clock.advance(1)
    new = second.job_claim().fence
    rejected(queue, "lease_expired", first.job_complete, job_id=job_id, outcome="failed", fence=old)
    assert second.job_complete(job_id=job_id, outcome="completed", fence=new).state == "completed"
    rejected(queue, "job_already_terminal", first.job_complete, job_id=job_id, outcome="completed", fence=old)


def test_any_holder_of_the_owner_can_complete_without_a_fence(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.shampoo.registry.add_principal("w", grants=[PROJECT])
    first, second = (queue.shampoo.client("w", holder=holder) for holder in ("one", "two"))
    job_id, _ = claim_new_job(queue, conductor, first)
    assert second.job_complete(job_id=job_id, outcome="completed").state == "completed"
    assert last_event(queue, job_id)["holder"] == "two"


def test_last_attempt_can_be_completed(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    (job_id,) = queue.create(conductor, project=PROJECT)
    (expiring,) = queue.create(conductor, project=PROJECT, kind="expiring")
    for _ in range(5):
        clock.advance(10)
        worker.job_claim(kind="k", lease_seconds=10)
        worker.job_claim(kind="expiring", lease_seconds=10)
    assert worker.job_complete(job_id=job_id, outcome="completed").state == "completed"
    clock.advance(10)
    rejected(queue, "lease_expired", worker.job_complete, job_id=expiring, outcome="completed")
    assert conductor.job_complete(job_id=expiring, outcome="failed").state == "failed"


def test_reused_request_id_is_rejected_before_lookup(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    job_id, _ = claim_new_job(queue, conductor, conductor)
    conductor.job_create(kind="k", project=PROJECT, request_id="r")
    for name in (job_id, MISSING):
        rejected(queue, "request_id_reused", conductor.job_complete, job_id=name, outcome="failed", request_id="r")
    queue.shampoo.registry.disable_principal("c")
    rejected(queue, "unauthenticated", conductor.job_complete, job_id=job_id, outcome="failed", request_id="r")


def test_rejected_call_can_be_retried(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    (job_id,) = queue.create(conductor, project=PROJECT)
    call = {"job_id": job_id, "outcome": "completed"}
    again = reject_then_retry(queue, "job_not_claimed", worker, "job_complete", call)
    worker.job_claim()
    assert again() == {"job_id": job_id, "state": "completed"}
