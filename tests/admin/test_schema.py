"""A profile with a different schema number is rejected on connect."""

import asyncio

import pytest

from shampoo_queue import AsyncShampoo, EngineError, Shampoo
from shampoo_queue.storage.keys import SCHEMA
from tests.support.cli import Cli
from tests.support.queue import Queue


@pytest.mark.parametrize("schema", [SCHEMA - 1, SCHEMA + 1])
def test_any_other_schema_is_rejected(queue: Queue, schema: int) -> None:
    queue.principal("c", "p")
    token = queue.shampoo.registry.issue_token("c").token
    queue.command("HSET", queue.key("profile"), "schema", schema)
    message = f"schema {schema}.*schema {SCHEMA}"

    async def connect() -> None:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile):
            pass

    with pytest.raises(EngineError, match=message):
        Shampoo.connect(queue.engine.url, profile=queue.profile)
    with pytest.raises(EngineError, match=message):
        asyncio.run(connect())
    for result in (
        Cli(queue).run("doctor", "--repair"),
        Cli(queue).run("mcp", "--as", "c"),
        Cli(queue).run("mcp", env={"SHAMPOO_TOKEN": token}),
    ):
        assert result.status == 3 and f"schema {schema}" in result.err
    queue.command("HSET", queue.key("profile"), "schema", SCHEMA)
