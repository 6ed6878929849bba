"""The performance gate: each operation runs a known number of Redis commands, however large the queue is."""

from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest

from benchmarks.harness import Server, run_server
from shampoo_queue import JobOutcome
from tests.support.queue import Engine, Queue
from tests.support.servers import valkey

JOB: dict[str, Any] = {"kind": "build", "project": "web", "payload": "." * 100}

# Includes the commands that scripts call. If a change adds commands, justify it with `make bench BENCH=cost`.
EXPECTED = {
    "create_many of 25": 112,
    "job_create": 16,
    "job_claim, nothing queued": 10,
    "job_claim, any kind": 18,
    "renew": 8,
    "job_release": 18,
    "job_claim": 17,
    "job_complete": 16,
    "job_save, first step": 13,
    "job_save, later step": 14,
    "claim_many of 20": 93,
    "finish_many of 20": 73,
    "lane_create": 17,
    "lane_list of 1": 11,
    "lane_set_state": 17,
    "lane_review": 11,
    "lane_merge": 11,
}


def count_commands(server: Server, queue: Queue, quorum_id: str) -> dict[str, int]:
    """Run every operation once and return its command count."""
    client = queue.shampoo.client("conductor")
    counts = {}
    # Start just after a retention step, so that the next one, a hundred events later, is not counted.
    client.create_many([JOB] * (100 - queue.command("XLEN", queue.key("history")) % 100))

    def count(name: str, operation: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        before = server.count_commands()
        result = operation(*args, **kwargs)
        counts[name] = server.count_commands() - before
        return result

    count("create_many of 25", client.create_many, [JOB] * 25)
    count("job_create", client.job_create, **JOB)
    count("job_claim, nothing queued", client.job_claim, kind="other")
    claim = count("job_claim, any kind", client.job_claim)
    count("renew", client.renew, claim)
    count("job_release", client.job_release, job_id=claim.job_id)
    claim = count("job_claim", client.job_claim, kind="build")
    count("job_complete", client.job_complete, job_id=claim.job_id, outcome="completed")
    job_id = client.job_claim().job_id
    for name in ("first", "later"):
        count(f"job_save, {name} step", client.call, "job_save", {"job_id": job_id, "name": name, "step": True})
    claims = count("claim_many of 20", client.claim_many, 20, kind="build")
    count("finish_many of 20", client.finish_many, [JobOutcome(claim, "completed") for claim in claims])
    lane_id = count("lane_create", client.lane_create, quorum_id=quorum_id).lane_id
    count("lane_list of 1", client.lane_list, limit=1)
    count("lane_set_state", client.lane_set_state, lane_id=lane_id, state="in_progress")
    count("lane_review", client.lane_review, lane_id=lane_id, decision="submit")
    count("lane_merge", client.lane_merge, lane_id=lane_id, outcome="skipped")
    return counts


def test_command_counts_are_fixed_and_independent_of_queue_size() -> None:
    with run_server(valkey()) as server, closing(Queue(Engine("valkey", server.url, lambda: None))) as queue:
        queue.stop_clock()  # the first counts in each minute cost more
        client = queue.principal("conductor", "web", conductor=True)
        quorum_id = queue.shampoo.registry.quorum_open("web", ["conductor"])
        count_commands(server, queue, quorum_id)  # loads the scripts
        assert count_commands(server, queue, quorum_id) == EXPECTED

        client.create_many([JOB] * 2_000)
        for _ in range(100):
            client.lane_create(quorum_id=quorum_id)
        assert count_commands(server, queue, quorum_id) == EXPECTED


@pytest.mark.costly
def test_job_outside_any_batch_costs_no_further_command() -> None:
    with run_server(valkey()) as server, closing(Queue(Engine("valkey", server.url, lambda: None))) as queue:
        queue.stop_clock()
        client = queue.principal("conductor", "web", conductor=True)
        quorum_id = queue.shampoo.registry.quorum_open("web", ["conductor"])
        open_id, running_id = (client.batch_create("backfill", project="web").batch_id for _ in range(2))
        for batch_id in (open_id, running_id):  # their jobs share the queue, behind the measured ones
            client.create_many([JOB | {"batch_id": batch_id, "priority": -1}] * 50)
            client.enqueue(**JOB, after=[batch_id])
        client.batch_close(running_id)
        count_commands(server, queue, quorum_id)  # loads the scripts

        assert count_commands(server, queue, quorum_id) == EXPECTED
        assert [client.batch(batch_id).pending for batch_id in (open_id, running_id)] == [50, 50]
