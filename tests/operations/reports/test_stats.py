"""Job counts and the status report."""

import random
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

import pytest

from shampoo_queue import JobOutcome
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.manage.controls import PauseTarget
from shampoo_queue.operations.reports.counts import count_jobs
from shampoo_queue.storage.codec import format_timestamp
from tests.operations.helpers import PROJECT_A, WILDCARD
from tests.support.queue import Clock, Queue
from tests.support.sample_jobs import (
    COUNTED,
    PROJECTS,
    add_principals,
    create_sample_jobs,
    exhaust_job,
    expected_counts,
    expected_status,
    stored_jobs,
)


def by_kind(rows: Iterable[Mapping[str, Any]]) -> dict[str, dict[str, int]]:
    return {row["kind"]: {status: row[status] for status in COUNTED} for row in rows}


def test_counts_match_the_stored_jobs_in_every_scope(queue: Queue, clock: Clock) -> None:
    create_sample_jobs(queue, clock)
    for client_id, projects in (("star", PROJECTS), ("all", PROJECTS), ("a", ("a",)), ("one-b", ("b",))):
        counts = queue.shampoo.execute(count_jobs(Caller(client_id)))
        assert by_kind(counts.kinds) == expected_counts(queue, clock.now, projects), client_id
        assert {row["project"]: (row["failed"], row["exhausted"]) for row in counts.projects} == dict.fromkeys(
            projects, (2, 4)
        )
        assert not counts.partial


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(3))
def test_counts_stay_correct_under_random_operations(queue: Queue, clock: Clock, seed: int) -> None:
    rng, clients = random.Random(seed), add_principals(queue)
    queue.shampoo.ops.limit_kind("k", 3)
    for step in range(150):
        match rng.randrange(6):
            case 0 | 1:
                delay = rng.choice([0, 0, 20])
                options: Any = rng.choice([{}, {"priority": -1}, {"max_attempts": 1}, {"group": "g", "group_limit": 1}])
                clients["boss"].enqueue(
                    kind=rng.choice("kl"), project=rng.choice(PROJECTS), delay_seconds=delay, **options
                )
            case 2 | 3:
                claim = clients["all"].job_claim(lease_seconds=rng.choice([1, 30]))
                if claim and rng.random() < 0.6:
                    clients["all"].release(claim, delay_seconds=rng.choice([0, 10]))
            case 4:
                if claim := clients["star"].job_claim():
                    clients["star"].complete(claim)
            case 5:
                clock.advance(rng.choice([0.5, 5, 15]))
        if step % 30 == 29:
            expected = expected_counts(queue, clock.now)
            for scope in (WILDCARD, Caller("all")):
                assert by_kind(queue.shampoo.execute(count_jobs(scope)).kinds) == expected


def test_oldest_job_ignores_delayed_and_claimed_jobs(queue: Queue, clock: Clock) -> None:
    clients, started_at = add_principals(queue), format_timestamp(clock.now)
    queue.create(clients["boss"], project="a")
    clock.advance(100)
    queue.create(clients["boss"], kind="l", project="b")
    queue.create(clients["boss"], kind="m", project="a", delay_seconds=50)
    clock.advance(20)
    status = queue.shampoo.ops.status()
    assert {row["kind"]: row["oldest_seconds"] for row in status.kinds} == {"k": 120, "l": 20, "m": 0}
    assert (status.oldest_since, status.oldest_seconds) == (started_at, 120)
    clients["a"].job_claim()
    assert queue.shampoo.execute(count_jobs(PROJECT_A)).total["oldest_since"] == ""


def test_kind_with_only_a_last_attempt_is_counted(queue: Queue, clock: Clock) -> None:
    clients, ops = add_principals(queue), queue.shampoo.ops
    queue.create(clients["boss"], project="a")
    exhaust_job(clients["a"], "k", 60)
    ops.limit_kind("k", 3)
    assert [(row["claimed"], row["exhausted"], row["limit"]) for row in ops.status().kinds] == [(1, 0, 3)]
    clock.advance(60)
    assert [(row["claimed"], row["exhausted"]) for row in ops.status().kinds] == [(0, 1)]


def test_quarantined_job_is_counted_only_as_damaged(queue: Queue, clock: Clock) -> None:
    clients = add_principals(queue)
    (job_id,) = queue.create(clients["boss"], project="a")
    clients["a"].job_claim(lease_seconds=1)
    clock.advance(1)
    queue.command("DEL", queue.key("payload", job_id))
    assert not clients["a"].job_claim()
    assert +Counter(queue.shampoo.ops.status().jobs) == {"damaged": 1}
    queue.command("SET", queue.key("payload", job_id), "")
    queue.shampoo.ops.cancel(job_id, "corrupt")


