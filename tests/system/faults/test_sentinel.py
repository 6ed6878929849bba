"""Clients follow a Sentinel failover without being restarted."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.contract.errors import NotDurable, Unavailable
from tests.support.client_modes import MODES, ClientMode
from tests.support.load import Load, RetryingLoad
from tests.support.servers import SentinelTrio
from tests.support.writes import JOB, Session, call_every_tool
from tests.system.faults import injection
from tests.system.faults.helpers import OpenScenario, no_leaked_connections, replicate, wait_for_replication

pytestmark = pytest.mark.slow


@pytest.fixture
def sentinel(binary: str, tmp_path: Path, cleanup: ExitStack) -> SentinelTrio:
    return cleanup.enter_context(SentinelTrio(binary, tmp_path))


def test_existing_clients_follow_a_failover(
    sentinel: SentinelTrio, open_scenario: OpenScenario, cleanup: ExitStack
) -> None:
    """A failover takes seconds, so every sort of client shares this one."""
    scenario = open_scenario(sentinel.url)
    modes = [cleanup.enter_context(closing(ClientMode(name))) for name in MODES]
    with_retries = [Session(mode.open(scenario.queue, retry_seconds=30)) for mode in modes]
    without_retries = [Session(mode.open(scenario.queue, retry_seconds=0)) for mode in modes]

    def create_from_ten_threads() -> set[str]:
        with ThreadPoolExecutor(10) as pool:
            return set(pool.map(lambda _: scenario.conductor.job_create(**JOB).job_id, range(60)))

    job_ids = create_from_ten_threads()
    wait_for_replication(sentinel.replica, sentinel.primary)
    sentinel.failover()
    # Until it is demoted, the old primary accepts writes that it then discards. The sentinels take seconds to do this.
    replicate(sentinel.replica, sentinel.primary)
    sentinel.primary.call("FUNCTION", "FLUSH")  # As if the library had not been replicated yet.

    job_ids |= create_from_ten_threads()
    assert sentinel.primary.call("FUNCTION", "LIST")
    assert {claim.job_id for session in with_retries for claim in session.worker.claim_many(60)} == job_ids
    for session in without_retries:
        with suppress(Unavailable):  # Only the first call may reach the old primary.
            session.worker.job_claim()
        call_every_tool(session, scenario)


def test_close_leaves_no_connection_to_servers_or_sentinels(
    sentinel: SentinelTrio, open_scenario: OpenScenario
) -> None:
    queue = open_scenario(sentinel.url).queue
    for name in MODES:
        with no_leaked_connections(sentinel.servers), closing(ClientMode(name)) as mode:
            mode.open(queue).client("c").lane_list()


def test_replicated_writes_survive_a_frozen_primary(sentinel: SentinelTrio, open_scenario: OpenScenario) -> None:
    queue = open_scenario(sentinel.url).queue
    with RetryingLoad(f"{sentinel.url}?socket_timeout=1", queue.profile, durability="replicated:1") as load:
        with injection.frozen(sentinel.primary):
            sentinel.wait_failover()
        replicate(sentinel.replica, sentinel.primary)
        load.wait_for_progress()
    load.drain_and_check(queue)


@pytest.mark.parametrize("binary", ["redis"], indirect=True)
def test_replicated_writes_survive_a_split_brain(sentinel: SentinelTrio, open_scenario: OpenScenario) -> None:
    queue = open_scenario(sentinel.url).queue
    with RetryingLoad(f"{sentinel.url}?socket_timeout=1", queue.profile, durability="replicated:1") as load:
        with injection.partitioned(sentinel.primary) as isolated_url:
            sentinel.wait_failover()
            with Load(isolated_url, queue.profile) as isolated_load:
                isolated_load.wait_for_progress()
            isolated = Shampoo.connect(
                isolated_url, profile=queue.profile, durability="replicated:1", durability_seconds=0.1
            )
            with isolated, pytest.raises(NotDurable):
                isolated.client("c").job_create(**JOB)
        wait_for_replication(sentinel.replica, sentinel.primary)
        load.wait_for_progress()
    # This also shows that none of the isolated primary's jobs is left.
    load.drain_and_check(queue)
