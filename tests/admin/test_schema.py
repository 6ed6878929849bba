"""A profile with a different schema number is rejected on connect, and by every later write."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from shampoo_queue import AsyncShampoo, EngineError, Shampoo
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.storage.keys import SCHEMA
from shampoo_queue.transport import scripts
from shampoo_queue.worker import Worker
from tests.support.cli import Cli
from tests.support.client_modes import MODES, ClientMode
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.support.servers import wait_until

MISMATCH = f"now has schema {SCHEMA + 1}, but this process needs schema {SCHEMA}"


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


@contextmanager
def next_schema(queue: Queue) -> Iterator[None]:
    """Raise the stored schema number for a block, and check that the block changes nothing."""
    queue.command("HSET", queue.key("profile"), "schema", SCHEMA + 1)
    before = queue.contents()
    yield
    assert queue.contents() == before
    queue.command("HSET", queue.key("profile"), "schema", SCHEMA)


def test_every_writing_script_rejects_another_schema(queue: Queue) -> None:
    queue.principal("c", "p", conductor=True)
    names = [script.name for script in scripts.library().scripts.values() if script.writes]
    assert "job_create" in names
    with next_schema(queue):
        for name in names:
            with pytest.raises(Unavailable, match=MISMATCH):
                queue.shampoo.execute(Caller("c").run_script(name))


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("over_http", [False, True])
def test_connected_client_stops_writing(queue: Queue, mode: str, over_http: bool) -> None:
    queue.principal("c", "p", conductor=True)
    token = queue.shampoo.registry.issue_token("c").token
    with RunningServer(queue.engine.url) as server, closing(ClientMode(mode)) as connections:
        if over_http:
            client = connections.connect(server.url, token=token, retry_seconds=0).client()
        else:
            client = connections.open(queue).client("c")
        client.enqueue(kind="k", project="p")
        claim = client.job_claim()
        with next_schema(queue):
            with pytest.raises(Unavailable, match=MISMATCH) as caught:
                client.enqueue(kind="k", project="p")
            assert not caught.value.outcome_unknown
            with pytest.raises(Unavailable, match=MISMATCH):
                client.complete(claim)
            assert client.job(claim.job_id).state == "claimed"
        assert client.complete(claim).state == "completed"


def test_worker_reports_the_schema_and_keeps_its_result(queue: Queue, caplog: pytest.LogCaptureFixture) -> None:
    client = queue.principal("c", "p", conductor=True)
    job_id = client.enqueue(kind="k", project="p").job_id
    worker = Worker()
    worker.handles("k")(lambda job: queue.command("HSET", queue.key("profile"), "schema", SCHEMA + 1))
    with ThreadPoolExecutor() as threads:
        run = threads.submit(worker.run, queue.shampoo, "c", burst=True, signals=False)
        try:
            wait_until(lambda: MISMATCH in caplog.text, "the worker's warning")
            assert queue.events(job_id) == ["job.created", "job.claimed"]
        finally:
            queue.command("HSET", queue.key("profile"), "schema", SCHEMA)
        run.result()
    assert queue.events(job_id) == ["job.created", "job.claimed", "job.completed"]
