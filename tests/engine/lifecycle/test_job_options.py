"""The options of `enqueue` and `create_many`, and `defer`. Delays are in test_delays.py."""

from datetime import UTC, datetime, timedelta, timezone
from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome, admin
from shampoo_queue.contract.errors import InvalidArgument
from tests.contract.helpers import last_event, rejected
from tests.support.bulk import collect_results
from tests.support.queue import Clock, Queue

JOB: dict[str, Any] = {"kind": "k", "project": "p"}


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "p", "q", conductor=True)


def enqueue(client: Client, payloads: str, **options: Any) -> None:
    """Create one job per character."""
    for payload in payloads:
        client.enqueue(**JOB | options, payload=payload)


def claim_all(client: Client, **arguments: Any) -> str:
    """Claim jobs one by one until there is none, and return their payloads."""
    payloads = ""
    while claim := client.job_claim(**arguments):
        payloads += claim.payload
    return payloads


@pytest.mark.parametrize(
    ("name", "values", "others"),
    [
        ("priority", [-101, 101, 1.0, "1", True, False], {}),
        ("max_attempts", [0, 101, 1.0, True], {}),
        ("run_at", [datetime(2027, 1, 1), 1_800_000_000, "2027-01-01", datetime.max.replace(tzinfo=UTC)], {}),
        ("delay_seconds", [0, 1], {"run_at": datetime(2027, 1, 1, tzinfo=UTC)}),
        ("group", ["", "x" * 301, "a\n", "\ud800", 1], {}),
        ("group_limit", [0, 100_001, True, 1.5], {"group": "g"}),
        ("group_limit", [1], {}),
    ],
)
def test_invalid_option_is_named_and_writes_nothing(
    queue: Queue, client: Client, name: str, values: list[Any], others: dict[str, Any]
) -> None:
    jobs = [JOB | others | {name: value} for value in values]
    messages = [rejected(queue, "invalid_argument", client.enqueue, **job).message for job in jobs]
    assert all(name in message for message in messages)
    assert [str(error) for error in collect_results(client.create_many, jobs)] == messages
    assert [rejected(queue, "invalid_argument", client.call, "job_enqueue", job).message for job in jobs] == messages


def test_enqueue_has_the_rights_and_request_ids_of_job_create(queue: Queue, client: Client) -> None:
    rejected(queue, "denied", queue.principal("w", "p").enqueue, **JOB, priority=1)
    job_id = client.job_create(**JOB, request_id="r").job_id
    assert client.enqueue(**JOB, priority=0, request_id="r").job_id == job_id
    rejected(queue, "request_id_reused", client.enqueue, **JOB, priority=1, request_id="r")


@pytest.mark.parametrize("engine", ["embedded", "memory"], indirect=True)
def test_options_combine_in_bulk(client: Client, clock: Clock) -> None:
    options = {"priority": 100, "delay_seconds": 1, "max_attempts": 2, "group": "😀" * 300, "group_limit": 2}
    client.create_many([JOB, *[JOB | options] * 3])
    clock.advance(1)
    assert [claim.meta.max_attempts for claim in client.claim_many(9)] == [2, 2, 5]


def test_priority_orders_a_project_across_kinds(client: Client) -> None:
    for payloads, priority, kind in (("g", -100, "k"), ("ef", 0, "l"), ("b", 1, "k"), ("cd", 1, "l"), ("a", 100, "m")):
        enqueue(client, payloads, priority=priority, kind=kind)
    assert claim_all(client) == "abcdefg"


def test_priority_is_kept_across_retries(queue: Queue, client: Client, clock: Clock) -> None:
    enqueue(client, "b")
    enqueue(client, "a", priority=1)
    outcome: Any
    for outcome in ("released", "deferred", "expired", "failed"):
        claim = client.job_claim(lease_seconds=1)
        assert claim.payload == "a"
        if outcome != "expired":
            client.finish_many([JobOutcome(claim, outcome, delay_seconds=1)])
        clock.advance(1)
    queue.shampoo.ops.retry(claim.job_id)
    assert claim_all(client) == "ab"


def test_priority_does_not_override_fairness(client: Client) -> None:
    enqueue(client, "ab", priority=-100)
    enqueue(client, "XYZ", priority=100, project="q")
    assert claim_all(client) == "aXbYZ"


def test_job_is_not_claimable_before_run_at(client: Client, clock: Clock) -> None:
    now = datetime.fromtimestamp(clock.now / 1000, timezone(timedelta(hours=-7)))
    enqueue(client, "b", run_at=now + timedelta(seconds=1, microseconds=1))
    enqueue(client, "a", run_at=datetime.min.replace(tzinfo=UTC))
    clock.advance(1)
    assert claim_all(client) == "a"
    clock.advance(0.001)
    assert claim_all(client) == "b"


