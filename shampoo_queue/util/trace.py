"""OpenTelemetry spans, and the context that is stored with a job.

Spans are recorded only if the application has set up a tracer provider, and never contain arguments, payloads or
tokens. The stored context is one query string, with the fields of the enqueue hooks and those of OpenTelemetry.
"""

import sys
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any
from urllib.parse import parse_qsl, urlencode

_NO_SPAN = nullcontext()
_api: Any = None
_next_check_at = 0.0
MAX_CONTEXT_BYTES = 1024  # the limit of a job's stored context; must match MAX_TRACE_BYTES in options.lua
MAX_FIELDS_BYTES = 512  # for the fields of enqueue hooks; the rest is left for OpenTelemetry's context
_FIELD_PREFIX = "x."  # keeps the fields of hooks apart from those of OpenTelemetry
_TRACE_HEADERS = (b"traceparent", b"tracestate")

# On a server, the trace context that the remote client sent with this request. `export_context` returns it unchanged,
# so it reaches new jobs even if the server does not use OpenTelemetry.
forwarded_context = ContextVar("forwarded_context", default="")
_in_background = ContextVar("in_background", default=False)


def span(name: str, **fields: str) -> AbstractContextManager[Any]:
    """Return a context manager for a child of the current span. Each field becomes an attribute ``shampoo.<name>``."""
    trace = find_api()
    if trace is None:
        return _NO_SPAN
    if _in_background.get() and not trace.get_current_span().get_span_context().is_valid:
        return _NO_SPAN
    return _start_span(trace, name, fields)


@contextmanager
def background() -> Iterator[None]:
    """Start no traces in this block, only children of existing ones. An idle worker's polls would each be a trace."""
    with _in_background.set(True):
        yield


def continue_trace(headers: Iterable[tuple[bytes, bytes]]) -> AbstractContextManager[Any]:
    """Return a context manager that continues the trace named in a request's ASGI headers."""
    if find_api() is None:
        return _NO_SPAN
    lines: dict[bytes, list[bytes]] = {}
    for name, value in headers:
        if name in _TRACE_HEADERS:
            lines.setdefault(name, []).append(value)
    # Join repeated lines, as W3C Trace Context requires for tracestate. A repeated traceparent thereby becomes invalid.
    return attach_context(urlencode({name: b",".join(values) for name, values in lines.items()}))


def encode_fields(fields: Mapping[str, str]) -> str:
    """Return the fields of enqueue hooks as a query string."""
    return urlencode({_FIELD_PREFIX + name: value for name, value in fields.items()})


def decode_fields(exported: str) -> dict[str, str]:
    """Return the fields of enqueue hooks in a result of `export_context`."""
    if _FIELD_PREFIX not in exported:
        return {}
    pairs = parse_qsl(exported, keep_blank_values=True)
    return {name.removeprefix(_FIELD_PREFIX): value for name, value in pairs if name.startswith(_FIELD_PREFIX)}


def export_context(encoded_fields: str = "") -> str:
    """Return the context to store with a job, as a query string that may be empty.

    It joins ``encoded_fields``, from `encode_fields`, with the current trace context and its baggage.
    """
    forwarded = forwarded_context.get()
    if forwarded:
        return forwarded
    get_current = getattr(sys.modules.get("opentelemetry.context"), "get_current", None)
    if get_current is None or not get_current():
        return encoded_fields
    from opentelemetry.propagate import inject

    carrier: dict[str, str] = {}
    inject(carrier)
    text = _join(encoded_fields, urlencode(carrier))
    if len(text) > MAX_CONTEXT_BYTES:
        return _join(encoded_fields, urlencode({"traceparent": carrier.get("traceparent", "")}))
    return text


def _join(*queries: str) -> str:
    return "&".join(filter(None, queries))


def attach_context(exported: str) -> AbstractContextManager[Any]:
    """Return a context manager that restores a result of `export_context`, if this process uses OpenTelemetry."""
    if exported and "opentelemetry.context" in sys.modules:
        return _attach_context(exported)
    return _NO_SPAN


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
def _attach_context(exported: str) -> Iterator[None]:
    from opentelemetry import context
    from opentelemetry.propagate import extract

    token = context.attach(extract(dict(parse_qsl(exported))))
    try:
        yield
    finally:
        context.detach(token)
