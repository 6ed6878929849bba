"""Per-minute rates: exact counts, sampling and caching."""

import pytest

from shampoo_queue.contract.errors import Denied
from shampoo_queue.operations.rates import read_rates
from shampoo_queue.storage.codec import format_timestamp
from tests.operations.helpers import PROJECT_A, WILDCARD, after_each_step
from tests.support.queue import Clock, Queue
from tests.support.sample_jobs import (
    add_principals,
)


def test_rates_match_a_known_history(queue: Queue, clock: Clock) -> None:
    clients = add_principals(queue)
    clock.advance(60)
    started_ms = clock.now
    queue.create(clients["boss"], 4, project="a")
    clock.set(started_ms + 59_999)
    claim = clients["a"].job_claim()
    clock.set(started_ms + 60_000)
    clients["a"].complete(claim)
    claim = clients["a"].job_claim()
    clock.advance(121)
    clients["a"].fail(claim)

    idle = {"created": 0, "claimed": 0, "completed": 0, "failed": 0, "wait_ms": None, "run_ms": None}
    expected = [
        {"events": 5, "created": 4, "claimed": 1, "wait_ms": 59_999},
        {"events": 2, "completed": 1, "claimed": 1, "wait_ms": 60_000, "run_ms": 1},
        {"events": 0},
        {"events": 1, "failed": 1, "run_ms": 121_000},
    ]
    minutes = queue.shampoo.execute(read_rates(WILDCARD))
    assert len(minutes) == 60
    assert list(map(dict, minutes[-4:])) == [
        {"at": format_timestamp(started_ms + n * 60_000), "sampled": row["events"], **idle, **row}
        for n, row in enumerate(expected)
    ]


def test_busy_minute_is_sampled_until_queries_catch_up(unaudited: Queue) -> None:
    clock = unaudited.stop_clock()
    clients = add_principals(unaudited)
    clock.advance(60)
    clients["boss"].create_many([{"kind": "k", "project": "a"}] * 1_000)
    for _ in range(20):  # A regular pattern, which evenly spaced samples could miss.
        clients["a"].complete_many((claim, None) for claim in clients["a"].claim_many(50))
    clock.advance(60)
    for sampled, tolerance in ((1_000, 0.15), (1_000, 0.15), (3_000, 0)):
        minute, _ = unaudited.shampoo.execute(read_rates(WILDCARD, minutes=2, catch_up_calls=2))
        assert (minute["events"], minute["sampled"]) == (3_000, sampled)
        assert [minute["created"], minute["claimed"], minute["completed"]] == pytest.approx([1_000] * 3, rel=tolerance)


def test_only_new_events_are_read_again(queue: Queue, clock: Clock) -> None:
    conductor = add_principals(queue)["boss"]
    for _ in range(3):
        clock.advance(60)
        queue.create(conductor, 2, project="a")

    def read() -> tuple[int, list[float]]:
        calls: list[int] = []
        rates = queue.shampoo.execute(after_each_step(read_rates(WILDCARD, minutes=3), calls.append))
        return len(calls), [minute["created"] for minute in rates]

    assert read() == (4, [2, 2, 2])
    assert read() == (1, [2, 2, 2])
    queue.create(conductor, project="a")
    assert read() == (2, [2, 2, 3])


def test_cached_rates_still_need_a_wildcard_grant(queue: Queue) -> None:
    add_principals(queue)
    assert queue.shampoo.execute(read_rates(WILDCARD))
    rates = queue.shampoo.execute(read_rates(PROJECT_A))
    assert rates == []


def test_grant_revoked_during_the_query_hides_the_rates(queue: Queue) -> None:
    add_principals(queue)
    query = after_each_step(read_rates(WILDCARD), lambda _: queue.shampoo.registry.revoke("star", "*"))
    with pytest.raises(Denied):
        queue.shampoo.execute(query)


def test_recreated_profile_does_not_reuse_cached_rates(unaudited: Queue) -> None:
    for created, claimed in ((2, 0), (1, 1)):  # Same event IDs and timestamps, different events.
        clock = unaudited.stop_clock()
        clients = add_principals(unaudited)
        clock.advance(60)
        unaudited.create(clients["boss"], created, project="a")
        if claimed:
            clients["a"].job_claim()
        (minute,) = unaudited.shampoo.execute(read_rates(WILDCARD, minutes=1))
        assert (minute["created"], minute["claimed"]) == (created, claimed)
        unaudited.command("DEL", *unaudited.snapshot())
