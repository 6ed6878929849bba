"""Pump processes that are frozen past their leases or killed."""

import asyncio
import signal
import time
from collections import Counter, defaultdict
from random import Random

import pytest

from tests.pump.child import LEASE_SECONDS, spawn_pump, wait_for_line
from tests.pump.helpers import Producer
from tests.pump.sink import Request, Sink, after, write
from tests.support.queue import Queue


@pytest.mark.slow
@pytest.mark.parametrize("freeze_at", ["resolve", "connect"])
def test_pump_frozen_before_sending_sends_nothing_when_it_resumes(
    queue: Queue, freeze_at: str, sink: Sink, producer: Producer
) -> None:
    job_id = producer.create(f"http://sink.example:{sink.port}/")
    with spawn_pump(queue.engine.url, queue.profile, "first", freeze_at) as first:
        wait_for_line(first, "freezing")
        with spawn_pump(queue.engine.url, queue.profile, "second"):
            assert producer.wait(job_id).state == "completed"
            first.send_signal(signal.SIGCONT)
            wait_for_line(first, "outcome=lost")
        first.send_signal(signal.SIGTERM)
        assert first.wait(60) == 0
    (request,) = sink.requests
    claims = [event["holder"] for event in producer.events(job_id) if event.get("to") == "claimed"]
    assert claims == ["first", "first", "second"]
    assert request.fence == producer.fences(job_id)[1]
    assert Counter(queue.events(job_id))["job.completed"] == 1


class FencedReceiver:
    """Rejects and records requests with a stale fencing token."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._newest: dict[str, int] = defaultdict(int)
        self.accepted: list[Request] = []
        self.stale: list[Request] = []

    async def __call__(self, request: Request, writer: asyncio.StreamWriter) -> None:
        stale = request.fence < self._newest[request.job_id]
        (self.stale if stale else self.accepted).append(request)
        self._newest[request.job_id] = max(request.fence, self._newest[request.job_id])
        await asyncio.sleep(self._seconds)
        await write(writer, b"HTTP/1.1 %d Whatever\r\nContent-Length: 0\r\n\r\n" % (409 if stale else 200))


@pytest.mark.slow
def test_repeatedly_frozen_pump_does_not_send_its_expired_jobs(queue: Queue) -> None:
    random = Random(2)
    with Sink() as sink:
        receiver, producer = FencedReceiver(0.03), Producer(queue)
        sink.on("/", receiver)
        jobs: list[str] = []
        with (
            spawn_pump(queue.engine.url, queue.profile, "first") as first,
            spawn_pump(queue.engine.url, queue.profile, "second"),
        ):
            producer.wait(producer.create(f"http://sink.example:{sink.port}/"))
            for _ in range(3):
                jobs += [producer.create(f"http://sink.example:{sink.port}/") for _ in range(60)]
                time.sleep(random.uniform(0.0, 0.3))
                first.send_signal(signal.SIGSTOP)
                time.sleep(LEASE_SECONDS * 1.3)
                first.send_signal(signal.SIGCONT)
            assert {producer.wait(job_id).state for job_id in jobs} == {"completed"}
        # No sender can detect a freeze between its last lease check and the write; the fence exists for that case.
        # Without the check, every freeze would produce stale requests.
        assert len(receiver.stale) <= 1, receiver.stale
        assert {request.job_id for request in receiver.accepted} >= set(jobs)
        for job_id in jobs:
            assert Counter(queue.events(job_id))["job.completed"] == 1


@pytest.mark.slow
def test_every_job_is_delivered_despite_kills_and_restarts(queue: Queue) -> None:
    random = Random(23)
    with Sink() as sink:
        producer = Producer(queue)
        uri = sink.on("/", after(0.05, 200))
        jobs: list[str] = []
        for n in range(4):
            jobs += [producer.create(uri) for _ in range(40)]
            with spawn_pump(queue.engine.url, queue.profile, f"pump-{n}") as pump:
                sink.wait_for(len(sink.requests) + 1)
                time.sleep(random.uniform(0, 0.2))
                pump.send_signal((signal.SIGKILL, signal.SIGTERM)[n % 2])
                pump.wait(60)
        with spawn_pump(queue.engine.url, queue.profile, "last"):
            assert {producer.wait(job_id).state for job_id in jobs} == {"completed"}
    delivered = Counter(request.job_id for request in sink.requests)
    for job_id in jobs:
        assert queue.events(job_id).count("job.completed") == 1
        assert 1 <= delivered[job_id] <= len(producer.fences(job_id))
