"""Monitoring endpoints: ``/livez``, ``/readyz`` and ``/metrics``."""

import asyncio
from contextlib import suppress

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from shampoo_queue.client import AsyncShampoo
from shampoo_queue.contract.errors import CallError, EngineError, Unauthenticated, Unavailable
from shampoo_queue.operations.queries.probes import CLAIM_PROBE
from shampoo_queue.server.budgets import RateLimiter
from shampoo_queue.server.http import DEFAULT_HEADERS, ERROR_HEADERS, JsonResponse
from shampoo_queue.server.metrics import CONTENT_TYPE
from shampoo_queue.server.redis_clients import Backend
from shampoo_queue.server.service import ToolService
from shampoo_queue.transport.retry import PERSISTENT_ERRORS, TRANSIENT_ERRORS, redis_error_code
from shampoo_queue.transport.urls import is_loopback
from shampoo_queue.version import __version__

PROBE_SECONDS = 2.0
PROBES_PER_SECOND = 20
_LIST_PROFILES_SECONDS = 5.0


class Monitoring:
    """The endpoints and their ``routes``. With ``open_metrics``, loopback clients can scrape all profiles."""

    def __init__(self, service: ToolService) -> None:
        self.routes = [Route("/livez", self._livez), Route("/readyz", self._readyz), Route("/metrics", self._metrics)]
        self._service = service
        self._queues: dict[str, AsyncShampoo] = {}
        self._probe: asyncio.Task[dict[str, str]] | None = None
        self._probe_limiter = RateLimiter(PROBES_PER_SECOND, PROBES_PER_SECOND)

    async def _livez(self, _request: Request) -> Response:
        return JsonResponse({"status": "live", "version": __version__})

    async def _readyz(self, _request: Request) -> Response:
        # Concurrent requests share one probe. Requests above the rate limit reuse the result of the last probe.
        if self._probe is None or (self._probe.done() and self._probe_limiter.allow()):
            self._probe = asyncio.create_task(self._check_dependencies())
        checks = {**await asyncio.shield(self._probe), "capacity": "ok", "draining": "ok"}
        if self._service.capacity.full:
            checks["capacity"] = "too many concurrent requests"
        if self._service.draining.is_set():
            checks["draining"] = "the server is shutting down"
        details = {"version": __version__, "checks": checks}
        if all(result == "ok" for result in checks.values()):
            return JsonResponse({"status": "ready", **details})
        return JsonResponse({"status": "not ready", **details}, 503, ERROR_HEADERS[503])

    async def _check_dependencies(self) -> dict[str, str]:
        checks = {"redis": await _check_redis(self._service.backend)}
        verifier = self._service.auth.verifier
        if verifier:
            checks["jwt"] = "ok" if await verifier.has_keys() else "cannot load a usable key of the issuer"
        return checks

    async def _metrics(self, request: Request) -> Response:
        if self._service.config.open_metrics and request.client and is_loopback(request.client.host):
            self._service.limit_public_rate("metrics")
            with suppress(CallError, EngineError, TimeoutError):  # during an outage, keep the previous list
                self._queues = await asyncio.wait_for(self._service.list_queues(), _LIST_PROFILES_SECONDS)
            queues = self._queues
        else:
            hint = "this endpoint requires a token with the metrics scope"
            context = await self._service.admit(request, "metrics", hint)
            await self._service.limit_rate(context)
            await context.verify()
            queues = {context.identity.profile: context.queue}
        return Response(await self._service.metrics.render(queues), headers=DEFAULT_HEADERS, media_type=CONTENT_TYPE)


async def _check_redis(backend: Backend) -> str:
    """Return ``ok``, or the reason why Redis would reject a claim. A full Redis is ok: workers must get to drain it."""
    try:
        await asyncio.wait_for(backend.transport.once(CLAIM_PROBE), PROBE_SECONDS)
    except TimeoutError:
        return f"no reply within {PROBE_SECONDS:g} seconds"
    except EngineError:
        return "misconfigured"
    except Unavailable as error:
        code = redis_error_code(error)
        # Report a paused profile as ok, because a pause is unrelated to this server's health.
        if code != "PAUSED":
            return TRANSIENT_ERRORS.get(code) or PERSISTENT_ERRORS.get(code) or "unreachable"
    except CallError as error:
        if not isinstance(error, Unauthenticated):
            return "the script failed"
    return "ok"
