"""Client clocks are wrong, or the server's clock jumps. Leases follow only the server's clock."""

import itertools
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import datetime
from functools import partial
from pathlib import Path

import pytest

from shampoo_queue.contract.errors import LeaseExpired
from tests.support.load import RetryingLoad, full_history
from tests.support.proxy import Kind, Proxy
from tests.support.queue import Clock, Queue
from tests.support.servers import Server, wait_until
from tests.support.writes import JOB, Scenario, Session, call_every_tool
from tests.system.faults import injection
from tests.system.faults.helpers import OpenScenario, both_servers

pytestmark = pytest.mark.integration

HOUR = 3600

SKEWED_WORKER = """
import sys, time
from shampoo_queue import Shampoo

with Shampoo.connect(sys.argv[1], profile=sys.argv[2]) as shampoo:
    worker = shampoo.client("w2")
    claim = worker.call("job_claim", {"lease_seconds": 60})
    assert not worker.job_claim(), "took over a live lease"
    worker.job_complete(job_id=claim["job_id"], outcome="completed")
    print(time.time(), claim["lease_until"])
"""


def server_time_ms(queue: Queue) -> int:
    seconds, microseconds = map(int, queue.command("TIME"))
    return seconds * 1000 + microseconds // 1000


def parse_ms(timestamp: str) -> int:
    return round(datetime.fromisoformat(timestamp).timestamp() * 1000)


def test_timestamps_are_the_servers_time_in_milliseconds(queue: Queue) -> None:
    conductor = Scenario(queue).conductor
    for _ in range(3):
        before = server_time_ms(queue)
        job = conductor.job_create(**JOB)
        after = server_time_ms(queue)
        assert before <= parse_ms(queue.shampoo.history(job.job_id)[0]["at"]) <= after


@pytest.mark.slow
@pytest.mark.parametrize("hours", [-1, 1])
def test_leases_ignore_the_clients_clock(hours: int, queue: Queue, tmp_path: Path) -> None:
    Scenario(queue).claim_job()
    wall_clock = injection.WallClock(tmp_path)
    wall_clock.set_offset(hours * HOUR)
    before = server_time_ms(queue)
    command = [wall_clock.wrap(sys.executable), "-c", SKEWED_WORKER, queue.engine.url, queue.profile]
    client_time, lease_until = subprocess.check_output(command, text=True).split()
    assert round((float(client_time) - time.time()) / HOUR) == hours
    assert before <= parse_ms(lease_until) - 60_000 <= server_time_ms(queue)


def test_retry_deadline_ignores_the_wall_clock(proxy: Proxy, session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "time", partial(next, itertools.count(time.time(), HOUR)))
    proxy.plan(Kind.LOSE_REPLY)
    assert session.conductor.job_create(**JOB).replayed


def test_backward_jump_extends_only_existing_leases(scenario: Scenario, clock: Clock) -> None:
    scenario.create_jobs()
    worker = scenario.worker
    first, second = worker.claim_many(2, lease_seconds=300)
    clock.advance(-HOUR)
    assert not worker.job_claim()
    worker.release(second)
    assert worker.job_claim(lease_seconds=300).job_id == second.job_id
    clock.advance(HOUR + 299.999)
    assert worker.job_claim().job_id == second.job_id
    assert not worker.job_claim()
    clock.advance(0.001)
    assert worker.job_claim().job_id == first.job_id


def test_backward_jump_keeps_queued_jobs_claimable_and_in_order(scenario: Scenario, clock: Clock) -> None:
    scenario.create_jobs()
    clock.advance(-HOUR)
    new_job = scenario.conductor.job_create(**JOB).job_id
    assert [claim.job_id for claim in scenario.worker.claim_many(3)] == [scenario.job, scenario.other_job, new_job]


def test_fences_increase_across_backward_jumps(scenario: Scenario, clock: Clock) -> None:
    scenario.conductor.job_create(**JOB)
    fence = 0
    for _ in range(4):
        claim = scenario.worker.job_claim()
        assert claim.fence and claim.fence > fence
        fence = claim.fence
        clock.advance(-HOUR)
        scenario.worker.release(claim)


def test_every_tool_works_after_a_backward_jump(scenario: Scenario, clock: Clock, session: Session) -> None:
    clock.advance(-HOUR)
    call_every_tool(session, scenario)
    history = full_history(scenario.queue)
    assert [event.id for event in history] == list(range(1, len(history) + 1))
    assert history[0]["at"] > history[-1]["at"]


def test_request_ids_survive_a_backward_jump(scenario: Scenario, clock: Clock) -> None:
    job = scenario.conductor.job_create(**JOB, request_id="mine")
    clock.advance(-HOUR)
    assert scenario.conductor.job_create(**JOB, request_id="mine").job_id == job.job_id
    assert scenario.queue.events().count("job.created") == 1


def test_forward_jump_expires_all_leases_and_each_is_taken_over_once(scenario: Scenario, clock: Clock) -> None:
    scenario.conductor.create_many([JOB] * 10)
    expired = scenario.worker.claim_many(10)
    clock.advance(HOUR)
    with pytest.raises(LeaseExpired):
        scenario.worker.complete(expired[0])
    with ThreadPoolExecutor(4) as pool:
        claims = list(pool.map(lambda _: scenario.worker.job_claim(), range(20)))
    assert sorted(claim.job_id for claim in claims if claim) == sorted(claim.job_id for claim in expired)
    assert scenario.queue.events().count("job.reclaimed") == 10


@pytest.mark.slow
@both_servers
def test_load_survives_jumps_of_a_real_servers_clock(
    binary: str, tmp_path: Path, cleanup: ExitStack, open_scenario: OpenScenario
) -> None:
    wall_clock = injection.WallClock(tmp_path)
    server = cleanup.enter_context(Server(wall_clock.wrap(binary), tmp_path))
    queue = open_scenario(server.url).queue

    def set_offset(hours: int) -> None:
        wall_clock.set_offset(hours * HOUR)
        wait_until(lambda: round((server_time_ms(queue) / 1000 - time.time()) / HOUR) == hours, "the clock jumps")

    with RetryingLoad(server.url, queue.profile, leases_may_expire=True) as load:
        for hours in (1, 0, -1, 0, 2, 0, -2, 0):
            set_offset(hours)
            load.wait_for_progress()
    set_offset(3)  # Expires any lease that was taken while the clock was ahead.
    load.drain_and_check(queue)
