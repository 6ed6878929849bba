"""The pump end to end: jobs in, HTTP requests out."""

import base64
import json
import logging
import threading
from typing import Any
from unittest.mock import patch

import pytest
from standardwebhooks import Webhook

from shampoo_queue.pump import Sender, Signer
from shampoo_queue.pump.deliver import ALLOW_ADVICE
from shampoo_queue.pump.dns import Address
from shampoo_queue.transport import scripts
from shampoo_queue.util.clock import now
from tests.pump.helpers import LOOPBACK, Producer, resolve_to_loopback, run_pump
from tests.pump.sink import Behavior, Sink, closed_port, hang, raw, status
from tests.support.queue import Queue
from tests.support.servers import wait_until

SECRET = base64.b64encode(b"a secret of some length!").decode()
OTHER_SECRET = base64.b64encode(b"another secret as long!!").decode()


@pytest.mark.parametrize(
    "responses, state, text",
    [
        ([202], "completed", "http:202"),
        ([400], "failed", "http:400"),
        ([503, raw(b"HTTP/1.1 20"), 200], "completed", "http:200"),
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
        ("", 'payload: not a JSON document; it must be a JSON object such as {"uri": "https://example.com/hook"}'),
        ('{"uri": "http://169.254.169.254/"}', f"blocked: the address is not public (link-local); {ALLOW_ADVICE}"),
    ],
)
def test_undeliverable_job_fails_without_retries(
    queue: Queue, producer: Producer, caplog: pytest.LogCaptureFixture, payload: str, reason: str
) -> None:
    with run_pump(queue):
        job = producer.wait(producer.create_raw(payload))
    assert (job.state, job.reason, job.attempts) == ("failed", reason, 1)
    assert "Traceback" not in caplog.text


def test_unreachable_host_uses_all_attempts(queue: Queue, producer: Producer) -> None:
    with closed_port() as uri, run_pump(queue):
        job = producer.wait(producer.create(uri))
    assert (job.reason, job.attempts) == ("no attempts left: network: connection failed", 5)


@pytest.mark.costly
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


@pytest.mark.costly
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


def test_interrupted_delivery_closes_its_connection(queue: Queue, producer: Producer, sink: Sink) -> None:
    job_id = producer.create(sink.on("/", hang))
    with run_pump(queue):
        sink.wait_for(1)
    wait_until(lambda: not sink.open_connections, "the connection is closed")
    assert producer.client.job(job_id).attempts == 0


@pytest.mark.costly
def test_request_times_out(queue: Queue, sink: Sink, producer: Producer) -> None:
    job_id = producer.create(sink.on("/", hang))
    with run_pump(queue, sender=Sender(allowed=LOOPBACK, timeout_seconds=0.1)):
        wait_until(lambda: any("within 0.1 s" in reason for reason in producer.reasons(job_id)), "a timeout")


def test_nothing_is_sent_once_the_lease_has_expired(
    queue: Queue, producer: Producer, sink: Sink, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def resolve_and_suspend(host: str, port: int) -> list[Address]:
        # Only the handler sees the jump, as if it were the first thread to run after a suspension.
        handler = threading.get_ident()
        monkeypatch.setattr(
            "shampoo_queue.worker.handles.worker.now", lambda: now() + 300 * (threading.get_ident() == handler)
        )
        return await resolve_to_loopback(host, port)

    producer.create(f"http://sink.example:{sink.port}/")
    with run_pump(queue, sender=Sender(allowed=LOOPBACK, resolve=resolve_and_suspend)) as pump:
        wait_until(lambda: pump.worker.stats().ended > 0, "the attempt ends")
    assert not sink.requests


def test_pump_runs_only_job_scripts_and_leaves_lanes_alone(queue: Queue, producer: Producer, sink: Sink) -> None:
    quorum_id = queue.shampoo.registry.quorum_open("p", ["c"])
    lane_id = producer.client.lane_create(quorum_id=quorum_id).lane_id
    for uri in (sink.on("/retry", 503, 200), sink.on("/reject", 400), "invalid"):
        producer.client.job_create(kind="delivery", lane_id=lane_id, payload=json.dumps({"uri": uri}))
    lane = queue.shampoo.ops.lane(lane_id)
    with patch.object(scripts, "script", wraps=scripts.script) as lookup, run_pump(queue) as pump:
        wait_until(lambda: pump.worker.stats().ended == 4, "all attempts are finished")
    used = {call.args[0] for call in lookup.call_args_list}
    background = {"waiter_poll", "waiter_leave", "grant_list", "job_progress", "worker_heartbeat"}
    assert used - background == {"finish_and_claim", "job_renew"}
    assert queue.shampoo.ops.lane(lane_id) == lane


def test_payloads_and_responses_stay_out_of_logs_and_history(
    queue: Queue, producer: Producer, sink: Sink, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    fields: dict[str, Any] = {"headers": {"Authorization": "Bearer MARKER"}, "body": "MARKER"}
    jobs = [
        producer.create(sink.on("/MARKER?MARKER", 500, status(400, body=b"MARKER")), **fields),
        producer.create("http://MARKER:MARKER@example.com/", **fields),
        producer.create(sink.on("/gone", 410).replace("://", "://MARKER:MARKER@")),
        producer.create(sink.uri(), headers={"Host": "MARKER"}),
        producer.create_raw('{"uri": MARKER'),
    ]
    with run_pump(queue):
        assert {producer.wait(job_id).state for job_id in jobs} == {"failed"}
    assert "outcome=failed" in caplog.text
    for failure in ("attempt 1: http:500", "attempt 2: http:400"):
        assert f"host:127.0.0.1:{sink.port}, {failure}" in caplog.text
        assert caplog.text.count(failure) == 1
    extra = {"job_id": jobs[0], "attempt": 1, "group": f"host:127.0.0.1:{sink.port}", "http_status": 500}
    assert any(extra.items() <= vars(record).items() for record in caplog.records)
    assert "MARKER" not in caplog.text + repr([producer.events(job_id) for job_id in jobs])
