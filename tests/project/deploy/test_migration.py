"""Moving data by slot migration."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing

import pytest

from shampoo_queue.contract.errors import Unavailable
from tests.conftest import program
from tests.project.deploy.helpers import SERVERS
from tests.support.cluster import move_slot, owns_slot
from tests.support.load import Load, add_principals, open_queue
from tests.support.servers import Cluster, wait_until
from tests.support.writes import TOOL_WRITES, Scenario, Session

pytestmark = pytest.mark.integration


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
