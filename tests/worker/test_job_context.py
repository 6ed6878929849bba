"""The fields of enqueue hooks travel with a job."""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import ExitStack, closing
from contextvars import ContextVar, copy_context
from typing import Any

import pytest
from opentelemetry import baggage, context, trace

from shampoo_queue import App, ConfigurationError, Job, Worker, current_job
from shampoo_queue.contract.errors import InvalidArgument
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.worker.helpers import Harness, each_pool

LARGEST = {"a": "x" * 508}
request_id: ContextVar[str | None] = ContextVar("request_id", default=None)


def restore_request_id(job: Job) -> Iterator[None]:
    request_id.set(job.context.get("id"))
    yield


def describe(job: Job) -> list[Any]:
    if job.attempts == 1:
        raise KeyError
    return [request_id.get(), job.context]


async def describe_async(job: Job) -> list[Any]:
    return describe(job)


def read_context() -> dict[str, str]:
    return dict(current_job().context)


@pytest.fixture(params=["direct", "http"])
def app(request: pytest.FixtureRequest, queue: Queue) -> Iterator[App]:
    queue.principal("c", "p", conductor=True)
    with ExitStack() as stack:
        if request.param == "direct":
            app = App(queue.engine.url, profile=queue.profile, principal="c", project="p")
        else:
            server = stack.enter_context(RunningServer(queue.engine.url))
            app = App(server.url, token=queue.shampoo.registry.issue_token("c").token, project="p")
        yield stack.enter_context(closing(app))


@each_pool
def test_middleware_and_handler_read_it_and_logs_do_not(
    harness: Harness, pool: Any, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    without = harness.create()
    harness.queue.shampoo.on_enqueue(lambda: {"id": "replaced", "a b=&,": "é\n\0%+", "empty": ""})
    harness.queue.shampoo.on_enqueue(lambda: None)
    harness.queue.shampoo.on_enqueue(lambda: {"id": "private-id", "empty": None, "traceparent": "mine"})
    job_id = harness.create()
    queued = harness.job(job_id)
    worker = Worker()
    worker.middleware(restore_request_id)
    worker.handles("k", runs_in=pool, concurrency=1, backoff=[])(describe_async if pool == "async" else describe)
    harness.burst(worker)
    fields = {"id": "private-id", "a b=&,": "é\n\0%+", "empty": "", "traceparent": "mine"}
    assert harness.conductor.result(job_id) == ["private-id", fields]
    assert harness.conductor.result(without) == [None, {}]
    assert "private-id" not in f"{caplog.text} {queued} {harness.queue.shampoo.history()}"


@pytest.mark.costly
def test_every_way_of_creating_a_job_attaches_it(app: App) -> None:
    job = app.job(kind="k")(read_context)
    app.on_enqueue(lambda: LARGEST)
    job.enqueue()
    job.enqueue_many([()] * 80)  # too much context for one script call
    asyncio.run(job.aenqueue())
    asyncio.run(job.aenqueue_many([()]))
    app.client.job_create(kind="k", project="p")
    app.client.call("job_create", {"kind": "k", "project": "p"})
    app.client.call("job_enqueue", {"kind": "k", "project": "p", "priority": 1})
    assert [Job.from_claim(claim, "").context for claim in app.client.claim_many(100)] == [LARGEST] * 86


def test_invalid_result_creates_nothing_and_affects_no_other_call(app: App) -> None:
    job = app.job(kind="k")(read_context)
    results: list[Any] = []
    app.on_enqueue(lambda: results[-1])
    with pytest.raises(IndexError):
        job.enqueue()
    for result, message in [
        ("private", "dict of strings or None, not str"),
        ({"id": b"private"}, "text for 'id'"),
        ({"id": "private\udcff"}, "text for 'id'"),
        ({1: "private"}, "keys that are text"),
        ({"a": "private".ljust(509, "x")}, "513 bytes .* limit is 512"),
    ]:
        results.append(result)
        for enqueue in (job.enqueue, lambda: job.enqueue_many([(), ()])):
            with pytest.raises(InvalidArgument, match=message) as raised:
                enqueue()
            assert "private" not in str(raised.value)
    assert not app.client.job_claim().claimed


def test_repeated_request_keeps_the_first_context(harness: Harness) -> None:
    ids = iter(["first", "second"])
    harness.queue.shampoo.on_enqueue(lambda: {"id": next(ids)})
    assert len({harness.conductor.enqueue(kind="k", project="p", request_id="r").job_id for _ in range(2)}) == 1
    assert Job.from_claim(harness.client.job_claim(), "").context == {"id": "first"}


@pytest.mark.usefixtures("exporter")
def test_baggage_makes_room_for_it(harness: Harness) -> None:
    def create() -> str:
        context.attach(baggage.set_baggage("tenant", "t" * 600))
        return harness.create()

    harness.queue.shampoo.on_enqueue(lambda: LARGEST)
    with trace.get_tracer("test").start_as_current_span("request") as span:
        job_id = copy_context().run(create)
    worker = Worker()
    worker.handles("k")(lambda job: [job.context, trace.get_current_span().get_span_context().trace_id])
    harness.burst(worker)
    assert harness.conductor.result(job_id) == [LARGEST, span.get_span_context().trace_id]


@pytest.mark.parametrize("runner", ["worker", "testing"])
def test_jobs_pass_it_on(harness: Harness, runner: str) -> None:
    app = App(harness.queue.engine.url, profile=harness.queue.profile, principal="c", project="p")
    app.on_enqueue(lambda: {"id": request_id.get()})
    app.worker.middleware(restore_request_id)
    child = app.job(kind="child")(read_context)

    @app.job
    def parent() -> list[str]:
        return [child.enqueue().job_id, current_job().client.enqueue(kind="child", project="p", payload={}).job_id]

    async def handle_request() -> str:
        request_id.set("r1")
        return (await parent.aenqueue()).job_id

    with closing(app), ExitStack() as stack:
        if runner == "testing":
            stack.enter_context(app.testing())
        handle = parent.handle(asyncio.run(handle_request()))
        if runner == "worker":  # on another connection, as in `shampoo work`
            app.worker.run(harness.queue.shampoo, "c", burst=True, signals=False)
        assert [child.handle(job_id).result(0) for job_id in handle.result(0)] == [{"id": "r1"}] * 2


@pytest.mark.parametrize("hook", [describe, asyncio.Event().wait, {"id": "1"}])
def test_invalid_hook_fails_at_decoration(hook: Any) -> None:
    with pytest.raises(ConfigurationError, match="not async, that takes no arguments"):
        App().on_enqueue(hook)
