"""The example's app with a scripted model, in a worker that a deploy stops during the model call that STOP_AT names."""

import asyncio
import json
import logging
import os
import signal
import threading

from pydantic_ai.messages import (
    ModelMessage,
    ModelMessagesTypeAdapter,
    ModelResponse,
    TextPart,
    ToolCallPart,
    ToolReturnPart,
)
from pydantic_ai.models.function import AgentInfo, FunctionModel

from examples.refund_agent import agent, model
from examples.refund_agent import app as app
from shampoo_queue import current_job


async def deploy() -> None:
    """Send the stop signal, and return once the worker has logged it."""
    noticed = threading.Event()

    def notice(record: logging.LogRecord) -> bool:
        if record.getMessage().startswith("stopping"):
            noticed.set()
        return True

    logging.getLogger("shampoo_queue.worker.lifecycle").addFilter(notice)
    os.kill(os.getpid(), signal.SIGTERM)
    assert await asyncio.to_thread(noticed.wait, 30)


def count_call() -> int:
    """Return the number of this model call, among those of all workers."""
    with open(os.environ["CALLS"], "ab") as calls:
        calls.write(b".")
        return calls.tell()


async def reply(messages: list[ModelMessage], _info: AgentInfo) -> ModelResponse:
    """Give the next reply of SCRIPT: tool calls, a pause, a report of what the tool has said, or any other text."""
    number = count_call()
    print("model call", number, flush=True)
    for part in messages[-1].parts:
        if isinstance(part, ToolReturnPart) and part.outcome == "retried":
            print("told to retry:", part.content, flush=True)
    if os.environ["STOP_AT"] == str(number):
        await deploy()
    match json.loads(os.environ["SCRIPT"])[number - 1]:
        case list(calls):
            return ModelResponse([ToolCallPart(**call) for call in calls])
        case "pause":  # pydantic-ai appends the next part
            return ModelResponse([TextPart("searching")], state="suspended")
        case "poll":  # the next part replaces this one, so the history does not grow
            return ModelResponse([], state="suspended", provider_response_id="background")
        case "report":
            return ModelResponse([TextPart(" ".join(str(message.parts[0].content) for message in messages[2::2]))])
        case text:
            return ModelResponse([TextPart(text)])


class Provider(FunctionModel):
    async def cancel_suspended_response(self, response: ModelResponse) -> None:
        print("cancelled", flush=True)


model.wrapped = Provider(reply)


@app.job
async def chat(requests: list[str]) -> list[str]:
    history: list[ModelMessage] = []
    outputs = []
    for request in requests:
        result = await agent.run(request, message_history=history)
        history = result.all_messages()
        outputs.append(result.output)
    return outputs


@app.job
async def saved_chat(requests: list[str]) -> list[str]:
    """Like `chat`, but a later run skips the requests that are answered."""
    job = current_job()
    history, outputs = await job.aload("chat", ["[]", []])
    for request in requests[len(outputs) :]:
        result = await agent.run(request, message_history=ModelMessagesTypeAdapter.validate_json(history))
        history, outputs = result.all_messages_json().decode(), [*outputs, result.output]
        await job.asave("chat", [history, outputs])
    return outputs
