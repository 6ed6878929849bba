"""Receivers that respond with 429."""

from datetime import datetime, timedelta
from unittest.mock import Mock

import pytest

from shampoo_queue import Client, Shampoo, Unavailable
from shampoo_queue.pump import Pump, Sender
from tests.pump.helpers import LOOPBACK, Producer, enqueue, run_pump
from tests.pump.sink import Sink, status
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.support.servers import wait_until

DAY_SECONDS = 86_400
WAIT_A_MINUTE = status(429, ["Retry-After: 60"])


def send_due(shampoo: Shampoo) -> None:
    Pump(sender=Sender(allowed=LOOPBACK)).run(shampoo, "w", burst=True)


def send_until_refused(queue: Queue, producer: Producer, job_id: str) -> None:
    with run_pump(queue, per_host=1):
        wait_until(lambda: bool(producer.client.job(job_id).errors), "the delivery is refused")


@pytest.mark.parametrize(
    "value, seconds",
    [("7", 7), ("2.5", 2.5), ("0", 1), ("Wed, 21 Oct 2015 07:28:00 GMT", 1), ("9" * 30, 3600)],
    ids=["seconds", "fraction", "zero", "past", "huge"],
)
def test_delivery_and_its_group_wait_without_using_an_attempt(
    queue: Queue, producer: Producer, sink: Sink, value: str, seconds: float
) -> None:
    clock = queue.stop_clock()
    (job_id,) = enqueue(producer, sink.on("/", status(429, [f"Retry-After: {value}"]), 200), max_attempts=1)
    send_due(queue.shampoo)
    job = producer.client.job(job_id)
    assert (job.attempts, job.due_at) == (0, job.changed_at + timedelta(seconds=seconds))
    explanation = queue.shampoo.ops.explain(job_id)
    assert explanation.group_delayed_until == explanation.until
    clock.advance(seconds)
    send_due(queue.shampoo)
    assert producer.client.job(job_id).status == "completed"


@pytest.mark.costly
@pytest.mark.parametrize("headers", [[], ["Retry-After: soon"]])
def test_wait_grows_without_retry_after(queue: Queue, producer: Producer, sink: Sink, headers: list[str]) -> None:
    clock = queue.stop_clock()
    (job_id,) = enqueue(producer, sink.on("/", status(429, headers)), max_attempts=1)
    waits = []
    for _ in range(13):
        send_due(queue.shampoo)
        job = producer.client.job(job_id)
        assert job.attempts == 0
        assert job.due_at
        waits.append((job.due_at - job.changed_at).total_seconds())
        clock.advance(waits[-1])
    assert waits[1:] == sorted(waits[1:])
    assert 1 <= waits[0] <= 1.25
    assert waits[-1] == 600


def test_url_that_always_answers_429_holds_up_its_host_for_a_second(
    queue: Queue, producer: Producer, sink: Sink
) -> None:
    clock = queue.stop_clock()
    job_id = producer.create(sink.on("/limited", 429))
    send_due(queue.shampoo)
    clock.advance(600)
    send_due(queue.shampoo)
    job = producer.client.job(job_id)
    assert job.due_at == job.changed_at + timedelta(seconds=600)
    other_id = producer.client.enqueue(kind="delivery", project=job.project, group=job.group).job_id
    explanation = queue.shampoo.ops.explain(other_id)
    assert datetime.fromisoformat(str(explanation.group_delayed_until)) == job.changed_at + timedelta(seconds=1)


def test_503_uses_an_attempt(queue: Queue, producer: Producer, sink: Sink) -> None:
    (job_id,) = enqueue(producer, sink.on("/", status(503, ["Retry-After: 60"])), max_attempts=1)
    send_due(queue.shampoo)
    assert producer.client.job(job_id).status == "failed"


def test_endless_refusals_count_after_a_day_and_fail_the_job(queue: Queue, producer: Producer, sink: Sink) -> None:
    clock = queue.stop_clock()
    job_id = producer.create(sink.on("/", WAIT_A_MINUTE))
    attempts = []
    for seconds in [0, DAY_SECONDS - 60, 60] + [DAY_SECONDS] * 4:
        clock.advance(seconds)
        send_due(queue.shampoo)
        attempts.append(producer.client.job(job_id).attempts)
    job = producer.client.job(job_id)
    assert attempts == [0, 0, 1, 2, 3, 4, 5]
    assert (job.status, job.reason) == ("failed", "no attempts left: http:429")


@pytest.mark.costly
def test_pump_over_http_knows_the_jobs_age(queue: Queue, producer: Producer, sink: Sink) -> None:
    clock = queue.stop_clock()
    job_id = producer.create(sink.on("/", WAIT_A_MINUTE))
    token = queue.shampoo.registry.issue_token("w").token
    with RunningServer(queue.engine.url) as server, Shampoo.connect(server.url, token=token) as remote:
        for attempts in (0, 1):
            send_due(remote)
            assert producer.client.job(job_id).attempts == attempts
            clock.advance(DAY_SECONDS)


def test_outage_of_the_queue_does_not_make_a_refusal_count(
    queue: Queue, producer: Producer, sink: Sink, monkeypatch: pytest.MonkeyPatch
) -> None:
    job_id = producer.create(sink.on("/", WAIT_A_MINUTE))
    monkeypatch.setattr(Client, "job", Mock(side_effect=Unavailable("no reply")))
    send_due(queue.shampoo)
    assert queue.shampoo.ops.job(job_id).attempts == 0


@pytest.mark.parametrize("group", [None, "mine"])
def test_job_and_explanation_say_why_it_waits(queue: Queue, producer: Producer, sink: Sink, group: str | None) -> None:
    (job_id,) = enqueue(producer, sink.on("/", WAIT_A_MINUTE), group=group)
    send_until_refused(queue, producer, job_id)
    (error,) = producer.client.job(job_id).errors
    assert (error.status, error.deferred) == (429, True)
    assert "http:429, the receiver asked to wait" in queue.shampoo.ops.explain(job_id).message


@pytest.mark.parametrize("group, order", [("mine", [0, 0, 1, 2]), (None, [0, 1, 2, 0])])
def test_refused_delivery_stays_first_in_its_own_group_but_not_in_its_hosts(
    queue: Queue, producer: Producer, sink: Sink, group: str | None, order: list[int]
) -> None:
    clock = queue.stop_clock()
    jobs = enqueue(producer, sink.on("/", WAIT_A_MINUTE, 200), 3, group=group or f"host:127.0.0.1:{sink.port}")
    send_until_refused(queue, producer, jobs[0])
    clock.advance(60)
    Pump(sender=Sender(allowed=LOOPBACK), per_host=1).run(queue.shampoo, "w", burst=True)
    assert [jobs.index(request.job_id) for request in sink.requests] == order


def test_refusal_uses_no_attempt_in_a_pump_that_is_out_of_threads(
    queue: Queue, producer: Producer, sink: Sink, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("asyncio.to_thread", Mock(side_effect=RuntimeError("can't start new thread")))
    job_id = producer.create(sink.on("/", WAIT_A_MINUTE))
    send_due(queue.shampoo)
    assert (len(sink.requests), producer.client.job(job_id).attempts) == (1, 0)
