"""The example's app with a scripted model, in a worker that a deploy stops during the model call that STOP_AT names."""

import asyncio
import logging
import os
import signal
import threading

from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import AgentInfo, FunctionModel

from examples.refund_agent import app as app
from examples.refund_agent import model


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


async def reply(messages: list[ModelMessage], _info: AgentInfo) -> ModelResponse:
    """Ask for two refunds, one after the other, and then repeat what the tool has said."""
    turn = len(messages) // 2 + 1
    print("model call", turn, flush=True)
    if os.environ["STOP_AT"] == str(turn):
        await deploy()
    if turn < 3:
        return ModelResponse([ToolCallPart("refund", {"order_id": 7, "dollars": 20 * turn})])
    return ModelResponse([TextPart(" ".join(str(message.parts[0].content) for message in messages[2::2]))])


model.wrapped = FunctionModel(reply)
