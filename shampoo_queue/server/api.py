"""The HTTP API: ``POST /v1/tools/{tool}``, and the documents that describe it."""

import re
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import Any
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Route

from shampoo_queue.contract import ALL_TOOLS, BY_NAME, Tool, ToolResult, argument_schema, limit, result_schema
from shampoo_queue.contract.errors import BadRequest, CallError, InvalidArgument
from shampoo_queue.contract.strict_json import parse_object
from shampoo_queue.contract.tokens import SCOPES
from shampoo_queue.operations.jobs.outcomes import RELEASE
from shampoo_queue.server import openapi
from shampoo_queue.server.auth import Verifier
from shampoo_queue.server.http import JsonResponse, read_json_body
from shampoo_queue.server.remote_api import run_operation
from shampoo_queue.server.service import ToolService, get_scope

_MAX_PREFER_SECONDS = 30
_OAUTH_METADATA_PATH = "/.well-known/oauth-protected-resource"
_SINGLE_HEADERS = ("Content-Encoding", "Content-Type", "Expect", "Idempotency-Key", "Shampoo-Fence", "Shampoo-Holder")
_WAIT_PREFERENCE = re.compile(r'wait\s*=\s*("?)(?P<seconds>[0-9]+)\1', re.IGNORECASE)


def build_routes(service: ToolService) -> list[BaseRoute]:
    """Return the API's routes, the most frequently used first."""
    routes: list[BaseRoute] = [
        Route("/v1/tools/{tool}", partial(_call_tool, service), methods=["POST"]),
        Route("/v1/client/{operation}", partial(run_operation, service), methods=["POST"]),
        _serve_document(service, "/v1/tools", lambda: {"tools": [_describe_tool(tool) for tool in ALL_TOOLS]}),
        _serve_document(
            service, "/v1/openapi.json", partial(openapi.build_document, ALL_TOOLS, service.config.root_path)
        ),
    ]
    verifier = service.auth.verifier
    if verifier:
        metadata = {
            "resource": verifier.audience,
            "authorization_servers": [verifier.issuer],
            "scopes_supported": list(SCOPES),
            "bearer_methods_supported": ["header"],
            "resource_name": "SHAMPOO work queue",
        }
        routes += [_serve_document(service, _OAUTH_METADATA_PATH + suffix, lambda: metadata) for suffix in ("", "/mcp")]
    return routes


def build_challenge(verifier: Verifier | None, root_path: str) -> str:
    """Return the WWW-Authenticate value, pointing to the OAuth metadata if there is any (RFC 9728, section 5.1)."""
    url = urlsplit(verifier.audience if verifier else "")
    if url.scheme in ("http", "https") and url.netloc.isascii():
        return f'Bearer resource_metadata="{url.scheme}://{url.netloc}{root_path}{_OAUTH_METADATA_PATH}"'
    return "Bearer"


async def _call_tool(service: ToolService, request: Request) -> Response:
    tool = request.path_params["tool"]
    context = await service.admit(request, get_scope(tool))
    call = partial(service.call, context, interface="http")
    if tool not in BY_NAME:
        # Fail without reading the body. This call raises `UnknownTool`, or an error that takes precedence over it.
        await call(tool, {})
    try:
        options = _parse_options(request.headers)
        arguments = parse_object(await read_json_body(request))
    except CallError:
        await service.check_caller(context)
        raise

    wait_seconds = _parse_wait(request.headers) if tool == "job_claim" else None
    result = await call(tool, arguments, wait_seconds=wait_seconds or 0, **options)
    if wait_seconds and await request.is_disconnected():
        # The caller is gone, so return its claimed job to the queue, unless it sent an idempotency key. In that case a
        # retry may already have received the job, which could then have two owners.
        if result["claimed"] and "request_id" not in options:
            with suppress(CallError):  # at worst the lease expires
                job = {"job_id": result["job_id"]}
                await context.run(RELEASE.run, job, fence=result.meta.fence, extra={"outcome": "deferred"})
        raise ClientDisconnect
    return JsonResponse(result, headers=_build_result_headers(result, wait_seconds))


def _parse_options(headers: Headers) -> dict[str, Any]:
    """Read the call options. Raises `BadRequest` for a repeated header and `InvalidArgument` for an invalid one."""
    for name in _SINGLE_HEADERS:
        if len(headers.getlist(name)) > 1:
            raise BadRequest(f"duplicate {name} header")
    options: dict[str, Any] = {}
    key = headers.get("idempotency-key")
    if key is not None:
        if len(key) > limit("request_id") or not re.fullmatch("[!-~]+", key):
            raise InvalidArgument(f"Idempotency-Key must be 1 to {limit('request_id')} visible ASCII characters")
        options["request_id"] = key
    fence = headers.get("shampoo-fence")
    if fence is not None:
        if not re.fullmatch("-?[0-9]{1,18}", fence):
            raise InvalidArgument("Shampoo-Fence must be an integer of at most 18 digits")
        options["fence"] = int(fence)
    holder = headers.get("shampoo-holder")
    if holder is not None:
        with suppress(UnicodeDecodeError):  # Starlette assumes Latin-1, but most clients send UTF-8
            holder = holder.encode("latin-1").decode()
        if len(holder) > limit("project"):
            raise InvalidArgument(f"Shampoo-Holder must be text of at most {limit('project')} characters")
        options["holder"] = holder
    return options


def _parse_wait(headers: Headers) -> int | None:
    """Return the seconds of the first valid ``Prefer: wait=N``. RFC 7240 says to ignore anything else."""
    for preference in ",".join(headers.getlist("prefer")).split(","):
        match = _WAIT_PREFERENCE.fullmatch(preference.partition(";")[0].strip())
        if match:
            return min(int(match["seconds"][:9]), _MAX_PREFER_SECONDS)
    return None


def _build_result_headers(result: ToolResult, wait_seconds: int | None) -> dict[str, str]:
    meta = result.meta
    headers = {}
    if meta.fence is not None:
        headers["shampoo-fence"] = str(meta.fence)
        headers["shampoo-attempt"] = str(result.total_attempts)
    if meta.replayed:
        headers["idempotency-replayed"] = "true"
    if meta.durability != "memory":
        headers["shampoo-durability"] = meta.durability
    if wait_seconds is not None:
        headers["preference-applied"] = f"wait={wait_seconds}"
    return headers


def _serve_document(service: ToolService, path: str, build: Callable[[], dict[str, Any]]) -> Route:
    """Return a route for a public document that is built on first use."""
    get_document = cache(build)

    async def endpoint(request: Request) -> Response:
        await service.admit_public(request, service.auth.identify_request)
        return JsonResponse(get_document(), headers={"cache-control": "no-cache"})

    return Route(path, endpoint)


def _describe_tool(tool: Tool) -> dict[str, Any]:
    return {
        "name": tool.name,
        "access": tool.access,
        "description": f"{tool.summary}\n\n{tool.boundaries}\n\n{tool.lifecycle}",
        "inputSchema": argument_schema(tool),
        "outputSchema": result_schema(tool),
        "errors": list(tool.error_codes),
    }
