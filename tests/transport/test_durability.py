"""A write is answered when it is as safe as was asked; what is not safe in time stands, and says so."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue import ConfigurationError, EngineError, Shampoo
from shampoo_queue.contract.errors import JobNotFound, NotDurable, Unavailable
from shampoo_queue.transport.durability import DurabilityLevel
from tests.client.flavours import ClientMode
from tests.conftest import no_redis
from tests.support.queue import Engine, Queue
from tests.support.servers import HOST, Server, redis, valkey, wait_until

AOF = ("--appendonly", "yes", "--appendfsync")
FEW = ("+evalsha", "+time", "+script|load", "+@read", "+@write", "+info", "+wait")


class Servers:
    """Servers of one binary, each with a queue that is audited after the test."""

    def __init__(self, binary: str, folder: Path) -> None:
        self.binary, self.folder = binary, folder
        self.started: list[Server] = []
        self.queues: list[Queue] = []

    def start(self, *options: str) -> Server:
        self.started.append(Server(self.binary, self.folder, *options))
        self.started[-1].start()
        return self.started[-1]

    def queue(self, server: Server) -> Queue:
        self.queues.append(Queue(Engine("own", server.url, lambda: None)))
        self.queues[-1].principal("c", "p", conductor=True)
        return self.queues[-1]

    def replica_of(self, primary: Server) -> Server:
        replica = self.start()
        replica.call("REPLICAOF", HOST, primary.port)
        wait_until(lambda: replica.call("INFO", "replication")["master_link_status"] == "up", "the replica follows")
        return replica


@pytest.fixture(params=["valkey", "redis"])
def servers(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Servers]:
    binary = valkey() if request.param == "valkey" else redis()
    if binary is None:
        no_redis()
    servers = Servers(binary, tmp_path)
    yield servers
    found = [problem for queue in servers.queues for problem in queue.problems()]
    for queue in servers.queues:
        queue.close()
    for server in servers.started:
        server.kill()
    assert not found, "\n".join(found)


def levels(*answers: Any) -> set[str]:
    return {answer.meta.durability for answer in answers}


def every_kind_of_write(shampoo: Any) -> list[Any]:
    """Create, claim, release, complete, move a lane: the answers of the tools that write."""
    client = shampoo.client("c")
    created = client.job_create(kind="k", project="p")
    claim = client.job_claim()
    released = client.job_release(job_id=claim.job_id, fence=claim.fence)
    again = client.job_claim()
    completed = client.job_complete(job_id=again.job_id, outcome="completed", fence=again.fence)
    batch = client.create_many([{"kind": "k", "project": "p"} for _ in range(5)])
    claims = client.claim_many(5)
    ended = client.complete_many([(one, None) for one in claims])
    assert len(batch) == len(claims) == len(ended) == 5
    return [created, claim, released, again, completed, *batch, *claims, *ended]


# What is asked --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("text", ["", "disk", "replicated", "replicated:", "replicated:0", "replicated:101", 1, None])
def test_a_level_that_does_not_exist_is_refused_with_those_that_do(text: Any) -> None:
    with pytest.raises(ConfigurationError, match=r"'memory', 'fsynced' or 'replicated:N'"):
        Shampoo.connect("redis://nowhere", durability=text)


@pytest.mark.parametrize("seconds", [0, -1, 61, True, "1", float("nan")])
def test_a_time_that_cannot_be_waited_is_refused(seconds: Any) -> None:
    with pytest.raises(ConfigurationError, match="durability_seconds"):
        DurabilityLevel.read("fsynced", seconds)


@pytest.mark.parametrize("level", ["fsynced", "replicated:1"])
def test_the_in_memory_engine_promises_nothing_but_memory(mode: ClientMode, level: str) -> None:
    with pytest.raises(EngineError, match="neither disk nor replicas"):
        mode.connect("memory://durable", durability=level)


def test_memory_is_what_is_given_unless_asked(servers: Servers, mode: ClientMode) -> None:
    queue = servers.queue(servers.start())
    queue.command("CONFIG", "RESETSTAT")
    assert levels(*every_kind_of_write(mode.open(queue))) == {"memory"}
    assert "cmdstat_wait" not in queue.command("INFO", "commandstats").decode()


# On disk --------------------------------------------------------------------------------------------------------


def test_every_write_is_on_disk_before_its_answer(servers: Servers, mode: ClientMode) -> None:
    """What was answered is in the append-only file, although the server is killed at once after each answer."""
    server = servers.start(*AOF, "always")
    queue = servers.queue(server)
    shampoo = mode.open(queue, durability="fsynced", retry_seconds=20)
    assert levels(*every_kind_of_write(shampoo)) == {"fsynced"}
    assert shampoo.registry.add_task("t") == "t"
    client = shampoo.client("c")
    for _ in range(3):
        created = client.job_create(kind="k", project="p")
        server.kill()
        server.revive()
        assert queue.events(created.job_id) == ["job.created"]


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ((), "keeps no append-only file"),
        ((*AOF, "no"), "has appendfsync 'no'"),
        ((*AOF, "everysec"), "has appendfsync 'everysec', .* CONFIG SET appendfsync always"),
        ((*AOF, "always", "--no-appendfsync-on-rewrite", "yes"), "has no-appendfsync-on-rewrite 'yes'"),
    ],
    ids=["no file", "no fsync", "each second", "not in a rewrite"],
)
def test_a_server_that_may_answer_before_the_disk_has_it_is_refused_at_the_start(
    servers: Servers, mode: ClientMode, options: tuple[str, ...], reason: str
) -> None:
    """WAITAOF is no remedy: under everysec Valkey 9.1 answers it at once, long before the next fsync."""
    queue = servers.queue(servers.start(*options))
    with pytest.raises(EngineError, match=reason):
        mode.open(queue, durability="fsynced")


def test_a_user_who_may_not_ask_is_refused_at_the_start_with_the_reason(servers: Servers, mode: ClientMode) -> None:
    server = servers.start(*AOF, "always")
    queue = servers.queue(server)
    server.call("ACL", "SETUSER", "few", "on", ">pw", "~*", *FEW)
    url = server.url.replace("redis://", "redis://few:pw@")
    with pytest.raises(EngineError, match=r"does not tell this user its settings.*\+config\|get"):
        mode.connect(url, profile=queue.profile, durability="fsynced")
    server.call("ACL", "SETUSER", "few", "+config|get")
    asking = mode.connect(url, profile=queue.profile, durability="fsynced").client("c")
    assert levels(asking.job_create(kind="k", project="p")) == {"fsynced"}
    mode.connect(url, profile=queue.profile, durability="replicated:1")
    server.call("ACL", "SETUSER", "few", "-wait", "-config")
    with pytest.raises(NotDurable, match="the server does not tell"):
        asking.job_create(kind="k", project="p")
    with pytest.raises(EngineError, match="needs WAIT,"):
        mode.connect(url, profile=queue.profile, durability="replicated:1")


@pytest.mark.parametrize("setting", ["appendonly no", "appendfsync everysec", "no-appendfsync-on-rewrite yes"])
def test_a_server_that_stops_fsyncing_is_noticed_by_the_next_write(
    servers: Servers, mode: ClientMode, setting: str
) -> None:
    queue = servers.queue(servers.start(*AOF, "always"))
    client = mode.open(queue, durability="fsynced").client("c")
    assert client.job_create(kind="k", project="p").meta.durability == "fsynced"
    queue.command("CONFIG", "SET", *setting.split())
    with pytest.raises(NotDurable, match="the write stands"):
        client.job_create(kind="k", project="p")
    assert queue.events().count("job.created") == 2


# On replicas ----------------------------------------------------------------------------------------------------


def test_every_write_is_on_a_replica_before_its_answer(servers: Servers, mode: ClientMode) -> None:
    primary = servers.start()
    queue = servers.queue(primary)
    replica = servers.replica_of(primary)
    shampoo = mode.open(queue, durability="replicated:1")
    assert shampoo.warnings[1:] == []
    assert levels(*every_kind_of_write(shampoo)) == {"replicated:1"}
    client = shampoo.client("c")
    for _ in range(20):
        created = client.job_create(kind="k", project="p")
        assert replica.call("EXISTS", queue.key("job", created.job_id)) == 1
    with pytest.raises(NotDurable):  # one is not two
        mode.open(queue, durability="replicated:2", durability_seconds=0.5).client("c").job_create(
            kind="k", project="p"
        )


def test_too_few_replicas_are_a_warning_at_the_start(servers: Servers, mode: ClientMode) -> None:
    queue = servers.queue(servers.start())
    warnings = mode.open(queue, durability="replicated:2").warnings
    assert "has 0 of the 2 replicas" in warnings[-1]


@pytest.fixture
def short(servers: Servers, mode: ClientMode) -> tuple[Queue, Any]:
    """A queue without the replica that is asked for, and a client that waits for it in vain."""
    queue = servers.queue(servers.start())
    shampoo = mode.open(queue, durability="replicated:1", durability_seconds=0.05)
    return queue, shampoo


def test_a_write_that_is_not_safe_in_time_stands_and_gives_its_result(short: tuple[Queue, Any]) -> None:
    queue, shampoo = short
    client = shampoo.client("c")
    with pytest.raises(Unavailable, match=r"stands but is not replicated:1: 0 of 1 replicas .* 0.05 s") as failed:
        client.job_create(kind="k", project="p")
    error = failed.value
    assert isinstance(error, NotDurable)
    assert (error.code, error.written, error.outcome_unknown, error.retryable) == ("unavailable", True, False, True)
    assert error.result.job_id in {event.entity_id for event in queue.shampoo.history()}
    with pytest.raises(NotDurable) as failed:
        client.call("job_claim", {"kind": "k"})
    assert failed.value.result["job_id"] == error.result.job_id
    assert failed.value.result.meta.fence
    with pytest.raises(NotDurable):
        shampoo.registry.add_task("t")
    assert [task.task_id for task in queue.shampoo.registry.tasks()] == ["t"]


def test_a_repeat_waits_again_and_does_nothing_twice(
    short: tuple[Queue, Any], servers: Servers, mode: ClientMode
) -> None:
    queue, shampoo = short
    client = shampoo.client("c")
    with pytest.raises(NotDurable) as failed:
        client.job_create(kind="k", project="p")
    request_id = failed.value.request_id
    for _ in range(3):
        with pytest.raises(NotDurable) as again:
            client.job_create(kind="k", project="p", request_id=request_id)
        assert again.value.result.job_id == failed.value.result.job_id
    servers.replica_of(servers.started[0])
    wait_until(lambda: servers.started[0].call("WAIT", 1, 100) == 1, "the replica has acknowledged")
    patient = mode.open(queue, durability="replicated:1").client("c")
    answered = patient.job_create(kind="k", project="p", request_id=request_id)
    assert (answered.replayed, answered.meta.durability) == (True, "replicated:1")
    assert queue.events().count("job.created") == 1


def test_an_answer_from_memory_waits_for_the_write_of_another_connection(servers: Servers, mode: ClientMode) -> None:
    """A server waits only for what the asking connection wrote; this one has written nothing."""
    primary = servers.start()
    queue = servers.queue(primary)
    replica = servers.replica_of(primary)
    shampoo = mode.open(queue, durability="replicated:1", durability_seconds=0.3)
    client = shampoo.client("c")
    replica.pause()
    try:
        made = queue.shampoo.client("c", holder="one").call("job_create", _job(), request_id="mine")
        with pytest.raises(NotDurable) as failed:
            client.call("job_create", _job(), request_id="mine", holder="one")
        assert failed.value.result == made
        assert failed.value.result.meta.replayed
    finally:
        replica.resume()


def _job() -> dict[str, str]:
    return {"kind": "k", "project": "p"}


@pytest.mark.parametrize(
    "call",
    [
        lambda client: client.job_claim(),
        lambda client: client.lane_list(),
        lambda client: client.call("lane_list", {}),
    ],
    ids=["empty claim", "list", "call"],
)
def test_what_changes_nothing_is_not_waited_for(short: tuple[Queue, Any], call: Callable[[Any], Any]) -> None:
    queue, shampoo = short
    client = shampoo.client("c")
    waits = waited(queue)
    assert call(client).meta.durability == "memory"
    assert waited(queue) == waits


def test_a_refusal_is_not_waited_for(short: tuple[Queue, Any]) -> None:
    queue, shampoo = short
    client = shampoo.client("c")
    client.lane_list()
    waits = waited(queue)
    with pytest.raises(JobNotFound):
        client.job_release(job_id="none")
    assert waited(queue) == waits
    with pytest.raises(NotDurable):
        client.job_create(kind="k", project="p")
    assert waited(queue) == waits + 1


def waited(queue: Queue) -> int:
    """Count the waits for replicas that the server was asked for."""
    lines = queue.command("INFO", "commandstats").decode().splitlines()
    return sum(int(line.partition("calls=")[2].partition(",")[0]) for line in lines if line.startswith("cmdstat_wait:"))


def test_each_of_a_batch_says_for_itself_that_it_is_not_safe(short: tuple[Queue, Any]) -> None:
    queue, shampoo = short
    jobs = [{"kind": "k", "project": "p"}, {"kind": "k", "project": "none of mine"}]
    stood, refused = shampoo.client("c").create_many(jobs)
    assert isinstance(stood, NotDurable)
    assert not isinstance(refused, NotDurable)
    assert queue.events(stood.result.job_id) == ["job.created"]


def test_claims_that_stand_are_worked_on_and_a_token_that_stands_can_be_used(
    servers: Servers, mode: ClientMode
) -> None:
    queue = servers.queue(servers.start())
    queue.principal("w", "p")
    queue.create(queue.shampoo.client("c"), 3, project="p")
    opened = mode.open(queue, durability="replicated:1", durability_seconds=0.05)
    claims = opened.client("w").claim_many(3)
    assert [claim.durability for claim in claims] == ["memory"] * 3
    with pytest.raises(NotDurable):
        opened.registry.issue_token("w")
    (issued,) = queue.shampoo.registry.tokens()
    assert queue.command("EXISTS", f"shampoo:{{-}}:token:{issued.token_id}") == 1
