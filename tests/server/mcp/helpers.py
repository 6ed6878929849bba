"""The official MCP client, connected to a running server."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import httpx2
from mcp.client import Client
from mcp.client.streamable_http import streamable_http_client
from mcp_types import CallToolResult, TextContent

from tests.support.http_server import RunningServer


@asynccontextmanager
async def connect(server: RunningServer, token: str, mode: str = "auto") -> AsyncIterator[Client]:
    async with (
        httpx2.AsyncClient(headers={"Authorization": f"Bearer {token}"}, timeout=60, trust_env=False) as http,
        Client(streamable_http_client(f"{server.url}/mcp", http_client=http), mode=mode) as client,
    ):
        yield client


def parse(result: CallToolResult) -> Any:
    """Return a result's JSON text, checking that only successes repeat it as structured content."""
    (block,) = result.content
    assert isinstance(block, TextContent)
    document = json.loads(block.text)
    assert result.is_error == ("error" in document)
    assert result.structured_content == (None if result.is_error else document)
    return document
