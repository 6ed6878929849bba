"""The pump end to end: jobs in, HTTP requests out."""

from __future__ import annotations

import asyncio
import base64
import itertools
import json
import logging
import threading
from datetime import datetime
from functools import partial
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest
from standardwebhooks import Webhook

from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.pump import HostPolicy, Sender, Signer
from shampoo_queue.transport import scripts
from shampoo_queue.worker import Job, Lost
from tests.pump.helpers import LOOPBACK, Producer, run_pump
from tests.pump.sink import Behavior, Request, Sink, closed_port, hang, raw, status
from tests.support.queue import Queue
from tests.support.servers import wait_until

SECRET = base64.b64encode(b"a secret of some length!").decode()
OTHER_SECRET = base64.b64encode(b"another secret as long!!").decode()


def respond_when(event: threading.Event) -> Behavior:
    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        await asyncio.to_thread(event.wait, 60)
        await status(200)(request, writer)

    return respond


@pytest.mark.parametrize(
    "responses, state, text",
    [
        ([202], "completed", "http:202"),
        ([400], "failed", "http:400"),
        ([429, raw(b"HTTP/1.1 20"), 200], "completed", "http:200"),
        ([500, 500, 400], "failed", "http:400"),
        ([500] * 5, "failed", "no attempts left: http:500"),
    ],
)
def test_each_attempt_sends_one_request_with_its_fence(
    queue: Queue, producer: Producer, sink: Sink, responses: list[Behavior | int], state: str, text: str
) -> None:
    job_id = producer.create(sink.on("/", *responses))
    with run_pump(queue):
        job = producer.wait(job_id)
    assert (job.state, job.result_ref or job.reason, job.attempts) == (state, text, len(responses))
    assert [(request.attempt, request.fence) for request in sink.requests] == list(
        enumerate(producer.fences(job_id), 1)
    )
    assert {request.job_id for request in sink.requests} == {job_id}


@pytest.mark.parametrize(
    "payload, reason",
    [
        ("", "payload: not a JSON document"),
        ('{"uri": "http://169.254.169.254/"}', "blocked: the address is not public (link-local)"),
    ],
)
def test_undeliverable_job_fails_without_retries(queue: Queue, producer: Producer, payload: str, reason: str) -> None:
    with run_pump(queue):
        job = producer.wait(producer.create_raw(payload))
    assert (job.state, job.reason, job.attempts) == ("failed", reason, 1)


def test_unreachable_host_uses_all_attempts(queue: Queue, producer: Producer) -> None:
    with closed_port() as uri, run_pump(queue):
        job = producer.wait(producer.create(uri))
    assert (job.reason, job.attempts) == ("no attempts left: network: connection failed", 5)


def test_retry_after_is_a_minimum_despite_jitter(queue: Queue, producer: Producer, sink: Sink) -> None:
    uri = sink.on("/", status(503, ["Retry-After: 120"]))
    jobs = [producer.create(uri) for _ in range(8)]
    with run_pump(queue) as pump:
        wait_until(lambda: pump.worker.stats().released == 8, "all jobs are released")
    for job in map(producer.client.job, jobs):
        delay = datetime.fromisoformat(job.due_at) - datetime.fromisoformat(job.changed_at)
        assert 120 <= delay.total_seconds() <= 150


def test_body_is_sent_and_signed_byte_for_byte_on_every_attempt(queue: Queue, producer: Producer, sink: Sink) -> None:
    templates = [
        '{"uri": "URI", "text": "žluťoučký 🐎 \\u00e9 \u2028"}\n',
        '\r\t{ "uri"  :\n"URI",\r\n\r\n"a":1 , "b" : [ ] }  \r',
        '{"uri": "URI", "n": 123456789012345678901234567890, "f": 1.10, "e": 1E400, "z": -0}',
        '{"uri": "URI", "a": "\\ud800", "b": "\\u0000", "\\u0061b": null}',
    ]
    uri = sink.on("/", 500)
    payloads = [template.replace("URI", uri) for template in templates]
    bodies = {producer.create_raw(payload): payload for payload in payloads}
    bodies |= {producer.create(uri, body=body): body for body in ("", "\n", "a\rb\r", "\x00", "ž🐎\u2028\ufeff")}
    with run_pump(queue, Signer({"*": SECRET})):
        sink.wait_for(5 * len(bodies))
    for request in sink.requests:
        assert request.body == bodies[request.job_id].encode()
        Webhook(SECRET).verify(request.body, request.headers, json_parse=False)


