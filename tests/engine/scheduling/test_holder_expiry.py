"""The pause of a holder expires after seven days without a heartbeat or claim."""

from collections.abc import Callable

import pytest

from shampoo_queue import Client, admin
from shampoo_queue.contract.errors import JobNotFound, LimitReached
from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from shampoo_queue.operations.jobs.waiting import claim_or_register
from shampoo_queue.operations.jobs.workers import send_heartbeat
from tests.support.queue import Clock, Queue

DAY = 86_400
WEEK = 7 * DAY
HOLDER = "host/1"

SIGNS_OF_LIFE: dict[str, Callable[[Client], object]] = {
    "heartbeat": lambda client: client.execute(send_heartbeat(client.caller, "worker", ["k"], 1, 0)),
    "claim": lambda client: client.job_claim(),
    "long poll": lambda client: client.execute(claim_or_register(client.caller, ClaimSpec(1, ("k",), (60,)), "idle")),
}
each_sign_of_life = pytest.mark.parametrize("sign_of_life", SIGNS_OF_LIFE.values(), ids=SIGNS_OF_LIFE)


@pytest.fixture
def worker(queue: Queue, clock: Clock) -> Client:
    """A client whose holder has just been paused."""
    client = queue.principal("w", "p", holder=HOLDER)
    queue.shampoo.ops.pause("holder", HOLDER)
    return client


@pytest.fixture
def producer(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "p", conductor=True)


def paused_holders(queue: Queue) -> list[str]:
    return list(queue.shampoo.ops.status().controls["drained"]["holders"])


def findings(queue: Queue) -> list[admin.Finding]:
    return [finding for finding in admin.doctor(queue.shampoo) if finding.key != "test-clock"]


def holder_events(queue: Queue) -> list[str]:
    return [name for name in queue.events() if name.startswith("holder.")]


def test_pause_ends_after_seven_days(queue: Queue, clock: Clock, worker: Client, producer: Client) -> None:
    (job_id,) = queue.create(producer, project="p")
    clock.advance(WEEK - 0.001)
    assert paused_holders(queue) == [HOLDER]
    assert queue.shampoo.ops.explain_claim("w", holder=HOLDER).reason == "holder_drained"
    assert findings(queue) == []
    clock.advance(0.001)
    assert paused_holders(queue) == []
    assert queue.shampoo.ops.explain_claim("w", holder=HOLDER).reason == "claimable"
    assert findings(queue) == []
    assert worker.job_claim().job_id == job_id
    assert findings(queue) == []


@each_sign_of_life
def test_live_holder_stays_paused(
    queue: Queue, clock: Clock, worker: Client, producer: Client, sign_of_life: Callable[[Client], object]
) -> None:
    queue.create(producer, project="p")
    for _ in range(3):
        clock.advance(6 * DAY)
        assert not sign_of_life(worker)
    clock.advance(WEEK - 0.001)
    assert paused_holders(queue) == [HOLDER]
    assert findings(queue) == []
    clock.advance(0.001)
    assert paused_holders(queue) == []


def test_claim_counts_while_the_principal_is_paused_too(queue: Queue, clock: Clock, worker: Client) -> None:
    queue.shampoo.ops.pause("principal", "w")
    clock.advance(6 * DAY)
    worker.job_claim()
    clock.advance(6 * DAY)
    assert paused_holders(queue) == [HOLDER]


@each_sign_of_life
def test_late_call_does_not_revive_the_pause(
    queue: Queue, clock: Clock, worker: Client, sign_of_life: Callable[[Client], object]
) -> None:
    clock.advance(WEEK)
    sign_of_life(worker)
    assert paused_holders(queue) == []


@each_sign_of_life
@pytest.mark.usefixtures("worker")
def test_call_of_another_holder_removes_all_traces_but_the_history(
    queue: Queue, clock: Clock, producer: Client, sign_of_life: Callable[[Client], object]
) -> None:
    clock.advance(6 * DAY)
    sign_of_life(producer)
    clock.advance(DAY)
    sign_of_life(producer)
    event = queue.shampoo.history()[-1]
    assert (event.event, event.entity_id, event.actor) == ("holder.expired", HOLDER, "system")
    assert queue.command("HMGET", queue.key("profile"), "controls", "holders_due") == [None, None]
    stored = {key: value for key, value in queue.contents().items() if not key.endswith((":history", ":journal"))}
    assert HOLDER not in repr(stored)


@pytest.mark.usefixtures("worker")
def test_holders_expire_one_by_one(queue: Queue, clock: Clock, producer: Client) -> None:
    clock.advance(DAY)
    queue.shampoo.ops.pause("holder", "host/2")
    clock.advance(6 * DAY)
    producer.job_claim()
    assert paused_holders(queue) == ["host/2"]
    clock.advance(DAY)
    producer.job_claim()
    assert holder_events(queue) == ["holder.drained"] * 2 + ["holder.expired"] * 2


@pytest.mark.usefixtures("worker")
def test_pausing_again_restarts_the_seven_days(queue: Queue, clock: Clock) -> None:
    ops = queue.shampoo.ops
    clock.advance(6 * DAY)
    assert ops.pause("holder", HOLDER) is False
    clock.advance(6 * DAY)
    assert paused_holders(queue) == [HOLDER]
    clock.advance(DAY)
    assert ops.pause("holder", HOLDER) is True
    clock.advance(WEEK)
    assert ops.resume("holder", HOLDER) is False
    assert holder_events(queue) == ["holder.drained", "holder.expired"] * 2
    assert findings(queue) == []


@pytest.mark.usefixtures("worker")
def test_expired_pauses_do_not_count_towards_the_limit(queue: Queue, clock: Clock) -> None:
    ops = queue.shampoo.ops
    for number in range(99):
        ops.pause("holder", f"old/{number}")
    with pytest.raises(LimitReached):
        ops.pause("holder", "new")
    clock.advance(WEEK)
    assert ops.pause("project", "p") is True
    assert holder_events(queue).count("holder.expired") == 100


def test_principals_and_projects_stay_paused(queue: Queue, clock: Clock, worker: Client) -> None:
    queue.shampoo.ops.pause("principal", "w")
    queue.shampoo.ops.pause("project", "p")
    clock.advance(10 * WEEK)
    worker.job_claim()
    assert queue.shampoo.ops.controls()["drained"] == {"principals": ["w"], "holders": [], "projects": ["p"]}


def test_rejected_call_removes_nothing(queue: Queue, clock: Clock, worker: Client) -> None:
    clock.advance(WEEK)
    before = queue.contents()
    with pytest.raises(JobNotFound):
        worker.job_release(job_id="00000000-0000-4000-8000-000000000000")
    assert queue.contents() == before
