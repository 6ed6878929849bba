"""A job's values and messages, through the tools job_save, job_load and job_send."""

from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome, admin, errors
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.operations.jobs.values import receive_text
from tests.support.queue import Clock, Queue

DAY = 86_400


@pytest.fixture
def boss(queue: Queue) -> Client:
    return queue.principal("boss", "", conductor=True)


def start(boss: Client, **options: Any) -> JobClaimResult:
    boss.enqueue(kind="k", **options)
    return boss.job_claim(lease_seconds=60)


def save(client: Client, claim: JobClaimResult, name: str, value: Any = 1, **more: Any) -> None:
    client.call("job_save", {"job_id": claim.job_id, "fence": claim.fence, "name": name, "value": value, **more})


def load(client: Client, job_id: str, **more: Any) -> dict[str, Any]:
    loaded = client.call("job_load", {"job_id": job_id, **more})
    return {section: entries for section, entries in loaded.items() if entries and section != "job_id"}


def receive(client: Client, claim: JobClaimResult, timeout: float | None = None) -> tuple[Any, ...]:
    return client.execute(receive_text(client.caller, claim, "go", timeout))


@pytest.mark.parametrize("engine", ["embedded", "memory", "redis7", "cluster"], indirect=True)
def test_values_outlive_runs_and_go_when_the_job_completes(queue: Queue, boss: Client) -> None:
    claim = start(boss)
    job_id = claim.job_id
    save(boss, claim, "n", {"é": [1.5, None, 2**63]})
    save(boss, claim, "n", "step", step=True)
    save(boss, claim, "other", None)
    boss.send(job_id, "n", False)
    named = {"values": {"n": {"é": [1.5, None, 2**63]}}, "steps": {"n": "step"}, "messages": {"n": False}}
    boss.release(claim)
    boss.defer(boss.job_claim())
    boss.fail(boss.job_claim())
    boss.retry(job_id)
    assert load(boss, job_id, name="n") == named
    assert list(load(boss, job_id)["values"]) == ["n", "other"]
    assert queue.problems() == []
    boss.finish_many([JobOutcome(boss.job_claim(), "completed")])
    assert load(boss, job_id) == {}
    assert boss.call("queue_status")["projects"][0]["bytes"] == 0


def test_late_worker_changes_nothing(queue: Queue, boss: Client, clock: Clock) -> None:
    late = start(boss)
    clock.advance(60)
    current = boss.job_claim()
    save(boss, current, "n", "current")
    before = queue.contents()
    with pytest.raises(errors.LeaseExpired):
        save(boss, late, "n", "late")
    with pytest.raises(errors.LeaseExpired):
        receive(boss, late)
    with pytest.raises(errors.LeaseExpired):
        boss.call("job_load", {"job_id": late.job_id}, fence=late.fence)
    with pytest.raises(errors.InvalidArgument, match="fence is required"):
        queue.shampoo.client("boss").call("job_save", {"job_id": late.job_id, "name": "n"})
    assert queue.contents() == before


@pytest.mark.parametrize(
    "value", [(1,), {1: 2}, [float("nan")], {"a": {1}}, b"x", "\ud800", 2**64, "x" * 2**20], ids=range(8)
)
def test_value_that_would_change_is_refused(queue: Queue, boss: Client, value: Any) -> None:
    claim = start(boss)
    before = queue.contents()
    with pytest.raises(errors.InvalidArgument):
        save(boss, claim, "n", value)
    with pytest.raises(errors.InvalidArgument):
        boss.send(claim.job_id, "n", value)
    assert queue.contents() == before


def test_cursor_records_one_event_and_counts_toward_the_quota(queue: Queue, boss: Client) -> None:
    queue.shampoo.ops.change_setting("max_bytes", 1_000)
    claim = start(boss)
    for row in range(0, 2_000, 100):
        save(boss, claim, "cursor", row)
    assert queue.events(claim.job_id).count("job.saved") == 1
    save(boss, claim, "large", "x" * 1_000)
    with pytest.raises(errors.QuotaExceeded):
        boss.enqueue(kind="k", payload="x")
    save(boss, claim, "large", None)
    boss.enqueue(kind="k", payload="x")


