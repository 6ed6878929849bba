"""The network is slow or silently drops traffic. Calls take longer, but each is applied once."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from shampoo_queue import Shampoo
from tests.support.load import Load, add_principals
from tests.support.proxy import Proxy
from tests.support.queue import Queue
from tests.support.writes import JOB, Scenario
from tests.system.faults.helpers import Connect, both_modes

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("bytes_per_second", "delay"), [(1000, 0), (0, 0.2)], ids=["low_bandwidth", "high_latency"])
def test_load_over_a_slow_link(bytes_per_second: float, delay: float, queue: Queue, proxy: Proxy) -> None:
    add_principals(queue)
    with Load(proxy.url, queue.profile) as load:
        proxy.bytes_per_second, proxy.delay = bytes_per_second, delay
        load.wait_for_progress(1)
    load.drain_and_check(queue)


@both_modes
def test_call_succeeds_if_uploading_the_library_outlasts_the_timeout(
    scenario: Scenario, proxy: Proxy, connect: Connect
) -> None:
    session = connect(scenario, f"{proxy.url}?socket_timeout=1")
    scenario.queue.command("FUNCTION", "FLUSH")
    proxy.bytes_per_second = 70_000
    session.conductor.job_create(**JOB)
    assert scenario.queue.events().count("job.created") == 1


def test_half_open_connections_are_replaced(queue: Queue, proxy: Proxy) -> None:
    add_principals(queue)
    url = f"{proxy.url}?socket_timeout=1"
    with Shampoo.connect(url, profile=queue.profile, retry_seconds=30) as shampoo, ThreadPoolExecutor(1) as pool:
        waiter = pool.submit(shampoo.client("w").claim_wait, "late", timeout=90)
        with Load(url, queue.profile) as load:
            for _ in range(2):
                proxy.blackhole()
                load.wait_for_progress()
        load.drain_and_check(queue)
        assert not waiter.done()
        proxy.blackhole()
        job = queue.shampoo.client("c").job_create(kind="late", project="p")
        assert waiter.result().job_id == job.job_id
