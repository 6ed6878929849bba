"""OpenTelemetry spans, recorded only if the application has set up a tracer provider.

Spans never contain arguments, payloads or tokens.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

_NO_SPAN = nullcontext()
_api: Any = None
_next_check_at = 0.0
_TRACE_HEADERS = (b"traceparent", b"tracestate")


def span(name: str, **fields: str) -> AbstractContextManager[Any]:
    """Return a context manager for a child of the current span. Each field becomes an attribute ``shampoo.<name>``."""
    trace = find_api()
    return _NO_SPAN if trace is None else _start_span(trace, name, fields)


def continue_trace(headers: Iterable[tuple[bytes, bytes]]) -> AbstractContextManager[Any]:
    """Return a context manager that continues the trace named in a request's ASGI headers."""
    return _NO_SPAN if find_api() is None else _attach_context(headers)


def find_api(refresh: bool = False) -> Any:
    """Return ``opentelemetry.trace`` if the application has imported it and set a provider, else None.

    Looking up the provider is too slow for every call, so without ``refresh`` this checks at most once a second.
    """
    global _api, _next_check_at
    if _api is None and (refresh or time.monotonic() >= _next_check_at):
        _next_check_at = time.monotonic() + 1.0
        trace = sys.modules.get("opentelemetry.trace")
        if trace is not None and not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider):
            _api = trace
    return _api


@contextmanager
def _start_span(trace: Any, name: str, fields: Mapping[str, str]) -> Iterator[Any]:
    attributes = {f"shampoo.{key}": value for key, value in fields.items()}
    tracer = trace.get_tracer("shampoo_queue")
    # An exception's message may quote the caller's input, so record only its code.
    with tracer.start_as_current_span(
        name, attributes=attributes, record_exception=False, set_status_on_exception=False
    ) as current:
        try:
            yield current
        except Exception as error:
            current.set_attribute("shampoo.code", getattr(error, "code", "internal"))
            raise


@contextmanager
def _attach_context(headers: Iterable[tuple[bytes, bytes]]) -> Iterator[None]:
    from opentelemetry import context
    from opentelemetry.propagate import extract

    carrier = {name.decode("latin-1"): value.decode("latin-1") for name, value in headers if name in _TRACE_HEADERS}
    token = context.attach(extract(carrier))
    try:
        yield
    finally:
        context.detach(token)
