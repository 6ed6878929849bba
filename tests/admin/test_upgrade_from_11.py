"""`shampoo upgrade`, on a profile that is rewritten to schema 11."""

import pytest

from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.jobs.values import receive_text
from tests.engine.batches.helpers import fan_out, fill, finish, open_batch, start_filler
from tests.support.cli import Cli
from tests.support.queue import Clock, Queue
from tests.support.waiting import ask


@pytest.mark.parametrize("schema", [11, 1112])
def test_waiting_job_is_listed_under_each_message_that_it_lacks(queue: Queue, clock: Clock, schema: int) -> None:
    boss = queue.principal("boss", "p", conductor=True)
    ask(boss, "legal")
    job_id = ask(boss, "answered")
    boss.send(job_id, "answered", True)
    claim = boss.job_claim()
    for name, timeout in [("too late", 0), ("finance", None), ("legal", 60)]:
        clock.advance(1)
        boss.execute(receive_text(boss.caller, claim, name, timeout))
    boss.defer(claim, delay_seconds=60)
    since = boss.job(job_id).waiting_since

    later = int(queue.command("HGET", queue.key("job", job_id), "waiting_since")) + 1000
    queue.command("HSET", queue.key("job", job_id), "waiting_for", f"{claim.fence} legal", "waiting_since", later)
    for project, kind in [("p", "k"), ("*", "")]:
        queue.command("DEL", queue.key("inbox", project, kind, "finance"))
        for name in ("", "legal"):
            queue.command("ZADD", queue.key("inbox", project, kind, name), later, job_id)
    queue.command("HSET", queue.key("profile"), "schema", schema)

    assert Cli(queue).done("upgrade")["upgraded"]
    (job,) = queue.shampoo.ops.jobs(waiting_for="finance").entries
    assert (job.job_id, job.waiting_for, job.also_waiting_for) == (job_id, "legal", ["finance"])
    assert job.waiting_since == since


@pytest.mark.costly
def test_batches_name_their_job_and_know_whether_their_results_are_whole(queue: Queue) -> None:
    client = queue.principal("c", "p", conductor=True)
    claim = start_filler(client)
    whole, uneven = fan_out(client, claim, 1, "whole"), fan_out(client, claim, 2, "uneven")
    for _ in range(2):
        client.complete(client.job_claim(kind="k"), result=1)
    client.enqueue(kind="k", project="p", unique_key="u")
    skipping, _ = fill(client, 1, unique_key="u")
    for number in range(500):  # more than one step converts
        open_batch(client, claim, str(number))

    for key in queue.contents():
        if ":batch:" in key or ":job:" in key:
            queue.command("HDEL", key, "from_job", "gap", "result_kinds", "batches")
    queue.command("HSET", queue.key("profile"), "schema", 11)
    assert Cli(queue).done("upgrade")["upgraded"]

    assert [batch.name for batch in client.job(claim.job_id).batches] == [str(n) for n in range(499, 474, -1)]
    assert (client.batch(whole).from_job, len(client.batch_results(whole).results)) == (claim.job_id, 1)
    finish(client, "completed", "completed")
    for batch_id, problem in [(uneven, "only some jobs"), (skipping, "unique_key")]:
        with pytest.raises(InvalidArgument, match=problem):
            client.batch_results(batch_id)
