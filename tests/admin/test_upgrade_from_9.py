"""`shampoo upgrade`, on profiles that are rewritten to schema 9: rates for each customer, and uncounted batches."""

from itertools import count, islice

import pytest

from shampoo_queue import Client, EngineError, JobOutcome
from shampoo_queue.admin.upgrade import UpgradeConnection, upgrade_steps
from shampoo_queue.contract.errors import JobNotFound
from shampoo_queue.contract.states import CompletionOutcome
from shampoo_queue.operations.batches import cancel_some, read_results
from shampoo_queue.storage.keys import prefix
from tests.engine.batches.helpers import counts, fill, finish, follow, statuses, uncounted
from tests.support.cli import Cli
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs, set_retention

OLD_NAMES = {"listing": "listing", "customer_claims": "claims", "rate_markers": "markers"}
HOUR = 3600

pytestmark = pytest.mark.usefixtures("clock")


@pytest.fixture
def client(queue: Queue) -> Client:
    return queue.principal("c", "p", conductor=True)


def downgrade(queue: Queue) -> None:
    """Rewrite the profile as version 2.0.0 stored it."""
    start = prefix(queue.profile)
    for key in queue.contents():
        family, colon, parts = key.removeprefix(start).partition(":")
        if family in OLD_NAMES:
            queue.command("RENAME", key, f"{start}rate_log::{OLD_NAMES[family]}{colon}{parts}")
        elif family == "batch_jobs" and parts.endswith(":results"):
            queue.command("DEL", key)
        elif family == "batch":
            queue.command("HDEL", key, "deleted_results", "last_position", "gap", "result_kinds")
    for member in queue.command("ZRANGE", queue.key("rechecks"), 0, -1):
        if member.startswith(b"queue "):
            at = int(queue.command("ZSCORE", queue.key("rechecks"), member))
            queue.command("ZADD", f"{start}rate_log::held", at, member.removeprefix(b"queue "))
            queue.command("ZREM", queue.key("rechecks"), member)
            queue.command("HSET", queue.key("profile"), "rates_due", at)
    queue.command("HSET", queue.key("profile"), "schema", 9)


def upgrade(queue: Queue) -> None:
    downgrade(queue)
    assert Cli(queue).done("upgrade")["upgraded"]


def use_up_rates(queue: Queue, client: Client) -> None:
    """Leave a held queue, the logs of two customers, a marker and the listing index."""
    queue.shampoo.ops.rate_limit_kind("a:b", "1/h", per="group")
    for group in (None, "g:1"):
        client.create_many([{"kind": "a:b", "project": "p", "group": group}] * 2)
    for claim in client.claim_many(4, kind="a:b"):
        client.complete(claim)
    client.enqueue(kind="a:b", project="p", group="unused")
    prune_jobs(queue)
    assert OLD_NAMES.keys() <= {key.split(":")[2] for key in queue.contents()}


@pytest.mark.costly
def test_upgrade_can_be_interrupted_after_any_step(queue: Queue, client: Client) -> None:
    use_up_rates(queue, client)
    fill(client, 600)
    expected = queue.contents()
    for length in count(1):
        downgrade(queue)
        with UpgradeConnection.connect(queue.engine.url, profile=queue.profile) as connection:
            is_interrupted = len(list(islice(upgrade_steps(connection), length))) == length
        if is_interrupted:
            with pytest.raises(EngineError, match="has not finished"):
                queue.connect()
            Cli(queue).done("upgrade")
        assert queue.contents() == expected
        if not is_interrupted:
            break
    assert length > 4


def test_customers_wait_for_their_rates_and_no_longer(queue: Queue, client: Client, clock: Clock) -> None:
    use_up_rates(queue, client)
    queue.command("HDEL", queue.key("profile"), "next_due")  # as version 1.x does, which knows no such timer
    upgrade(queue)
    assert len(client.claim_many(9, kind="a:b", lease_seconds=HOUR)) == 1
    clock.advance(HOUR - 1)
    assert not client.job_claim()
    clock.advance(1)
    assert len(client.claim_many(9, kind="a:b")) == 3


@pytest.mark.parametrize("kind", [":listing", ":held", ":claims:p:k"])
def test_kind_with_the_name_of_an_old_key_keeps_its_log(queue: Queue, client: Client, kind: str) -> None:
    queue.shampoo.ops.rate_limit_kind(kind, "1/h")
    queue.create(client, 2, kind=kind, project="p")
    assert client.job_claim()
    upgrade(queue)
    assert not client.job_claim()


@pytest.mark.costly
def test_large_batches_are_counted_and_release_their_dependents(queue: Queue, client: Client) -> None:
    large, job_ids = fill(client, 1_100)
    with uncounted(queue, large):
        client.cancel(job_ids[-1])
    small, _ = fill(client, 600, kind="small")
    report = follow(client, after=[small])
    with uncounted(queue, small):
        client.finish_many([JobOutcome(claim, "completed") for claim in client.claim_many(600, kind="small")])
    upgrade(queue)
    assert counts(client, large) == ("running", 1_099, 0, 1)
    assert counts(client, small) == ("completed", 0, 600, 0)
    assert client.job_claim(kind="follow_up").job_id == report