@pytest.mark.parametrize("crashes", [True, False])
@pytest.mark.parametrize("max_attempts", [1, 3])
def test_server_enforces_max_attempts(client: Client, clock: Clock, max_attempts: int, crashes: bool) -> None:
    enqueue(client, "a", max_attempts=max_attempts)
    for attempt in range(1, max_attempts + 1):
        for _original_and_replay in range(2):
            claim = client.job_claim(lease_seconds=1, request_id=str(attempt))
            assert (claim.attempts, claim.meta.max_attempts) == (attempt, max_attempts)
        if not crashes:
            client.release(claim)
        clock.advance(1)
    assert not client.job_claim()


def test_full_group_blocks_no_other_job(client: Client) -> None:
    enqueue(client, "ab--", group="g", group_limit=2)
    enqueue(client, "c-", group="h")
    enqueue(client, "d")
    assert claim_all(client) == "abcd"
    enqueue(client, "e-", group="g", project="q")
    assert claim_all(client) == "e"


@pytest.mark.parametrize("outcome", ["completed", "failed", "released", "deferred", "expired", "cancelled"])
def test_freed_slot_goes_to_the_next_job(queue: Queue, client: Client, clock: Clock, outcome: Any) -> None:
    enqueue(client, "abc", group="g")
    (claim,) = client.claim_many(3, lease_seconds=1)
    if outcome == "expired":
        clock.advance(1)
    elif outcome == "cancelled":
        queue.shampoo.ops.cancel(claim.job_id, "enough")
        client.finish_many([JobOutcome(claim, "stopped")])
    else:
        client.finish_many([JobOutcome(claim, outcome)])
    assert [(claim.payload, claim.attempts) for claim in client.claim_many(3)] == [("b", 1)]


def test_renewed_lease_keeps_its_slot(client: Client, clock: Clock) -> None:
    enqueue(client, "ab", group="g", max_attempts=1)
    client.renew(client.job_claim(lease_seconds=1), lease_seconds=2)
    for expected in ("", "b"):
        clock.advance(1)
        assert claim_all(client) == expected


def test_grouped_jobs_keep_their_place_in_the_project(client: Client) -> None:
    enqueue(client, "b", group="g", group_limit=9)
    enqueue(client, "c")
    enqueue(client, "d", group="g", group_limit=9)
    enqueue(client, "a", group="g", group_limit=9, priority=1)
    assert claim_all(client) == "abcd"


@pytest.mark.parametrize("count", [3, 40])
@pytest.mark.parametrize("by_kind", [True, False])
def test_group_spans_kinds_in_order(client: Client, count: int, by_kind: bool) -> None:
    kinds = [f"k{n:02}" for n in reversed(range(count))]
    client.create_many(JOB | {"kind": kind, "group": "g"} for kind in kinds)
    outcomes: list[JobOutcome] = []
    for kind in kinds:
        _, (claim,) = client.finish_and_claim(outcomes, 2, kind=kind if by_kind else None)
        assert claim.kind == kind
        assert not client.job_claim()
        outcomes = [JobOutcome(claim, "completed")]


def test_defer_refunds_the_attempt_and_the_fence_still_rises(queue: Queue, client: Client) -> None:
    enqueue(client, "a", max_attempts=1)
    fences = []
    for _ in range(7):
        claim = client.job_claim()
        assert claim.attempts == 1 and claim.fence
        assert client.defer(claim, reason="busy").state == "queued"
        fences.append(claim.fence)
    assert fences == sorted(set(fences))
    expected = {"event": "job.deferred", "from": "claimed", "to": "queued", "attempts": 0, "reason": "busy"}
    assert last_event(queue, claim.job_id).items() >= expected.items()


def test_history_shows_the_delay_and_group_of_a_deferral(queue: Queue, client: Client) -> None:
    enqueue(client, "a")
    job_id = client.defer(client.job_claim(), delay_seconds=1.5, group="g").job_id
    assert last_event(queue, job_id).items() >= {"delay_ms": 1_500, "group": "g"}.items()


def test_defer_needs_the_live_lease(queue: Queue, client: Client, clock: Clock) -> None:
    enqueue(client, "a")
    worker = queue.principal("w", "p")
    first = worker.job_claim(lease_seconds=1)
    rejected(queue, "job_not_claimed", client.defer, first)
    rejected(queue, "job_not_found", queue.principal("o", "q").defer, first)
    rejected(queue, "invalid_argument", worker.defer, first, group_limit=2)
    clock.advance(1)
    rejected(queue, "lease_expired", worker.defer, first)
    second = worker.job_claim()
    rejected(queue, "lease_expired", worker.defer, first)
    worker.defer(second)
    rejected(queue, "job_not_claimed", worker.defer, second)


