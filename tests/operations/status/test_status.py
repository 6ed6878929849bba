"""What the operators' looks tell is what stands in the raw keys, and each of them is bounded."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import InvalidArgument, Unavailable
from shampoo_queue.storage.codec import format_timestamp
from shampoo_queue.storage.keys import SCHEMA
from tests.conftest import REAL
from tests.operations.queries.looks import PROJECTS, people, something_of_everything, spend, status, stored
from tests.operations.queries.test_bounds import exhausted
from tests.operations.status.ops import Ops
from tests.support.queue import Clock, Queue

on_memory_too = pytest.mark.parametrize("engine", ["memory", *REAL], indirect=True)
on_real_engines = pytest.mark.parametrize("engine", REAL, indirect=True)
ENDED = ("completed", "failed")


def counted(queue: Queue, clock: Clock) -> tuple[Counter[str], dict[str, Counter[str]]]:
    """Count the raw jobs by status: all, and those without an outcome by kind."""
    of_all, of_kind = Counter[str](), dict[str, Counter[str]]()
    for job in stored(queue).values():
        stands = status(job, clock.now)
        of_all[stands] += 1
        if stands not in ENDED:
            of_kind.setdefault(job["kind"], Counter())[stands] += 1
    return of_all, of_kind


# Status ---------------------------------------------------------------------------------------------------------


@on_memory_too
def test_counts_are_those_of_the_raw_keys(queue: Queue, clock: Clock) -> None:
    something_of_everything(queue, clock)
    found = Ops(queue).status()
    short = Ops(queue).status(thorough=False)
    assert (short.jobs, short.kinds, short.projects, short.partial) == (found.jobs, found.kinds, found.projects, False)
    of_all, of_kind = counted(queue, clock)
    assert {name: count for name, count in found.jobs.items() if name != "ended" and count} == {
        name: count for name, count in of_all.items() if name not in ENDED
    }
    assert found.jobs["ended"] == sum(of_all[name] for name in ENDED)
    names = ("queued", "delayed", "claimed", "expired", "exhausted")
    assert {row["kind"]: Counter({name: row[name] for name in names if row[name]}) for row in found.kinds} == of_kind
    open_jobs = Counter(job["project"] for job in stored(queue).values() if job["state"] not in ENDED)
    assert {row["project"]: row["jobs"] for row in found.projects} == open_jobs
    assert not found.partial and found.now == format_timestamp(clock.now)


@on_memory_too
def test_a_kind_that_has_only_a_last_attempt_running_is_counted(queue: Queue, clock: Clock) -> None:
    called = people(queue)
    queue.create(called["boss"], project="a")
    spend(called["a"], "k", 3_600)
    ops = Ops(queue)
    ops.limit_kind("k", 3)
    (row,) = ops.status().kinds
    assert (row["kind"], row["claimed"], row["exhausted"], row["limit"]) == ("k", 1, 0, 3)
    clock.advance(3_600)
    (row,) = ops.status().kinds
    assert (row["claimed"], row["exhausted"]) == (0, 1)


@on_real_engines
def test_what_operators_hold_back_is_told(queue: Queue) -> None:
    called = people(queue)
    queue.create(called["boss"], project="a", payload="1234")
    ops = Ops(queue)
    ops.pause_kind("k"), ops.limit_kind("l", 2)
    ops.drain("project", "a"), ops.drain("project", ""), ops.drain("holder", "h/1"), ops.drain("principal", "all")
    found = ops.status()
    assert found.held == {
        "paused": None,
        "paused_kinds": ["k"],
        "limited_kinds": {"l": 2},
        "drained": {"principals": ["all"], "holders": ["h/1"], "projects": ["", "a"]},
        "quotas": {},
    }
    assert found.projects == ({"project": "a", "jobs": 1, "bytes": 4, "drained": True},)
    assert [(row["kind"], row["paused"]) for row in found.kinds] == [("k", True)]
    ops.pause_profile("moving to another server")
    assert ops.status().held["paused"] == "moving to another server"


@on_memory_too
def test_the_oldest_and_the_pace_are_told(queue: Queue, clock: Clock) -> None:
    called = people(queue)
    queue.create(called["boss"], 3, project="a")
    clock.advance(61)
    queue.create(called["boss"], project="b")
    called["a"].complete(called["a"].job_claim())
    found = Ops(queue).status()
    assert (found.oldest_since, found.oldest_seconds) == (format_timestamp(1_800_000_000_000), 61.0)
    assert found.throughput["minute"] | {"events": 0} == {
        "events": 0,
        "created": 3,
        "claimed": 0,
        "completed": 0,
        "failed": 0,
        "exact": True,
    }
    hour = found.throughput["hour"]
    assert (hour["created"], hour["claimed"], hour["completed"]) == (4, 1, 1)
    assert sum(minute["created"] for minute in found.throughput["minutes"]) == 4


@on_real_engines
def test_the_server_is_told_as_it_is(queue: Queue) -> None:
    called = people(queue)
    called["boss"].job_create(kind="k", project="a", payload="x" * 5_000)
    found = Ops(queue).status()
    name, version = ("redis", "7.0.") if queue.engine.name == "redis7" else ("valkey", "9.")
    assert found.engine["name"] == name and found.engine["version"].startswith(version)
    assert found.persistence["aof"] is (queue.engine.name == "embedded")
    assert found.replication == {"role": "master", "replicas": 0, "link": None}
    weighed = [
        queue.command("MEMORY", "USAGE", queue.key(what, job)) for job in stored(queue) for what in ("job", "payload")
    ]
    assert found.memory["bytes_per_job"] == sum(weighed) > 5_000
    assert found.memory["used_bytes"] > 0 and found.memory["eviction"] == "noeviction"
    assert found.schema == str(SCHEMA) and len(found.scripts) == 12
    assert found.history["newest"] == found.history["events"] == len(queue.shampoo.history(limit=1000))


@on_real_engines
def test_a_server_that_keeps_its_settings_to_itself_still_has_a_status(queue: Queue) -> None:
    people(queue)
    queue.command("ACL", "SETUSER", "default", "-config", "-memory", "-info")
    try:
        found = Ops(queue).status()
    finally:
        queue.command("ACL", "SETUSER", "default", "+@all")
    assert found.persistence["appendfsync"] is None and found.memory["bytes_per_job"] is None
    assert found.engine["name"] is None and found.jobs["queued"] == 0


# Holders, lists, instants -----------------------------------------------------------------------------------------


@on_real_engines
def test_holders_are_those_of_the_raw_keys(queue: Queue, clock: Clock) -> None:
    something_of_everything(queue, clock)
    found = Ops(queue).who()
    claimed = [job for job in stored(queue).values() if job["state"] == "claimed"]
    live = Counter((job["owner"], job["holder"]) for job in claimed if int(job["lease_until"]) > clock.now)
    over = Counter((job["owner"], job["holder"]) for job in claimed if int(job["lease_until"]) <= clock.now)
    assert {(row["client_id"], row["holder"]): (row["claimed"], row["expired"]) for row in found.holders} == {
        name: (live[name], over[name]) for name in live | over
    }
    assert not found.more
    ends = {row["client_id"]: row["earliest_lease_until"] for row in found.holders}
    assert ends["all"] == format_timestamp(min(int(job["lease_until"]) for job in claimed if job["owner"] == "all"))


@on_real_engines
def test_lanes_are_given_page_by_page_newest_first(queue: Queue, clock: Clock) -> None:
    boss = people(queue)["boss"]
    quorums = {project: queue.shampoo.registry.open_quorum(project) for project in PROJECTS}
    made = []
    for n in range(230):
        project = PROJECTS[n % 3]
        made.append((boss.lane_create(quorum_id=quorums[project]).lane_id, project, n // 3 % 3))
    for lane_id, _, n in made:
        if n:
            boss.lane_set_state(lane_id=lane_id, state=("", "in_progress", "cancelled")[n])
    ops = Ops(queue)
    assert [lane["lane_id"] for lane in ops.pages("lanes", limit=7)] == [lane_id for lane_id, *_ in reversed(made)]
    assert [lane["lane_id"] for lane in ops.pages("lanes", project="")] == [
        lane_id for lane_id, project, _ in reversed(made) if project == ""
    ]
    found = ops.pages("lanes", state="cancelled", quorum_id=quorums["a"], limit=5)
    assert [lane["lane_id"] for lane in found] == [
        lane_id for lane_id, project, n in reversed(made) if project == "a" and n == 2
    ]
    assert ops.pages("lanes", assignee="nobody") == []
    with pytest.raises(InvalidArgument):
        ops.lanes(state="tired")


@on_real_engines
def test_jobs_are_given_page_by_page(queue: Queue, clock: Clock) -> None:
    something_of_everything(queue, clock)
    ops = Ops(queue)
    raw = stored(queue)
    assert {job["job_id"] for job in ops.pages("jobs", limit=7)} == set(raw)
    for wanted in ("exhausted", "expired", "delayed"):
        found = {job["job_id"] for job in ops.pages("jobs", status=wanted, project="a", limit=2)}
        assert found == {
            job_id for job_id, job in raw.items() if status(job, clock.now) == wanted and job["project"] == "a"
        }


@on_real_engines
def test_the_event_before_an_instant_is_found(queue: Queue, clock: Clock) -> None:
    boss = people(queue)["boss"]
    for _ in range(40):
        clock.advance(1.5)
        queue.create(boss, project="a")
    events = queue.shampoo.history(limit=1000)
    ops = Ops(queue)
    for since, instant in (("10s", clock.now - 10_000), ("1m", clock.now - 60_000), ("2500ms", clock.now - 2_500)):
        before = [event["id"] for event in events if event["at"] < format_timestamp(instant)]
        assert ops.event_before(since) == str(max(before, default=0))
        assert ops.event_before(format_timestamp(instant)) == ops.event_before(since)
    assert ops.event_before("2w") == "0" and ops.event_before("2999-01-01") == str(events[-1]["id"])
    for wrong in ("", "yesterday", "5", "-5s", "5y", "1e9s", None, "9999-99-99"):
        with pytest.raises(InvalidArgument):
            ops.event_before(wrong)


# In bulk --------------------------------------------------------------------------------------------------------


@on_real_engines
def test_each_job_of_a_batch_is_moved_or_refused_by_itself(queue: Queue) -> None:
    called = people(queue)
    jobs = queue.create(called["boss"], 150, project="a")
    nowhere = "6f2f1a52-0000-4000-8000-000000000000"
    ops = Ops(queue)
    done = ops.cancel_many([*jobs, nowhere, "no id", jobs[0]], "enough")
    assert done.moved == tuple(jobs)
    assert [code for _, code in done.refused] == ["job_not_found", "job_not_found", "job_already_terminal"]
    assert ops.requeue_many(jobs[:3]).moved == tuple(jobs[:3])
    assert ops.requeue_many(jobs[:3]).refused == tuple((job_id, "job_not_requeueable") for job_id in jobs[:3])
    assert queue.events(jobs[0]) == ["job.created", "job.failed", "job.requeued"]
    assert {event["actor"] for event in queue.shampoo.history(jobs[0])} == {"boss", "operator"}
    for wrong in ("", "x" * 513, None):
        with pytest.raises(InvalidArgument):
            ops.cancel_many(jobs, wrong)
    with pytest.raises(InvalidArgument):
        ops.requeue_many(["x"] * 1_001)
    assert ops.requeue_many([]).moved == ()


@on_real_engines
def test_a_batch_ends_where_the_queue_takes_no_move(queue: Queue) -> None:
    called = people(queue)
    jobs = queue.create(called["boss"], 5, project="a")
    ops = Ops(queue)
    ops.pause_profile()
    queue.shampoo._transport.retry_seconds = 0.0
    with pytest.raises(Unavailable):
        ops.cancel_many(jobs, "enough")
    ops.resume_profile()
    assert ops.cancel_many(jobs, "enough").moved == tuple(jobs)


# Depth ----------------------------------------------------------------------------------------------------------


def fill(queue: Queue, projects: int, kinds: int, jobs: int) -> dict[str, Any]:
    """Create jobs spread over projects and kinds; let some be claimed by several holders."""
    names = [f"p{n:03}" for n in range(projects)]
    boss = queue.principal("boss", *names, conductor=True)
    made = [{"kind": f"k{n % kinds:02}", "project": names[n // kinds % projects]} for n in range(jobs)]
    for n in range(0, jobs, 1_000):
        boss.create_many(made[n : n + 1_000])
    for n in range(5):
        queue.shampoo.client("boss", holder=f"h{n}").claim_many(40)
    return {"pairs": len({(job["kind"], job["project"]) for job in made}), "star": queue.principal("star", "*")}


@on_real_engines
@pytest.mark.parametrize(
    ("projects", "kinds", "jobs"),
    [(200, 50, 5_000), pytest.param(900, 90, 21_000, marks=pytest.mark.slow)],
    ids=["5,000", "21,000"],
)
def test_every_look_at_a_wide_queue_is_bounded(queue: Queue, projects: int, kinds: int, jobs: int) -> None:
    filled = fill(queue, projects, kinds, jobs)
    ops = Ops(queue)
    job_id = ops.jobs(limit=1).entries[0]["job_id"]
    ops.explain(job_id), ops.explain_claim("star"), ops.status(), ops.holders(), ops.lanes(), ops.event_before("1h")
    # A look, how many scripts it runs at most, and how many commands each of these sends at most.
    bounds = [
        ("status", lambda: ops.status(), 40 + 2 + 1 + 60 + 4, 2_000),
        ("status of top", lambda: ops.status(thorough=False), 2 + 2 + 1 + 60 + 4, 2_000),
        ("who", lambda: ops.holders(), 1, 4_500),
        ("explain", lambda: ops.explain(job_id), 1, 1_100),
        ("explain_claim", lambda: ops.explain_claim("star"), 1, 9_000),
        ("explain_claim of a kind", lambda: ops.explain_claim("star", "k01"), 1, 9_000),
        ("jobs", lambda: ops.jobs(), 1, 300),
        ("lanes", lambda: ops.lanes(), 1, 120),
        ("event_before", lambda: ops.event_before("1s"), 1, 70),
    ]
    for name, look, scripts, commands in bounds:
        ran, calls = exhausted(queue, look)
        print(f"{name}: {ran} scripts, {sum(calls.values())} commands")
        assert 0 < ran <= scripts, (name, calls)
        assert sum(calls.values()) <= commands * ran, (name, calls)
    found = ops.status()
    complete = filled["pairs"] <= 20_000
    assert found.partial is not complete
    if complete:
        assert sum(found.jobs[name] for name in ("queued", "claimed")) == jobs
    assert sum(row["jobs"] for row in found.projects) == jobs
    assert ops.status(thorough=False).partial is (filled["pairs"] > 1_000)
    assert sum(row["claimed"] for row in ops.holders().holders) == 200
    assert limit("star_projects") < projects
