"""Failure groups, selections for bulk actions, and operator actions with a token."""

from typing import Any

import pytest

from shampoo_queue import Client
from shampoo_queue.client import BulkResult
from shampoo_queue.contract import AttemptError, tokens
from shampoo_queue.contract.errors import Denied, InvalidArgument, JobNotDelayed, JobNotFound
from shampoo_queue.operations.calls.caller import Operator
from shampoo_queue.operations.manage.controls import Controls
from shampoo_queue.operations.queries.causes import identify_cause
from shampoo_queue.operations.queries.scope import run_query
from shampoo_queue.operations.queries.triage import JobFilter, group_failures, select_jobs
from tests.support.cli import Cli
from tests.support.queue import Clock, Queue


@pytest.fixture
def boss(queue: Queue) -> Client:
    return queue.principal("boss", "p", "q", conductor=True)


def fail_job(client: Client, kind: str = "k", project: str = "p", **outcome: Any) -> str:
    client.enqueue(kind=kind, project=project)
    return client.fail(client.job_claim(kind=kind), **outcome).job_id


def test_last_error_describes_the_latest_attempt(queue: Queue, boss: Client, clock: Clock) -> None:
    job_id = boss.enqueue(kind="k", project="p").job_id

    def last_error() -> str:
        return queue.shampoo.ops.jobs().entries[0].last_error or ""

    boss.release(boss.job_claim(), reason="vague", error=AttemptError("Rejected", "no", status=404))
    assert last_error() == "Rejected: no (status 404)"
    boss.release(boss.job_claim(), reason="busy")
    assert last_error() == "busy"
    boss.job_claim(lease_seconds=1)
    assert last_error() == ""
    clock.advance(1)
    assert last_error() == "lease expired"
    boss.job_complete(job_id=job_id, outcome="failed", result_ref="log:7")
    assert last_error() == "log:7"
    queue.shampoo.ops.retry(job_id)
    assert last_error() == ""


def test_groups_are_by_kind_and_error_within_grants(queue: Queue, boss: Client) -> None:
    fail_job(boss, "other", reason="no order 1")
    fail_job(boss, project="q", reason="no order 2")
    fail_job(boss, reason="no order 3")
    boss.enqueue(kind="k", project="p", max_attempts=1)
    boss.release(boss.job_claim(), reason="no order 4")
    queue.shampoo.ops.cancel_many([boss.enqueue(kind="k", project="p").job_id for _ in range(3)], "no order 5")
    caller = queue.principal("reader", "p").caller
    failures = queue.shampoo.execute(group_failures(caller, limit=5))
    rows = [(each.count, each.exhausted, each.jobs[0].last_error) for each in failures.groups]
    assert (rows, failures.partial) == ([(2, 1, "no order 4"), (1, 0, "no order 1"), (3, 0, "no order 5")], False)
    bounded = queue.shampoo.execute(group_failures(caller, limit=2))
    assert ([group.count for group in bounded.groups], bounded.partial) == ([1, 2], True)


def test_cancelled_jobs_are_retried_only_by_their_cause(queue: Queue, boss: Client) -> None:
    ops, execute = queue.shampoo.ops, queue.shampoo.execute
    ops.cancel(boss.enqueue(kind="k", project="p").job_id, "withdrawn")
    assert execute(select_jobs(boss.caller, "retry", JobFilter(kind="k"))).events == {}
    where = JobFilter(cause=identify_cause(ops.jobs().entries[0]))
    ops.retry_many(execute(select_jobs(boss.caller, "retry", where)).events)
    assert [(job.status, job.cancelled) for job in ops.jobs().entries] == [("queued", False)]


