"""The work one query script does on the server stays bounded as the queue grows."""

import math
import re
from functools import partial
from itertools import pairwise
from typing import Any

import pytest

from shampoo_queue.operations.jobs.workers import list_workers, send_heartbeat
from shampoo_queue.operations.lanes import get_lane
from shampoo_queue.operations.queries.history import event_before, job_history, list_events
from shampoo_queue.operations.queries.records import list_claims, list_jobs, preview_job
from shampoo_queue.operations.queries.triage import group_failures
from shampoo_queue.operations.reports.counts import count_jobs
from shampoo_queue.operations.reports.explain import explain_claim, explain_job
from shampoo_queue.operations.reports.rates import read_rates
from shampoo_queue.storage.protocol import Operation
from tests.operations.helpers import PROJECT_A, WILDCARD, after_each_step
from tests.support.queue import Clock, Queue
from tests.support.sample_jobs import (
    add_principals,
    create_sample_jobs,
    exhaust_job,
)

pytestmark = pytest.mark.costly


def commands_per_call(queue: Queue, operation: Operation[Any], pattern: str = r"[hzx]\w+") -> list[int]:
    """Run a query and return how many data reads each of its script calls made."""

    def total() -> int:
        stats = queue.command("INFO", "commandstats").decode()
        return sum(map(int, re.findall(rf"^cmdstat_{pattern}:calls=(\d+)", stats, re.MULTILINE)))

    totals = [total()]
    queue.shampoo.execute(after_each_step(operation, lambda _: totals.append(total())))
    return [after - before for before, after in pairwise(totals)]


def assert_cost(queue: Queue, operation: Operation[Any], *, calls: int = 1, commands: int) -> None:
    costs = commands_per_call(queue, operation)
    assert len(costs) <= calls
    assert 0 < max(costs) <= commands


def test_deep_queue(unaudited: Queue) -> None:
    clients, check = add_principals(unaudited), partial(assert_cost, unaudited)
    lane_id = clients["boss"].lane_create(quorum_id=unaudited.shampoo.registry.quorum_open("a")).lane_id
    (job_id,) = unaudited.create(clients["boss"], lane_id=lane_id)
    clients["boss"].create_many([{"kind": "k", "project": "b"}] * 3_000)
    unaudited.principal("other", "b").claim_many(50)

    check(list_jobs(WILDCARD), commands=270)
    check(list_jobs(PROJECT_A, brief=True), calls=16, commands=270)
    check(list_jobs(WILDCARD, owner="nobody"), calls=22, commands=270)
    check(list_jobs(WILDCARD, lane_id=lane_id, brief=True), commands=10)
    check(list_events(PROJECT_A), calls=7, commands=30)
    check(list_events(WILDCARD, limit=1_000), calls=5, commands=10)
    check(read_rates(WILDCARD), calls=10, commands=600)
    check(event_before(unaudited.shampoo.operator, "1s"), commands=20)
    for scope in (WILDCARD, PROJECT_A):
        check(count_jobs(scope), commands=100)
        check(list_claims(scope), calls=3, commands=200)
        check(explain_job(scope, job_id), commands=45)
        check(preview_job(scope, job_id), commands=10)
        check(job_history(scope, job_id), commands=10)


@pytest.mark.parametrize("projects", [20, pytest.param(700, marks=pytest.mark.slow)])
def test_wide_queue(unaudited: Queue, projects: int) -> None:
    names, ops, check = [f"p{n}" for n in range(projects)], unaudited.shampoo.ops, partial(assert_cost, unaudited)
    conductor = unaudited.principal("boss", *names, conductor=True)
    for project in names:
        conductor.create_many({"kind": f"k{n}", "project": project} for n in range(30))
    claim, *_ = unaudited.principal("star", "*").claim_many(50)

    pages = math.ceil(projects * 30 / 250)
    check(count_jobs(WILDCARD, thorough=True), calls=pages, commands=4_000)
    check(list_workers(unaudited.shampoo.operator), calls=3 * pages + 2, commands=1_000)
    check(explain_job(unaudited.shampoo.operator, claim.job_id), commands=20)
    check(explain_claim(unaudited.shampoo.operator, "star"), calls=pages, commands=3_850)
    check(explain_claim(unaudited.shampoo.operator, "star", "k1"), calls=pages, commands=3_850)

    status, jobs = ops.status(), projects * 30
    assert not status.partial
    assert (status.jobs["queued"], status.jobs["claimed"]) == (jobs - 50, 50)
    assert sum(row["jobs"] for row in status.projects) == jobs
    assert ops.status(thorough=False).partial is (jobs > 5_000)


def test_counts_and_status_listings_do_not_read_the_history(queue: Queue, clock: Clock) -> None:
    create_sample_jobs(queue, clock)
    queue.command("RENAME", queue.key("history"), queue.key("history") + "-hidden")
    for scope in (WILDCARD, PROJECT_A):
        total = queue.shampoo.execute(count_jobs(scope)).total
        for status in ("failed", "exhausted", "claimed", "expired", "delayed", "retrying"):
            assert len(queue.shampoo.execute(list_jobs(scope, status=status)).entries) == total[status] > 0
    queue.command("RENAME", queue.key("history") + "-hidden", queue.key("history"))


def test_retrying_jobs_are_found_without_reading_queued_or_delayed_ones(queue: Queue) -> None:
    boss = queue.principal("boss", "a", conductor=True)
    queue.create(boss, 300, project="a")
    boss.create_many([{"kind": "k", "project": "a", "delay_seconds": 60}] * 300)
    boss.release(boss.job_claim(), reason="boom", delay_seconds=600)
    assert queue.shampoo.ops.failures().groups[0].retrying == 1
    assert_cost(queue, group_failures(boss.caller), calls=3, commands=25)


def test_job_with_a_long_history(queue: Queue) -> None:
    clients = add_principals(queue)
    (job_id,) = queue.create(clients["boss"], project="a")
    for _ in range(20):
        exhaust_job(clients["a"], "k", None)
        queue.shampoo.ops.retry(job_id)
    assert len(queue.shampoo.history(job_id, limit=1_000)) == 221
    assert_cost(queue, job_history(PROJECT_A, job_id, limit=1_000), calls=2, commands=210)
    assert_cost(queue, list_jobs(WILDCARD, owner="nobody"), commands=20)


def test_workers_with_many_grants(unaudited: Queue) -> None:
    unaudited.stop_clock()
    grants = [part for n in range(999) for part in (f"grant:p{n}", 1)]
    for n in range(12):
        client = unaudited.principal(f"w{n}", "a")
        unaudited.command("HSET", unaudited.key("principal", f"w{n}"), *grants)
        client.execute(send_heartbeat(client.caller, "1", ["k"], 4, 0))

    assert max(commands_per_call(unaudited, list_workers(client.caller), "hrandfield")) <= 5
    listing = client.execute(list_workers(client.caller))
    assert [row["concurrency"] for row in listing.workers] == [4] * 12


def test_lane_with_many_jobs(unaudited: Queue) -> None:
    boss = unaudited.principal("boss", "a", conductor=True)
    lane_id = boss.lane_create(quorum_id=unaudited.shampoo.registry.quorum_open("a")).lane_id
    boss.create_many([{"kind": "k", "lane_id": lane_id}] * 350)
    assert_cost(unaudited, get_lane(boss.caller, lane_id), calls=5, commands=320)
