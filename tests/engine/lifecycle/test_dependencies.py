"""Jobs that wait for other jobs: `enqueue(after=...)`."""

from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome, admin
from shampoo_queue.admin.export import export_pages
from shampoo_queue.contract.errors import InvalidArgument, JobNotFound, ParentFailed
from shampoo_queue.worker import Worker
from tests.operations.helpers import MISSING_ID
from tests.operations.waiters import Waiters
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs

# More dependents than two steps visit.
MANY = 210


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "", "other", conductor=True)


def enqueue(client: Client, *parents: str, kind: str = "k", **options: Any) -> str:
    return client.enqueue(kind=kind, after=parents, **options).job_id


def fan_out(client: Client, parent: str) -> str:
    """Create many dependents of another kind, and return one more, of kind "k"."""
    client.create_many([{"kind": "filler", "after": [parent]}] * MANY)
    return enqueue(client, parent)


def complete_all(client: Client) -> list[str]:
    claims = client.claim_many(10, kind="k")
    client.finish_many([JobOutcome(claim, "completed") for claim in claims])
    return [claim.job_id for claim in claims]


def test_job_is_claimable_once_all_parents_have_completed(client: Client) -> None:
    done = enqueue(client)
    complete_all(client)
    first = enqueue(client, done)
    second = enqueue(client, first)
    last = enqueue(client, second, first, done, first)
    assert [complete_all(client) for _ in range(4)] == [[first], [second], [last], []]


@pytest.mark.parametrize("late", [False, True])
@pytest.mark.parametrize("outcome", ["fail", "cancel", "release", "expire"])
def test_dependent_fails_and_names_its_parent(
    queue: Queue, client: Client, clock: Clock, outcome: str, late: bool
) -> None:
    parent = enqueue(client, max_attempts=1)
    claim = client.job_claim(lease_seconds=1)
    child = None if late else enqueue(client, parent)
    if outcome == "cancel":
        queue.shampoo.ops.cancel(parent, "unwanted")
        client.fail(claim)  # its holder reports that it has stopped
    elif outcome == "expire":
        clock.advance(1)
        assert late or not client.job_claim()
    else:
        getattr(client, outcome)(claim)
    job = client.job(child or enqueue(client, parent))
    cause = "failed" if outcome in ("fail", "cancel") else "is exhausted"
    assert (job.status, job.reason) == ("failed", f"dependency {parent} {cause}")


@pytest.mark.costly
def test_rejected_calls_change_nothing_even_while_steps_are_pending(queue: Queue, client: Client) -> None:
    hidden = enqueue(queue.principal("stranger", "secret", conductor=True), project="secret")
    parent, elsewhere = enqueue(client), enqueue(client, project="other")
    child, star = fan_out(client, parent), queue.principal("star", "", "*", conductor=True)
    queue.shampoo.ops.cancel(parent, "unwanted")
    before = queue.contents()
    for job_id in (hidden, MISSING_ID, "not an ID"):
        with pytest.raises(JobNotFound, match=r"^job not found$"):
            enqueue(client, child, job_id)
        with pytest.raises(JobNotFound):
            client.job_release(job_id=job_id)
    for caller in (client, star):
        with pytest.raises(InvalidArgument, match="same project"):
            enqueue(caller, child, elsewhere)
    assert queue.contents() == before


@pytest.mark.parametrize("after", [MISSING_ID, 7, [None], [str(n) for n in range(101)]])
def test_after_must_be_a_short_list_of_ids(client: Client, after: Any) -> None:
    with pytest.raises(InvalidArgument, match="after must be a list of at most 100 job IDs") as caught:
        client.enqueue(kind="k", after=after)
    assert ("put them in a batch" in caught.value.message) == (isinstance(after, list) and len(after) > 100)


def test_released_jobs_keep_their_options(queue: Queue, client: Client, clock: Clock) -> None:
    parent = enqueue(client)
    due, delayed = (enqueue(client, parent, delay_seconds=delay) for delay in (1, 10))
    first, second = (enqueue(client, parent, group="g", priority=5) for _ in range(2))
    clock.advance(5)
    assert not queue.problems()
    assert [complete_all(client) for _ in range(3)] == [[parent], [first, due], [second]]
    clock.advance(5)
    assert complete_all(client) == [delayed]


def test_unique_key_is_held_while_blocked_and_freed_by_a_failed_parent(client: Client) -> None:
    parent = enqueue(client)
    child = enqueue(client, parent, unique_key="u")
    assert enqueue(client, unique_key="u") == child
    client.fail(client.job_claim())
    assert len({child, enqueue(client, parent, unique_key="u"), enqueue(client, unique_key="u")}) == 3


def test_claim_continues_pending_steps(client: Client) -> None:
    last = fan_out(client, enqueue(client))
    complete_all(client)
    assert client.job_claim(kind="k").job_id == last


@pytest.mark.costly
def test_failure_runs_down_a_chain_without_naming_the_caller(queue: Queue, client: Client) -> None:
    chain = [enqueue(client)]
    for _ in range(MANY):
        chain.append(enqueue(client, chain[-1]))
    client.fail(client.job_claim())
    assert client.job(chain[-1]).status == "blocked"
    assert not queue.principal("stranger", "secret", holder="stranger").job_claim(request_id="stranger")
    assert client.job(chain[-1]).reason == f"dependency {chain[-2]} failed"
    assert "stranger" not in str(queue.command("XREVRANGE", queue.key("history"), "+", "-", "COUNT", 100))


