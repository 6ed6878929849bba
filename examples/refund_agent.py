"""A pydantic-ai agent that survives a deploy, and asks a person before it pays. See README.md for the commands."""

import os
import sys

from pydantic_ai import Agent, ModelRetry, RunContext
from pydantic_ai.messages import ModelMessage, ModelMessagesTypeAdapter, ModelResponse
from pydantic_ai.models import ModelRequestParameters
from pydantic_ai.models.wrapper import WrapperModel
from pydantic_ai.settings import ModelSettings

from shampoo_queue import App, current_job

PAID = "The refund is paid."


class ResumableModel(WrapperModel):
    """Makes each model call a step, so that a later run gets the stored reply. It does not cover streaming."""

    async def request(
        self,
        messages: list[ModelMessage],
        model_settings: ModelSettings | None,
        model_request_parameters: ModelRequestParameters,
    ) -> ModelResponse:
        async def ask() -> str:
            reply = await self.wrapped.request(messages, model_settings, model_request_parameters)
            return ModelMessagesTypeAdapter.dump_json([reply]).decode()

        replies = list_replies(messages)
        if isinstance(messages[-1], ModelResponse):  # the provider has paused this reply, and now continues it
            part = (messages[-1].metadata or {}).get("part", 1) + 1
            name = f"turn {len(replies)}, part {part}"
        else:
            part, name = 1, f"turn {len(replies) + 1}"
        (reply,) = ModelMessagesTypeAdapter.validate_json(await current_job().astep(name, ask))
        assert isinstance(reply, ModelResponse)
        # pydantic-ai merges the parts into one reply, so only this number tells how many there were.
        reply.metadata = (reply.metadata or {}) | {"part": part}
        return reply

    async def cancel_suspended_response(self, response: ModelResponse) -> None:
        """Leave a paused reply with the provider when a run ends, because the next run continues it."""


def list_replies(messages: list[ModelMessage]) -> list[ModelResponse]:
    """Return the model's replies. Their number is part of each name, so do not shorten a chat's history."""
    return [message for message in messages if isinstance(message, ModelResponse)]


def name_call(context: RunContext) -> str:
    """Name a tool call by its place in the chat. `run_step` starts again in each `agent.run`, and an ID can recur."""
    replies = list_replies(context.messages)
    place = 1 + [call.tool_call_id for call in replies[-1].tool_calls].index(context.tool_call_id)
    return f"turn {len(replies)}" if place == 1 else f"turn {len(replies)}, call {place}"


app = App()
model = ResumableModel(os.environ.get("AGENT_MODEL", "test"))
agent = Agent(model, instructions="You work in a shop's support.")


@agent.tool(sequential=True)
async def refund(context: RunContext, order_id: int, dollars: int) -> str:
    """Pay money back to the customer, if a person approves."""
    job = current_job()
    # The name is what the approver sees. It has the arguments, so that an answer counts only for this payment.
    question = f"{name_call(context)}: refund {dollars} dollars for order {order_id}"
    if await job.areceive(question) is not True:  # outside any step, because a step cannot wait
        return "A person has declined the refund."
    outcome = await job.astep(question, pay, order_id, dollars)
    if outcome != PAID:
        raise ModelRetry(outcome)  # outside the step, because a job cannot go past a step that has raised
    return outcome


async def pay(order_id: int, dollars: int) -> str:
    """Return `PAID`, or a problem for the model to correct."""
    if order_id < 0:
        return "There is no such order."
    # A crash can repeat the step that was running, so give a real payment an idempotency key.
    print(f"paying {dollars} dollars for order {order_id}", flush=True)
    return PAID


@app.job
async def answer(request: str) -> str:
    """Run the agent from its first turn. Stored replies lead it back to where the last run ended."""
    return (await agent.run(request)).output


if __name__ == "__main__":
    print(answer.enqueue(" ".join(sys.argv[1:])).job_id)