@pytest.mark.parametrize(
    ("outcomes", "expected"),
    [
        (["completed"], ("completed", 0, 1, 0)),
        (["failed"], ("failed", 0, 0, 1)),
        (["completed", "failed"], ("failed", 0, 0, 2)),  # nothing tells the two apart
    ],
)
def test_job_that_was_deleted_before_it_was_counted(
    queue: Queue, client: Client, outcomes: list[CompletionOutcome], expected: tuple[object, ...]
) -> None:
    set_retention(queue, keep_jobs=0, keep_failed=0)
    batch_id, _ = fill(client, len(outcomes))
    with uncounted(queue, batch_id):
        finish(client, *outcomes)
        prune_jobs(queue)
    upgrade(queue)
    assert counts(client, batch_id) == expected


def test_results_are_listed_and_deleted_ones_are_missed(queue: Queue, client: Client) -> None:
    def complete(results: list[str | None]) -> str:
        batch_id, _ = fill(client, len(results))
        claims = zip(client.claim_many(len(results)), results, strict=True)
        client.finish_many([JobOutcome(claim, "completed", result_json=text) for claim, text in claims][::-1])
        return batch_id

    damaged = complete(["1", "2"])
    set_retention(queue, keep_jobs=1)
    prune_jobs(queue)
    set_retention(queue, keep_jobs=10)
    whole = complete(["3", None, "4"])
    upgrade(queue)
    rows, _cursor = client.execute(read_results(client.caller, whole, partial=True))
    assert [row[2] for row in rows] == ["3", "4"]
    with pytest.raises(JobNotFound, match="deleted 1 of the results"):
        client.execute(read_results(client.caller, damaged))


def test_retry_that_was_not_counted_keeps_the_batch_from_ending(queue: Queue, client: Client) -> None:
    batch_id, _ = fill(client, 2)
    report = follow(client, after=[batch_id])
    (failed,) = finish(client, "failed")
    with uncounted(queue, batch_id):
        finish(client, "completed")
        client.retry(failed)
    upgrade(queue)
    assert (counts(client, batch_id), statuses(client, report)) == (("running", 1, 1, 0), ["blocked"])


@pytest.mark.parametrize(("outcome", "expected"), [("completed", "queued"), ("failed", "failed")])
def test_follow_ups_wait_although_their_batch_was_reported_as_missing(
    queue: Queue, client: Client, outcome: CompletionOutcome, expected: str
) -> None:
    batch_id, _ = fill(client, 1)
    follow_ups = follow(client, after=[batch_id]), follow(client, after_any=[batch_id])
    # This is what `doctor --repair` of version 1.x writes for a parent that is no job.
    queue.command("ZADD", queue.key("ended_parents"), 100, f"{batch_id} missing")
    queue.command("HSET", queue.key("profile"), "next_due", 0)
    upgrade(queue)
    client.job_claim(kind="other")
    assert statuses(client, *follow_ups) == ["blocked", "blocked"]
    finish(client, outcome)
    assert statuses(client, *follow_ups) == [expected, "queued"]


def test_first_claim_of_a_stored_job_knows_of_its_lane(queue: Queue, client: Client) -> None:
    lane_id = client.lane_create(quorum_id=client.quorum_open("p").quorum_id).lane_id
    job_id = client.job_create(kind="k", lane_id=lane_id).job_id
    assert queue.command("HDEL", queue.key("job", job_id), "attempts")
    upgrade(queue)
    assert client.job_claim().meta.may_have_lane


def test_interrupted_cancellation_goes_on_and_its_jobs_do_not_count(queue: Queue, client: Client) -> None:
    batch_id, _ = fill(client, 150, payload="x")
    client.execute(cancel_some(client.caller, batch_id))
    queue.command("RENAME", queue.key("finished", "batch_never_ran"), queue.key("finished", "never_ran"))
    queue.command("HDEL", queue.key("profile"), "batch_never_ran_bytes")
    queue.command("HSET", queue.key("profile"), "batches_due", 10**13)
    queue.command("HDEL", queue.key("batch", batch_id), "cancel_cursor", "cancellations", "last_position")
    queue.command("RENAME", queue.key("batch_upkeep"), queue.key("batch_times", "unfinished"))
    upgrade(queue)
    set_retention(queue, keep_failed=0)
    assert not client.job_claim()
    assert (counts(client, batch_id), prune_jobs(queue)) == (("failed", 0, 0, 150), 0)


@pytest.mark.costly
def test_later_job_does_not_wait_until_a_stored_batch_is_cleared(queue: Queue, client: Client) -> None:
    batch_id, _ = fill(client, 350)
    later = client.enqueue(kind="k", project="p").job_id
    upgrade(queue)
    client.execute(cancel_some(client.caller, batch_id))
    assert client.job_claim().job_id == later
    assert client.batch(batch_id).clearing
