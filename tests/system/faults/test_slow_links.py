"""Links are slow, long, or fall silent without a word: calls take their time, and each is still carried out once."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from shampoo_queue import Shampoo
from tests.project.deploy.load import Load, peopled
from tests.project.deploy.test_many_slots import judge
from tests.support.proxy import Proxy
from tests.support.queue import Queue
from tests.system.faults.stubborn import Stubborn

pytestmark = pytest.mark.parametrize(
    "engine", ["redis7", pytest.param("embedded", marks=pytest.mark.slow)], indirect=True
)


@pytest.mark.parametrize(("pace", "delay"), [(1000, 0), (0, 0.2)], ids=["1 kB a second", "0.4 s there and back"])
def test_jobs_pass_a_slow_link(pace: float, delay: float, queue: Queue, proxy: Proxy) -> None:
    peopled(queue)
    with Load(proxy.url, queue.profile) as load:
        proxy.bytes_per_second, proxy.delay = pace, delay
        load.go_on(1)
    judge(queue, load)


@pytest.mark.slow
def test_who_starts_behind_a_kilobyte_a_second_gets_through(queue: Queue, proxy: Proxy) -> None:
    """The first calls bring their scripts along, and take longer than they are waited for."""
    peopled(queue)
    queue.command("SCRIPT", "FLUSH")
    proxy.bytes_per_second = 1000
    load = Stubborn(proxy.url, queue.profile, threads=1)
    with load:
        pass
    judge(queue, load)


def test_connections_that_fall_silent_are_left_and_nothing_is_done_twice(queue: Queue, proxy: Proxy) -> None:
    """Half open: the other end is gone, and no packet says so. Callers at work and one who waits for work notice."""
    peopled(queue)
    url = f"{proxy.url}?socket_timeout=0.5"
    with Shampoo.connect(url, profile=queue.profile) as shampoo, ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(shampoo.client("w").claim_wait, "late", timeout=60)
        with Load(url, queue.profile) as load:
            for _ in range(3):
                proxy.blackhole()
                load.go_on()
        assert not waiting.done()
        proxy.blackhole()
        (late,) = queue.create(queue.shampoo.client("c"), kind="late", project="p")
        claim = waiting.result(60)
        assert claim.job_id == late
        shampoo.client("w").complete(claim)
    load.created.append(late)
    judge(queue, load)
