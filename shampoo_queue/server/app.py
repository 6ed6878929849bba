"""Assemble the ASGI application."""

from __future__ import annotations

from importlib.util import find_spec

from starlette.routing import Router
from starlette.types import ASGIApp

from shampoo_queue.server import api, health, ui
from shampoo_queue.server.logs import log
from shampoo_queue.server.middleware import Middleware
from shampoo_queue.server.service import ToolService


def create_app(service: ToolService) -> ASGIApp:
    """Build the application. The caller opens and closes ``service``."""
    routes = [*api.build_routes(service), *health.Monitoring(service).routes, *ui.build_routes(service)]
    lifespan = None
    if find_spec("mcp"):
        from shampoo_queue.server.mcp.endpoint import McpEndpoint  # optional dependency

        endpoint = McpEndpoint(service)
        routes += endpoint.routes
        lifespan = endpoint.lifespan
    else:
        log.warning("/mcp is disabled; to enable it: pip install 'shampoo_queue[mcp]'")
    return Middleware(Router(routes, redirect_slashes=False, lifespan=lifespan), service)
