"""A profile moves: to another server while it is paused, and to another node of its cluster, both under load."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

import pytest

from shampoo_queue.contract.errors import ConfigurationError, Unavailable
from shampoo_queue.move import LEFT_BEHIND, CopyDiffers, Transfer
from shampoo_queue.storage.keys import GLOBAL_PROFILE, build_key
from tests.conftest import program
from tests.project.deploy.load import Load, opened, peopled
from tests.support.cli import Cli
from tests.support.queue import Queue
from tests.support.servers import Cluster, Server, wait_until
from tests.system.faults.cases import Stage
from tests.system.faults.test_script_cache import move_slot


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Server]]:
    """One server of each kind."""
    made = {name: Server(program(name), tmp_path_factory.mktemp(name)) for name in ("redis", "valkey")}
    for server in made.values():
        server.start()
    yield made
    for server in made.values():
        server.stop()


@pytest.fixture(params=[("redis", "valkey"), ("valkey", "redis")], ids="-".join)
def pair(request: pytest.FixtureRequest, servers: dict[str, Server]) -> Iterator[tuple[Queue, Queue]]:
    """A profile on one server, and the same name on the other, where nothing is yet."""
    here = opened(servers[request.param[0]].url)
    there = opened(servers[request.param[1]].url, here.profile)
    yield here, there
    for queue in (here, there):
        queue.close()


one_way = pytest.mark.parametrize("pair", [("redis", "valkey")], ids="-".join, indirect=True)


def everything(queue: Queue) -> Stage:
    """Put something of every family that is moved into a profile, and more than one page of what can be long."""
    stage = Stage(queue)
    stage.approved()
    stage.claimed()
    conductor, shampoo = stage.conductor, queue.shampoo
    conductor.create_many([{"kind": "k0", "project": "p", "payload": "x" * n} for n in range(540)])
    queue.create(conductor, 3, kind="k1", project="p")
    conductor.job_create(kind="in-a-lane", lane_id=stage.lane)
    shampoo.registry.add_principal("many", grants=[f"project-{n}" for n in range(600)])
    shampoo.ops.limit_kind("k1", 3)
    shampoo.ops.change_project_setting("p", "max_jobs", 1_000_000)
    shampoo.ops.drain("holder", "host-7")
    shampoo.registry.issue_token("w")
    for _ in range(5):
        exhausting = stage.worker.job_claim(kind="k0", lease_seconds=60)
        stage.worker.release(exhausting)
    return stage


def copied(transfer: Transfer) -> None:
    transfer.begin()
    for _ in transfer.copy():
        pass
    for _ in transfer.compare():
        pass


def lasting(queue: Queue) -> dict[str, tuple[str, object]]:
    """Give what a profile keeps for longer than a minute, and what is remembered of calls."""
    return {key: facts for key, facts in queue.contents().items() if family(key) not in LEFT_BEHIND}


def family(key: str) -> str:
    return key.partition("}:")[2].partition(":")[0]


def test_a_profile_moves_to_another_server_under_load_and_goes_on(pair: tuple[Queue, Queue]) -> None:
    here, there = pair
    stage = everything(here)
    first = stage.conductor.job_create(kind="k", project="p", request_id="once")
    with Load(here.engine.url, here.profile, patience=0.1) as load:
        assert Cli(here).run("pause", "--whole-profile", "--reason", "to a larger machine").status == 0
        load.refused()
    stood, number = lasting(here), stage.newest_event()
    ended = Cli(here).run("move", "--to", there.engine.url)
    assert ended.status == 0, ended.err
    assert ended.json == {"profile": here.profile, "keys": ended.json["keys"], "tokens": 1, "runs": True}
    assert ended.json["keys"] >= len(stood) > 1_100
    arrived = lasting(there)
    differing = {key for key in stood.keys() | arrived.keys() if stood.get(key) != arrived.get(key)}
    assert {family(key) for key in differing} <= {"profile", "history", "replay"}  # the event that it runs again
    assert [event["event"] for event in there.shampoo.history(after=number)] == ["profile.resumed"]
    assert there.problems() == []

    # Who held a job holds it, who repeats a call hears the first answer, and a token leads to the profile.
    assert there.shampoo.client("w", holder="h").renew(stage.claim).job_id == stage.job
    again = there.shampoo.client("c", holder="h").job_create(kind="k", project="p", request_id="once")
    assert again.job_id == first.job_id
    (token,) = there.shampoo.registry.tokens()
    way = build_key(GLOBAL_PROFILE, "token", token.token_id)
    assert there.command("GET", way) == f"tools {here.profile} w".encode()
    assert there.command("SISMEMBER", build_key(GLOBAL_PROFILE, "profiles"), here.profile) == 1
    open_claims = {job_id for job_id, _ in load.won} - set(load.ended)
    with Load(there.engine.url, there.profile) as later:
        later.go_on()
    later.check(there)
    load.check(there)
    assert not {job_id for job_id, _ in later.won} & open_claims

    # Here it stays paused until it is forgotten.
    here.shampoo._transport.retry_seconds = 0
    with pytest.raises(Unavailable, match="paused"):
        stage.conductor.job_create(kind="k", project="p")
    again_ = Cli(here).run("move", "--to", there.engine.url)
    assert again_.status == 2 and "was moved already" in again_.err
    refused = Cli(here).run("resume", "--whole-profile")  # or two of it would share every job
    assert refused.status == 1 and "profile_moved" in refused.err
    assert Cli(here).run("move", "--to", there.engine.url, "--forget").json["deleted"] >= len(stood)
    assert here.snapshot() == {} and here.command("EXISTS", way) == 0
    there.command("DEL", way, build_key(GLOBAL_PROFILE, "profiles"))


@one_way
def test_a_move_that_was_interrupted_is_taken_up(pair: tuple[Queue, Queue]) -> None:
    here, there = pair
    everything(here)
    here.shampoo.ops.pause_profile()
    begun = Transfer(here.shampoo, there.shampoo)
    begun.begin()
    steps = begun.copy()
    for _ in range(20):
        next(steps)
    assert 0 < len(lasting(there)) < len(lasting(here))
    there.shampoo._transport.retry_seconds = 0
    with pytest.raises(Unavailable, match="paused"):
        there.shampoo.client("c").job_create(kind="k", project="p")
    taken_up = Transfer(here.shampoo, there.shampoo)
    copied(taken_up)
    taken_up.finish()
    assert there.problems() == []
    assert there.events()[:1_000] == here.events()[:1_000]


@one_way
def test_a_profile_is_forgotten_also_when_the_target_has_trimmed_what_came(pair: tuple[Queue, Queue]) -> None:
    here, there = pair
    peopled(here)
    here.shampoo.ops.pause_profile()
    transfer = Transfer(here.shampoo, there.shampoo)
    copied(transfer)
    transfer.finish()
    there.create(there.shampoo.client("c"), 8, project="p")
    there.shampoo.ops.change_setting("keep_history", 5)
    assert Cli(there).run("prune").json["events"] > 0
    assert sum(transfer.forget()) > 0
    assert here.snapshot() == {}


@one_way
def test_a_half_made_copy_of_an_earlier_state_is_not_mixed_with_a_later_one(pair: tuple[Queue, Queue]) -> None:
    here, there = pair
    peopled(here)
    here.shampoo.ops.pause_profile()
    transfer = Transfer(here.shampoo, there.shampoo)
    transfer.begin()
    here.shampoo.ops.resume_profile()
    here.create(here.shampoo.client("c"), project="p")
    here.shampoo.ops.pause_profile()
    with pytest.raises(ConfigurationError, match="--discard"):
        transfer.begin()
    assert Cli(here).run("move", "--to", there.engine.url, "--discard").json["deleted"] == 1
    assert there.snapshot() == {}
    assert Cli(here).run("move", "--to", there.engine.url, "--discard").status == 2
    copied(transfer)
    transfer.finish()
    assert there.problems() == []


@one_way
def test_what_cannot_be_moved_is_refused_before_anything_is_written(pair: tuple[Queue, Queue]) -> None:
    here, there = pair
    peopled(here)
    line = ("move", "--to", there.engine.url)
    assert "is not paused" in Cli(here).run(*line).err
    gone = "does not go on at the target: nothing was deleted"
    assert gone in Cli(here).run(*line, "--forget").err
    here.shampoo.ops.pause_profile()
    assert gone in Cli(here).run(*line, "--forget").err
    assert "same server" in Cli(here).run("move", "--to", here.engine.url).err
    assert there.snapshot() == {}
    peopled(there)
    there.create(there.shampoo.client("c"), 9, project="p")
    kept = there.contents()
    assert gone in Cli(here).run(*line, "--forget").err
    assert "holds a profile" in Cli(here).run(*line).err
    assert there.contents() == kept
    here.shampoo.ops.resume_profile()
    assert here.problems() == []


@one_way
def test_a_key_of_nobody_is_named_and_the_move_goes_on_without_it(pair: tuple[Queue, Queue]) -> None:
    here, there = pair
    peopled(here)
    here.command("SET", here.key("scratch"), "1")
    here.shampoo.ops.pause_profile()
    ended = Cli(here).run("move", "--to", there.engine.url)
    assert ended.status == 2 and f"{here.key('scratch')}: no key of a profile" in ended.err
    here.command("DEL", here.key("scratch"))
    assert Cli(here).run("move", "--to", there.engine.url).status == 0
    assert there.problems() == []


# The key whose content is changed at the target, and how.
TAMPERED: list[tuple[Callable[[Queue, Stage], str], tuple[str, ...]]] = [
    (lambda queue, stage: queue.key("job", stage.job), ("HSET", "owner", "w2")),
    (lambda queue, _: queue.key("principal", "many"), ("HDEL", "grant:project-9")),
    (lambda queue, stage: queue.key("jobs_of", stage.lane), ("ZADD", "7", "another")),
    (lambda queue, _: queue.key("ready", "p", "k0"), ("ZREMRANGEBYRANK", "520", "520")),
    (lambda queue, _: queue.key("ready", "p", "k1"), ("DEL",)),
    (lambda queue, _: queue.key("limits"), ("HSET", "k1", "4")),
    (lambda queue, _: queue.key("history"), ("XDEL", "1000-0")),
    (lambda queue, _: queue.key("profile"), ("HSET", "ended", "12345")),
    (lambda queue, _: queue.key("token", "more"), ("HSET", "state", "live")),
]


@one_way
def test_a_copy_that_differs_anywhere_does_not_run(pair: tuple[Queue, Queue]) -> None:
    here, there = pair
    stage = everything(here)
    here.shampoo.ops.pause_profile()
    transfer = Transfer(here.shampoo, there.shampoo)
    copied(transfer)
    for find, (command, *arguments) in TAMPERED:
        key = find(there, stage)
        kept = there.command("DUMP", key)
        there.command(command, key, *arguments)
        with pytest.raises(CopyDiffers, match=re.escape(key)):
            for _ in transfer.compare():
                pass
        there.command("DEL", key)
        if kept:
            there.command("RESTORE", key, 0, kept)
    there.command("SET", there.key("payload", stage.job), "another")
    assert Cli(here).run("move", "--to", there.engine.url).status == 1
    there.shampoo._transport.retry_seconds = 0
    with pytest.raises(Unavailable, match="paused"):
        there.shampoo.client("c").job_create(kind="k", project="p")
    there.command("DEL", there.key("payload", stage.job))
    assert Cli(here).run("move", "--to", there.engine.url).status == 0
    assert there.problems() == []


# Between the nodes of a cluster ---------------------------------------------------------------------------------


@pytest.fixture(scope="module", params=["valkey"])
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(program(request.param), tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture
def spread(cluster: Cluster) -> Iterator[Queue]:
    """A fresh profile in the cluster."""
    queue = opened(cluster.url)
    yield queue
    queue.close()


def move_atomically(cluster: Cluster, slot: int) -> None:
    """Let Valkey move a slot as a whole to the next node, and wait until it has."""
    holder = next(n for n, node in enumerate(cluster.nodes) if node.call("CLUSTER", "COUNTKEYSINSLOT", slot))
    here, there = cluster.nodes[holder], cluster.nodes[(holder + 1) % 3]
    here.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", there.call("CLUSTER", "MYID"))
    wait_until(
        lambda: bool(there.call("CLUSTER", "COUNTKEYSINSLOT", slot)) and holds(there, slot), "the slot has moved"
    )


def holds(node: Server, slot: int) -> bool:
    mine = node.call("CLUSTER", "MYID")
    return any(first <= slot <= last and owner[2] == mine for first, last, owner, *_ in node.call("CLUSTER", "SLOTS"))


def test_a_profile_moves_from_one_server_to_a_cluster_and_back(servers: dict[str, Server], spread: Queue) -> None:
    here = opened(servers["redis"].url, spread.profile)
    everything(here)
    (token,) = here.shampoo.registry.tokens()
    for source, target in ((here, spread), (spread, here)):
        source.shampoo.ops.pause_profile()
        assert Cli(source).run("move", "--to", target.engine.url).json["tokens"] == 1
        assert Cli(source).run("move", "--to", target.engine.url, "--forget").status == 0
        assert source.snapshot() == {} and target.problems() == []
    assert here.command("GET", build_key(GLOBAL_PROFILE, "token", token.token_id)) == f"tools {here.profile} w".encode()
    here.command("DEL", build_key(GLOBAL_PROFILE, "token", token.token_id), build_key(GLOBAL_PROFILE, "profiles"))
    here.close()


def test_a_slot_moves_as_a_whole_under_load(cluster: Cluster, spread: Queue) -> None:
    """Valkey 9 moves a slot atomically: nothing is paused, and no call fails."""
    slot = spread.slot
    everything(spread)
    with Load(cluster.url, spread.profile) as load:
        for _ in range(3):
            move_atomically(cluster, slot)
            load.go_on()
    load.check(spread)


@pytest.mark.parametrize("cluster", ["valkey", "redis"], indirect=True)
def test_a_slot_moves_key_by_key_while_its_profile_is_paused(cluster: Cluster, spread: Queue) -> None:
    """The classic way: a script never sees half a profile, for none runs meanwhile."""
    slot = spread.slot
    everything(spread)
    with Load(cluster.url, spread.profile) as load:
        for _ in range(2):
            spread.shampoo.ops.pause_profile("to another node")
            number = int(spread.command("HGET", spread.key("profile"), "seq"))
            move_slot(cluster, slot)
            assert int(spread.command("HGET", spread.key("profile"), "seq")) == number
            spread.shampoo.ops.resume_profile()
            load.go_on()
    load.check(spread)


@pytest.mark.slow
def test_a_slot_moves_to_and_fro_for_a_long_time_under_load(cluster: Cluster, spread: Queue) -> None:
    slot = spread.slot
    everything(spread)
    with Load(cluster.url, spread.profile, threads=4) as load:
        for n in range(12):
            if n % 2:
                move_atomically(cluster, slot)
            else:
                spread.shampoo.ops.pause_profile()
                move_slot(cluster, slot)
                spread.shampoo.ops.resume_profile()
            load.go_on(10)
    load.check(spread)
