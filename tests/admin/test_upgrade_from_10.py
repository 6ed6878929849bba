"""`shampoo upgrade`, on a profile that is rewritten to schema 10, which has no inbox."""

import pytest

from shampoo_queue.operations.jobs.values import receive_text
from tests.support.cli import Cli
from tests.support.queue import Queue
from tests.support.waiting import ask


@pytest.mark.usefixtures("clock")
def test_exactly_the_waiting_jobs_are_added_to_the_inbox(queue: Queue) -> None:
    boss = queue.principal("boss", "p", conductor=True)
    waiting = [ask(boss), ask(boss, "a:b", kind="other", timeout=60)]
    boss.cancel(ask(boss))
    for delay in ("retrying", "stopping"):
        job_id = boss.enqueue(kind="k", project="p").job_id
        claim = boss.job_claim()
        boss.execute(receive_text(boss.caller, claim, "approval", None))
        if delay == "retrying":
            boss.release(claim, delay_seconds=60)
        else:
            boss.cancel(job_id)
            boss.retry(job_id)
    expected = queue.contents()

    queue.command("DEL", *(key for key in expected if ":inbox:" in key))
    for job_id in waiting:
        queue.command("HDEL", queue.key("job", job_id), "waiting_since")
    queue.command("HSET", queue.key("profile"), "schema", 10)

    assert Cli(queue).done("upgrade")["upgraded"]
    assert queue.contents() == expected