def test_retry_gets_a_fresh_timestamp(queue: Queue, producer: Producer, sink: Sink) -> None:
    with run_pump(queue):
        producer.wait(producer.create(sink.on("/", status(503, ["Retry-After: 1"]), 200)))
    first, second = (int(request.headers["webhook-timestamp"]) for request in sink.requests)
    assert second > first


def test_request_has_its_projects_signature_and_no_extra_headers(queue: Queue, producer: Producer, sink: Sink) -> None:
    secrets = {"p": SECRET, "q": OTHER_SECRET}
    with run_pump(queue, Signer(secrets)):
        for project, secret in secrets.items():
            producer.wait(producer.create_raw(json.dumps({"uri": sink.uri()}), project))
            request = sink.requests[-1]
            Webhook(secret).verify(request.body, request.headers, json_parse=False)
    standard = {"host", "content-type", "content-length", "user-agent"}
    added = {"webhook-id", "webhook-timestamp", "webhook-signature", "shampoo-fence", "shampoo-attempt"}
    assert set(request.headers) == standard | added


def test_two_pumps_send_each_job_once(queue: Queue, producer: Producer, sink: Sink) -> None:
    both_sending = threading.Event()
    uri = sink.on("/", respond_when(both_sending))
    jobs = [producer.create(uri) for _ in range(50)]
    options: dict[str, Any] = {"concurrency": 1, "host_policy": HostPolicy(max_waiting=4)}
    with run_pump(queue, **options), run_pump(queue, **options):
        sink.wait_for(2)
        both_sending.set()
        assert {producer.wait(job_id).state for job_id in jobs} == {"completed"}
    assert sorted(request.job_id for request in sink.requests) == sorted(jobs)


@pytest.mark.parametrize("max_waiting", [1000, 10])
def test_hung_host_does_not_block_other_hosts(queue: Queue, producer: Producer, sink: Sink, max_waiting: int) -> None:
    policy = HostPolicy(unresponsive_seconds=0, max_waiting=max_waiting)
    with Sink() as hung:
        stuck_jobs = [producer.create(hung.on("/", hang)) for _ in range(40)]
        job_id = producer.create(sink.uri())
        with run_pump(queue, concurrency=8, host_policy=policy):
            assert producer.wait(job_id).state == "completed"
        assert hung.connections <= 4
    assert {producer.client.job(job_id).attempts for job_id in stuck_jobs} == {1}


def test_job_with_a_single_attempt_is_never_evicted_unsent(queue: Queue, producer: Producer, sink: Sink) -> None:
    payload = json.dumps({"uri": sink.uri()})
    jobs = [producer.client.enqueue(kind="delivery", project="p", payload=payload, max_attempts=1) for _ in range(3)]
    with run_pump(queue, host_policy=HostPolicy(per_host=1, max_waiting=1)):
        assert {producer.wait(job.job_id).state for job in jobs} == {"completed"}


def test_jobs_waiting_for_an_open_circuit_keep_their_attempts(
    queue: Queue, producer: Producer, sink: Sink, caplog: pytest.LogCaptureFixture
) -> None:
    uri = sink.on("/", *[raw()] * 12, 200)
    jobs = [producer.create(uri) for _ in range(30)]
    with run_pump(queue):
        assert sum(producer.wait(job_id).attempts for job_id in jobs) == 42
    assert "pausing deliveries" in caplog.text


def test_stop_releases_waiting_jobs_and_finishes_those_in_flight(queue: Queue, producer: Producer, sink: Sink) -> None:
    released = threading.Event()
    jobs = [producer.create(sink.on("/", respond_when(released))) for _ in range(6)]
    with run_pump(queue, host_policy=HostPolicy(per_host=2)) as pump:
        sink.wait_for(2)
        pump.worker.stop()
        wait_until(lambda: pump.worker.stats().released == 4, "the waiting jobs are released")
        released.set()
        wait_until(lambda: pump.worker.stats().completed == 2, "the deliveries finish")
    assert [reason for job_id in jobs for reason in producer.reasons(job_id)] == ["drained: the pump is stopping"] * 4


