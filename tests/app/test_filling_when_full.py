"""On a full Redis, a job may repeat its creates, and fill its batch for a while."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from shampoo_queue import App, current_job
from shampoo_queue.contract.errors import JobNotFound, QuotaExceeded, Unavailable
from tests.app.filling import Pipeline
from tests.engine.batches.helpers import fan_out, fill, start_filler
from tests.support.queue import Engine, Queue
from tests.support.retention import prune_jobs, set_retention
from tests.support.servers import Server, valkey


@pytest.fixture(params=["functions", "evalsha"])
def engine(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Engine]:
    monkeypatch.setenv("SHAMPOO_SCRIPTING", request.param)
    monkeypatch.setenv("SHAMPOO_RETRY_SECONDS", "0")  # over HTTP, a full Redis looks like an outage
    with Server(valkey(), tmp_path) as server:
        yield Engine("valkey", server.url, server.stop)


@contextmanager
def no_room(queue: Queue, share: float = 1.09) -> Iterator[None]:
    """Have Redis use this share of its `maxmemory`. By default, jobs can still finish, but not fill their batches."""
    # Under EVALSHA, the scripts that a worker loads take about 3 MB. That must stay below 1% of the memory.
    queue.command("SETRANGE", "other data", 400_000_000, "x")
    used = queue.command("EVAL", "return redis.call('INFO', 'memory'):match('used_memory:(%d+)')", 0)
    queue.command("CONFIG", "SET", "maxmemory", int(int(used) / share))
    try:
        yield
    finally:
        queue.command("CONFIG", "SET", "maxmemory", 0)
        queue.command("DEL", "other data")


@pytest.mark.costly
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


@pytest.mark.costly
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


@pytest.mark.costly
def test_job_cannot_fill_a_full_redis_that_hides_its_memory(queue: Queue) -> None:
    client = queue.principal("c", "p", conductor=True)
    claim = {"from_job": client.job_create(kind="split", project="p").job_id, "fence": client.job_claim().fence}
    batch_id = client.call("batch_create", {"name": "b", **claim})["batch_id"]
    with no_room(queue, 2):
        queue.command("ACL", "SETUSER", "default", "-info")
        for tool, arguments in [("job_enqueue", {"kind": "k", "batch_id": batch_id}), ("batch_create", {"name": "c"})]:
            with pytest.raises(Unavailable, match="out of memory"):
                client.call(tool, arguments | claim)
    queue.command("ACL", "SETUSER", "default", "+info")


@pytest.mark.costly
def test_job_that_has_begun_fills_its_batch_and_finishes(connected: App, queue: Queue) -> None:
    @connected.job
    def page(number: int) -> int:
        return current_job().step("read", int, number)

    @connected.job(max_attempts=1)
    def total() -> int:
        current_job().receive("go")
        with connected.batch("pages") as batch:
            page.options(batch=batch).enqueue_many([(1,), (2,)])
            page.options(batch=batch).enqueue(3)
        current_job().wait(batch)
        return sum(map(int, batch.results()))

    handle = total.enqueue()
    handle.send("go", True)
    with connected.batch("of no job") as plain, no_room(queue, 1.055):
        with pytest.raises(Unavailable, match="out of memory"):
            page.options(batch=plain).enqueue(4)
        connected.run(burst=True)
    assert handle.result(timeout=0) == 6


@pytest.mark.costly
@pytest.mark.parametrize(("share", "admitted"), [(1.04, {"child", "other"}), (1.19, {"child"}), (1.21, set())])
def test_jobs_of_a_fillers_batch_begin_for_longer(queue: Queue, share: float, admitted: set[str]) -> None:
    client = queue.principal("c", "p", conductor=True)
    fan_out(client, start_filler(client), 1, kind="child")
    fill(client, 1, kind="other")
    begun = set()
    with no_room(queue, share):
        for claim in client.claim_many(2):
            with suppress(QuotaExceeded):
                client.call("job_save", {"job_id": claim.job_id, "fence": claim.fence, "name": "a", "value": 1})
                begun.add(claim.kind)
    assert begun == admitted


@pytest.mark.costly
@pytest.mark.parametrize("end", ["runs", "failed", "cancelled", "exhausted"])
def test_job_that_has_failed_holds_its_results_only_while_redis_has_room(queue: Queue, end: str) -> None:
    client = queue.principal("c", "p", conductor=True)
    set_retention(queue, keep_jobs=0)
    claim = start_filler(client, max_attempts=1)
    batch_id = fan_out(client, claim, 1)
    client.complete(client.job_claim(kind="k"), result=1)
    if end == "failed":
        client.fail(claim)
    elif end == "exhausted":
        client.job_release(job_id=claim.job_id)
    elif end == "cancelled":
        client.defer(claim, delay_seconds=60)
        client.cancel(claim.job_id)

    def is_kept(share: float) -> bool:
        with no_room(queue, share), suppress(JobNotFound):
            queue.command("HSET", queue.key("profile"), "batches_due", "0")
            prune_jobs(queue)
            return bool(client.batch_results(batch_id).results)
        return False

    assert (is_kept(0.88), is_kept(0.92)) == (True, end == "runs")
