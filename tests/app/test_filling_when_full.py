"""A create that only repeats an earlier one needs no room in Redis."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from shampoo_queue import App, current_job
from shampoo_queue.contract.errors import Unavailable
from tests.app.filling import Pipeline
from tests.support.queue import Engine, Queue
from tests.support.servers import Server, valkey


@pytest.fixture(params=["functions", "evalsha"])
def engine(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Engine]:
    monkeypatch.setenv("SHAMPOO_SCRIPTING", request.param)
    with Server(valkey(), tmp_path) as server:
        yield Engine("valkey", server.url, server.stop)


@contextmanager
def no_room(queue: Queue) -> Iterator[None]:
    """Leave Redis just over its limit, where jobs can still finish."""
    queue.command("SETRANGE", "other data", 40_000_000, "x")
    used = queue.command("EVAL", "return redis.call('INFO', 'memory'):match('used_memory:(%d+)')", 0)
    queue.command("CONFIG", "SET", "maxmemory", int(int(used) * 0.95))
    try:
        yield
    finally:
        queue.command("CONFIG", "SET", "maxmemory", 0)
        queue.command("DEL", "other data")


@pytest.mark.parametrize("waits_in_block", [False, True])
def test_resumed_job_passes_its_batch_and_finishes(connected: App, queue: Queue, waits_in_block: bool) -> None:
    jobs = Pipeline(connected)

    @connected.job(max_attempts=1)
    def quote() -> None:
        with connected.batch("prices") as batch:
            jobs.page.options(batch=batch).enqueue_many([(1,), (2,)])
            jobs.combine.options(after=[batch]).enqueue(batch.batch_id)
            if waits_in_block:
                current_job().receive("approval")
        current_job().receive("approval" if not waits_in_block else "earlier")

    handle = quote.enqueue()
    handle.send("earlier", True)
    connected.run(burst=True)
    with no_room(queue):
        handle.send("approval", True)
        connected.run(burst=True)
    assert (handle.info().status, sorted(jobs.pages), jobs.combined) == ("completed", [1, 2], [[1, 2]])


def test_only_repeats_are_served(connected: App, queue: Queue) -> None:
    client = connected.client
    job_id = client.job_create(kind="split", project="p", request_id="job").job_id
    plain = client.batch_create("plain", request_id="batch")
    claim = {"from_job": job_id, "fence": client.job_claim().fence}
    batch_id = client.call("batch_create", {"name": "b", **claim})["batch_id"]
    child = {"kind": "k", "batch_id": batch_id, **claim}
    child_id = client.call("job_enqueue", child)["job_id"]
    with no_room(queue):
        assert client.job_create(kind="split", project="p", request_id="job").job_id == job_id
        assert client.batch_create("plain", request_id="batch").batch_id == plain.batch_id
        assert client.call("batch_create", {"name": "b", **claim})["batch_id"] == batch_id
        assert client.call("job_enqueue", child) == {"job_id": child_id, "state": "queued", "duplicate": True}
        before = queue.contents()
        for tool, arguments in [
            ("job_create", {"kind": "k", "project": "p"}),
            ("job_enqueue", child | {"payload": "new"}),
            ("batch_create", {"name": "new", "project": "p"}),
            ("batch_create", {"name": "new", **claim}),
        ]:
            with pytest.raises(Unavailable, match="out of memory"):
                client.call(tool, arguments)
        assert queue.contents() == before
