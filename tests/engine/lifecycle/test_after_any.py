"""Jobs that wait for other jobs to end in any way: `enqueue(after_any=...)`."""

from typing import Any

import pytest

from shampoo_queue import Client, admin
from shampoo_queue.contract.errors import InvalidArgument, JobNotFound
from tests.operations.helpers import MISSING_ID
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs, set_retention, stored_job_ids

# More dependents than two steps visit.
MANY = 210


@pytest.fixture
def client(queue: Queue) -> Client:
    return queue.principal("c", "", "other", conductor=True)


def enqueue(client: Client, kind: str = "parent", **options: Any) -> str:
    return client.enqueue(kind=kind, **options).job_id


def hold_up_steps(client: Client, parent: str) -> None:
    """Create so many dependents that the parent's end does not reach later ones at once."""
    client.create_many([{"kind": "filler", "after_any": [parent]}] * MANY)


@pytest.mark.parametrize("late", [False, True])
@pytest.mark.parametrize(
    ("outcome", "status"),
    [
        ("complete", "completed"),
        ("fail", "failed"),
        ("cancel", "failed"),
        ("release", "exhausted"),
        ("expire", "exhausted"),
    ],
)
def test_job_runs_however_its_parent_ended(client: Client, clock: Clock, outcome: str, status: str, late: bool) -> None:
    parent = enqueue(client, max_attempts=1)
    claim = client.job_claim(lease_seconds=1)
    child = None if late else enqueue(client, "child", after_any=[parent])
    assert not client.job_claim()
    if outcome == "cancel":
        client.cancel(parent)
        client.fail(claim)  # its holder reports that it has stopped
    elif outcome == "expire":
        clock.advance(1)
    else:
        getattr(client, outcome)(claim)
    child = child or enqueue(client, "child", after_any=[parent])
    assert client.job_claim().job_id == child
    assert [client.job(job_id).status for job_id in client.job(child).after_any] == [status]


def test_job_waits_for_all_parents_even_if_one_fails_through_its_own(queue: Queue, client: Client) -> None:
    root = enqueue(client, "root")
    parents = [enqueue(client, after=[root]), enqueue(client)]
    child = enqueue(client, "child", after_any=parents)
    client.fail(client.job_claim(kind="root"))
    explanation = queue.shampoo.ops.explain(child)
    assert (explanation.reason, explanation.blocked_by) == ("blocked", (parents[1],))
    client.complete(client.job_claim())
    assert client.job_claim().job_id == child


def test_parent_in_after_must_complete_even_if_it_is_in_both_lists(client: Client) -> None:
    required = enqueue(client, "required")
    optional = enqueue(client)
    child = enqueue(client, "child", after=[required], after_any=[optional, required])
    doomed = enqueue(client, "child", after=[optional], after_any=[optional, required])
    assert client.job(child).blocked_by == [required, optional]
    client.cancel(optional)
    assert client.job(doomed).reason == f"dependency {optional} failed"
    client.complete(client.job_claim(kind="required"))
    assert [claim.job_id for claim in client.claim_many(5)] == [child]


def test_blocked_job_waits_again_for_a_retried_parent(queue: Queue, client: Client) -> None:
    retried = enqueue(client)
    slow = enqueue(client, "slow")
    child = enqueue(client, "child", after_any=[retried, slow])
    client.fail(client.job_claim(kind="parent"))
    queue.shampoo.ops.retry(retried)
    client.complete(client.job_claim(kind="slow"))
    assert client.job(child).blocked_by == [retried]
    assert not list(admin.doctor(queue.shampoo))
    client.fail(client.job_claim())
    assert client.job_claim().job_id == child


def test_released_job_waits_for_a_retried_parent_only_if_it_is_retried_too(queue: Queue, client: Client) -> None:
    parent = enqueue(client)
    child = enqueue(client, "child", after_any=[parent])
    client.cancel(parent)
    queue.shampoo.ops.retry(parent)
    client.fail(client.job_claim(kind="child"))
    queue.shampoo.ops.retry(child)
    assert client.job(child).blocked_by == [parent]
    client.complete(client.job_claim())
    assert client.job_claim().job_id == child


