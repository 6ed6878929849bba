"""Per-host limits, retry timing and attempt accounting."""

import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.operations.jobs.bulk_base import MAX_JOBS_PER_SCRIPT
from shampoo_queue.pump import Pump, Sender
from shampoo_queue.worker import Job
from shampoo_queue.worker.state import machine
from tests.pump.helpers import LOOPBACK, Producer, enqueue, resolve_to_loopback, respond_when, run_pump
from tests.pump.sink import Sink, after, hang, raw, status
from tests.support.queue import Queue
from tests.support.servers import wait_until


def group_of(sink: Sink) -> str:
    return f"host:127.0.0.1:{sink.port}"


def wait_until_full(queue: Queue, sink: Sink, jobs: list[str], in_flight: int) -> None:
    """Wait until exactly ``in_flight`` jobs have been sent and the others are waiting in the queue."""
    sink.wait_for(in_flight)

    def settled() -> bool:
        assert len(sink.requests) == in_flight
        waiting = set(jobs) - {request.job_id for request in sink.requests}
        return all(queue.shampoo.ops.explain(job_id).reason == "group_full" for job_id in waiting)

    wait_until(settled, "the other jobs wait for a slot")


def test_burst_sends_a_backlog_with_one_attempt_and_five_events_each(
    queue: Queue, producer: Producer, sink: Sink
) -> None:
    jobs = enqueue(producer, sink.uri(), 40, max_attempts=1)
    stats = Pump(sender=Sender(allowed=LOOPBACK), concurrency=8).run(queue.shampoo, "w", burst=True)
    assert stats.completed == len(sink.requests) == 40
    for job_id in jobs:
        assert queue.events(job_id) == ["job.created", "job.claimed", "job.deferred", "job.claimed", "job.completed"]