@pytest.mark.parametrize("reasons", [(["--reason", "ticket 41"], ["--reason", "ticket 42"]), ([], [])])
def test_undoing_one_cancellation_leaves_another(queue: Queue, boss: Client, reasons: tuple[list[str], ...]) -> None:
    cli = Cli(queue)
    job_ids = []
    for reason in reasons:
        job_ids += queue.create(boss, 2, project="p")
        cli.done("job", "cancel", "--kind", "k", "--yes", *reason)
    cli.done("job", "retry", "--cause", identify_cause(boss.job(job_ids[-1])), "--yes")
    assert [boss.job(job_id).status for job_id in job_ids] == ["failed", "failed", "queued", "queued"]


def test_jobs_that_changed_after_their_selection_are_left_alone(queue: Queue, boss: Client) -> None:
    ops, execute, job_id = queue.shampoo.ops, queue.shampoo.execute, fail_job(boss)
    failed = execute(select_jobs(boss.caller, "retry", JobFilter()))
    ops.retry(job_id)
    queued = execute(select_jobs(boss.caller, "cancel", JobFilter(status="queued")))
    of_kind = execute(select_jobs(boss.caller, "cancel", JobFilter(kind="k")))
    boss.job_claim()
    assert ops.cancel_many(queued.events, "r").rejected == ((job_id, "job_changed"),)
    assert ops.cancel_many(of_kind.events, "r").succeeded == (job_id,)
    assert ops.retry_many(failed.events).rejected == ((job_id, "job_changed"),)


@pytest.mark.costly
@pytest.mark.usefixtures("clock")  # so that all are created in one millisecond
def test_bulk_retry_requeues_jobs_in_the_order_of_their_creation(queue: Queue, boss: Client) -> None:
    job_ids = [job.job_id for job in boss.create_many([{"kind": "k", "project": "p", "max_attempts": 1}] * 120)]
    claims = boss.claim_many(120)
    for claim in claims[::-2]:
        boss.fail(claim)
    for claim in claims[::2]:
        boss.release(claim)  # which exhausts it
    Cli(queue).done("job", "retry", "--kind", "k", "--yes")
    assert [claim.job_id for claim in boss.claim_many(120)] == job_ids


def test_order_of_creation_is_told_only_of_visible_jobs(queue: Queue, boss: Client) -> None:
    job_ids = fail_job(boss), fail_job(boss, project="q"), "missing"
    member = queue.principal("member", "p")
    own, *others = member.execute(run_query(member.caller, "job_creations", *job_ids))
    assert (own > 0, others) == (True, [0, 0])


@pytest.mark.costly
def test_selection_finds_jobs_that_change_during_the_search(queue: Queue, boss: Client) -> None:
    queue.create(boss, 250, project="p")

    def change_oldest_job(*_: object) -> None:
        boss.release(boss.job_claim())

    selection = queue.shampoo.execute(select_jobs(boss.caller, "cancel", JobFilter(), report=change_oldest_job))
    assert (len(selection.events), selection.partial) == (250, False)
    assert queue.shampoo.execute(select_jobs(boss.caller, "cancel", JobFilter(), limit=100)).partial


@pytest.mark.parametrize("options", [{}, {"group": "g", "priority": 2}])
def test_run_now_ends_only_a_delay(queue: Queue, boss: Client, options: dict[str, Any]) -> None:
    job_id = boss.enqueue(kind="k", project="p", delay_seconds=600, **options).job_id
    for attempt in (1, 2):
        queue.shampoo.ops.run_now(job_id)
        claim = boss.job_claim()
        assert claim.attempts == attempt
        with pytest.raises(JobNotDelayed):
            queue.shampoo.ops.run_now(job_id)
        boss.release(claim, delay_seconds=600)
    assert queue.events(job_id).count("job.expedited") == 2


def test_only_a_release_with_a_delay_is_retrying_and_only_until_it_is_due(
    queue: Queue, boss: Client, clock: Clock
) -> None:
    job_id = boss.enqueue(kind="k", project="p").job_id
    for give_back, status in ((boss.release, "retrying"), (boss.defer, "delayed"), (boss.release, "retrying")):
        give_back(boss.job_claim(), delay_seconds=5)
        for expected in (status, "queued"):
            counts = queue.shampoo.ops.status().jobs
            assert boss.job(job_id).status == expected
            assert {name: count for name, count in counts.items() if count} == {expected: 1}
            assert len(queue.shampoo.ops.failures().groups) == (expected == "retrying")
            clock.advance(5)


