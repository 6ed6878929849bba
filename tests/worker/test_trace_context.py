"""The OpenTelemetry context travels with a job."""

from contextvars import copy_context
from typing import Any

from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from shampoo_queue.worker import Job, Worker
from tests.worker.helpers import Harness, each_pool


def describe_context(_job: Job) -> str:
    return f"{trace.get_current_span().get_span_context().span_id} {baggage.get_baggage('tenant')}"


async def describe_context_async(job: Job) -> str:
    return describe_context(job)


@each_pool
def test_handler_continues_the_trace(harness: Harness, exporter: InMemorySpanExporter, pool: Any) -> None:
    def create(tenant: str) -> list[str]:
        context.attach(baggage.set_baggage("tenant", tenant))
        grouped = harness.conductor.enqueue(kind="k", project="p", group="g")
        return [harness.create(), *harness.create_many(2), grouped.job_id]

    with trace.get_tracer("test").start_as_current_span("request") as request:
        tenants = dict.fromkeys(copy_context().run(create, "a, b"), "a, b")
        tenants |= dict.fromkeys(copy_context().run(create, "too long" * 200), "None")
    worker = Worker()
    worker.handles("k", runs_in=pool, concurrency=1)(describe_context_async if pool == "async" else describe_context)
    harness.burst(worker)
    spans: Any = {(span.attributes or {}).get("shampoo.job.id"): span for span in exporter.get_finished_spans()}
    for job_id, tenant in tenants.items():
        assert spans[job_id].parent.span_id == request.get_span_context().span_id
        assert harness.job(job_id).result_ref == f"{spans[job_id].context.span_id} {tenant}"


def test_retries_keep_the_first_context(harness: Harness, exporter: InMemorySpanExporter) -> None:
    tracer = trace.get_tracer("test")
    with tracer.start_as_current_span("first") as first:
        created = harness.conductor.job_create(kind="k", project="p", request_id="create")
    with tracer.start_as_current_span("second"):
        assert harness.conductor.job_create(kind="k", project="p", request_id="create").job_id == created.job_id
    assert not harness.queue.problems()
    for _ in range(2):
        assert f"{first.get_span_context().trace_id:x}" in harness.client.job_claim(request_id="claim").meta.trace
