"""The clock of a real server is set while it works: every job ends once, and nobody waits longer than the step."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.project.deploy.load import peopled
from tests.project.deploy.test_many_slots import judge
from tests.support.servers import wait_until
from tests.system.faults.conftest import Open, Start
from tests.system.faults.injection import WallClock
from tests.system.faults.stubborn import Stubborn
from tests.system.faults.test_clocks import HOUR


@pytest.fixture
def wall(tmp_path: Path) -> WallClock:
    return WallClock(tmp_path)


@pytest.fixture
def binary(binary: str, wall: WallClock) -> str:
    """Each server program in turn, under a clock that the test sets."""
    return wall.program(binary)


def test_a_server_whose_clock_is_set_under_load_has_every_job_done_once(
    start: Start, opened: Open, wall: WallClock
) -> None:
    """An hour and two ahead and behind, and right again each time; leases expire early or late, and calls go on."""
    server = start()
    right = int(server.call("TIME")[0])
    queue = opened(server.url)
    peopled(queue)
    with Stubborn(server.url, queue.profile) as load:
        for step in (HOUR, -HOUR, 2 * HOUR, -2 * HOUR):
            wall.set(step)
            wait_until(lambda: abs(int(server.call("TIME")[0]) - right - step) < HOUR / 2, "the clock is set")  # noqa: B023
            load.go_on()
            wall.set(0)
            load.go_on()
    wall.set(2 * HOUR)  # what was created ahead of time can be claimed when that time comes
    judge(queue, load)
