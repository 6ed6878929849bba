"""Jobs that fail unless they start in time: `enqueue(ttl_seconds=...)`."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from shampoo_queue import AttemptError, Client, JobFailed, JobOutcome, admin
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from shampoo_queue.operations.jobs.waiting import claim_or_register
from shampoo_queue.operations.schedules import fire_schedules
from tests.operations.waiters import Waiters
from tests.support.queue import Clock, Queue
from tests.support.retention import Pruner, prune_jobs, set_retention

FAILED = ("failed", "not started within its ttl_seconds")
NOT_RETRIED = ("failed", "not retried within its ttl_seconds")
BACKLOG = 450  # more than two calls fail


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "", "p", "q", conductor=True)


def enqueue(client: Client, kind: str = "k", **options: Any) -> str:
    return client.enqueue(kind=kind, **{"ttl_seconds": 10, **options}).job_id


def outcome(client: Client, job_id: str) -> tuple[str, str | None]:
    job = client.job(job_id)
    return job.status, job.reason


def count_failed(queue: Queue) -> int:
    count: int = queue.command("ZCARD", queue.key("finished", "never_ran"))
    return count


def test_job_starts_until_its_deadline_and_then_fails(queue: Queue, client: Client, clock: Clock) -> None:
    first, second = enqueue(client), enqueue(client)
    clock.set(clock.now + 9_999)
    assert client.job_claim().job_id == first
    clock.set(clock.now + 1)
    assert queue.shampoo.ops.explain(second).reason == queue.shampoo.ops.explain_claim("c").reason == "ttl_expired"
    assert not client.job_claim()
    assert (outcome(client, first), outcome(client, second)) == (("claimed", None), FAILED)
    assert queue.shampoo.history()[-1].actor == "system"
    assert [finding.key for finding in admin.doctor(queue.shampoo)] == ["test-clock"]


@pytest.mark.parametrize("value", [0, -1, 31_536_001, float("nan"), "10", True])
def test_bad_value_creates_nothing(queue: Queue, client: Client, value: Any) -> None:
    before = queue.contents()
    with pytest.raises(InvalidArgument, match="ttl_seconds"):
        enqueue(client, ttl_seconds=value)
    assert queue.contents() == before


def test_time_counts_from_when_the_job_is_due(client: Client, clock: Clock) -> None:
    now = datetime.fromtimestamp(clock.now / 1000, UTC)
    hour = timedelta(hours=1)
    job_ids = [
        enqueue(client, delay_seconds=60),
        enqueue(client, run_at=now + hour),
        enqueue(client, run_at=now - hour),
    ]
    deadlines = [now + timedelta(seconds=seconds) for seconds in (70, 3610, 10)]
    assert [client.job(job_id).start_by for job_id in job_ids] == deadlines


@pytest.mark.parametrize("options", [{}, {"group": "g", "group_limit": 9}])
@pytest.mark.parametrize("seconds_before", [0, 6])  # whether a call notices the expired lease before the deadline
def test_no_attempt_starts_after_the_deadline(
    queue: Queue, client: Client, clock: Clock, options: dict[str, Any], seconds_before: int
) -> None:
    retrying, crashed, deferred = (enqueue(client, **options) for _ in range(3))
    exhausted = enqueue(client, max_attempts=1, **options)
    claims = client.claim_many(4, lease_seconds=5)
    client.release(claims[0], delay_seconds=9, error=AttemptError("ConnectionError", "refused"))
    client.defer(claims[2], delay_seconds=9)
    clock.advance(seconds_before)
    queue.shampoo.ops.expire()
    assert [finding.key for finding in admin.doctor(queue.shampoo)] == ["test-clock"]

    clock.advance(10 - seconds_before)
    assert {queue.shampoo.ops.explain(job_id).reason for job_id in (retrying, crashed)} == {"ttl_expired"}
    assert not client.job_claim()
    outcomes = [outcome(client, job_id) for job_id in (retrying, crashed, deferred, exhausted)]
    assert outcomes == [NOT_RETRIED, NOT_RETRIED, FAILED, ("exhausted", None)]
    assert client.job(retrying).last_error == "ConnectionError: refused"
    assert [finding.key for finding in admin.doctor(queue.shampoo)] == ["test-clock"]


@pytest.mark.parametrize(("delay_seconds", "state"), [(9.999, "queued"), (10, "failed")])
def test_error_fails_the_job_at_once_if_its_retry_would_be_too_late(
    client: Client, delay_seconds: float, state: str
) -> None:
    job_id = enqueue(client)
    error = AttemptError("ConnectionError", "refused")
    assert client.release(client.job_claim(), delay_seconds=delay_seconds, error=error).state == state
    assert client.job(job_id).last_error == "ConnectionError: refused"


@pytest.mark.costly
def test_claim_checks_the_deadline_of_a_retry_that_no_step_has_reached(client: Client, clock: Clock) -> None:
    client.create_many([{"kind": "other", "ttl_seconds": 9}] * BACKLOG)
    job_id = enqueue(client)
    client.release(client.job_claim(kind="k"))
    clock.advance(10)
    assert not client.job_claim(kind="k")
    assert outcome(client, job_id) == NOT_RETRIED


def test_running_job_outlasts_its_deadline(client: Client, clock: Clock) -> None:
    job_id = enqueue(client)
    claim = client.job_claim(lease_seconds=15)
    clock.advance(10)
    assert not client.job_claim()
    _, poll_ms = client.execute(client.caller.run_script("job_watch", job_id, "listener"))
    assert poll_ms == 5000
    assert client.complete(claim).state == "completed"


@pytest.mark.parametrize("options", [{}, {"group": "g", "group_limit": 2}])
def test_late_deferral_fails_the_job_unless_it_has_started(
    queue: Queue, client: Client, clock: Clock, options: dict[str, Any]
) -> None:
    unstarted, started = (enqueue(client, kind, **options) for kind in ("email", "render"))
    claims = [client.job_claim(kind=kind) for kind in ("email", "render")]
    clock.advance(10)
    (error,) = client.finish_many([JobOutcome(claims[1], "released", started=True)])
    assert "only a deferred job" in str(error)
    client.finish_many([JobOutcome(claims[0], "deferred"), JobOutcome(claims[1], "deferred", started=True)])
    assert (outcome(client, unstarted), outcome(client, started)) == (FAILED, ("queued", None))
    assert [finding.key for finding in admin.doctor(queue.shampoo)] == ["test-clock"]


@pytest.mark.parametrize(("delay_seconds", "expected"), [(9.999, ("delayed", None)), (10, NOT_RETRIED)])
def test_deferral_beyond_the_deadline_fails_the_job_at_once(
    client: Client, delay_seconds: float, expected: tuple[str, str | None]
) -> None:
    job_id = enqueue(client)
    arguments = {"job_id": job_id, "fence": client.job_claim().fence, "delay_seconds": delay_seconds}
    for _ in range(2):
        assert client.call("job_defer", arguments, request_id="once")["state"] == client.job(job_id).state
    assert outcome(client, job_id) == expected


def test_long_deferral_does_not_fail_a_job_that_waits_or_has_got_a_message(client: Client) -> None:
    waiting, messaged = enqueue(client), enqueue(client)
    first, second = client.claim_many(2)
    client.call("job_defer", {"job_id": waiting, "fence": first.fence, "waiting_for": "approval", "delay_seconds": 60})
    client.send(messaged, "approval", True)
    client.defer(second, delay_seconds=60)
    assert (outcome(client, waiting), outcome(client, messaged)) == (("delayed", None), ("queued", None))


def test_failed_deferral_does_not_delay_the_group_that_the_job_meant_to_leave(client: Client) -> None:
    enqueue(client, group="old")
    following = enqueue(client, group="old")
    client.finish_many([JobOutcome(client.job_claim(), "deferred", None, "", 60, "new", group_delay_seconds=60)])
    assert client.job_claim().job_id == following


def test_operator_retry_removes_the_deadline(queue: Queue, client: Client, clock: Clock) -> None:
    job_id = enqueue(client)
    clock.advance(10)
    queue.shampoo.ops.expire()
    queue.shampoo.ops.retry(job_id)
    clock.advance(3600)
    assert client.job(job_id).start_by is None
    assert [finding.key for finding in admin.doctor(queue.shampoo)] == ["test-clock"]
    assert client.job_claim().job_id == job_id


def test_job_fails_whatever_it_waits_for_and_takes_its_dependents_along(
    queue: Queue, client: Client, clock: Clock
) -> None:
    running = enqueue(client, group="g")
    client.job_claim()
    queue.shampoo.ops.pause("kind", "paused")
    waiting = [enqueue(client, after=[running]), enqueue(client, group="g"), enqueue(client, "paused")]
    child = client.enqueue(kind="k", after=waiting[:1]).job_id
    clock.advance(10)
    assert not client.job_claim(kind="other")
    assert [outcome(client, job_id) for job_id in waiting] == [FAILED] * 3
    assert outcome(client, child) == ("failed", f"dependency {waiting[0]} failed")


def test_unique_key_is_free_at_the_deadline(client: Client, clock: Clock) -> None:
    first = enqueue(client, unique_key="u")
    clock.advance(10)
    second = enqueue(client, unique_key="u")
    assert second != first
    assert enqueue(client, unique_key="u") == second


def test_each_tick_of_a_schedule_gets_its_own_deadline(client: Client, clock: Clock) -> None:
    client.add_schedule("s", "* * * * *", kind="k", ttl_seconds=10)
    clock.advance(60)
    (missed,) = client.execute(fire_schedules(client.caller))["job_ids"]
    clock.advance(60)
    (fresh,) = client.execute(fire_schedules(client.caller))["job_ids"]
    assert client.job_claim().job_id == fresh
    assert outcome(client, missed) == FAILED


TRIGGERS: dict[str, Callable[[Queue, Client], object]] = {
    "enqueue": lambda _, client: client.enqueue(kind="other"),
    "heartbeat": lambda _, client: client.execute(client.caller.run_script("worker_heartbeat", "w")),
    "retention": lambda queue, _: Pruner(queue.shampoo).prune_step(),
}


@pytest.mark.parametrize("trigger", TRIGGERS)
def test_jobs_fail_in_bounded_steps_without_any_claim(queue: Queue, client: Client, clock: Clock, trigger: str) -> None:
    client.create_many([{"kind": "k", "ttl_seconds": 10}] * 101)
    clock.advance(10)
    for expected in (100, 101):
        TRIGGERS[trigger](queue, client)
        assert count_failed(queue) == expected


def test_prune_deletes_overdue_jobs_like_other_failed_ones(queue: Queue, client: Client, clock: Clock) -> None:
    set_retention(queue, keep_failed=0)
    client.create_many([{"kind": "k", "ttl_seconds": 10}] * 101)
    clock.advance(10)
    prune_jobs(queue)
    assert not queue.command("EXISTS", queue.key("jobs"), queue.key("deadlines"))


def test_waiter_learns_of_the_failure_with_no_worker(queue: Queue) -> None:
    client = queue.principal("c", "", conductor=True)
    with pytest.raises(JobFailed, match=FAILED[1]):
        client.result(enqueue(client, ttl_seconds=0.05), timeout=60)


def test_waiter_polls_at_the_deadline(client: Client) -> None:
    job_id = enqueue(client, ttl_seconds=2)
    _, poll_ms = client.execute(client.caller.run_script("job_watch", job_id, "listener"))
    assert poll_ms == 2000


def test_idle_worker_polls_at_the_deadline_and_runs_the_cleanup(queue: Queue, client: Client, clock: Clock) -> None:
    waiters = Waiters(queue)
    assert waiters.waits("c", "w", "cleanup")
    waiters.keep_alive()
    cleanup = client.enqueue(kind="cleanup", after_any=[enqueue(client, ttl_seconds=2)]).job_id
    assert waiters.notifications("w", b"poll") == 1
    assert waiters.wait("c", "w", "cleanup") == "2000"
    clock.advance(2)
    assert waiters.wait("c", "w", "cleanup") == "now"
    assert waiters.claims["w"].job_id == cleanup


@pytest.mark.costly
@pytest.mark.parametrize("options", [{}, {"group": "g"}])
def test_claim_goes_past_more_overdue_jobs_than_one_step_fails(
    queue: Queue, client: Client, clock: Clock, options: dict[str, Any]
) -> None:
    client.create_many([{"kind": "k", "ttl_seconds": 10, **options}] * BACKLOG)
    live = enqueue(client, ttl_seconds=20, **options)
    clock.advance(10)
    assert client.job_claim().job_id == live
    assert count_failed(queue) == BACKLOG


@pytest.mark.costly
@pytest.mark.parametrize(("kinds", "project"), [(("k",), "q"), (("k", "l"), "q"), (("k", "l"), "")])
def test_overdue_backlog_holds_up_no_other_queue(
    queue: Queue, client: Client, clock: Clock, kinds: tuple[str, ...], project: str
) -> None:
    for backlog_project in ("", "p"):
        client.create_many([{"kind": "k", "project": backlog_project, "ttl_seconds": 10}] * (BACKLOG // 2))
    live = client.enqueue(kind=kinds[-1], project=project).job_id
    clock.advance(10)
    client.execute(claim_or_register(client.caller, ClaimSpec(1, kinds, (60,) * len(kinds)), "waiter"))
    assert client.job(live).status == "claimed"
    assert count_failed(queue) < 110


@pytest.mark.parametrize("damage", ["missing", "early", "stray", "no bound"])
def test_doctor_repairs_the_deadlines(queue: Queue, client: Client, damage: str) -> None:
    job_id, plain = enqueue(client, ttl_seconds=3600), client.enqueue(kind="k").job_id
    commands = {
        "missing": ("DEL", queue.key("deadlines")),
        "early": ("ZADD", queue.key("deadlines"), "1", job_id),
        "stray": ("ZADD", queue.key("deadlines"), str(2**50), plain),
        "no bound": ("HDEL", queue.key("profile"), "next_deadline"),
    }
    assert [finding.key for finding in admin.doctor(queue.shampoo)] == ["test-clock"]
    queue.command(*commands[damage])
    findings = admin.doctor(queue.shampoo, repair=True)
    assert {finding.repaired for finding in findings if finding.key != "test-clock"} == {True}
    assert queue.problems() == []


def test_wrong_index_entry_fails_no_job(queue: Queue, client: Client) -> None:
    job_ids = [enqueue(client), client.enqueue(kind="k").job_id]
    queue.command("ZADD", queue.key("deadlines"), 1, job_ids[0], 1, job_ids[1])
    queue.command("HSET", queue.key("profile"), "next_deadline", 1)
    assert [claim.job_id for claim in client.claim_many(2)] == job_ids