def test_job_that_is_retried_before_a_failure_reaches_it_is_not_stranded(queue: Queue, client: Client) -> None:
    parent = enqueue(client)
    hold_up_steps(client, parent)
    child = enqueue(client, "child", after_any=[parent])
    client.cancel(child)
    client.cancel(parent)
    queue.shampoo.ops.retry(child)
    assert client.job_claim(kind="child").job_id == child


@pytest.mark.costly
def test_job_that_the_steps_have_not_reached_waits_for_its_retried_parent(queue: Queue, client: Client) -> None:
    parent = enqueue(client)
    hold_up_steps(client, parent)
    child = enqueue(client, "child", after_any=[parent])
    client.cancel(parent)
    queue.shampoo.ops.retry(parent)
    assert not client.job_claim(kind="child")
    client.cancel(parent)
    assert client.job_claim(kind="child").job_id == child
    assert not queue.command("EXISTS", queue.key("dependents", parent), queue.key("ended_parents"))


def test_failed_parent_is_kept_until_its_last_reader_has_finished(queue: Queue, client: Client) -> None:
    parent = enqueue(client)
    children = [enqueue(client, "child", after_any=[parent]) for _ in range(2)]
    client.fail(client.job_claim(), reason="disk full")
    set_retention(queue, keep_failed=0)
    for _ in children:
        assert prune_jobs(queue) == 0
        assert client.job(parent).reason == "disk full"
        assert queue.problems() == []
        assert not list(admin.doctor(queue.shampoo))
        client.complete(client.job_claim())
    prune_jobs(queue)
    assert stored_job_ids(queue) == set(children)


def test_held_parent_counts_against_no_limit_and_can_be_retried(queue: Queue, client: Client) -> None:
    parent = enqueue(client, payload="x" * 1_000)
    enqueue(client, "child", after_any=[parent])
    client.cancel(parent)
    set_retention(queue, keep_failed_bytes=500)
    for _ in range(2):
        client.cancel(enqueue(client, payload="x"))
        assert prune_jobs(queue) == 0
    queue.shampoo.ops.retry(parent)
    assert client.job_claim(kind="parent").job_id == parent


def test_retried_job_runs_although_its_parent_was_pruned(queue: Queue, client: Client) -> None:
    parent = enqueue(client)
    child = enqueue(client, "child", after_any=[parent])
    client.cancel(parent)
    client.cancel(child)
    set_retention(queue, keep_failed=1)
    assert prune_jobs(queue) == 1
    queue.shampoo.ops.retry(child)
    assert client.job_claim().job_id == child


def test_doctor_releases_a_job_whose_link_was_lost(queue: Queue, client: Client) -> None:
    parent = enqueue(client)
    child = enqueue(client, "child", after_any=[parent])
    queue.command("DEL", queue.key("dependents", parent), queue.key("readers", parent))
    client.cancel(parent)
    assert not client.job_claim()
    assert {finding.repaired for finding in admin.doctor(queue.shampoo, repair=True)} == {True}
    assert client.job_claim().job_id == child


def test_hidden_parent_looks_missing_and_a_rejected_call_changes_nothing(queue: Queue, client: Client) -> None:
    hidden = enqueue(queue.principal("stranger", "secret", conductor=True), project="secret")
    foreign = enqueue(client, project="other")
    own = enqueue(client)
    before = queue.contents()
    for parent in (hidden, MISSING_ID):
        with pytest.raises(JobNotFound, match=r"^job not found$"):
            enqueue(client, after_any=[own, parent])
    with pytest.raises(InvalidArgument, match="after_any must name jobs of the same project"):
        enqueue(client, after_any=[own, foreign])
    assert queue.contents() == before
