"""The list of live workers."""

import threading

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.client import Client
from shampoo_queue.operations.jobs.workers import list_workers, remove_worker, send_heartbeat
from shampoo_queue.storage.codec import format_timestamp
from shampoo_queue.worker import Worker
from tests.support.http_server import RunningServer
from tests.support.queue import Clock, Queue
from tests.support.servers import wait_until


def beat(client: Client, worker_id: str = "1", running: int = 0) -> None:
    client.execute(send_heartbeat(client.caller, worker_id, ["k"], 4, running))


def listed(viewer: Client, field: str = "principal") -> list[object]:
    return [dict(row)[field] for row in viewer.execute(list_workers(viewer.caller)).workers]


@pytest.mark.parametrize("in_memory", [False, True])
def test_idle_worker_is_listed_until_it_stops(queue: Queue, in_memory: bool) -> None:
    with Shampoo.connect("memory://" if in_memory else queue.engine.url, profile=queue.profile) as shampoo:
        shampoo.registry.add_principal("w", grants=[""])
        worker = Worker()
        for kind in "kl":
            worker.handles(kind, concurrency=3)(lambda job: None)
        thread = threading.Thread(target=lambda: worker.run(shampoo, principal="w", concurrency=5, signals=False))
        thread.start()
        try:
            wait_until(lambda: bool(shampoo.ops.workers().workers), "the worker is listed")
            (row,) = shampoo.ops.workers().workers
        finally:
            worker.stop()
            thread.join()
        assert (row["principal"], row["kinds"], row["concurrency"], row["running"]) == ("w", ["k", "l"], 5, 0)
        wait_until(lambda: not shampoo.ops.workers().workers, "the worker is removed", 10)


def test_heartbeats_work_over_http(queue: Queue) -> None:
    viewer = queue.principal("w", "a")
    token = queue.shampoo.registry.issue_token("w").token
    with RunningServer(queue.engine.url) as server, Shampoo.connect(server.url, token=token) as shampoo:
        client = shampoo.client(holder="far/1")
        beat(client)
        assert listed(viewer, "holder") == ["far/1"]
        client.execute(remove_worker(client.caller, "1"))
        assert listed(viewer) == []


def test_leases_are_summarized_by_process(queue: Queue, clock: Clock) -> None:
    boss = queue.principal("boss", "", conductor=True)
    for holder, kind, lease in (("agent", "k", 5), ("busy", "k", 5), ("busy", "l", 90), ("busy", "k", 60)):
        queue.create(boss, kind=kind)
        queue.shampoo.client("boss", holder=holder).job_claim(lease_seconds=lease)
    clock.advance(10)
    beat(queue.shampoo.client("boss", holder="busy"), running=4)
    assert [tuple(row.values()) for row in queue.shampoo.ops.workers().workers] == [
        ("boss", "busy", ["k", "l"], 4, 2, 1, format_timestamp(clock.now), "live"),
        ("boss", "agent", ["k"], None, 0, 1, format_timestamp(clock.now - 10_000), "no_heartbeat"),
    ]


def test_heartbeat_supplies_the_count_beyond_the_claim_limit(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.operations.jobs.workers._MAX_CLAIMS", 1)
    boss = queue.principal("boss", "", conductor=True)
    for _ in queue.create(boss, 3):
        boss.job_claim()
    beat(boss, running=3)
    assert listed(boss, "running") == [3]


def test_crashed_workers_expire_and_are_cleared(queue: Queue, clock: Clock) -> None:
    client = queue.principal("w", "*")
    beat(client)
    beat(queue.principal("gone", "a"))
    clock.advance(29)
    assert listed(client) == ["gone", "w"]
    clock.advance(1)
    assert listed(client) == []
    clock.advance(3_570)
    beat(client, "2")
    assert queue.command("HLEN", queue.key("heartbeats", "w")) == queue.command("ZCARD", queue.key("workers")) == 1


@pytest.mark.costly
def test_crashed_workers_leave_room_for_new_ones(queue: Queue, clock: Clock) -> None:
    client = queue.principal("w", "a")
    for n in range(1_000):
        beat(client, str(n))
    clock.advance(30)
    beat(client, "new")
    assert listed(client, "concurrency") == [4]


def test_viewer_must_cover_all_grants_of_a_worker(queue: Queue) -> None:
    clients = {grants: queue.principal(f"w{grants.replace('*', 'x')}", *grants) for grants in ("", "a", "ab", "c", "*")}
    for client in clients.values():
        beat(client)
    assert listed(clients["a"]) == ["wa"]
    assert listed(clients["ab"]) == ["wa", "wab"]
    clients["c"].execute(remove_worker(clients["c"].caller, "1"))
    assert listed(clients["*"]) == ["w", "wa", "wab", "wx"]


@pytest.mark.costly
@pytest.mark.usefixtures("clock")
def test_storage_per_principal_is_bounded(queue: Queue) -> None:
    client = queue.principal("w", "a")
    client.execute(client.caller.run_script("worker_heartbeat", "0", "4", "0", "k" * 17_000))
    assert listed(client) == []
    client.execute(send_heartbeat(client.caller, "0", (f"{n:060}" for n in range(100)), 4, 0))
    assert listed(client) == ["w"]
    for n in range(1_001):
        beat(client, str(n))
    assert listed(client, "concurrency") == [4_000]


def test_truncated_listing_says_so(unaudited: Queue) -> None:
    unaudited.stop_clock()
    for name in "ab":
        beat(unaudited.principal(name, "p"))
    key = unaudited.key("heartbeats", "a")
    (heartbeat,) = unaudited.command("HVALS", key)
    unaudited.command("HSET", key, *(part for n in range(2_000) for part in (n, heartbeat)))
    listing = unaudited.shampoo.ops.workers()
    assert ([row["principal"] for row in listing.workers], listing.more) == (["a"], True)