def test_interrupted_delivery_closes_its_connection(queue: Queue, producer: Producer, sink: Sink) -> None:
    job_id = producer.create(sink.on("/", hang))
    with run_pump(queue):
        sink.wait_for(1)
    wait_until(lambda: not sink.open_connections, "the connection is closed")
    assert producer.reasons(job_id) == ["drained"]


def test_request_times_out(queue: Queue, sink: Sink, producer: Producer) -> None:
    job_id = producer.create(sink.on("/", hang))
    with run_pump(queue, sender=Sender(allowed=LOOPBACK, timeout_seconds=0.1)):
        wait_until(lambda: any("within 0.1 s" in reason for reason in producer.reasons(job_id)), "a timeout")


def test_queue_outage_does_not_cost_an_attempt(
    queue: Queue, producer: Producer, sink: Sink, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Job, "acheck", AsyncMock(side_effect=[Unavailable("the connection failed"), None]))
    with run_pump(queue):
        job = producer.wait(producer.create(sink.uri()))
    assert (job.state, job.attempts) == ("completed", 1)


@pytest.mark.parametrize(
    "target, replacement, reason",
    [
        ("shampoo_queue.worker.Job.acheck", AsyncMock(side_effect=Lost), "Lost"),
        ("shampoo_queue.worker.Job.lost", True, "lease: expired"),
        ("shampoo_queue.pump.pump.now", partial(next, itertools.count(step=300)), "lease: expired"),
    ],
    ids=["renewal rejected", "marked as lost", "clock jump"],
)
def test_nothing_is_sent_without_a_valid_lease(
    queue: Queue,
    producer: Producer,
    sink: Sink,
    monkeypatch: pytest.MonkeyPatch,
    target: str,
    replacement: Any,
    reason: str,
) -> None:
    monkeypatch.setattr(target, replacement)
    with run_pump(queue):
        assert reason in producer.wait(producer.create(sink.uri())).reason
    assert not sink.requests


def test_pump_runs_only_job_scripts_and_leaves_lanes_alone(queue: Queue, producer: Producer, sink: Sink) -> None:
    quorum_id = queue.shampoo.registry.open_quorum("p", ["c"])
    lane_id = producer.client.lane_create(quorum_id=quorum_id).lane_id
    for uri in (sink.on("/retry", 503, 200), sink.on("/reject", 400), "invalid"):
        producer.client.job_create(kind="delivery", lane_id=lane_id, payload=json.dumps({"uri": uri}))
    lane = queue.shampoo.ops.lane(lane_id)
    with patch.object(scripts, "script", wraps=scripts.script) as lookup, run_pump(queue) as pump:
        wait_until(lambda: pump.worker.stats().ended == 4, "all attempts are finished")
    used = {call.args[0] for call in lookup.call_args_list}
    assert used - {"waiter_poll", "waiter_leave", "job_get"} == {"finish_and_claim", "job_renew"}
    assert queue.shampoo.ops.lane(lane_id) == lane


def test_payloads_and_responses_stay_out_of_logs_and_history(
    queue: Queue, producer: Producer, sink: Sink, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    fields: dict[str, Any] = {"headers": {"Authorization": "Bearer MARKER"}, "body": "MARKER"}
    jobs = [
        producer.create(sink.on("/MARKER?MARKER", 500, status(400, body=b"MARKER")), **fields),
        producer.create("http://MARKER:MARKER@example.com/", **fields),
        producer.create(sink.uri(), headers={"Host": "MARKER"}),
        producer.create_raw('{"uri": MARKER'),
    ]
    with run_pump(queue):
        assert {producer.wait(job_id).state for job_id in jobs} == {"failed"}
    assert "outcome=failed" in caplog.text
    assert "MARKER" not in caplog.text + repr([producer.events(job_id) for job_id in jobs])
