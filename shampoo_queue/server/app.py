"""Assemble the ASGI application."""

from __future__ import annotations

import logging
from importlib.util import find_spec

from starlette.routing import Router
from starlette.types import ASGIApp

from shampoo_queue.server import api, health, ui
from shampoo_queue.server.middleware import RequestPolicy, add_middleware
from shampoo_queue.server.service import ToolService

log = logging.getLogger("shampoo_queue.server")


def create_app(service: ToolService, policy: RequestPolicy) -> ASGIApp:
    """Build the application. The caller opens and closes ``service``."""
    routes = [
        *api.build_routes(service),
        *health.build_routes(service, open_metrics=policy.open_metrics),
        *ui.build_routes(service),
    ]
    lifespan = None
    if find_spec("mcp"):
        from shampoo_queue.server.mcp.endpoint import McpEndpoint  # optional dependency

        endpoint = McpEndpoint(service)
        routes += endpoint.routes
        lifespan = endpoint.lifespan
    else:
        log.warning("/mcp is disabled; to enable it: pip install 'shampoo_queue[mcp]'")
    return add_middleware(Router(routes, redirect_slashes=False, lifespan=lifespan), service, policy)