def test_requeued_dependent_waits_again(queue: Queue, client: Client) -> None:
    parent = enqueue(client)
    child = enqueue(client, parent)
    for _ in range(2):
        client.fail(client.job_claim())
        queue.shampoo.ops.retry(parent)
        assert client.job(child).status == "blocked"
    assert [complete_all(client) for _ in range(2)] == [[parent], [child]]


def test_cancelled_dependent_runs_only_if_requeued(queue: Queue, client: Client) -> None:
    parent = enqueue(client)
    child = enqueue(client, parent)
    queue.shampoo.ops.cancel(child, "unwanted")
    assert complete_all(client) == [parent]
    assert queue.shampoo.ops.status().jobs["queued"] == 0
    queue.shampoo.ops.retry(child)
    assert complete_all(client) == [child]


def test_idle_workers_continue_the_steps_and_wake_each_other(queue: Queue, client: Client) -> None:
    fan_out(client, enqueue(client))
    claim, waiters = client.job_claim(), Waiters(queue)
    assert waiters.waits("c", "idle", "k")
    client.complete(claim)
    assert waiters.notifications("idle", b"poll")
    for _ in range(2):
        waiters.wait("c", "another", "unrelated")
    assert waiters.notifications("idle") == 1


def test_burst_worker_runs_the_jobs_that_it_releases(queue: Queue) -> None:
    client, worker = queue.principal("c", "", conductor=True), Worker()
    enqueue(client, fan_out(client, enqueue(client)))
    worker.handles("k")(lambda _job: None)
    assert worker.run(queue.shampoo, principal="c", burst=True).completed == 3


def test_dependent_is_requeued_after_its_completed_parent_was_pruned(queue: Queue, client: Client) -> None:
    parent, ops = enqueue(client), queue.shampoo.ops
    cancelled = enqueue(client, parent)
    ops.cancel(cancelled, "unwanted")
    assert complete_all(client) == [parent]
    ops.change_setting("keep_jobs", 0)
    assert prune_jobs(queue) == 1
    ops.retry(cancelled)
    assert complete_all(client) == [cancelled]


def test_pruning_a_failed_parent_fails_requeued_dependents(queue: Queue, client: Client, clock: Clock) -> None:
    parent, ops = enqueue(client), queue.shampoo.ops
    child = enqueue(client, parent)
    ops.cancel(parent, "unwanted")
    # A stored queue may have such a job: version 1.x retried a dependent without looking at its parent.
    queue.command("HSET", queue.key("job", parent), "state", "queued")
    ops.retry(child)
    queue.command("HSET", queue.key("job", parent), "state", "failed")
    ops.change_setting("keep_failed_seconds", 60)
    clock.advance(61)
    assert prune_jobs(queue) == 1
    assert not client.job_claim()
    assert client.job(child).reason == f"dependency {parent} is missing"


def test_dependent_of_a_pruned_failed_parent_cannot_be_retried(queue: Queue, client: Client, clock: Clock) -> None:
    parent, ops = enqueue(client), queue.shampoo.ops
    ops.cancel(parent, "unwanted")
    clock.advance(30)
    child = enqueue(client, parent)
    ops.change_setting("keep_failed_seconds", 60)
    clock.advance(31)
    assert prune_jobs(queue) == 1
    with pytest.raises(ParentFailed, match=f"{parent} was deleted"):
        ops.retry(child)


def test_queries_show_what_a_job_waits_for(queue: Queue, client: Client) -> None:
    parents, ops = [enqueue(client), enqueue(client, kind="slow")], queue.shampoo.ops
    child = enqueue(client, *parents)
    complete_all(client)
    (listed,), explanation = ops.jobs(status="blocked").entries, ops.explain(child)
    exported = next(line for line in next(export_pages(queue.shampoo, "jobs:0")) if line["job_id"] == child)
    assert listed.after == exported["after"] == parents
    assert (explanation.reason, explanation.blocked_by) == ("blocked", (parents[1],))
    assert ops.explain_claim("c", kind="k").reason == "all_blocked"
    assert ops.status().jobs.items() >= {"blocked": 1, "queued": 1}.items()


@pytest.mark.parametrize(("outcome", "status"), [("complete", "queued"), ("fail", "failed"), ("release", "failed")])
def test_doctor_repairs_a_dependent_that_missed_its_parent(queue: Queue, outcome: str, status: str) -> None:
    client = queue.principal("c", "", conductor=True)
    parent = enqueue(client, max_attempts=1)
    child = enqueue(client, parent)
    assert not list(admin.doctor(queue.shampoo))
    queue.command("DEL", queue.key("dependents", parent), queue.key("blocked", "", "k"))
    getattr(client, outcome)(client.job_claim())
    assert {finding.repaired for finding in admin.doctor(queue.shampoo, repair=True)} == {True}
    queue.shampoo.ops.expire()
    assert client.job(child).status == status
    assert not list(admin.doctor(queue.shampoo))
