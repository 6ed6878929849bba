"""Bounds on the traffic, commands and keys that a client causes."""

import pytest

from shampoo_queue import Client
from shampoo_queue.contract import errors
from tests.client.helpers import JOB, MIB, count_commands, server_stat
from tests.support.queue import Clock, Queue


def test_oversized_payload_is_never_sent(queue: Queue, client: Client) -> None:
    before = server_stat(queue, "total_net_input_bytes")
    for payload in ("x" * (MIB + 1), "é" * (MIB // 2 + 1), "🧴" * (MIB // 4 + 1)):
        with pytest.raises(errors.InvalidArgument, match="payload is larger"):
            client.job_create(kind="k", payload=payload, project="p")
    assert server_stat(queue, "total_net_input_bytes") - before < MIB


def test_queries_and_completions_do_not_transfer_payloads(queue: Queue, client: Client) -> None:
    queue.create(client, 2, project="p", payload="x" * MIB)
    claim = client.job_claim()
    before = server_stat(queue, "total_net_output_bytes")
    client.complete(claim)
    client.job(claim.job_id)
    queue.shampoo.history()
    queue.shampoo.ops.job(claim.job_id)
    queue.shampoo.ops.jobs()
    queue.shampoo.ops.expire()
    assert server_stat(queue, "total_net_output_bytes") - before < MIB
    client.job_claim()
    assert server_stat(queue, "total_net_output_bytes") - before > MIB


def test_sequential_calls_share_one_idempotency_record(queue: Queue, client: Client) -> None:
    for _ in range(5):
        client.create_many([JOB])
        (claim,) = client.claim_many(1)
        client.release(claim)
        with pytest.raises(errors.JobNotClaimed):
            client.release(claim)
        with pytest.raises(errors.JobNotRetryable):
            queue.shampoo.ops.retry(claim.job_id)
        queue.shampoo.ops.cancel(claim.job_id, "unwanted")
    assert sum(":replay:" in key for key in queue.contents()) == 2  # The client's and the operator's.


@pytest.mark.costly
def test_claim_cost_is_independent_of_the_backlog_of_other_kinds(queue: Queue, client: Client, clock: Clock) -> None:
    costs = []
    for backlog in (10, 500):
        client.create_many([JOB] * backlog)
        queue.create(client, 2, kind="rare", project="p")
        client.job_claim(kind="rare")
        with count_commands(queue) as commands:
            assert client.job_claim(kind="rare")
        costs.append(commands)
    assert costs[0] == costs[1]
    assert costs[0]["fcall"] + costs[0]["evalsha"] == 1


def test_retried_jobs_do_not_starve_the_jobs_behind_them(queue: Queue, client: Client, clock: Clock) -> None:
    failing, healthy = queue.create(client, 3, project="p"), queue.create(client, 10, project="p")
    order = []
    while claim := client.job_claim():
        clock.advance(0.001)
        order.append(claim.job_id)
        if claim.job_id in failing:
            client.release(claim)
    assert order == failing + healthy + failing * 4