@pytest.mark.costly
def test_backlog_is_not_claimed_faster_than_it_is_sorted(
    queue: Queue, producer: Producer, sink: Sink, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(machine, "CATCH_UP_SECONDS", 60)
    enqueue(producer, sink.uri(), 4 * MAX_JOBS_PER_SCRIPT)
    pump = Pump(sender=Sender(allowed=LOOPBACK))
    held: list[int] = []

    @pump.worker.middleware
    def lag_once(job: Job) -> Iterator[None]:
        if not held:
            time.sleep(0.3)  # a busy loop
            held.append(len(pump.worker.stats().running))
            pump.worker.stop()
        yield

    pump.run(queue.shampoo, "w")
    assert held[0] <= 2 * MAX_JOBS_PER_SCRIPT


@pytest.mark.integration
def test_burst_outlasts_retry_after_and_a_crashed_pumps_lease(queue: Queue, producer: Producer, sink: Sink) -> None:
    jobs = enqueue(producer, sink.on("/", status(429, ["Retry-After: 1"]), 200), 3, group=group_of(sink))
    producer.client.job_claim(lease_seconds=1)
    Pump(sender=Sender(allowed=LOOPBACK), per_host=1).run(queue.shampoo, "w", burst=True)
    assert {request.job_id for request in sink.requests} == set(jobs)


@pytest.mark.costly
def test_limit_holds_per_project_across_pumps(queue: Queue, producer: Producer, sink: Sink) -> None:
    done = threading.Event()
    uri = sink.on("/", respond_when(done))
    jobs = enqueue(producer, uri, 8) + enqueue(producer, uri, 8, project="q")
    with run_pump(queue, per_host=2, concurrency=3), run_pump(queue, per_host=2, concurrency=3):
        wait_until_full(queue, sink, jobs, 4)
        done.set()
        assert {producer.wait(job_id).state for job_id in jobs} == {"completed"}
    assert sorted(request.job_id for request in sink.requests) == sorted(jobs)


@pytest.mark.parametrize(
    "uris",
    [
        ["http://xn--bcher-kva.example", "https://XN--BCHER-KVA.Example.:443/a", "http://xn--bcher-kva.example:080?b"],
        ["http://[fd00::a]:81/", "http://[FD00:0::000A]:81/"],
    ],
)
def test_all_forms_of_a_host_share_a_group(queue: Queue, producer: Producer, uris: list[str]) -> None:
    with run_pump(queue, sender=Sender(resolve=resolve_to_loopback)):
        for uri in uris:
            producer.wait(producer.create(uri))
    (group,) = {job.group for job in queue.shampoo.ops.jobs().entries}
    assert group and group.startswith("host:")


@pytest.mark.parametrize("limit", [100, 1], ids=["higher", "lower"])
def test_per_host_replaces_the_limit_of_a_hosts_group(queue: Queue, producer: Producer, sink: Sink, limit: int) -> None:
    uri = sink.on("/", hang)
    jobs = enqueue(producer, uri, 8, group=group_of(sink), group_limit=limit) + enqueue(producer, uri)
    with run_pump(queue, per_host=3):
        wait_until_full(queue, sink, jobs, 3)


@pytest.mark.parametrize("limit, in_flight", [(1, 1), (100, 3)], ids=["lower", "higher"])
def test_creators_group_is_kept_and_its_limit_is_capped(
    queue: Queue, producer: Producer, sink: Sink, limit: int, in_flight: int
) -> None:
    jobs = enqueue(producer, sink.on("/", hang), 8, group="mine", group_limit=limit)
    with run_pump(queue, per_host=3):
        wait_until_full(queue, sink, jobs, in_flight)
    assert {producer.client.job(job_id).group for job_id in jobs} == {"mine"}


@pytest.mark.parametrize("limit", [1, 4])
def test_delivery_with_a_group_is_claimed_once(queue: Queue, producer: Producer, sink: Sink, limit: int) -> None:
    (job_id,) = enqueue(producer, sink.uri(), group="mine", group_limit=limit)
    Pump(sender=Sender(allowed=LOOPBACK)).run(queue.shampoo, "w", burst=True)
    assert queue.events(job_id) == ["job.created", "job.claimed", "job.completed"]


@pytest.mark.parametrize("code", [429, 503])
def test_retry_after_spares_the_other_groups_of_a_host(queue: Queue, producer: Producer, sink: Sink, code: int) -> None:
    enqueue(producer, sink.on("/ann", status(code, ["Retry-After: 600"])), group="ann", group_limit=4)
    Pump(sender=Sender(allowed=LOOPBACK)).run(queue.shampoo, "w", burst=True)
    for group, reason in [("ann", "group_delayed"), ("bob", "claimable"), (group_of(sink), "claimable")]:
        (job_id,) = enqueue(producer, sink.uri(), group=group)
        assert queue.shampoo.ops.explain(job_id).reason == reason


@pytest.mark.parametrize("chained, order", [(False, [0, 1, 0]), (True, [0, 0, 1])], ids=["group", "after_any"])
def test_only_a_dependency_keeps_the_order_through_a_retry(
    queue: Queue, producer: Producer, sink: Sink, chained: bool, order: list[int]
) -> None:
    clock = queue.stop_clock()
    uri = sink.on("/", 500, 200)
    jobs = enqueue(producer, uri, group="mine")
    jobs += enqueue(producer, uri, group="mine", after_any=jobs if chained else None)
    for _ in range(2):
        Pump(sender=Sender(allowed=LOOPBACK)).run(queue.shampoo, "w", burst=True)
        clock.advance(10)
    assert [jobs.index(request.job_id) for request in sink.requests] == order


def test_limit_that_another_pump_lowers_again_is_accepted(queue: Queue, producer: Producer, sink: Sink) -> None:
    (job_id,) = enqueue(producer, sink.on("/", 500), group=group_of(sink), group_limit=1)
    clock = queue.stop_clock()
    pump = Pump(sender=Sender(allowed=LOOPBACK), per_host=8)
    pump.run(queue.shampoo, "w", burst=True)
    clock.advance(10)
    producer.client.defer(producer.client.job_claim(), group=group_of(sink), group_limit=1)
    pump.run(queue.shampoo, "w", burst=True)
    assert (len(sink.requests), queue.events(job_id).count("job.deferred")) == (2, 2)


@pytest.mark.costly
def test_hung_hosts_do_not_block_a_healthy_one(queue: Queue, producer: Producer, sink: Sink) -> None:
    sink.on("/hang", hang)
    for host in range(30):
        enqueue(producer, f"http://{host}.example:{sink.port}/hang", 5)
    with run_pump(queue, sender=Sender(allowed=LOOPBACK, resolve=resolve_to_loopback, timeout_seconds=200)):
        sink.wait_for(120)
        assert producer.wait(producer.create(sink.uri())).state == "completed"
    assert len(sink.requests) == 121


def test_unresponsive_host_makes_way_when_the_pump_is_full(queue: Queue, producer: Producer, sink: Sink) -> None:
    queue.stop_clock()
    with Sink() as dead:
        enqueue(producer, dead.on("/", after(0.02, raw())), 5)
        job_id = producer.create(sink.uri())
        with run_pump(queue, concurrency=1):
            assert producer.wait(job_id).state == "completed"
        assert len(dead.requests) == 1


@pytest.mark.parametrize("code, schedule, held", [(429, [0], True), (503, [], True), (500, [0], False)])
def test_retry_after_holds_back_an_overloaded_host(
    queue: Queue, producer: Producer, sink: Sink, code: int, schedule: list[float], held: bool
) -> None:
    clock = queue.stop_clock()
    producer.create(sink.on("/", status(code, ["Retry-After: 120"])))
    Pump(sender=Sender(allowed=LOOPBACK), retry_schedule=schedule).run(queue.shampoo, "w", burst=True)
    enqueue(producer, sink.uri(), 2, group=group_of(sink), group_limit=4)
    clock.advance(119)
    assert producer.client.job_claim().claimed is not held
    clock.advance(1)
    assert producer.client.job_claim().claimed


def test_retries_follow_the_schedule_and_record_each_failure(queue: Queue, producer: Producer, sink: Sink) -> None:
    clock = queue.stop_clock()
    job_id = producer.create(sink.on("/", status(500, ["Retry-After: 120"]), status(502, body=b"x" * 2000)))
    pump = Pump(sender=Sender(allowed=LOOPBACK), retry_schedule=[10, 1000])
    for seconds in (120, 1000):
        pump.run(queue.shampoo, "w", burst=True)
        job = producer.client.job(job_id)
        delay = (job.due_at or job.changed_at) - job.changed_at
        assert seconds <= delay.total_seconds() <= seconds * 1.25
        clock.advance(seconds * 1.25)
    pump.run(queue.shampoo, "w", burst=True)
    job = producer.client.job(job_id)
    assert job.reason == "no attempts left: http:502"
    assert [(error.status, len(error.detail)) for error in job.errors] == [(500, 0), (502, 1024), (502, 1024)]
    assert all(error.duration_ms is not None for error in job.errors)


@pytest.mark.parametrize(("max_attempts", "hours"), [(5, 13), (8, 73), (100, 73)])
def test_default_schedule_lasts_as_long_as_the_attempts(
    queue: Queue, producer: Producer, sink: Sink, max_attempts: int, hours: int
) -> None:
    clock = queue.stop_clock()
    payload = {"uri": sink.on("/", status(502))}
    job = producer.client.enqueue(kind="delivery", project="p", payload=payload, max_attempts=max_attempts)
    pump = Pump(sender=Sender(allowed=LOOPBACK))
    while not pump.run(queue.shampoo, "w", burst=True).failed:
        info = producer.client.job(job.job_id)
        assert info.due_at
        clock.advance((info.due_at - info.changed_at).total_seconds())
    info = producer.client.job(job.job_id)
    assert hours <= (info.changed_at - info.created_at).total_seconds() / 3600 <= (hours + 0.1) * 1.25


def test_stop_finishes_requests_and_leaves_other_attempts_unused(queue: Queue, producer: Producer, sink: Sink) -> None:
    done = threading.Event()
    jobs = enqueue(producer, sink.on("/", respond_when(done)), 6)
    with run_pump(queue, per_host=2) as pump:
        sink.wait_for(2)
        pump.worker.stop()
        done.set()
        wait_until(lambda: pump.worker.stats().state == "stopped", "the pump stops")
    states = sorted((job.state, job.attempts) for job in map(producer.client.job, jobs))
    assert states == [("completed", 1)] * 2 + [("queued", 0)] * 4


@pytest.mark.parametrize("options", [{"per_host": 0}, {"retry_schedule": [1] * 100}, {"retry_schedule": [-1]}])
def test_invalid_settings_are_rejected(options: dict[str, Any]) -> None:
    with pytest.raises(ConfigurationError):
        Pump(**options)


@pytest.mark.parametrize(
    ("options", "attempts"), [({}, 7), ({"max_attempts": 2}, 2), ({"max_attempts": 5}, 5), ({"max_attempts": 20}, 7)]
)
def test_long_schedule_is_followed_unless_the_creator_chose_fewer_attempts(
    queue: Queue, producer: Producer, sink: Sink, options: dict[str, Any], attempts: int
) -> None:
    [job_id] = enqueue(producer, sink.on("/", 500), **options)
    with run_pump(queue, retry_schedule=[0] * 6):
        job = producer.wait(job_id)
    assert (job.status, len(sink.requests)) == ("failed", attempts)


def test_long_schedule_keeps_the_five_attempts_of_job_create(queue: Queue, producer: Producer, sink: Sink) -> None:
    with run_pump(queue, retry_schedule=[0] * 6):
        job = producer.wait(producer.create(sink.on("/", 500)))
    assert (job.status, len(sink.requests)) == ("failed", 5)


@pytest.mark.parametrize(("schedule", "attempts"), [(None, 5), ([60], 5), ([60] * 5, 6)])
def test_only_a_long_schedule_that_was_chosen_changes_a_jobs_attempts(
    queue: Queue, producer: Producer, sink: Sink, schedule: list[int] | None, attempts: int
) -> None:
    [job_id] = enqueue(producer, sink.on("/", 200))
    with run_pump(queue, retry_schedule=schedule):
        assert producer.wait(job_id).max_attempts == attempts
