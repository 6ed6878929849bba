"""``job_release``: return a claimed job to the queue without resetting its attempts."""

from tests.contract.helpers import (
    MISSING,
    PROJECT,
    add_roles,
    assert_idempotent,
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


def test_release_requeues_the_job_and_keeps_its_attempts(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    job_id, fence = claim_new_job(queue, conductor, worker)
    clock.advance(1)
    result = worker.call("job_release", {"job_id": job_id}, fence=fence)
    assert result == {"job_id": job_id, "state": "queued"}
    job = read_job(queue.shampoo, job_id)
    assert (job["state"], job["owner"], job["holder"], job["lease_until"]) == ("queued", None, None, None)
    assert (job["attempts"], job["fence"]) == (1, fence)
    assert last_event(queue, job_id) == {
        "event": "job.released",
        "entity_id": job_id,
        "project": PROJECT,
        "actor": "w",
        "holder": "h",
        "from": "claimed",
        "to": "queued",
        "attempts": 1,
        "fence": fence,
    }
    assert conductor.job_claim().attempts == 2


def test_access_by_role(queue: Queue) -> None:
    callers = add_roles(queue)
    holder = queue.principal("holder", PROJECT)
    results = {}
    for role, caller in callers.items():
        (job_id,) = queue.create(callers["conductor"], kind=role, project=PROJECT)
        assert holder.job_claim(kind=role).job_id == job_id
        results[role] = result_code(caller.job_release, job_id=job_id)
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
    rejected(queue, "unauthenticated", worker.job_release, job_id=job_id, fence=fence)
    rejected(queue, "unauthenticated", worker.job_release, job_id=MISSING)


def test_missing_and_hidden_jobs_are_indistinguishable(queue: Queue, clock: Clock) -> None:
    conductor, outsider = queue.principal("c", PROJECT, conductor=True), queue.principal("o", "q", conductor=True)
    worker = queue.principal("w", PROJECT)
    ended, _ = claim_new_job(queue, conductor, worker)
    worker.job_complete(job_id=ended, outcome="failed")
    running, fence = claim_new_job(queue, conductor, worker)
    (queued,) = queue.create(conductor, project=PROJECT)
    calls = [{"job_id": name} for name in (*unknown_ids(running), running, queued, ended)]
    rejected_identically(queue, "job_not_found", outsider, "job_release", calls)
    rejected(queue, "job_not_found", outsider.job_release, job_id=running, fence=fence + 1)
    queue.shampoo.registry.revoke("w", PROJECT)
    rejected(queue, "job_not_found", worker.job_release, job_id=running, fence=fence)


def test_malformed_id_is_not_found(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, "*", conductor=True)
    job_id, _ = claim_new_job(queue, conductor, conductor)
    rejected_identically(
        queue, "job_not_found", conductor, "job_release", [{"job_id": name} for name in unknown_ids(job_id)]
    )


def test_only_a_claimed_job_can_be_released(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    ended, fence = claim_new_job(queue, conductor, worker)
    worker.job_complete(job_id=ended, outcome="completed")
    (queued,) = queue.create(conductor, project=PROJECT)
    for client in (worker, conductor):
        for sent_fence in (None, fence, fence + 1):
            rejected(queue, "job_not_claimed", client.job_release, job_id=ended, fence=sent_fence)
            rejected(queue, "job_not_claimed", client.job_release, job_id=queued, fence=sent_fence)


def test_wrong_fence_is_an_expired_lease_for_every_role(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    other = queue.principal("o", PROJECT)
    job_id, fence = claim_new_job(queue, conductor, worker)
    for client in (worker, other, conductor):
        rejected(queue, "lease_expired", client.job_release, job_id=job_id, fence=fence + 1)
        rejected(queue, "lease_expired", client.job_release, job_id=job_id, fence=0)
    rejected(queue, "job_not_claimed", other.job_release, job_id=job_id, fence=fence)
    rejected(queue, "job_not_claimed", other.job_release, job_id=job_id)


def test_expired_claim_can_be_released_until_takeover(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    other = queue.principal("o", PROJECT)
    job_id, fence = claim_new_job(queue, conductor, worker, lease_seconds=1)
    clock.advance(1_000)
    rejected(queue, "job_not_claimed", other.job_release, job_id=job_id)
    assert worker.job_release(job_id=job_id, fence=fence).state == "queued"
    worker.job_claim(lease_seconds=1)
    clock.advance(1)
    assert other.job_claim().job_id == job_id
    rejected(queue, "job_not_claimed", worker.job_release, job_id=job_id)
    rejected(queue, "lease_expired", worker.job_release, job_id=job_id, fence=fence)


def test_conductor_can_release_any_claim(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    job_id, fence = claim_new_job(queue, conductor, worker)
    assert conductor.job_release(job_id=job_id, fence=fence).state == "queued"
    assert last_event(queue, job_id)["actor"] == "c"
    rejected(queue, "job_not_claimed", worker.job_complete, job_id=job_id, outcome="completed", fence=fence)


def test_retry_does_not_release_a_later_claim(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    job_id, _ = claim_new_job(queue, conductor, worker)
    assert_idempotent(queue, worker, "job_release", {"job_id": job_id}, {"job_id": MISSING})
    worker.job_claim()
    before = queue.contents()
    again = worker.call("job_release", {"job_id": job_id}, request_id="again")
    assert (again, again.meta.replayed) == ({"job_id": job_id, "state": "queued"}, True)
    assert queue.contents() == before


def test_rejected_call_can_be_retried(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    (job_id,) = queue.create(conductor, project=PROJECT)
    again = reject_then_retry(queue, "job_not_claimed", worker, "job_release", {"job_id": job_id})
    worker.job_claim()
    assert again() == {"job_id": job_id, "state": "queued"}
