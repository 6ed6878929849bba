"""Process a job with the MCP Python SDK 1.x: python_sdk.py URL TOKEN. Runs in the python-sdk environment."""

# mypy: ignore-errors
import asyncio
import json
import sys
from typing import Any

from mcp import ClientSession
from mcp.client.streamable_http import streamablehttp_client


async def main(url: str, token: str) -> None:
    async with (
        streamablehttp_client(url, headers={"Authorization": f"Bearer {token}"}) as (reader, writer, _),
        ClientSession(reader, writer) as session,
    ):
        handshake = await session.initialize()
        assert len((await session.list_tools()).tools) == 9

        async def call(name: str, arguments: dict[str, Any], **options: Any) -> Any:
            meta = {f"shampoo/{key}": value for key, value in options.items()}
            return await session.call_tool(name, arguments, meta=meta or None)

        await call("job_create", {"kind": "k", "payload": '"null"'})
        claim = await call("job_claim", {"kind": "k"})
        assert claim.structuredContent["payload"] == '"null"'
        completion = {"job_id": claim.structuredContent["job_id"], "outcome": "completed"}
        fence = claim.meta["shampoo/fence"]
        stale = await call("job_complete", completion, fence=fence - 1)
        assert stale.isError and json.loads(stale.content[0].text)["error"]["code"] == "lease_expired"
        done = await call("job_complete", completion, fence=fence)
        assert done.structuredContent["state"] == "completed"
        print(f"completed with protocol {handshake.protocolVersion}")


asyncio.run(main(*sys.argv[1:]))
