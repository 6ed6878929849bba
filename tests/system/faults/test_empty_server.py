"""A Redis without persistence comes back empty, under an application that has never run `shampoo init`."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from shampoo_queue import App
from tests.support.servers import wait_until
from tests.system.faults.helpers import StartServer

pytestmark = pytest.mark.slow


def double(number: int) -> int:
    return 2 * number


def report() -> None: ...


@pytest.mark.parametrize("loss", ["restart", "flush"])
def test_producer_and_worker_carry_on(start_server: StartServer, loss: str, caplog: pytest.LogCaptureFixture) -> None:
    server = start_server("--appendonly", "no", "--save", "")
    producer = App(server.url, project="shop")
    consumer = App(server.url, project="shop")
    job = producer.job(double)
    consumer.job(double)
    consumer.job(cron="0 3 * * *")(report)
    with closing(producer), closing(consumer), ThreadPoolExecutor(1) as pool:
        run = pool.submit(consumer.run, signals=False)
        try:
            assert job.enqueue(1).result(timeout=60) == 2
            if loss == "flush":
                server.call("FLUSHALL")
            else:
                server.kill()
                server.revive()

            assert job.enqueue(2).result(timeout=60) == 4
            wait_until(lambda: len(producer.client.schedules()) == 1, "the schedule is stored again", 60)
        finally:
            consumer.worker.stop()
        assert run.result().completed == 2
    assert "data is gone" in caplog.text
