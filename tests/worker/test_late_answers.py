"""A worker whose queue answers late, or not at all, works on nothing that may be another's by now."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.worker import Job, Worker
from tests.support.proxy import Kind, Proxy
from tests.worker.bench import Bench, Running

pytestmark = pytest.mark.parametrize("engine", ["redis7"], indirect=True)


@pytest.fixture
def proxy(bench: Bench) -> Iterator[Proxy]:
    """A proxy before the bench's server, which knows the script of a claim."""
    assert bench.client.claim_many(1) == []
    pool = bench.queue.connection_options
    with Proxy((pool["host"], pool["port"])) as proxy:
        yield proxy


def test_a_claim_whose_answer_comes_after_its_lease_is_given_back_untouched(bench: Bench, proxy: Proxy) -> None:
    worker, begun = Worker(), list[int]()

    @worker.handles("k", lease_seconds=1)
    def handle(job: Job) -> None:
        begun.append(job.attempts)

    job_id, late = bench.create(), proxy.plan(Kind.HOLD_REPLY)
    with (
        Shampoo.connect(proxy.url, profile=bench.queue.profile) as shampoo,
        Running(worker, shampoo, burst=True) as running,
    ):
        late.await_met()
        time.sleep(1)
        late.release()
        assert running.end().completed == 1
    assert begun == [2]
    assert bench.events(job_id) == ["created", "claimed", "released", "claimed", "completed"]


def test_a_check_without_an_answer_is_no_leave_to_go_on(bench: Bench, proxy: Proxy) -> None:
    worker = Worker()

    @worker.handles("k", concurrency=1)
    def handle(job: Job) -> str:
        proxy.plan(Kind.LOSE_REPLY)
        with pytest.raises(Unavailable):
            job.check()
        return "unchecked"

    job_id = bench.create()
    with (
        Shampoo.connect(proxy.url, profile=bench.queue.profile, retry_seconds=0) as shampoo,
        Running(worker, shampoo, burst=True) as running,
    ):
        assert running.end().completed == 1
    assert bench.job(job_id).result_ref == "unchecked"
