"""A create that is resent after its stored result has expired never makes a second job, directly or over HTTP."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import httpx2
import pytest

from shampoo_queue import Client, Shampoo
from shampoo_queue.contract.errors import InvalidArgument, ToolError, Unavailable
from shampoo_queue.util import clock as local_clock
from tests.client.helpers import server_address
from tests.server.helpers import issue_token
from tests.support.http_server import RunningServer
from tests.support.proxy import Kind, Proxy
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs, set_retention

JOB: dict[str, Any] = {"kind": "k", "project": "p"}
DAY = 86_400
CREATES: dict[str, Callable[[Client], Any]] = {
    "job_create": lambda client: client.job_create(**JOB),
    "enqueue": lambda client: client.enqueue(**JOB, priority=1),
    "tool": lambda client: client.call("job_enqueue", JOB),
    "chosen ID": lambda client: client.enqueue(**JOB, request_id="order-17"),
    "create_many": lambda client: client.create_many([JOB]),
}
each_create = pytest.mark.parametrize("create", CREATES.values(), ids=CREATES)


class Producer:
    """A client that never retries by itself, and whose next request or reply can be lost."""

    def __init__(self, client: Client, plan: Callable[[Kind], object]) -> None:
        self.client = client
        self._plan = plan

    def lose(self, fault: Kind, create: Callable[[Client], Any]) -> Unavailable:
        self._plan(fault)
        return first_error(lambda: create(self.client), Unavailable)


def first_error[E: ToolError](call: Callable[[], Any], expected: type[E]) -> E:
    """Return the error of a call, or of the first job of a bulk call."""
    try:
        error = call()[0]
    except ToolError as raised:
        error = raised.result[0] if isinstance(raised.result, list) else raised
    assert isinstance(error, expected)
    return error


@pytest.fixture(params=["direct", "http"])
def producer(
    request: pytest.FixtureRequest,
    queue: Queue,
    clock: Clock,
    server: RunningServer,
    conductor: str,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[Producer]:
    faults: list[Kind] = []
    send = httpx2.HTTPTransport.handle_request

    def intercept(transport: httpx2.HTTPTransport, http_request: httpx2.Request) -> httpx2.Response:
        if not faults:
            return send(transport, http_request)
        if faults.pop() is Kind.LOSE_REPLY:
            send(transport, http_request).read()
        raise httpx2.ReadError("lost")

    with ExitStack() as stack:
        if request.param == "http":
            monkeypatch.setattr(httpx2.HTTPTransport, "handle_request", intercept)
            shampoo = stack.enter_context(Shampoo.connect(server.url, token=conductor, retry_seconds=0))
            producer = Producer(shampoo.client(), faults.append)
        else:
            proxy = stack.enter_context(Proxy(server_address(queue)))
            shampoo = stack.enter_context(Shampoo.connect(proxy.url, profile=queue.profile, retry_seconds=0))
            producer = Producer(shampoo.client("boss"), proxy.plan)
        producer.client.job_claim()  # connects, and loads the scripts
        yield producer


@pytest.fixture
def wait(queue: Queue, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> Callable[[float], None]:
    """Return a function that lets time pass for the server and the client."""

    def advance(seconds: float) -> None:
        now = local_clock.now
        monkeypatch.setattr(local_clock, "now", lambda: now() + seconds)
        clock.advance(seconds)
        for key, (_, _, ttl_ms) in queue.snapshot().items():  # TTLs do not follow the fake clock
            if ":replay:" in key and ttl_ms <= seconds * 1000:
                queue.command("DEL", key)

    return advance


def complete_and_delete_jobs(queue: Queue) -> None:
    worker = queue.shampoo.client("boss")
    set_retention(queue, keep_jobs=0)
    worker.complete(worker.job_claim())
    assert prune_jobs(queue) == 1


@each_create
@pytest.mark.parametrize("fault", [Kind.LOSE_REPLY, Kind.LOSE_REQUEST])
def test_late_resend_makes_one_job(queue: Queue, producer: Producer, wait: Any, create: Any, fault: Kind) -> None:
    error = producer.lose(fault, create)
    wait(2 * DAY)
    producer.client.resend(error)
    assert queue.events().count("job.created") == 1


@each_create
def test_late_resend_is_refused_if_its_job_may_have_been_deleted(
    queue: Queue, producer: Producer, wait: Any, create: Any
) -> None:
    error = producer.lose(Kind.LOSE_REPLY, create)
    complete_and_delete_jobs(queue)
    wait(2 * DAY)
    refusal = first_error(lambda: producer.client.resend(error), InvalidArgument)
    assert "too late to resend" in refusal.message
    assert refusal.outcome_unknown
    assert queue.events().count("job.created") == 1


def test_late_resend_returns_its_job_although_others_were_deleted(queue: Queue, producer: Producer, wait: Any) -> None:
    producer.client.job_create(**JOB)
    error = producer.lose(Kind.LOSE_REPLY, CREATES["job_create"])
    complete_and_delete_jobs(queue)
    wait(120)
    job = producer.client.resend(error)
    assert job.replayed
    assert producer.client.job(job.job_id).status == "queued"


@pytest.mark.parametrize(("before", "after"), [(61, 120), (0, 0)], ids=["deleted earlier", "resent in time"])
def test_deletions_that_cannot_hide_the_job_do_not_stop_a_resend(
    queue: Queue, clock: Clock, producer: Producer, wait: Any, before: int, after: int
) -> None:
    producer.client.job_create(**JOB)
    complete_and_delete_jobs(queue)
    clock.advance(before + 60)
    error = producer.lose(Kind.LOSE_REQUEST, CREATES["job_create"])
    wait(after)
    assert not producer.client.resend(error).replayed


def test_equal_jobs_of_a_resent_bulk_call_stay_apart(queue: Queue, producer: Producer, wait: Any) -> None:
    error = producer.lose(Kind.LOSE_REPLY, lambda client: client.create_many([JOB] * 3))
    wait(120)
    assert len({job.job_id for job in producer.client.resend(error)}) == queue.events().count("job.created") == 3


@pytest.mark.costly
def test_generated_id_names_one_job_per_principal_and_call(queue: Queue, server: RunningServer, wait: Any) -> None:
    def create(principal: str, payload: str) -> str:
        with Shampoo.connect(server.url, token=issue_token(queue, principal, conductor=True)) as shampoo:
            job = shampoo.client(holder="h").job_create(**JOB, payload=payload, request_id="~abcdefghijkl.0.1")
        wait(120)
        return job.job_id

    first = create("ann", "a")
    assert create("ann", "a") == first  # with another token
    assert len({first, create("bob", "a"), create("ann", "b")}) == 3