def test_defer_moves_jobs_to_another_group_after_a_delay(client: Client, clock: Clock) -> None:
    enqueue(client, "aaab", group="old", group_limit=3)
    first, *others = client.claim_many(4)
    assert isinstance(client.finish_many([JobOutcome(first, "released", group="new")])[0], InvalidArgument)
    options: dict[str, Any] = {"delay_seconds": 1, "group": "new", "group_limit": 2}
    client.defer(first, **options)
    client.finish_many(JobOutcome(claim, "deferred", **options) for claim in others)
    assert claim_all(client) == "b"
    clock.advance(1)
    assert claim_all(client) == "aa"


@pytest.mark.parametrize("engine", ["embedded", "memory"], indirect=True)
def test_claim_and_its_replay_name_the_project_and_group(queue: Queue) -> None:
    name = "1 2,é%20;"
    client = queue.principal("c", name, conductor=True)
    enqueue(client, "a", project=name, max_attempts=2)
    client.defer(client.job_claim(), group=name, group_limit=3)
    for _ in range(2):
        meta = client.job_claim(request_id="r").meta
        assert (meta.project, meta.group, meta.group_limit, meta.max_attempts) == (name, name, 3, 2)


@pytest.mark.parametrize("priority", [-100, 0, 100])
def test_job_that_moves_to_a_group_does_not_wait_for_a_second_turn(client: Client, priority: int) -> None:
    enqueue(client, "abcdef", priority=priority)
    enqueue(client, "g", group="g", group_limit=9, priority=priority)
    first, *others = client.claim_many(4)
    client.defer(first, group="g", group_limit=9)
    client.finish_many(JobOutcome(claim, "deferred", group="g", group_limit=9) for claim in others)
    assert claim_all(client) == "abcdefg"


def test_job_that_moves_to_a_group_stays_behind_its_older_jobs(client: Client) -> None:
    enqueue(client, "ab", group="g")
    enqueue(client, "cd")
    running, moved = client.claim_many(2)
    client.defer(moved, group="g")
    client.complete(running)
    assert claim_all(client) == "bd"


@pytest.mark.parametrize(("group_limit", "expected"), [(10, "bca"), (9, "bca"), (8, "abc")])
def test_deferral_within_a_group_keeps_its_turn_only_for_a_lower_limit(
    client: Client, group_limit: int, expected: str
) -> None:
    enqueue(client, "abc", group="g", group_limit=9)
    client.defer(client.job_claim(), group="g", group_limit=group_limit)
    assert claim_all(client) == expected


def test_freed_slot_reaches_every_kind_of_moved_jobs(client: Client) -> None:
    client.create_many(JOB | {"kind": f"k{n:02}"} for n in range(40))
    enqueue(client, "a", group="g")
    *others, running = client.claim_many(41)
    client.finish_many(JobOutcome(claim, "deferred", group="g") for claim in others)
    client.complete(running)
    assert client.job_claim(kind="k39")


@pytest.mark.parametrize("groups", [2, 11])
def test_batch_takes_interleaved_groups_in_order(client: Client, groups: int) -> None:
    client.create_many(JOB | {"payload": str(n), "group": f"g{n % groups}", "group_limit": 3} for n in range(50))
    assert [int(claim.payload) for claim in client.claim_many(50)] == list(range(3 * groups))


@pytest.mark.parametrize("outcome", ["completed", "failed", "released", "deferred"])
def test_group_delay_holds_back_only_that_group(queue: Queue, client: Client, clock: Clock, outcome: Any) -> None:
    enqueue(client, "--a", group="g", group_limit=2)
    first, second = client.claim_many(2)
    client.finish_many([JobOutcome(first, outcome, delay_seconds=60, group_delay_seconds=5)])
    client.finish_many([JobOutcome(second, "completed", group_delay_seconds=1)])  # does not shorten it
    client.finish_many([JobOutcome(second, "released", group_delay_seconds=60)])  # rejected
    enqueue(client, "b", group="g", group_limit=2, kind="other")
    enqueue(client, "x", group="h")
    enqueue(client, "x", group="g", project="q")
    clock.advance(4)
    assert claim_all(client) == "xx"
    assert [finding.key for finding in admin.doctor(queue.shampoo)] == ["test-clock"]
    clock.advance(1)
    assert claim_all(client) == "ab"


def test_many_group_delays_end_together(client: Client, clock: Clock) -> None:
    client.create_many(JOB | {"group": f"g{n}", "payload": "a"} for n in range(40))
    client.finish_many(JobOutcome(claim, "released", group_delay_seconds=1) for claim in client.claim_many(40))
    assert not client.job_claim()
    clock.advance(1)
    assert claim_all(client) == "a" * 40
