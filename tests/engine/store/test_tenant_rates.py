"""The statistics of calls that each count the jobs of many queues."""

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.reports.rates import Bucket, read_kind_rates, read_rates, read_totals
from tests.support.queue import Clock, Queue

PROJECTS = ["", "a:b", "100%3A", *(f"p{n}" for n in range(57))]
KINDS = ["email", "pdf:render"]


def run_jobs(client: Client, clock: Clock) -> None:
    """Give every queue a job that waits for 2 seconds, runs for 3, and completes if it is an email."""
    client.create_many({"kind": kind, "project": project} for project in PROJECTS for kind in KINDS)
    clock.advance(2)
    claims = client.claim_many(len(PROJECTS) * len(KINDS))
    clock.advance(3)
    client.finish_many(JobOutcome(claim, "completed" if claim.kind == "email" else "failed") for claim in claims)


def read_counts(bucket: Bucket) -> tuple[float | None, ...]:
    counts = bucket["created"], bucket["claimed"], bucket["completed"], bucket["failed"]
    return *counts, bucket["wait_ms"], bucket["run_ms"]


@pytest.mark.parametrize("engine", ["embedded", "evalsha"], indirect=True)
def test_each_job_counts_once_for_its_project_and_kind(queue: Queue, clock: Clock) -> None:
    client, execute = queue.principal("boss", *PROJECTS, conductor=True), queue.shampoo.execute
    for _ in range(2):
        run_jobs(client, clock)
        assert queue.command("HLEN", queue.key("metrics_recent")) <= 100
        clock.advance(60)

    totals = execute(read_totals(queue.shampoo.operator))
    durations = {"wait 2500": 120, "wait sum": 240_000, "run 5000": 120, "run sum": 360_000}
    assert totals == {"email": durations | {"completed": 120}, "pdf:render": durations | {"failed": 120}}
    for n, (grant, jobs) in enumerate([("*", 120), *((project, 2) for project in PROJECTS[:4])]):
        caller = queue.principal(f"reader{n}", grant).caller
        hour = execute(read_rates(caller, "day"))[-1]
        assert read_counts(hour) == (2 * jobs, 2 * jobs, jobs, jobs, 2_000, 3_000)
        for window in ("hour", "day"):
            by_kind = execute(read_kind_rates(caller, window))
            assert {kind: read_counts(buckets[-1]) for kind, buckets in by_kind.items()} == {
                "email": (jobs, jobs, jobs, 0, 2_000, 3_000),
                "pdf:render": (jobs, jobs, 0, jobs, 2_000, 3_000),
            }


def test_large_writes_store_only_the_queues_and_leave_hash_tables(queue: Queue, clock: Clock) -> None:
    run_jobs(queue.principal("boss", *PROJECTS, conductor=True), clock)
    escaped = ["", "a%3Ab", "100%253A", *PROJECTS[3:]]
    names = {f"{project}:{kind}" for project in escaped for kind in KINDS}
    hashes = {
        key: fields for key, (_, fields) in queue.contents().items() if ":rates:kinds:" in key or ":claimed:" in key
    }
    assert [fields.keys() for fields in hashes.values()] == [names] * 3
    assert {queue.command("OBJECT", "ENCODING", key) for key in hashes} == {b"hashtable"}


def test_call_empties_the_recent_counts_only_at_its_end(queue: Queue, clock: Clock) -> None:
    client = queue.principal("boss", *PROJECTS, conductor=True)
    for kind in KINDS:
        client.create_many({"kind": kind, "project": project} for project in PROJECTS)
    assert queue.command("HLEN", queue.key("metrics_recent")) == 0, "no count is left for a second rewrite"


def test_kinds_that_first_appear_in_one_call_each_get_a_place_in_the_totals(queue: Queue, clock: Clock) -> None:
    client = queue.principal("boss", "a", "b", conductor=True)
    client.create_many({"kind": kind, "project": project} for project in "ab" for kind in "klm")
    client.claim_many(6)
    places = queue.command("HMGET", queue.key("metrics"), *(f"order - {kind}" for kind in "klm"))
    assert places == [b"0", b"1", b"2"]


def test_queues_beyond_a_thousand_share_a_row_for_each_kind(unaudited: Queue) -> None:
    unaudited.stop_clock()
    projects = [f"p{n}" for n in range(60)]
    client = unaudited.principal("boss", *projects, conductor=True)
    for kind in range(20):  # every second call empties the recent counts, and the ninth time fills the bucket
        client.create_many({"kind": f"k{kind}", "project": project} for project in projects)
    for kind in (0, 19):
        client.create_many({"kind": f"k{kind}", "project": project} for project in projects)

    unaudited.principal("star", "*")
    by_kind = unaudited.shampoo.execute(read_kind_rates(Caller("star")))
    expected = {f"k{kind}": 120 if kind in (0, 19) else 60 for kind in range(20)}
    assert {kind: buckets[-1]["created"] for kind, buckets in by_kind.items()} == expected
    by_kind = unaudited.shampoo.execute(read_kind_rates(Caller("boss")))
    assert sum(buckets[-1]["created"] for buckets in by_kind.values()) == 1_000 + 60, "it sees no shared row"


@pytest.mark.parametrize(
    ("row", "created"),
    [("{index} 5 7", 6), ("{index} 5 x 7", 6), ("{index}0 5 7", 1), ("nonsense", 1)],
    ids=["short", "damaged", "another period", "no period"],
)
def test_incomplete_row_still_takes_counts(unaudited: Queue, row: str, created: int) -> None:
    index = unaudited.stop_clock().now // 300_000
    unaudited.command("HSET", unaudited.key("rates", "kinds", "hour", str(index)), "p0:email", row.format(index=index))
    client = unaudited.principal("boss", *PROJECTS, conductor=True)
    for kind in KINDS:
        client.create_many({"kind": kind, "project": project} for project in PROJECTS)
    by_kind = unaudited.shampoo.execute(read_kind_rates(unaudited.principal("tenant", "p0").caller))
    assert by_kind["email"][-1]["created"] == created
