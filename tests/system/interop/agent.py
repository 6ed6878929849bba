"""Process a job with a pydantic-ai agent: agent.py URL TOKEN. Runs in the pydantic-ai environment.

No LLM is involved. A scripted model claims and completes a job, then `TestModel` calls tools with arguments that it
generates from the schemas.
"""

# mypy: ignore-errors
# ruff: noqa: I001
import asyncio
import json
import sys
from typing import Any

from fastmcp.client.transports import StreamableHttpTransport
from pydantic_ai import Agent
from pydantic_ai.mcp import MCPToolset
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, ToolCallPart, ToolReturnPart
from pydantic_ai.models.function import AgentInfo, FunctionModel
from pydantic_ai.models.test import TestModel


# The tools that can succeed with generated arguments.
STANDALONE_TOOLS = ["job_claim", "job_create", "lane_list"]


def find_result(messages: list[ModelMessage], tool: str) -> Any:
    """Return a tool's latest result, or None if it has not been called."""
    for message in reversed(messages):
        for part in message.parts:
            if isinstance(part, ToolReturnPart) and part.tool_name == tool:
                return part.content if isinstance(part.content, dict) else json.loads(str(part.content))
    return None


def choose_next_step(messages: list[ModelMessage], info: AgentInfo) -> ModelResponse:
    """Claim a job, complete it, and report the result."""
    claim, done = find_result(messages, "job_claim"), find_result(messages, "job_complete")
    if claim is None:
        return ModelResponse([ToolCallPart("job_claim", {"kind": "agent"})])
    if done is None:
        return ModelResponse([ToolCallPart("job_complete", {"job_id": claim["job_id"], "outcome": "completed"})])
    return ModelResponse([TextPart(f"{claim['payload']} {done['state']}")])


async def main(url: str, token: str) -> None:
    def tools() -> MCPToolset:
        return MCPToolset(StreamableHttpTransport(url, headers={"Authorization": f"Bearer {token}"}))

    scripted = await Agent(FunctionModel(choose_next_step), toolsets=[tools()]).run("go")
    generated = await Agent(TestModel(call_tools=STANDALONE_TOOLS), toolsets=[tools()]).run("go")
    called = json.loads(generated.output)
    print(f"called {', '.join(sorted(called))}; {scripted.output}")


asyncio.run(main(*sys.argv[1:]))