@pytest.mark.costly
def test_retrying_jobs_of_a_cause_run_now_in_the_order_that_they_failed(queue: Queue, boss: Client) -> None:
    ops = queue.shampoo.ops
    other_id, *job_ids = queue.create(boss, 121, project="p")
    boss.release(boss.job_claim(), reason="disk full", delay_seconds=600)
    for number in range(120):
        boss.release(boss.job_claim(), reason=f"no order {number}", delay_seconds=600 + number)
    fail_job(boss, reason="no order 0")
    group, _ = ops.failures().groups
    assert (group.count, group.retrying) == (121, 120)
    with pytest.raises(InvalidArgument, match="cause must not be empty"):
        ops.run_retrying_now(cause="")
    assert ops.run_retrying_now(cause=group.cause) == BulkResult(tuple(job_ids), ())
    assert [(claim.job_id, claim.attempts) for claim in boss.claim_many(200)] == [(job_id, 2) for job_id in job_ids]
    assert boss.job(other_id).status == "retrying"


def test_selected_retry_that_failed_again_is_skipped_and_a_due_one_is_left(
    queue: Queue, boss: Client, clock: Clock
) -> None:
    changed, due = queue.create(boss, 2, project="p")
    for claim in boss.claim_many(2):
        boss.release(claim, delay_seconds=5)
        clock.advance(1)
    selection = queue.shampoo.execute(select_jobs(boss.caller, "run-now", JobFilter()))
    clock.advance(5)
    boss.release(boss.job_claim(), delay_seconds=600)
    assert queue.shampoo.ops.run_now_many(selection.events) == BulkResult((due,), ((changed, "job_changed"),))
    assert "job.expedited" not in queue.events(due)


def test_job_that_fails_again_during_the_scan_is_counted_once(queue: Queue, boss: Client) -> None:
    job_id = boss.enqueue(kind="k", project="p").job_id
    boss.release(boss.job_claim(), reason="boom", delay_seconds=600)

    def fail_for_good(label: str, *_: int) -> None:
        if label.startswith("retrying"):
            queue.shampoo.ops.run_now(job_id)
            boss.fail(boss.job_claim(), reason="boom")

    (group,) = queue.shampoo.execute(group_failures(boss.caller, report=fail_for_good)).groups
    assert group.count == 1


def test_tokens_act_within_their_role_and_grants(queue: Queue, boss: Client) -> None:
    def sign_in(name: str, grant: str, conductor: bool) -> Controls:
        queue.principal(name, grant, conductor=conductor)
        token = tokens.read(queue.shampoo.registry.issue_token(name, scope="ops:write").token)
        assert token
        return Controls(Operator(token), queue.profile)

    job_id = boss.enqueue(kind="k", project="p", delay_seconds=600).job_id
    executor, stranger, ada = sign_in("executor", "*", False), sign_in("stranger", "q", True), sign_in("ada", "*", True)
    execute, before = queue.shampoo.execute, queue.contents()
    for controls, error in ((executor, Denied), (stranger, JobNotFound)):
        for action in (controls.run_now(job_id), controls.cancel(job_id, "r"), controls.retry(job_id)):
            with pytest.raises(error):
                execute(action)
    for change in (executor.pause("kind", "k"), stranger.pause("kind", "k"), ada.limit_kind("k", 1)):
        with pytest.raises(Denied):
            execute(change)
    assert queue.contents() == before
    for action in (ada.run_now(job_id), ada.cancel(job_id, "r"), ada.retry(job_id)):
        execute(action)
    assert execute(ada.pause("kind", "k"))
    assert [event.actor for event in queue.shampoo.history(limit=1000)[-4:]] == ["ada"] * 4
