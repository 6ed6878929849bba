"""Moving data by replication and by slot migration, as the guide to backups describes."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from shampoo_queue.contract.errors import Unavailable
from tests.conftest import program
from tests.project.deploy.helpers import SERVERS
from tests.support.cli import Cli
from tests.support.cluster import move_slot, owns_slot
from tests.support.load import Load, add_principals, open_queue
from tests.support.servers import HOST, Cluster, Server, valkey, wait_until
from tests.support.writes import TOOL_WRITES, Scenario, Session

pytestmark = pytest.mark.integration


def test_replication_moves_a_profile_from_redis_to_valkey(tmp_path: Path) -> None:
    with (
        Server(program("redis"), tmp_path, "--repl-diskless-sync-delay", "0") as source,
        Server(valkey(), tmp_path, "--appendonly", "yes") as target,
        closing(open_queue(source.url)) as old,
    ):
        add_principals(old)
        _, queued = old.create(old.shampoo.client("c"), 2, project="p")
        target.call("REPLICAOF", HOST, source.port)
        wait_until(lambda: target.call("INFO", "replication")["master_link_status"] == "up", "the target has synced")
        claim = old.shampoo.client("w", holder="h").job_claim(lease_seconds=600)

        Cli(old).done("pause", "--whole-profile")
        offset = source.call("INFO", "replication")["master_repl_offset"]
        wait_until(lambda: target.call("INFO", "replication")["master_repl_offset"] >= offset, "the target catches up")
        target.call("REPLICAOF", "NO", "ONE")

        with closing(open_queue(target.url, old.profile)) as new:
            assert Cli(new).run("doctor").status == 0
            Cli(new).done("resume", "--whole-profile")
            target.restart()
            worker = new.shampoo.client("w", holder="h")
            assert worker.job_complete(job_id=claim.job_id, outcome="completed", fence=claim.fence).state == "completed"
            assert worker.job_claim().job_id == queued
        with old.connect(retry_seconds=0) as stale, pytest.raises(Unavailable, match="paused"):
            stale.client("w").job_claim()


@pytest.fixture(scope="module", params=SERVERS)
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    options = ("--cluster-node-timeout", "15000", "--appendonly", "yes")
    with Cluster(program(request.param), tmp_path_factory.mktemp("cluster"), *options) as cluster:
        yield cluster


def move_slot_atomically(cluster: Cluster, slot: int) -> None:
    source = next(node for node in cluster.nodes if owns_slot(node, slot))
    target = next(node for node in cluster.nodes if node is not source)
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.call("CLUSTER", "MYID"))
    wait_until(lambda: owns_slot(target, slot) and not owns_slot(source, slot), "the slot has moved")


def migrate_under_load(cluster: Cluster, migrate: Callable[[Cluster, int], object]) -> None:
    """Migrate two busy profiles, and assert that every job completes exactly once, also after every node restarts."""
    with closing(open_queue(cluster.url)) as first, closing(open_queue(cluster.url)) as second:
        loads = {}
        with ExitStack() as stack:
            for queue in (first, second):
                add_principals(queue)
                loads[queue] = stack.enter_context(Load(cluster.url, queue.profile, threads=2))
            for queue, load in loads.items():
                load.wait_for_progress()
                migrate(cluster, queue.slot)
                load.wait_for_progress()
        for queue, load in loads.items():
            load.drain_and_check(queue)
        cluster.stop()
        cluster.start()
        for queue, load in loads.items():
            load.drain_and_check(queue)


@pytest.mark.parametrize("cluster", ["valkey"], indirect=True)
def test_atomic_slot_migration_loses_no_jobs(cluster: Cluster) -> None:
    migrate_under_load(cluster, move_slot_atomically)


def test_key_by_key_slot_migration_loses_no_jobs(cluster: Cluster) -> None:
    migrate_under_load(cluster, move_slot)


def test_calls_never_see_a_partially_migrated_profile(cluster: Cluster) -> None:
    with closing(open_queue(cluster.url)) as queue, queue.connect(retry_seconds=0) as shampoo:
        scenario, session = Scenario(queue), Session(shampoo)
        scenario.claim_job()
        scenario.start_lane()
        before, checks = queue.contents(), 0

        def assert_all_tools_are_rejected() -> None:
            nonlocal checks
            checks += 1
            for write in TOOL_WRITES:
                with pytest.raises(Unavailable, match="another node") as raised:
                    write.run(session, scenario)
                assert raised.value.retryable and not raised.value.outcome_unknown
            with pytest.raises(Unavailable, match="another node"):
                session.conductor.lane_list()

        move_slot(cluster, queue.slot, batch_size=1, between_batches=assert_all_tools_are_rejected)
        assert checks == len(before) + 1
        assert queue.contents() == before
        assert scenario.worker.job_complete(job_id=scenario.job, outcome="completed").state == "completed"
