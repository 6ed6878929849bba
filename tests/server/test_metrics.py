"""What ``/metrics`` reports, and to whom."""

import asyncio
import subprocess
from contextlib import closing
from typing import Any

import pytest

from shampoo_queue import AsyncShampoo, Shampoo, Unavailable
from shampoo_queue.operations.queries.scope import run_query
from shampoo_queue.operations.reports.rates import read_totals
from shampoo_queue.server.metrics import Metrics
from shampoo_queue.storage.protocol import Operation
from tests.server.helpers import (
    CLAIM,
    issue_token,
    read_metric,
    revoke,
    scrape,
)
from tests.support.http_server import RunningServer
from tests.support.programs import require
from tests.support.queue import Clock, Queue
from tests.support.servers import wait_until
from tests.support.waiting import ask


def test_scraping_requires_the_metrics_scope(server: RunningServer, queue: Queue, worker: str) -> None:
    revoked = revoke(queue, issue_token(queue, "scraper", scope="metrics"))
    assert [server.request("GET", "/metrics", token=t).status for t in (None, revoked, worker)] == [401, 401, 403]


@pytest.mark.costly
def test_job_counts_and_redis_statistics(server: RunningServer, queue: Queue, clock: Clock) -> None:
    boss = queue.principal("boss", "", conductor=True)
    queue.create(boss)
    for _ in range(5):
        boss.release(boss.job_claim())
    queue.create(boss, 15)
    boss.complete(boss.job_claim())
    for _ in range(2):
        boss.release(boss.job_claim(), delay_seconds=600)
    for lease_seconds in (1, 1, 1, 600, 600, 600, 600):
        boss.job_claim(lease_seconds=lease_seconds)
    clock.advance(10)
    text = scrape(server, queue)
    expected = {"exhausted": 1, "delayed": 0, "retrying": 2, "expired": 3, "claimed": 4, "queued": 5, "blocked": 0}
    assert read_metric(text, "shampoo_jobs", "status") == expected
    assert read_metric(text, "shampoo_finished_jobs", "status") == {"completed": 1, "failed": 0}
    assert read_metric(text, "shampoo_oldest_queued_seconds", "kind") == {"k": 10}
    for name, value in {"up": 1, "damaged_jobs": 0, "counts_partial": 0, "redis_memory_max_bytes": 0}.items():
        assert read_metric(text, f"shampoo_{name}") == {"": value}
    for name in ("memory_used_bytes", "clients", "script_calls_total", "script_seconds_total"):
        assert read_metric(text, f"shampoo_redis_{name}")[""] > 0


def test_jobs_that_wait_for_a_message(server: RunningServer, queue: Queue, clock: Clock) -> None:
    boss = queue.principal("boss", "p", "q", conductor=True)
    boss.enqueue(kind="plain", project="p", delay_seconds=600)
    for project in ("p", "q"):
        ask(boss, project=project)
        clock.advance(10)
    text = scrape(server, queue)
    assert read_metric(text, "shampoo_waiting_jobs", "kind") == {"k": 2, "plain": 0}
    assert read_metric(text, "shampoo_oldest_waiting_seconds", "kind") == {"k": 20, "plain": 0}


def count_outcomes(server: RunningServer, queue: Queue) -> dict[str, float]:
    return read_metric(scrape(server, queue), "shampoo_job_outcomes_total", "outcome")


@pytest.mark.costly
def test_servers_count_each_outcome_once(server: RunningServer, queue: Queue, clock: Clock) -> None:
    boss = queue.principal("boss", "", conductor=True)
    queue.create(boss)
    boss.release(boss.job_claim())
    boss.defer(boss.job_claim())
    boss.job_claim(lease_seconds=1)
    clock.advance(2)
    boss.fail(boss.job_claim())
    job_ids = queue.create(boss, 2)
    boss.job_claim()
    for job_id in job_ids:
        boss.cancel(job_id)
    expected = {"completed": 0, "failed": 1, "released": 1, "expired": 1, "deferred": 1, "cancelled": 2}
    assert count_outcomes(server, queue) == expected
    queue.create(boss)
    boss.complete(boss.job_claim())
    with RunningServer(queue.engine.url) as second:
        assert count_outcomes(second, queue) == expected | {"completed": 1}


