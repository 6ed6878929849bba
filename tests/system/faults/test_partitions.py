"""The network parts a primary from its replica and from Sentinel: what was confirmed by a replica is never lost."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.contract.errors import NotDurable
from tests.project.deploy.load import Load, peopled
from tests.project.deploy.test_many_slots import judge
from tests.support.servers import SentinelTrio, wait_until
from tests.system.faults.conftest import Open
from tests.system.faults.island import Island
from tests.system.faults.stubborn import Stubborn


@pytest.fixture
def island(tmp_path: Path) -> Iterator[Island]:
    with Island(tmp_path) as island:
        yield island


@pytest.fixture
def trio(island: Island, binary: str, tmp_path: Path) -> Iterator[SentinelTrio]:
    """A primary on an island, its replica and three sentinels off it."""
    trio = SentinelTrio(binary, tmp_path, "--protected-mode", "no", "--unixsocket", "socket")
    for server in trio.servers:
        server.host = island.outside
    trio.primary.host, trio.primary.binary = island.inside, island.program(binary)
    with trio:
        yield trio


@pytest.mark.parametrize("binary", ["redis", pytest.param("valkey", marks=pytest.mark.slow)], indirect=True)
def test_what_a_replica_confirmed_outlives_a_partition_and_the_other_side_leaves_no_trace(
    island: Island, trio: SentinelTrio, opened: Open
) -> None:
    """Both sides work on for a while. The old primary's is lost as a whole once it follows the new one."""
    queue = opened(trio.url)
    peopled(queue)
    old = trio.primary
    beside = f"unix://{old.folder}/socket"
    with Stubborn(f"{trio.url}?socket_timeout=1", queue.profile, durability="replicated:1") as load:
        island.cut()
        with Load(beside, queue.profile) as cut_off:
            trio.wait_failover()
        asked: dict[str, Any] = {"durability": "replicated:1", "durability_seconds": 0.2}
        with Shampoo.connect(beside, profile=queue.profile, **asked) as alone, pytest.raises(NotDurable):
            alone.client("c").job_create(kind="load", project="p")
        island.join()
        wait_until(lambda: old.call("INFO", "replication").get("master_link_status") == "up", "the old primary follows")
        load.go_on()
    judge(queue, load)  # which knows every job, and so none of the other side's
    assert len(cut_off.created) > 0
