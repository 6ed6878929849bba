"""Script flags, checked by their effect on a server that is full or rejects writes."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from redis.exceptions import ResponseError

from shampoo_queue import JobOutcome, admin
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.transport import scripts
from shampoo_queue.worker import Worker
from tests.conftest import program
from tests.contract.helpers import PROJECT, create_lane, quorum_with
from tests.support.queue import Engine, Queue
from tests.support.servers import Server

pytestmark = pytest.mark.costly


@pytest.fixture(params=["valkey", "redis"])
def server(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Server]:
    with Server(program(request.param), tmp_path) as server:
        yield server


@pytest.fixture
def queue(server: Server) -> Iterator[Queue]:
    """A profile on a private server, which the test may reconfigure."""
    queue = Queue(Engine("private", server.url, server.stop))
    with closing(queue.shampoo):
        yield queue


def test_full_server_rejects_new_work_but_can_be_drained(queue: Queue, server: Server) -> None:
    first, *_ = queue.create(queue.principal("c", PROJECT, conductor=True), 4, project=PROJECT)
    with queue.connect(retry_seconds=0) as shampoo:
        client, registry = shampoo.client("c"), shampoo.registry
        quorum_id, task_id, token = quorum_with(queue, "c"), registry.add_task(), registry.issue_token("c")
        lane_id = client.lane_create(quorum_id=quorum_id).lane_id
        server.call("CONFIG", "SET", "maxmemory", 1)
        with pytest.raises(Unavailable):
            client.lane_note(lane_id=lane_id, text="x")
        assert client.lane(lane_id).note_count == 0
        with pytest.raises(Unavailable):
            client.job_create(kind="k", project=PROJECT)
        with pytest.raises(Unavailable):
            client.lane_create(quorum_id=quorum_id)

        shampoo.ops.cancel(first, "enough")
        shampoo.ops.limit_kind("k", 5)
        shampoo.ops.expire()
        claim = client.job_claim()
        client.renew(claim)
        with pytest.raises(Unavailable, match="out of memory"):
            client.append_log(claim, 1, "text")
        assert client.job_log(claim.job_id).entries == []
        client.release(claim)
        client.complete(client.job_claim())
        client.finish_many([JobOutcome(claim, "completed") for claim in client.claim_many(2)])
        assert not client.claim_wait(timeout=0.1)
        assert queue.events().count("job.completed") == 3

        # Access can still be taken away.
        assert registry.revoke_token(token.token_id)
        assert registry.quorum_set_participant(quorum_id, "c", participant=False)
        assert registry.quorum_close(quorum_id)
        assert registry.close_task(task_id)
        assert registry.revoke("c", PROJECT)
        assert registry.set_conductor("c", False)
        assert registry.disable_principal("c")


def test_reads_work_while_the_server_rejects_writes(queue: Queue, server: Server) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    lane_id = create_lane(queue, conductor)
    (job_id,) = queue.create(conductor, lane_id=lane_id)
    server.call("CONFIG", "SET", "min-replicas-to-write", 1)

    assert conductor.job(job_id).state == "queued"
    assert conductor.lane_list().count == 1
    assert queue.events()[-1:] == queue.events(job_id) == ["job.created"]
    assert queue.shampoo.registry.principals()
    assert queue.shampoo.ops.lane(lane_id)
    assert queue.shampoo.ops.status().jobs["queued"] == 1
    assert queue.shampoo.ops.explain_claim("c").job_id == job_id
    assert admin.doctor(queue.shampoo, history_only=True) == []


def test_writing_scripts_are_rejected_before_they_start(server: Server) -> None:
    """Without a ``#!lua`` line, a script would start and could fail halfway through."""
    server.call("FUNCTION", "LOAD", scripts.library().text)
    server.call("CONFIG", "SET", "min-replicas-to-write", 1)
    for script in scripts.library().scripts.values():
        sha = server.call("SCRIPT", "LOAD", script.text)
        if script.writes:
            with pytest.raises(ResponseError, match=r"^NOREPLICAS"):
                server.call("EVALSHA", sha, 0)
            with pytest.raises(ResponseError, match=r"^NOREPLICAS"):
                server.call("FCALL", script.function, 0)


def test_overfull_server_stores_only_small_results(queue: Queue, server: Server) -> None:
    client, worker = queue.principal("c", PROJECT, conductor=True), Worker()
    small, large = (client.job_create(kind="k", project=PROJECT, payload=size).job_id for size in ("1", "10000"))
    worker.handles("k")(lambda job: [0] * job.json())
    server.call("CONFIG", "SET", "maxmemory", 1)
    worker.run(queue.shampoo, "c", burst=True)
    assert client.result(small) == [0]
    job = client.job(large)
    assert (job.state, job.attempts) == ("failed", 1) and "maxmemory" in (job.reason or "")
