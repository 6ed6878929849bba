"""A pydantic-ai agent that survives a deploy, and asks a person before it pays. See README.md for the commands."""

import os
import sys

from pydantic_ai import Agent, RunContext
from pydantic_ai.messages import ModelMessage, ModelMessagesTypeAdapter, ModelResponse
from pydantic_ai.models import ModelRequestParameters
from pydantic_ai.models.wrapper import WrapperModel
from pydantic_ai.settings import ModelSettings

from shampoo_queue import App, current_job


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

        turn = 1 + sum(isinstance(message, ModelResponse) for message in messages)
        (reply,) = ModelMessagesTypeAdapter.validate_json(await current_job().astep(f"turn {turn}", ask))
        assert isinstance(reply, ModelResponse)
        return reply


app = App()
model = ResumableModel(os.environ.get("AGENT_MODEL", "test"))
agent = Agent(model, instructions="You work in a shop's support.")


@agent.tool(sequential=True)
async def refund(context: RunContext, order_id: int, dollars: int) -> str:
    """Pay money back to the customer, if a person approves."""
    job = current_job()
    # The name is what the approver sees. It has the arguments, so that an answer counts only for this payment.
    question = f"turn {context.run_step}: refund {dollars} dollars for order {order_id}"
    if await job.areceive(question) is not True:  # outside any step, because a step cannot wait
        return "A person has declined the refund."
    return await job.astep(question, pay, order_id, dollars)


async def pay(order_id: int, dollars: int) -> str:
    # A crash can repeat the step that was running, so give a real payment an idempotency key.
    print(f"paying {dollars} dollars for order {order_id}", flush=True)
    return "The refund is paid."


@app.job
async def answer(request: str) -> str:
    """Run the agent from its first turn. Stored replies lead it back to where the last run ended."""
    return (await agent.run(request)).output


if __name__ == "__main__":
    print(answer.enqueue(" ".join(sys.argv[1:])).job_id)
