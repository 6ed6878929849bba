"""Script calls are traced, without their arguments."""

import asyncio

import pytest
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import get_tracer

from shampoo_queue import AsyncShampoo
from shampoo_queue.contract.errors import JobNotFound
from shampoo_queue.util import trace
from tests.support.queue import Queue


def test_script_span_is_a_child_of_the_current_span(queue: Queue, exporter: InMemorySpanExporter) -> None:
    client = queue.principal("c", "", conductor=True)
    exporter.clear()
    with get_tracer("test").start_as_current_span("parent") as parent:
        client.job_create(kind="k", payload="secret")
        with pytest.raises(JobNotFound):
            client.job_release(job_id="none")
    create, release, _ = exporter.get_finished_spans()
    assert [create.name, release.name] == ["shampoo.script job_create", "shampoo.script finish_and_claim"]
    assert create.parent == release.parent == parent.get_span_context()
    assert dict(release.attributes or {}) == {"shampoo.profile": queue.profile, "shampoo.code": "job_not_found"}
    assert "secret" not in create.to_json()


def test_async_call_continues_the_trace_from_request_headers(queue: Queue, exporter: InMemorySpanExporter) -> None:
    trace_id = "0af7651916cd43dd8448eb211c80319c"
    queue.principal("c", "")
    exporter.clear()

    async def main() -> None:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as shampoo:
            with trace.continue_trace([(b"traceparent", f"00-{trace_id}-b7ad6b7169203331-01".encode())]):
                await shampoo.client("c").job_claim()

    asyncio.run(main())
    (span,) = exporter.get_finished_spans()
    assert trace_id in span.to_json()
