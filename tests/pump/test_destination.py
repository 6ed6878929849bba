"""A lookup that returns a `Destination` decides where each attempt goes, and with which credentials."""

import base64
import logging
import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import pytest
from django.utils.functional import SimpleLazyObject
from sentry_sdk.serializer import serialize
from sentry_sdk.utils import event_from_exception
from standardwebhooks import Webhook

from shampoo_queue import Fail, Job
from shampoo_queue.contract import JobInfo
from shampoo_queue.pump import Destination, Pump, Sender, Signer
from tests.pump.helpers import LOOPBACK, Producer, run_pump
from tests.pump.sink import Sink, closed_port, status

SECRET = "whsec_" + base64.b64encode(b"ann" * 10).decode()
TOKEN = "token-of-the-customer"
OLD_URI = "https://old.example/hook"


@dataclass
class Deliver:
    """Runs one job. Its lookup returns the next result at each attempt, and it has as many attempts as results."""

    producer: Producer

    def __call__(self, *results: Any, group: str | None = "ann", **payload: Any) -> JobInfo:
        client = self.producer.client
        job = client.enqueue(kind="delivery", project="p", group=group, payload=payload, max_attempts=len(results))
        remaining = list(results)
        signer = Signer.lookup(lambda _job: remaining.pop(0))
        pump = Pump(signer, sender=Sender(allowed=LOOPBACK), retry_schedule=[0] * 4)
        pump.run(self.producer.queue.shampoo, "w", burst=True)
        return client.job(job.job_id)


@pytest.fixture
def deliver(producer: Producer, caplog: pytest.LogCaptureFixture) -> Deliver:
    caplog.set_level(logging.DEBUG, "shampoo_queue")
    return Deliver(producer)


@pytest.mark.parametrize(("payload", "group"), [({"uri": OLD_URI}, "ann"), ({"uri": OLD_URI}, None), ({}, "ann")])
def test_each_attempt_uses_the_current_address_and_key(
    deliver: Deliver, sink: Sink, payload: dict[str, str], group: str | None
) -> None:
    first = Destination(sink.on("/first", 401), SECRET, {"X-Api-Key": "first"})
    second = Destination(sink.uri("/second?a=b"), [SECRET], {"X-Api-Key": "second"})
    job = deliver(first, second, group=group, method="PUT", body="paid", **payload)
    assert (job.state, job.group) == ("completed", group or "host:old.example")
    sent = [(each.method, each.target, each.headers["x-api-key"], each.body) for each in sink.requests]
    assert sent == [("PUT", "/first", "first", b"paid"), ("PUT", "/second?a=b", "second", b"paid")]
    Webhook(SECRET).verify(b"paid", sink.requests[1].headers, json_parse=False)


def test_credentials_of_the_payload_stay_behind(deliver: Deliver, sink: Sink) -> None:
    dropped = dict.fromkeys(["authorization", "Cookie", "X-Api-Key", "x_api_key", "ApiKey", "X_TENANT"], "stale")
    kept = {"x-event-key": "order:paid", "idempotency-key": "order-21", "content-type": "application/json"}
    deliver(Destination(sink.uri(), SECRET, {"X-Tenant": "ann"}), uri=OLD_URI, headers=dropped | kept, body="{}")
    (request,) = sink.requests
    assert b"stale" not in request.raw_headers
    assert request.headers.items() >= (kept | {"x-tenant": "ann"}).items()


@pytest.mark.parametrize(("userinfo", "authorization"), [("", None), ("bob:pw@", "Basic Ym9iOnB3")])
def test_only_the_password_of_the_destination_is_sent(
    deliver: Deliver, sink: Sink, userinfo: str, authorization: str | None
) -> None:
    deliver(Destination(sink.uri().replace("//", f"//{userinfo}"), SECRET), uri="https://ann:old@old.example", body="")
    assert sink.requests[0].headers.get("authorization") == authorization


def test_pump_without_a_lookup_needs_a_uri_even_with_a_group(producer: Producer) -> None:
    job_id = producer.client.enqueue(kind="delivery", project="p", group="ann", payload={"body": "x"}).job_id
    with run_pump(producer.queue):
        job = producer.wait(job_id)
    assert (job.reason, job.attempts) == ("payload: uri is missing", 1)


def test_address_passes_the_filter(deliver: Deliver, sink: Sink) -> None:
    job = deliver(Destination("http://169.254.169.254/", SECRET), None, uri=sink.uri(), body="x")
    assert (job.state, job.attempts, sink.connections) == ("failed", 1, 0)
    assert job.errors[0].message.startswith("blocked: ")


@pytest.mark.parametrize(
    ("returns_destination", "group", "payload", "problem"),
    [
        (True, "ann", {"uri": OLD_URI}, "payload: body is missing"),
        (True, None, {"body": "x"}, "payload: uri is missing"),
        (False, "ann", {"body": "x"}, "payload: uri is missing, and the secret lookup returned a secret"),
    ],
)
def test_incomplete_payload_fails_unsent(
    deliver: Deliver, sink: Sink, returns_destination: bool, group: str | None, payload: Any, problem: str
) -> None:
    result = Destination(sink.uri(), SECRET) if returns_destination else SECRET
    job = deliver(result, result, group=group, **payload)
    assert (job.state, job.attempts, sink.connections) == ("failed", 1, 0)
    assert job.errors[0].message.startswith(problem)


