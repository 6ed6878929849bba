"""`doctor` checks and repairs batches."""

import pytest

from shampoo_queue import Client, admin
from shampoo_queue.contract.errors import InvalidArgument, JobNotFound
from shampoo_queue.operations.batches import cancel_some, open_for_job, read_results
from tests.admin.helpers import codes
from tests.engine.batches.helpers import counts, fill, finish, follow, statuses, uncounted
from tests.support.queue import Queue
from tests.support.retention import prune_jobs, set_retention


@pytest.fixture
def client(queue: Queue) -> Client:
    return queue.principal("c", "p", conductor=True)


def test_healthy_batches_have_no_findings(queue: Queue, client: Client) -> None:
    batch_ids = [fill(client, 0)[0], fill(client, 1)[0], fill(client, 2)[0], fill(client, 1, close=False)[0]]
    for batch_id in batch_ids:
        follow(client, after=[batch_id])
        follow(client, after_any=[batch_id])
    finish(client, "failed", "failed")
    assert admin.doctor(queue.shampoo) == []


@pytest.mark.parametrize(
    ("command", "code"),
    [
        ("DEL batch_jobs:{batch}:pending", "index_missing"),
        ("DEL batch_jobs:{batch}:failed", "index_missing"),
        ("ZADD batch_jobs:{batch}:pending 1 {completed}", "index_stale"),
        ("ZADD batch_jobs:{batch}:failed 1 {follow_up}", "index_stale"),
        ("ZADD batch_jobs:gone:pending 1 {completed}", "index_stale"),
        ("DEL batches:all:*", "index_missing"),
        ("DEL batches:running:p", "index_missing"),
        ("ZADD batches:open:p 1 {batch}", "index_stale"),
        ("ZADD batch_times:failed 1 gone", "index_stale"),
        ("HSET batch:{batch} status open", "counter_mismatch"),
        ("HDEL profile batches_due", "index_missing"),
        ("DEL dependents:{batch}", "index_missing"),
        ("DEL readers:{batch}", "index_missing"),
    ],
)
def test_repair_restores_a_batch_without_ending_it(queue: Queue, client: Client, command: str, code: str) -> None:
    batch_id, _ = fill(client, 4)
    follow_up = follow(client, after_any=[batch_id])
    completed, _ = finish(client, "completed", "failed")
    name, key, *arguments = command.format(batch=batch_id, completed=completed, follow_up=follow_up).split()
    queue.command(name, queue.key(key), *arguments)
    assert code in codes(admin.doctor(queue.shampoo))
    assert all(finding.repaired for finding in admin.doctor(queue.shampoo, repair=True))
    queue.shampoo.ops.expire()
    assert (counts(client, batch_id), statuses(client, follow_up)) == (("running", 2, 1, 1), ["blocked"])


@pytest.mark.costly
@pytest.mark.parametrize(
    "command",
    [
        "DEL batch_upkeep",
        "HSET profile batches_due 9999999999999",
        "HDEL batch:{batch} cancel_cursor",
        "DEL batch_jobs:{batch}:stopping",
        "ZADD batch_jobs:{batch}:stopping 1 gone",
        "HDEL profile next_deadline",
    ],
)
def test_repair_restores_a_cancellation(queue: Queue, client: Client, command: str) -> None:
    batch_id, _ = fill(client, 110)
    claim = client.job_claim()
    client.execute(cancel_some(client.caller, batch_id))
    assert admin.doctor(queue.shampoo) == []
    name, key, *arguments = command.format(batch=batch_id).split()
    queue.command(name, queue.key(key), *arguments)
    findings = admin.doctor(queue.shampoo, repair=True)
    assert findings and all(finding.repaired for finding in findings)
    assert not client.job_claim()
    assert counts(client, batch_id) == ("running", 1, 0, 109)
    client.fail(claim)
    assert client.batch(batch_id).ended