def test_job_that_keeps_saving_has_not_changed_for_an_operator(queue: Queue, boss: Client) -> None:
    created = boss.job(boss.enqueue(kind="k").job_id).last_event
    claim = boss.job_claim()
    save(boss, claim, "first")
    seen = boss.job(claim.job_id).last_event
    save(boss, claim, "second")
    with pytest.raises(errors.JobChanged):
        queue.shampoo.ops.cancel(claim.job_id, "stop", event=created)
    queue.shampoo.ops.cancel(claim.job_id, "stop", event=seen)


@pytest.mark.costly
def test_total_size_is_limited(unaudited: Queue) -> None:
    boss = unaudited.principal("boss", "", conductor=True)
    claim, large = start(boss), "x" * 1_040_000
    for number in range(16):
        save(boss, claim, str(number), large)
    with pytest.raises(errors.LimitReached, match="16,777,216 bytes"):
        save(boss, claim, "more", large)
    save(boss, claim, "0", large.upper())
    assert load(boss, claim.job_id, name="more") == {}


def test_number_is_limited(unaudited: Queue) -> None:
    boss = unaudited.principal("boss", "", conductor=True)
    claim = start(boss)
    entries = [part for number in range(9_999) for part in (f"value:{number}", "1 1")]
    unaudited.command("HSET", unaudited.key("values", claim.job_id), *entries)
    unaudited.command("HSET", unaudited.key("job", claim.job_id), "extended", "1", "value_bytes", 9_999 * 256)
    save(boss, claim, "last")
    with pytest.raises(errors.LimitReached, match="10,000 values"):
        save(boss, claim, "more")
    save(boss, claim, "last", "x" * 1_000)


def test_retry_from_start_and_retention_drop_the_values(queue: Queue, boss: Client) -> None:
    ops = queue.shampoo.ops
    claim = start(boss)
    save(boss, claim, "n")
    boss.fail(claim)
    boss.call("job_retry", {"job_id": claim.job_id, "from_start": True})
    assert load(boss, claim.job_id) == {} and admin.doctor(queue.shampoo) == []
    claim = boss.job_claim()
    save(boss, claim, "n")
    boss.fail(claim)
    ops.change_setting("keep_failed", 0)
    queue.run_script("retention_step", "operator", "", "", "", "")
    assert not queue.command("EXISTS", queue.key("job", claim.job_id), queue.key("values", claim.job_id))


def test_retry_from_start_drops_the_message_of_a_job_that_returns_with_its_parent(queue: Queue, boss: Client) -> None:
    claim = start(boss)
    dependent = boss.enqueue(kind="k", project="", after=[claim.job_id]).job_id
    boss.send(dependent, "approval")
    boss.fail(claim)
    for job_id in (claim.job_id, dependent):
        boss.retry(job_id, from_start=True)
    assert load(boss, dependent) == {} and admin.doctor(queue.shampoo) == []
    boss.complete(boss.job_claim())
    assert boss.job_claim().job_id == dependent


def test_export_has_the_values_and_doctor_misses_them(unaudited: Queue) -> None:
    boss = unaudited.principal("boss", "", conductor=True)
    claim = start(boss)
    save(boss, claim, "quote", 7, step=True)
    boss.send(claim.job_id, "go")
    ((line,),) = admin.export_pages(unaudited.shampoo, "jobs:0")
    assert (line["steps"], line["messages"], "values" in line) == ({"quote": 7}, {"go": None}, False)
    assert admin.doctor(unaudited.shampoo) == []
    unaudited.command("RENAME", unaudited.key("values", claim.job_id), unaudited.key("values", "gone"))
    assert {"record_invalid", "orphan_values"} <= {finding.code for finding in admin.doctor(unaudited.shampoo)}