@pytest.mark.parametrize(("returns_destination", "code", "attempts"), [(True, 401, 2), (True, 403, 1), (False, 401, 1)])
def test_only_a_401_from_a_destination_is_retried(
    deliver: Deliver, sink: Sink, returns_destination: bool, code: int, attempts: int
) -> None:
    uri = sink.on("/", code)
    result = Destination(uri, SECRET) if returns_destination else SECRET
    job = deliver(result, result, uri=uri, body="x")
    assert (job.state, job.attempts) == ("failed", attempts)


def test_each_error_names_its_host_and_keeps_its_message(deliver: Deliver, sink: Sink) -> None:
    with closed_port() as closed:
        busy = sink.on("/private", status(500, body=b"busy"))
        job = deliver(Destination(closed, SECRET), Destination(busy, SECRET), body="x")
    assert [(error.message, error.detail) for error in job.errors] == [
        ("network: connection failed", f"destination: {closed.removesuffix('/')}\n"),
        ("http:500", f"destination: {sink.uri('')}\nbusy"),
    ]


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"uri": None}, "uri must be a string"),
        ({"uri": f"ftp://{TOKEN}"}, "uri must begin with"),
        ({"uri": f"https://ann:{TOKEN}@example.com", "headers": {"Authorization": TOKEN}}, "uri has credentials"),
        ({"secret": None}, "secret must be"),
        ({"secret": [SECRET, f"{TOKEN}!"]}, "secret must be"),
        ({"headers": [("X-Api-Key", TOKEN)]}, "headers must be"),
        ({"headers": {1: TOKEN}}, "invalid header name"),
        ({"headers": {"Host": TOKEN}}, "the header Host may not be set"),
        ({"headers": {"X-Api-Key": TOKEN.encode()}}, "the header X-Api-Key must be a string"),
        ({"headers": {"X-Api-Key": f"{TOKEN}\r\nX-Admin: 1"}}, "the header X-Api-Key must be printable"),
    ],
)
def test_invalid_destination_is_retried_unsent_and_never_quoted(
    deliver: Deliver, sink: Sink, caplog: pytest.LogCaptureFixture, change: Any, problem: str
) -> None:
    invalid = Destination(**{"uri": sink.uri(), "secret": SECRET} | change)
    job = deliver(invalid, Destination(sink.uri(), SECRET), uri=sink.uri(), body="x")
    assert (job.state, [request.attempt for request in sink.requests]) == ("completed", [2])
    assert job.errors[0].message.startswith(f"signing: the secret lookup returned an invalid Destination: {problem}")
    for text in (repr(invalid), repr(job), caplog.text):
        assert TOKEN not in text and SECRET not in text


def test_lazy_values_are_read_in_the_thread_of_the_lookup(deliver: Deliver, sink: Sink) -> None:
    threads = set()

    def query(value: str) -> str:
        threads.add(threading.current_thread().name)
        return value

    class Row(Mapping[str, Any]):
        def __getitem__(self, name: str) -> Any:
            return SimpleLazyObject(lambda: query(TOKEN))

        def __iter__(self) -> Iterator[str]:
            return iter([query("X-Api-Key")])

        def __len__(self) -> int:
            return 1

    deliver(Destination(SimpleLazyObject(lambda: query(sink.uri())), SECRET, Row()), body="x")
    assert (sink.requests[0].headers["x-api-key"], threads) == (TOKEN, {"shampoo-secrets"})


def test_quoted_credentials_are_masked_before_those_of_the_payload(deliver: Deliver, sink: Sink) -> None:
    target = "/services/part-of-the-path;v=1?YS1iYXJlLXRva2VuIQ==&v=2&code=part%2Fof%2Fthe%2Fquery"
    quoted = f"{target} part/of/the/query {TOKEN} the-password application/json key-of-the-payload"
    uri = sink.on(target, status(404, body=quoted.encode())).replace("//", "//ann:the-password@")
    destination = Destination(uri, SECRET, {"X-Pass": TOKEN, "Content-Type": "application/json"})
    headers = {"X-Guess-Token": f"query {TOKEN[:8]}", "X-Auth-Token": "key-of-the-payload"}
    job = deliver(destination, headers=headers, body="x")
    assert (
        job.errors[0].detail.splitlines()[1] == "/services/***;v=1?***==&v=2&code=*** *** *** *** application/json ***"
    )


def test_sentry_finds_no_credential_in_local_variables(producer: Producer, sink: Sink) -> None:
    destination = Destination(sink.on(f"/{TOKEN}", 404), SECRET, {"X-Api-Key": TOKEN})
    pump = Pump(Signer.lookup(lambda _job: destination), sender=Sender(allowed=LOOPBACK))
    events = []

    @pump.worker.middleware
    def report(_job: Job) -> Iterator[None]:
        try:
            yield
        except Fail as error:
            event, _ = event_from_exception(error)
            events.append(serialize(dict(event)))
            raise

    producer.client.enqueue(kind="delivery", project="p", group="ann", payload={"body": "x"})
    pump.run(producer.queue.shampoo, "w", burst=True)
    frames = events[0]["exception"]["values"][0]["stacktrace"]["frames"]
    (variables,) = [str(frame["vars"]) for frame in frames if frame["function"] == "_handle"]
    assert "<Delivery to http://" in variables
    assert TOKEN not in variables