def test_held_results_are_healthy_and_their_release_is_repaired(queue: Queue, client: Client) -> None:
    set_retention(queue, keep_jobs=0)
    batch_id, _ = fill(client, 1)
    report = follow(client, after=[batch_id])
    client.complete(client.job_claim(), result=1)
    prune_jobs(queue)
    assert admin.doctor(queue.shampoo) == []
    queue.command("DEL", queue.key("batch_upkeep"))
    assert codes(admin.doctor(queue.shampoo, repair=True)) == {"index_missing"}
    client.cancel(report)
    assert prune_jobs(queue) == 1


def test_repair_counts_what_was_not_counted_and_ends_the_batch(queue: Queue, client: Client) -> None:
    batch_id, _ = fill(client, 2)
    report = follow(client, after=[batch_id])
    with uncounted(queue, batch_id):
        finish(client, "completed", "completed")
    assert codes(admin.doctor(queue.shampoo)) == {"index_stale"}
    admin.doctor(queue.shampoo, repair=True)
    assert counts(client, batch_id) == ("completed", 0, 2, 0)
    assert client.job_claim().job_id == report


def test_total_below_the_counted_jobs_is_raised(queue: Queue, client: Client) -> None:
    batch_id, _ = fill(client, 2)
    queue.command("HSET", queue.key("batch", batch_id), "total", "garbage")
    assert codes(admin.doctor(queue.shampoo, repair=True)) == {"counter_mismatch"}
    assert client.batch(batch_id).total == 2


def test_repair_restores_what_links_a_batch_to_its_filler_duplicates_and_results(queue: Queue, client: Client) -> None:
    filler, holder = follow(client), client.enqueue(kind="other", project="p", unique_key="u").job_id
    fence = client.job_claim(kind="follow_up").fence or 0
    batch_id = client.execute(open_for_job(client.caller, "b", "p", filler, fence, "", 0))[0].batch_id
    client.create_many(
        [{"kind": "other", "unique_key": "u", "batch_id": batch_id}, {"kind": "k", "batch_id": batch_id}]
    )
    client.job_complete(job_id=client.job_claim(kind="k").job_id, outcome="completed", result_ref="r")
    assert codes(admin.doctor(queue.shampoo)) == set()
    queue.command("DEL", queue.key("dependents", filler), queue.key("dependents", holder))
    queue.command("DEL", queue.key("batch_jobs", batch_id, "results"))
    queue.command("HDEL", queue.key("batch", batch_id), "from_job", "gap")
    queue.command("HSET", queue.key("batch_fill", "gone"), "id", "")
    queue.command("ZADD", queue.key("batch_named", "gone"), 1, "id")
    assert codes(admin.doctor(queue.shampoo, repair=True)) == {"index_missing", "index_stale"}
    assert len(client.batch_results(batch_id, partial=True).results) == 1
    assert client.batch(batch_id).from_job == filler
    assert queue.problems() == []


def test_repair_counts_the_result_of_a_lost_job_as_gone(queue: Queue, client: Client) -> None:
    batch_id, _ = fill(client, 0)
    queue.command("ZADD", queue.key("batch_jobs", batch_id, "results"), 1, "lost")
    assert codes(admin.doctor(queue.shampoo, repair=True)) == {"index_stale"}
    with pytest.raises(JobNotFound):
        client.execute(read_results(client.caller, batch_id))


@pytest.mark.parametrize("damage", ["uncounted", "forgotten"])
def test_repair_finds_that_only_some_jobs_have_a_result(queue: Queue, client: Client, damage: str) -> None:
    batch_id, _ = fill(client, 2)
    client.complete(client.job_claim(), result=1)
    if damage == "uncounted":
        with uncounted(queue, batch_id):
            finish(client, "completed")
    else:
        finish(client, "completed")
        queue.command("HDEL", queue.key("batch", batch_id), "gap")
    before = queue.contents()
    assert admin.doctor(queue.shampoo)
    assert queue.contents() == before
    admin.doctor(queue.shampoo, repair=True)
    assert admin.doctor(queue.shampoo) == []
    with pytest.raises(InvalidArgument, match="only some jobs"):
        client.batch_results(batch_id)
