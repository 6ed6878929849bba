"""`shampoo upgrade`, on a profile that is rewritten to schema 11, which lists a job under one message only."""

import pytest

from shampoo_queue.operations.jobs.values import receive_text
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