@pytest.mark.costly
def test_wait_and_run_times_exclude_delays(server: RunningServer, queue: Queue, clock: Clock) -> None:
    boss = queue.principal("boss", "", conductor=True)
    boss.enqueue(kind="k", delay_seconds=100)
    for run_seconds in (1, 20):
        clock.advance(102)
        claim = boss.job_claim()
        clock.advance(run_seconds)
        boss.release(claim, delay_seconds=100)
    clock.advance(5_100)
    boss.job_claim()
    text = scrape(server, queue)
    assert read_metric(text, "shampoo_job_wait_seconds_sum", "kind") == {"k": 5_004}
    assert read_metric(text, "shampoo_job_wait_seconds_count", "kind") == {"k": 3}
    assert read_metric(text, "shampoo_job_run_seconds_sum", "kind") == {"k": 21}
    buckets = read_metric(text, "shampoo_job_run_seconds_bucket", "le")
    assert [buckets[bound] for bound in ("0.5", "1.0", "10.0", "30.0", "+Inf")] == [0, 1, 1, 2, 2]


def complete_and_count(shampoo: Shampoo, *kinds: str) -> dict[str, int]:
    boss = shampoo.client("boss")
    for kind in kinds:
        boss.job_create(kind=kind)
        boss.complete(boss.job_claim())
    return {kind: totals["completed"] for kind, totals in shampoo.execute(read_totals(shampoo.operator)).items()}


@pytest.mark.costly
def test_outcome_kinds_are_capped_and_none_leaves_other(queue: Queue) -> None:
    queue.principal("boss", "", conductor=True)
    kinds = [f"kind {n}" for n in range(110, 0, -1)]
    named = dict.fromkeys(kinds[:100], 1)
    assert complete_and_count(queue.shampoo, *kinds) == named | {"other": 10}
    assert complete_and_count(queue.shampoo, *[kinds[-1]] * 5, "a new kind") == named | {"other": 16}


def test_totals_restart_when_their_hash_is_too_large(queue: Queue) -> None:
    queue.principal("boss", "", conductor=True)
    queue.command("HSET", queue.key("metrics"), *(word for n in range(10_001) for word in (f"failed - {n}", "1")))
    assert complete_and_count(queue.shampoo, *["k"] * 40).keys() == {"k"}


def test_scrape_only_reads(server: RunningServer, queue: Queue) -> None:
    queue.principal("boss", "", conductor=True)
    complete_and_count(queue.shampoo, "k")
    token = issue_token(queue, "scraper", scope="metrics")
    before = queue.contents()
    assert server.request("GET", "/metrics", token=token).status == 200
    assert queue.contents() == before


