"""Monitoring endpoints: ``/livez``, ``/readyz`` and ``/metrics``."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from shampoo_queue.client import AsyncShampoo
from shampoo_queue.contract.errors import CallError, EngineError, Unauthenticated, Unavailable
from shampoo_queue.operations.calls.caller import CallHeader
from shampoo_queue.server.backend import Backend
from shampoo_queue.server.http import DEFAULT_HEADERS, ERROR_HEADERS, JsonResponse
from shampoo_queue.server.metrics import CONTENT_TYPE
from shampoo_queue.server.service import ToolService
from shampoo_queue.storage.commands import ScriptCall
from shampoo_queue.transport.retry import PERSISTENT_ERRORS, TRANSIENT_ERRORS, redis_error_code
from shampoo_queue.transport.urls import is_loopback
from shampoo_queue.version import __version__

PROBE_SECONDS = 2.0
_LIST_PROFILES_SECONDS = 5.0

# Redis rejects this script exactly when it would reject real work. If it does run, it fails authentication and
# writes nothing.
_PROBE = ScriptCall("job_create", CallHeader(identity=""))


class Monitoring:
    """The endpoints and their ``routes``. With ``open_metrics``, loopback clients can scrape all profiles."""

    def __init__(self, service: ToolService) -> None:
        self.routes = [Route("/livez", self._livez), Route("/readyz", self._readyz), Route("/metrics", self._metrics)]
        self._service = service
        self._queues: dict[str, AsyncShampoo] = {}
        self._probe: asyncio.Task[str] | None = None

    async def _livez(self, _request: Request) -> Response:
        return JsonResponse({"status": "live", "version": __version__})

    async def _readyz(self, _request: Request) -> Response:
        if self._probe is None or self._probe.done():  # concurrent requests share one probe
            self._probe = asyncio.create_task(_check_redis(self._service.backend))
        checks = {"redis": await asyncio.shield(self._probe), "draining": "ok"}
        if self._service.draining.is_set():
            checks["draining"] = "the server is shutting down"
        details = {"version": __version__, "checks": checks}
        if all(result == "ok" for result in checks.values()):
            return JsonResponse({"status": "ready", **details})
        return JsonResponse({"status": "not ready", **details}, 503, ERROR_HEADERS[503])

    async def _metrics(self, request: Request) -> Response:
        if self._service.config.open_metrics and request.client and is_loopback(request.client.host):
            with suppress(CallError, EngineError, TimeoutError):  # during an outage, keep the previous list
                self._queues = await asyncio.wait_for(self._service.list_queues(), _LIST_PROFILES_SECONDS)
            queues = self._queues
        else:
            context = await self._service.auth.identify_request(request)
            await context.verify()
            await context.require_scope("metrics", "this endpoint requires a token with the metrics scope")
            queues = {context.identity.profile: context.queue}
        return Response(await self._service.metrics.render(queues), headers=DEFAULT_HEADERS, media_type=CONTENT_TYPE)


async def _check_redis(backend: Backend) -> str:
    """Return ``ok``, or the reason why Redis would reject new work."""
    try:
        await asyncio.wait_for(backend.transport.once(_PROBE), PROBE_SECONDS)
    except TimeoutError:
        return f"no reply within {PROBE_SECONDS:g} seconds"
    except EngineError:
        return "misconfigured"
    except Unavailable as error:
        code = redis_error_code(error)
        if code != "PAUSED":  # a pause is unrelated to this server's health
            return TRANSIENT_ERRORS.get(code) or PERSISTENT_ERRORS.get(code) or "unreachable"
    except CallError as error:
        if not isinstance(error, Unauthenticated):
            return "the script failed"
    return "ok"
