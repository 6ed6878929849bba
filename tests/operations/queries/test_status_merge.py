"""A pass over the jobs of a status costs jobs plus queues, and keeps the order of the status."""

import json
from collections.abc import Callable
from functools import partial

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.operations.queries.records import JobListing
from shampoo_queue.operations.queries.scope import run_query
from shampoo_queue.operations.queries.triage import JobFilter, group_failures, select_jobs
from tests.operations.helpers import PROJECT_A, count_commands, read_pages
from tests.support.cli import Cli
from tests.support.queue import Queue


def fail_jobs(boss: Client, kinds: range, each: int = 1) -> list[str]:
    """Fail jobs of all the kinds in turn, and return their IDs in the order in which they failed."""
    boss.create_many({"kind": f"k{kind:04}", "project": "a"} for _ in range(each) for kind in kinds)
    failed = []
    while claims := boss.claim_many(500):
        boss.finish_many(JobOutcome(claim, "failed", reason="down") for claim in claims)
        failed += [claim.job_id for claim in claims]
    return failed


def count_selected(queue: Queue, action: str, where: JobFilter) -> int:
    return len(queue.shampoo.execute(select_jobs(PROJECT_A, action, where)).events)


def count_grouped(queue: Queue) -> int:
    return sum(group.count for group in queue.shampoo.execute(group_failures(PROJECT_A, limit=None)).groups)


def count_printed(queue: Queue) -> int:
    lines = Cli(queue).run("job", "list", "--status", "failed", "--project", "a", "--all").out.splitlines()
    return len({json.loads(line)["job_id"] for line in lines})


@pytest.mark.integration
@pytest.mark.parametrize(
    "count", [partial(count_selected, action="retry", where=JobFilter(status="failed")), count_grouped, count_printed]
)
def test_a_job_costs_no_more_among_more_queues(unaudited: Queue, count: Callable[[Queue], int]) -> None:
    boss = unaudited.principal("a", "a", conductor=True)
    costs = []
    for kinds, jobs in ((range(250), 500), (range(250, 1_000), 2_000)):
        fail_jobs(boss, kinds, each=2)
        before = count_commands(unaudited)
        assert count(unaudited) == jobs
        costs.append((count_commands(unaudited) - before) / jobs)
    assert costs[1] < 1.3 * costs[0]


def test_a_page_of_all_failed_jobs_does_not_visit_the_queues(unaudited: Queue) -> None:
    failed = fail_jobs(unaudited.principal("a", "a", conductor=True), range(600))
    before = count_commands(unaudited)
    page = unaudited.shampoo.ops.jobs(status="failed", limit=5, brief=True)
    assert count_commands(unaudited) - before < 60
    assert [job.job_id for job in page.entries] == failed[:-6:-1]


@pytest.mark.costly
def test_a_limited_selection_has_the_latest_failures_of_all_queues(unaudited: Queue) -> None:
    failed = fail_jobs(unaudited.principal("a", "a", conductor=True), range(600), each=2)
    selection = unaudited.shampoo.execute(select_jobs(PROJECT_A, "retry", JobFilter(status="failed"), limit=700))
    assert list(selection.events) == failed[-700:]


@pytest.mark.costly
@pytest.mark.parametrize("change", ["added", "removed"])
def test_a_pass_lists_each_job_once_while_queues_come_and_go(unaudited: Queue, change: str) -> None:
    boss = unaudited.principal("a", "a", conductor=True)
    empty_queues = [f"a:k{kind:04}" for kind in range(1, 600, 2)]
    if change == "removed":
        unaudited.command("ZADD", unaudited.key("queues"), *(part for name in empty_queues for part in (0, name)))
    failed = fail_jobs(boss, range(0, 600, 2), each=4)
    listing = JobListing(PROJECT_A, status="failed", brief=True)
    first = unaudited.shampoo.execute(listing.read_page(10, None))
    if change == "removed":
        unaudited.command("ZREM", unaudited.key("queues"), *empty_queues)
    else:
        boss.create_many({"kind": name[2:], "project": "a"} for name in empty_queues)
    rest = read_pages(lambda cursor: unaudited.shampoo.execute(listing.read_page(70, cursor or first.cursor)))
    assert [job.job_id for job in (*first.entries, *rest)] == failed[::-1]


@pytest.mark.parametrize("grants", [["*"], ["a", "b", "c"]])
@pytest.mark.parametrize(("last", "expected"), [("a:k1", 2), ("b:k0", 3), ("b:k00", 3), ("bb:k0", 4), ("", 6)])
def test_the_server_ends_a_range_of_queues(queue: Queue, grants: list[str], last: str, expected: int) -> None:
    """Only the server can, because it sorts a caller's grants by its own locale."""
    boss = queue.principal("boss", "a", "b", "c", conductor=True)
    queue.principal("a", *grants)
    boss.create_many({"project": project, "kind": kind} for project in "abc" for kind in ("k0", "k1"))
    boss.claim_many(6)
    query = run_query(PROJECT_A, "job_list_by_status", "1", "", "100", '{"status": "claimed"}', "", "", last)
    _, _, rows, next_queue = queue.shampoo.execute(query)
    assert (len(rows), next_queue) == (expected, b"")
