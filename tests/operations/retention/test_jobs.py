"""Jobs that ended go in the order of their ends, by age, number and bytes; what is live never goes."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from shampoo_queue.contract.errors import JobNotFound
from tests.conftest import REAL
from tests.operations.retention.pruning import DAY, Ended, job_ids, keep, profile, prune_jobs, trim
from tests.support.queue import Clock, Queue
from tests.support.retention import Pruner
from tests.system.faults.bulk import Bulk
from tests.system.faults.conftest import address

real = pytest.mark.parametrize("engine", REAL, indirect=True)


def test_what_ended_long_ago_goes_and_what_ended_lately_stays(queue: Queue, clock: Clock) -> None:
    ended = Ended(queue)
    keep(queue, keep_jobs_seconds=DAY)
    old = ended.end(3, payload="x" * 100)
    clock.advance(DAY - 1)
    lately = ended.end(2)
    assert prune_jobs(queue) == 0
    clock.advance(1)
    assert prune_jobs(queue) == len(old)
    assert job_ids(queue) == set(lately)
    assert profile(queue)["ended"] == "2"
    assert profile(queue)["ended_bytes"] == "0"


def test_those_that_ended_first_go_when_there_are_too_many(queue: Queue, clock: Clock) -> None:
    ended = Ended(queue)
    jobs = ended.end(7)
    keep(queue, keep_jobs=3)
    assert prune_jobs(queue) == 4
    assert job_ids(queue) == set(jobs[4:])
    assert prune_jobs(queue) == 0


@real
def test_those_that_ended_first_go_when_their_payloads_are_too_large(queue: Queue) -> None:
    ended = Ended(queue)
    jobs = ended.end(4, payload="x" * 1_000)
    keep(queue, keep_jobs_bytes=2_500)
    assert prune_jobs(queue) == 2
    assert job_ids(queue) == set(jobs[2:])
    assert profile(queue)["ended_bytes"] == "2000"
    assert not {key for key in queue.snapshot() if ":payload:" in key} - {queue.key("payload", job) for job in jobs[2:]}


def live(ended: Ended, clock: Clock) -> set[str]:
    """Make a job of every state that is not an end."""
    queue, worker = ended.queue, ended.worker
    ended.create(kind="exhausted")
    for _ in range(5):
        worker.job_release(job_id=worker.job_claim(kind="exhausted").job_id or "")
    expired, claimed, again = ended.create(3, kind="other")
    for job_id, seconds in ((expired, 1), (claimed, 3600), (again, 3600)):
        assert worker.job_claim(kind="other", lease_seconds=seconds).job_id == job_id
    worker.job_complete(job_id=again, outcome="failed")
    queue.shampoo.ops.requeue(again)
    ended.conductor.job_create(kind="k", project="p", delay_seconds=3600)
    clock.advance(2)
    return job_ids(queue)


@real
def test_nothing_live_ever_goes_whatever_the_settings(queue: Queue, clock: Clock) -> None:
    ended = Ended(queue)
    before = ended.end(2)
    alive = live(ended, clock) - set(before)
    after = ended.end(2, "failed")
    alive |= set(ended.create(2))
    keep(queue, keep_jobs_seconds=0, keep_jobs=0, keep_jobs_bytes=0)
    assert prune_jobs(queue) == len(before) + len(after)
    assert job_ids(queue) == alive
    assert int(profile(queue)["pruned"]) >= 1


@pytest.mark.parametrize("then", ["queued", "failed"])
def test_what_has_moved_between_look_and_deletion_stays(queue: Queue, clock: Clock, then: str) -> None:
    failed, done = (ended := Ended(queue)).end(1, "failed")[0], ended.end()[0]
    keep(queue, keep_jobs=0)
    page = Pruner(queue.shampoo).jobs_to_prune()
    assert [job.job_id for job in page.jobs] == [failed, done]
    queue.shampoo.ops.requeue(failed)
    if then == "failed":
        ended.worker.fail(ended.worker.job_claim())
    gone = Pruner(queue.shampoo).prune_jobs(page)
    assert gone
    assert gone.jobs == 1
    assert job_ids(queue) == {failed}


def test_of_two_that_prune_at_once_one_is_told_so(queue: Queue) -> None:
    Ended(queue).end(3)
    keep(queue, keep_jobs=1)
    first, second = Pruner(queue.shampoo).jobs_to_prune(), Pruner(queue.shampoo).jobs_to_prune()
    assert Pruner(queue.shampoo).prune_jobs(first)
    assert Pruner(queue.shampoo).prune_jobs(second) is None
    assert profile(queue)["ended"] == "1"


def test_a_pruned_job_is_not_found_by_a_repeat(queue: Queue) -> None:
    """Field report 32: an idempotent completion after retention gives `job not found`, not a crash."""
    ended = Ended(queue)
    (job_id,) = ended.end()
    assert ended.worker.job_complete(job_id=job_id, outcome="completed").idempotent
    keep(queue, keep_jobs=0)
    assert prune_jobs(queue) == 1
    calls: list[Callable[[], object]] = [
        lambda: ended.worker.job_complete(job_id=job_id, outcome="completed"),
        lambda: ended.conductor.job_complete(job_id=job_id, outcome="completed"),
        lambda: ended.worker.job_release(job_id=job_id),
        lambda: queue.shampoo.ops.requeue(job_id),
    ]
    for call in calls:
        with pytest.raises(JobNotFound):
            call()


@real
def test_a_lane_lists_its_pruned_jobs_no_more(queue: Queue) -> None:
    ended = Ended(queue)
    quorum_id = queue.shampoo.registry.open_quorum("p")
    lane_id = ended.conductor.lane_create(quorum_id=quorum_id).lane_id
    kept = ended.conductor.job_create(kind="k", lane_id=lane_id, project="p").job_id
    gone = ended.conductor.job_create(kind="k", lane_id=lane_id, project="p").job_id
    queue.shampoo.ops.cancel(gone, "no longer wanted")
    keep(queue, keep_jobs=0)
    assert prune_jobs(queue) == 1
    assert queue.command("ZRANGE", queue.key("jobs_of", lane_id), 0, -1) == [kept.encode()]


@real
def test_long_stretches_go_in_bounded_batches_and_are_not_looked_at_again(queue: Queue) -> None:
    queue.principal("c", "p", conductor=True)
    queue.principal("w", "p")
    bulk = Bulk(queue, address(queue))
    bulk.create(1_200, "k", "p")
    done = bulk.claim(450, "w", "k")
    bulk.run("job_complete", "w", ((job_id, "completed", "") for job_id in done))
    keep(queue, keep_jobs=10)
    first = Pruner(queue.shampoo).jobs_to_prune()
    assert (len(first.jobs), first.more) == (0, True)  # creations only
    assert first.upto >= 300
    assert prune_jobs(queue) == 440
    last = Pruner(queue.shampoo).jobs_to_prune()
    assert last.after > 1_200 + 440
    assert not last.jobs
    assert not last.more
    assert job_ids(queue) >= set(done[440:])
    bulk.close()


@real
def test_jobs_whose_events_were_trimmed_go_in_the_same_order(queue: Queue) -> None:
    ended = Ended(queue)
    jobs = [ended.end()[0] for _ in range(6)]
    alive = ended.create()
    keep(queue, keep_history=5)
    assert trim(queue) > 10
    keep(queue, keep_jobs=2)
    assert prune_jobs(queue) == 4
    assert job_ids(queue) == {*jobs[4:], *alive}