def test_oldest_job_is_found_behind_higher_priorities(queue: Queue, clock: Clock) -> None:
    conductor = add_principals(queue)["boss"]
    for priority in (3, -5, 100, 0, 3):
        conductor.enqueue(kind="k", project="a", priority=priority)
        clock.advance(1)
    assert queue.shampoo.execute(count_jobs(PROJECT_A)).total["oldest_seconds"] == 5


def block_groups(queue: Queue, count: int, cause: str, *, project: str = "a", kind: str = "k") -> None:
    """Leave a job waiting in each of some new groups, which are ``full``, ``delayed`` or ``stopping``."""
    client = queue.principal(f"for {project}", project, conductor=True)
    jobs = [{"kind": kind, "project": project, "group": f"{kind}:{n}"} for n in range(count)]
    client.create_many(jobs * 2)
    claims = client.claim_many(count, kind=kind)
    assert len(claims) == count
    if cause == "delayed":
        client.finish_many(JobOutcome(claim, "failed", group_delay_seconds=600) for claim in claims)
    elif cause == "stopping":
        for claim in claims:
            client.cancel(claim.job_id)


@pytest.mark.parametrize("cause", ["full", "delayed", "stopping"])
def test_oldest_job_may_wait_for_its_group(queue: Queue, clock: Clock, cause: str) -> None:
    block_groups(queue, 1, cause, project="a:b")
    clock.advance(30)
    assert queue.shampoo.ops.status().oldest_seconds == 30


@pytest.mark.parametrize("group", [None, "g"])
def test_oldest_job_is_found_behind_a_job_that_keeps_its_place(queue: Queue, clock: Clock, group: str | None) -> None:
    client = queue.principal("c", "a", conductor=True)
    client.create_many([{"kind": "k", "project": "a", "group": group}] * 2)
    clock.advance(30)
    delay = 5 if group else 0  # as the pump does after a 429
    client.finish_many([JobOutcome(client.job_claim(), "deferred", group_delay_seconds=delay, keep_place=True)])
    clock.advance(1)
    assert queue.shampoo.ops.status().oldest_seconds == 31


def test_wait_of_a_retried_job_starts_at_the_retry(queue: Queue, clock: Clock) -> None:
    client = queue.principal("c", "a", conductor=True)
    job_id = client.enqueue(kind="k", project="a").job_id
    client.fail(client.job_claim())
    clock.advance(600)
    client.retry(job_id)
    client.finish_many([JobOutcome(client.job_claim(), "deferred", keep_place=True)])
    clock.advance(1)
    assert queue.shampoo.ops.status().oldest_seconds == 1