def test_message_ends_a_deferral_even_if_it_came_during_the_run(boss: Client, clock: Clock) -> None:
    claim = start(boss)
    boss.send(claim.job_id, "during")
    boss.defer(claim, delay_seconds=DAY)
    boss.defer(boss.job_claim(), delay_seconds=DAY)
    assert boss.send(claim.job_id, "during").duplicate
    assert boss.job(claim.job_id).status == "delayed"
    boss.send(claim.job_id, "after")
    assert boss.job_claim().attempts == 1


def test_message_leaves_other_waits_alone(queue: Queue, boss: Client) -> None:
    retrying = start(boss)
    boss.release(retrying, delay_seconds=DAY, reason="busy")
    delayed = boss.enqueue(kind="k", delay_seconds=DAY).job_id
    parent = start(boss)
    blocked = boss.enqueue(kind="k", after=[parent.job_id, delayed]).job_id
    for job_id, status in ((retrying.job_id, "retrying"), (delayed, "delayed"), (blocked, "blocked")):
        boss.send(job_id, "go")
        assert boss.job(job_id).status == status
    assert boss.job(retrying.job_id).last_error == "busy"
    assert (queue.problems(), admin.doctor(queue.shampoo)) == ([], [])
    boss.fail(parent)
    assert boss.job(blocked).status == "failed"
    boss.retry(parent.job_id)
    assert load(boss, blocked) == {"messages": {"go": None}}


def test_first_message_counts(queue: Queue, boss: Client) -> None:
    job_id = boss.enqueue(kind="k").job_id
    assert not boss.send(job_id, "go", {"a": 1, "b": [2]}).duplicate
    for sender in (boss, queue.shampoo.ops):
        assert sender.send(job_id, "go", {"b": [2.0], "a": 1}).duplicate
        with pytest.raises(errors.MessageRefused, match="only the first counts"):
            sender.send(job_id, "go", {"a": True, "b": [2]})
    (event,) = (event for event in queue.shampoo.history(job_id) if event.event == "job.message_sent")
    assert (event.actor, event.reason) == ("boss", "go")


def test_sending_needs_the_rights_to_cancel_and_a_job_that_has_not_ended(queue: Queue, boss: Client) -> None:
    claim = start(boss, max_attempts=1)
    refusals = {
        queue.principal("worker", ""): errors.Denied,
        queue.principal("wide", "*", conductor=True): errors.Denied,
        queue.principal("foreign", "b", conductor=True): errors.JobNotFound,
    }
    for client, error in refusals.items():
        with pytest.raises(error):
            client.send(claim.job_id, "go")
    with pytest.raises(errors.JobNotFound):
        load(queue.shampoo.client("foreign"), claim.job_id)
    boss.release(claim)
    with pytest.raises(errors.JobAlreadyTerminal, match="no attempts left"):
        boss.send(claim.job_id, "go")
    boss.cancel(claim.job_id)
    with pytest.raises(errors.JobAlreadyTerminal, match="cancelled"):
        boss.send(claim.job_id, "go")
    assert load(boss, claim.job_id) == {}


def test_timeout_counts_from_the_first_wait_and_is_final(queue: Queue, boss: Client, clock: Clock) -> None:
    claim = start(boss)
    assert receive(boss, claim, 100) == ("waiting", "", 100)
    boss.defer(claim, delay_seconds=100)
    assert boss.job(claim.job_id).waiting_for == "go"
    assert "waits for the message 'go'" in queue.shampoo.ops.explain(claim.job_id).message
    clock.advance(30)
    boss.send(claim.job_id, "other")
    claim = boss.job_claim()
    assert boss.job(claim.job_id).waiting_for is None
    assert receive(boss, claim, 100) == ("waiting", "", 70)
    clock.advance(70)
    assert receive(boss, claim, 100)[0] == receive(boss, claim, None)[0] == "timed_out"
    with pytest.raises(errors.MessageRefused, match="timed out"):
        boss.send(claim.job_id, "go")


def test_accepted_message_is_received_even_after_the_deadline(boss: Client, clock: Clock) -> None:
    claim = start(boss)
    receive(boss, claim, 10)
    clock.advance(20)
    boss.send(claim.job_id, "go", [1])
    assert receive(boss, claim, 10) == ("message", "[1]", 0)
