"""The job that every reader returns, and its log of attempts."""

from datetime import UTC, datetime, timedelta

import pytest

from shampoo_queue import AttemptError, Client
from shampoo_queue.contract import Attempt, Progress
from shampoo_queue.contract.errors import JobNotFound, UnknownLane
from tests.operations.helpers import MISSING_ID
from tests.support.queue import Clock, Queue

START = datetime(2027, 1, 15, 8, tzinfo=UTC)
DETAILS = {"result", "errors", "attempt_log", "progress", "values", "steps", "messages", "batches", "lane", "payload"}


def after(seconds: float) -> datetime:
    return START + timedelta(seconds=seconds)


def complete_next(client: Client, result: object) -> None:
    client.call("job_finish", {"job_id": client.job_claim().job_id, "outcome": "completed", "result": result})


@pytest.fixture
def boss(queue: Queue, clock: Clock) -> Client:
    return queue.principal("boss", "p", conductor=True)


def test_every_reader_returns_the_same_job(queue: Queue, boss: Client) -> None:
    lane_id = boss.lane_create(quorum_id=boss.quorum_open("p").quorum_id).lane_id
    job_id = boss.enqueue(kind="k", lane_id=lane_id).job_id
    boss.release(boss.job_claim(), error=AttemptError("Busy", "later"))
    complete_next(boss, {"sum": 5})
    job = boss.job(job_id)
    assert (job.result, job.errors[0].at, len(job.attempt_log)) == ('{"sum":5}', START, 2)
    assert job.lane and job.lane.lane_id == lane_id
    assert job == queue.shampoo.ops.job(job_id) == boss.wait(job_id)
    assert queue.shampoo.ops.jobs().entries == (job,)
    assert boss.call("job_get", {"job_id": job_id}) == job.model_dump(mode="json")
    assert boss.call("job_list")["jobs"] == [job.model_dump(mode="json", exclude=DETAILS)]


def test_job_has_its_options_and_its_claim(queue: Queue, boss: Client, clock: Clock) -> None:
    job_id = boss.enqueue(
        kind="k", project="p", priority=-7, max_attempts=2, group="g", group_limit=3, unique_key="u", delay_seconds=5
    ).job_id
    assert boss.job(job_id).due_at == after(5)
    clock.advance(5)
    claim = boss.job_claim(lease_seconds=60)
    boss.progress(claim, 0.5)
    job = boss.job(job_id)
    assert (job.priority, job.max_attempts, job.group, job.group_limit, job.unique_key) == (-7, 2, "g", 3, "u")
    assert (job.owner, job.holder, job.fence, job.progress) == ("boss", "h", claim.fence, Progress(0.5))
    assert (job.created_at, job.changed_at, job.lease_until, job.due_at) == (START, after(5), after(65), None)
    assert job.last_event == queue.shampoo.history()[-1].id
    assert queue.shampoo.ops.jobs(status="claimed").entries == (job,)


def test_payload_is_read_on_request_and_stays_out_of_the_repr(boss: Client) -> None:
    job_id = boss.enqueue(kind="k", project="p", payload="secret").job_id
    assert boss.job(job_id).payload is None
    job = boss.job(job_id, payload=True)
    assert job.payload == "secret"
    assert "secret" not in repr(job)


def test_missing_job_or_lane_raises(queue: Queue, boss: Client) -> None:
    for read in (boss.job, queue.shampoo.ops.job):
        with pytest.raises(JobNotFound):
            read(MISSING_ID)
    with pytest.raises(UnknownLane):
        queue.shampoo.ops.lane(MISSING_ID)


def test_listing_continues_after_large_results(queue: Queue, boss: Client) -> None:
    job_ids = queue.create(boss, 3, project="p")
    for _ in job_ids:
        complete_next(boss, ["x" * 600_000])
    sizes = [(job.job_id, len(job.result or "")) for job in queue.shampoo.ops.jobs().entries]
    assert sizes == [(job_id, 600_004) for job_id in reversed(job_ids)]


def test_log_has_each_attempt_however_it_ended(queue: Queue, boss: Client, clock: Clock) -> None:
    job_id = boss.enqueue(kind="k", project="p").job_id
    queue.principal("w", "p")
    worker = queue.shampoo.client("w", holder='höst "2"')
    claim = boss.job_claim()
    clock.advance(1)
    boss.release(claim)
    boss.defer(boss.job_claim(), delay_seconds=1)
    clock.advance(1)
    worker.job_claim(lease_seconds=60)
    clock.advance(60)
    claim = boss.job_claim()  # takes over the expired lease
    clock.advance(1)
    boss.fail(claim)
    clock.advance(1)
    boss.retry(job_id)
    claim = worker.job_claim()
    clock.advance(1)
    worker.complete(claim)
    assert boss.job(job_id).attempt_log == [
        Attempt(1, START, "boss", "h"),
        Attempt(2, after(2), "w", 'höst "2"'),
        Attempt(3, after(62), "boss", "h"),
        Attempt(1, after(64), "w", 'höst "2"'),
    ]


def test_cancelling_and_retrying_adds_no_attempt(boss: Client) -> None:
    job_id = boss.enqueue(kind="k", project="p").job_id
    boss.release(boss.job_claim())
    boss.cancel(job_id)
    boss.retry(job_id)
    assert boss.job(job_id).attempt_log == [Attempt(1, START, "boss", "h")]


def test_log_keeps_the_last_25_attempts(boss: Client, clock: Clock) -> None:
    job_id = boss.enqueue(kind="k", project="p").job_id
    for _ in range(27):
        boss.fail(boss.job_claim())
        boss.retry(job_id)
        clock.advance(1)
    boss.job_claim()
    assert [attempt.started_at for attempt in boss.job(job_id).attempt_log] == [after(n) for n in range(3, 28)]


def test_log_outlives_the_history(unaudited: Queue) -> None:
    clock = unaudited.stop_clock()
    boss = unaudited.principal("boss", "p", conductor=True)
    job_id = boss.enqueue(kind="k", project="p").job_id
    boss.release(boss.job_claim())
    clock.advance(1)
    boss.complete(boss.job_claim())
    unaudited.command("XTRIM", unaudited.key("history"), "MAXLEN", 0)
    assert boss.job(job_id).attempt_log == [Attempt(1, START, "boss", "h"), Attempt(2, after(1), "boss", "h")]


def test_corrupt_job_stays_readable(unaudited: Queue) -> None:
    unaudited.stop_clock()
    boss = unaudited.principal("boss", "p", conductor=True)
    job_id = boss.enqueue(kind="k", project="p").job_id
    boss.job_claim()
    unaudited.command("HSET", unaudited.key("job", job_id), "attempt_log", "[1]\n?\n", "state", "?", "created_at", "?")
    job = boss.job(job_id)
    assert (job.status, job.state, job.attempt_log) == ("damaged", None, [Attempt(1, START, "boss", "h")])