@pytest.mark.costly
def test_count_is_partial_if_groups_remain(unaudited: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.operations.reports.counts._MAX_GROUP_PAGES", 1)
    block_groups(unaudited, 501, "delayed")
    assert unaudited.shampoo.execute(count_jobs(unaudited.shampoo.operator)).partial
    assert not unaudited.shampoo.ops.status().partial


def test_oldest_job_is_found_behind_a_higher_priority_in_its_group(queue: Queue, clock: Clock) -> None:
    client = queue.principal("c", "a", conductor=True)
    for group, priority in [("g", 0), ("h", 0), ("g", 0), ("h", 0), ("g", 1)]:
        client.enqueue(kind="k", project="a", group=group, priority=priority)
        client.job_claim()
        clock.advance(1)
    assert queue.shampoo.ops.status().oldest_seconds == 3


@pytest.mark.costly
@pytest.mark.parametrize("cause", ["full", "delayed"])
def test_many_groups_do_not_hide_the_wait_of_another_queue(unaudited: Queue, cause: str) -> None:
    clock = unaudited.stop_clock()
    for count, project, kind in [(1_200, "a", "k"), (1, "a", "l"), (1, "b", "m")]:
        block_groups(unaudited, count, cause, project=project, kind=kind)
        clock.advance(10)
    status = unaudited.shampoo.ops.status()
    assert {row["kind"]: row["oldest_seconds"] for row in status.kinds} == {"k": 30, "l": 20, "m": 10}
    assert status.jobs["queued"] == 1_202


@pytest.mark.costly
@pytest.mark.parametrize("field", ["project", "kind"])
def test_only_a_thorough_count_passes_the_page_limit(
    unaudited: Queue, monkeypatch: pytest.MonkeyPatch, field: str
) -> None:
    monkeypatch.setattr("shampoo_queue.operations.reports.counts.MAX_QUEUE_PAGES", 1)

    def count(client_id: str, thorough: bool = False) -> tuple[int, bool]:
        counts = unaudited.shampoo.execute(count_jobs(Caller(client_id), thorough=thorough))
        return counts.total["queued"], counts.partial

    *jobs, last = ({"kind": "k", "project": "p", field: f"name{n}"} for n in range(251))
    unaudited.principal("star", "*")
    unaudited.principal("first", *{job["project"] for job in jobs}, conductor=True).create_many(jobs)
    assert count("star") == count("first") == (250, False)
    unaudited.principal("second", last["project"], conductor=True).create_many([last])
    assert count("star") == (250, True)
    unaudited.shampoo.registry.grant("first", last["project"])
    assert count("star", thorough=True) == count("first", thorough=True) == (251, False)


@pytest.mark.costly
@pytest.mark.parametrize("engine", ["memory", "embedded"], indirect=True)
def test_status_totals_match_the_stored_jobs(queue: Queue, clock: Clock) -> None:
    assert not queue.shampoo.ops.profile_exists()
    create_sample_jobs(queue, clock)
    assert queue.shampoo.ops.profile_exists()
    status = queue.shampoo.ops.status()
    unfinished = [job for job in stored_jobs(queue).values() if job["state"] in ("queued", "claimed")]
    expected = Counter(expected_status(job, clock.now) for job in unfinished)
    assert status.jobs == {**expected, "damaged": 0, "completed": 6, "failed": 6, "finished": 12}
    assert {row["project"]: row["jobs"] for row in status.projects} == Counter(job["project"] for job in unfinished)
    assert (status.partial, status.now) == (False, format_timestamp(clock.now))


def test_status_lists_active_controls(queue: Queue) -> None:
    queue.create(add_principals(queue)["boss"], project="a", payload="1234")
    ops = queue.shampoo.ops
    ops.pause("kind", "k")
    ops.limit_kind("l", 2)
    targets: tuple[tuple[PauseTarget, str], ...] = (
        ("project", "a"),
        ("project", ""),
        ("holder", "h/1"),
        ("principal", "all"),
    )
    for target, name in targets:
        ops.pause(target, name)
    ops.change_setting("max_jobs", 9)
    ops.change_setting("max_bytes", None)
    ops.pause_profile("upgrade")
    status = ops.status()
    assert status.controls == {
        "paused": "upgrade",
        "paused_kinds": ["k"],
        "limited_kinds": {"l": 2},
        "rate_limits": {},
        "drained": {"principals": ["all"], "holders": ["h/1"], "projects": ["", "a"]},
        "quotas": {"max_jobs": 9},
    }
    (project,) = status.projects
    assert project.items() >= {"project": "a", "jobs": 1, "bytes": 4, "drained": True}.items()
    assert [(row["kind"], row["paused"]) for row in status.kinds] == [("k", True)]


def test_status_reports_throughput(queue: Queue, clock: Clock) -> None:
    clients = add_principals(queue)
    queue.create(clients["boss"], 3, project="a")
    clock.advance(61)
    queue.create(clients["boss"], project="b")
    clients["a"].complete(clients["a"].job_claim())
    throughput = queue.shampoo.ops.status().throughput
    assert throughput["minute"] == {"created": 3, "claimed": 0, "completed": 0, "failed": 0, "retried": 0}
    assert throughput["hour"].items() >= {"created": 4, "claimed": 1, "completed": 1}.items()
    assert [minute["created"] for minute in throughput["minutes"][-3:]] == [0, 3, 1]


@pytest.mark.parametrize(("engine", "name"), [("embedded", "valkey"), ("redis7", "redis")], indirect=["engine"])
def test_status_describes_the_server(queue: Queue, name: str) -> None:
    (job_id,) = queue.create(add_principals(queue)["boss"], project="a", payload="x" * 5_000)
    status = queue.shampoo.ops.status()
    assert status.engine["name"] == name
    assert f"{name}_version:{status.engine['version']}" in queue.command("INFO").decode()
    assert status.persistence["aof"] is (name == "valkey")
    assert status.replication == {"role": "master", "replicas": 0, "link": None}
    sizes = [queue.command("MEMORY", "USAGE", queue.key(family, job_id)) for family in ("job", "payload")]
    assert (status.memory["bytes_per_job"], status.memory["eviction"]) == (sum(sizes), "noeviction")
    assert status.history["newest"] == status.history["events"] == len(queue.shampoo.history())


def test_status_works_when_server_commands_are_denied(queue: Queue) -> None:
    queue.create(add_principals(queue)["boss"], project="a")
    queue.command("ACL", "SETUSER", "default", "-config", "-memory", "-info")
    try:
        status = queue.shampoo.ops.status()
    finally:
        queue.command("ACL", "SETUSER", "default", "+@all")
    assert {status.persistence["appendfsync"], status.memory["bytes_per_job"], status.engine["name"]} == {None}
    assert status.jobs["queued"] == 1