def test_retention_problems_are_reported(queue: Queue, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.server.metrics.CACHE_SECONDS", 0)
    queue.principal("boss", "", conductor=True)
    complete_and_count(queue.shampoo, "k")

    def read_gauges() -> list[float]:
        text = scrape(server, queue)
        return [read_metric(text, f"shampoo_retention_{name}")[""] for name in ("over_limits", "failing")]

    with RunningServer(queue.engine.url) as server:
        assert read_gauges() == [0, 0]
        clock.advance(8 * 86_400)
        assert read_gauges() == [1, 0]
        queue.command("HSET", queue.key("profile"), "retention_error", "NOPERM")
        assert read_gauges() == [1, 1]
        queue.command("HDEL", queue.key("profile"), "retention_error")


def test_outcomes_are_counted_in_memory() -> None:
    with Shampoo.connect("memory://") as shampoo:
        shampoo.registry.add_principal("boss", conductor=True, grants=[""])
        assert [complete_and_count(shampoo, "k") for _ in range(2)] == [{"k": 1}, {"k": 2}]


@pytest.mark.costly
def test_token_sees_only_its_own_profile(server: RunningServer, queue: Queue) -> None:
    with closing(Queue(queue.engine)) as other:
        for profile in (queue, other):
            profile.create(profile.principal("boss", "", conductor=True))
        for profile in (queue, other, queue):
            assert set(read_metric(scrape(server, profile), "shampoo_jobs", "profile")) == {profile.profile}


def test_small_kinds_are_merged_into_other(server: RunningServer, queue: Queue) -> None:
    boss = queue.principal("boss", "", conductor=True)
    for n in range(25):
        queue.create(boss, 2 if n < 19 else 1, kind=f"kind-{n}")
    queue.create(boss, 5, kind="other")
    jobs = read_metric(scrape(server, queue), "shampoo_jobs", "kind", "status")
    expected = {f"kind-{n} queued": 2 for n in range(19)} | {"other queued": 11}
    assert {labels: count for labels, count in jobs.items() if count} == expected


def test_calls_are_counted_with_bounded_labels(queue: Queue, worker: str) -> None:
    with RunningServer(queue.engine.url) as server, server.connect() as waiting:
        server.call("job_claim", {}, worker)
        server.call("made_up", {}, worker)
        server.call("job_claim", {}, "invalid")
        waiting.sendall(server.encode("POST", CLAIM, b"{}", {"Prefer": "wait=30"}, worker))
        wait_until(lambda: queue.command("ZCARD", queue.key("sleepers")) == 1, "a claim is waiting")
        text = scrape(server, queue)
    calls = read_metric(text, "shampoo_tool_calls_total", "tool", "interface", "code")
    assert calls == {"job_claim http ok": 1, "other http unknown_tool": 1}
    assert read_metric(text, "shampoo_tool_seconds_count", "tool") == {"job_claim": 1, "other": 1}
    assert read_metric(text, "shampoo_auth_failures_total") == {"": 1}
    assert read_metric(text, "shampoo_tool_calls_in_flight") == {"": 1}


@pytest.mark.parametrize(("cache_seconds", "refreshed"), [(3_600, False), (0, True)])
def test_counts_are_cached(queue: Queue, monkeypatch: pytest.MonkeyPatch, cache_seconds: int, refreshed: bool) -> None:
    monkeypatch.setattr("shampoo_queue.server.metrics.CACHE_SECONDS", cache_seconds)
    with RunningServer(queue.engine.url) as server:
        scrape(server, queue)
        queue.create(queue.principal("boss", "", conductor=True))
        assert bool(read_metric(scrape(server, queue), "shampoo_jobs")) == refreshed


@pytest.mark.integration
def test_promtool_accepts_the_output(server: RunningServer, queue: Queue, conductor: str) -> None:
    server.call("job_create", {"kind": "k"}, conductor)
    server.call("job_claim", {}, conductor)
    command = [require("promtool"), "check", "metrics"]
    result = subprocess.run(command, input=scrape(server, queue), capture_output=True, check=False)
    assert (result.returncode, result.stdout, result.stderr) == (0, b"", b"")


def test_unserved_kinds_have_a_series(queue: Queue, server: RunningServer) -> None:
    boss = queue.principal("boss", "", conductor=True)
    queue.create(boss, 2, kind="served")
    queue.create(boss, 3, kind="forgotten")
    boss.job_claim(kind="served")
    assert read_metric(scrape(server, queue), "shampoo_unserved_jobs", "kind") == {"forgotten": 3}


@pytest.mark.parametrize(
    "script, problem, is_up",
    [("group_waits", "slow", True), ("group_waits", "down", False), ("queue_status", "slow", False)],
)
def test_only_running_out_of_time_among_the_groups_is_partial(
    queue: Queue, monkeypatch: pytest.MonkeyPatch, script: str, problem: str, is_up: bool
) -> None:
    boss = queue.principal("boss", "", conductor=True)
    boss.create_many([{"kind": "k", "group": "full"}] * 2)
    boss.job_claim()
    now = 0

    def query(scope: Any, name: str, *arguments: str) -> Operation[Any]:
        nonlocal now
        if name == script and problem == "down":
            raise Unavailable("connection refused")
        if name == script:
            now += 4
        return run_query(scope, name, *arguments)

    async def render() -> bytes:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as shampoo:
            monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: now)
            return await Metrics().render({queue.profile: shampoo})

    monkeypatch.setattr("shampoo_queue.operations.reports.counts.run_query", query)
    text = asyncio.run(render())
    assert read_metric(text, "shampoo_up") == {"": is_up}
    if is_up:
        assert read_metric(text, "shampoo_counts_partial") == {"": 1}
        assert read_metric(text, "shampoo_jobs", "status")["queued"] == 1
