"""How idempotency records are stored, bounded and expired."""

from functools import cache
from typing import Any

import pytest

from shampoo_queue.contract import limit
from shampoo_queue.operations.calls.request_ids import slot_of
from tests.contract.helpers import PROJECT, create_with_id
from tests.support.queue import Clock, Queue

CREATE: dict[str, Any] = {"kind": "k", "project": PROJECT}


@cache
def ids_in_one_bucket(count: int) -> tuple[str, ...]:
    """Return request IDs that hash to the same bucket."""
    bucket, ids, number = slot_of("r0"), ["r0"], 0
    while len(ids) < count:
        number += 1
        if slot_of(f"r{number}") == bucket:
            ids.append(f"r{number}")
    return tuple(ids)


def test_records_have_a_ttl(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    create_with_id(conductor, "r")
    create_with_id(conductor, "~abcdefghijkl.0.1")
    kept = {key: ttl for key, (_, _, ttl) in queue.snapshot().items() if ":replay:" in key and key.endswith(":c")}
    windows = {key.split(":")[3][:4]: ttl for key, ttl in kept.items()}
    assert set(windows) == {"ids-", "new-", "abcd"}
    assert 86_390_000 < windows["new-"] <= 86_400_000
    assert 590_000 < windows["ids-"] <= 600_000
    assert 50_000 < windows["abcd"] <= 60_000


@pytest.mark.costly
def test_full_bucket_evicts_its_oldest_record(queue: Queue, clock: Clock) -> None:
    conductor, maximum = queue.principal("c", PROJECT, conductor=True), limit("replay_bucket")
    ids = ids_in_one_bucket(maximum + 1)
    jobs = [create_with_id(conductor, request_id) for request_id in ids]
    assert [create_with_id(conductor, request_id) for request_id in ids[1:]] == [
        (job_id, True) for job_id, _ in jobs[1:]
    ]
    assert create_with_id(conductor, ids[0])[1] is False


def test_other_calls_do_not_evict_the_record_of_a_create(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    first, *others = ids_in_one_bucket(limit("replay_bucket") + 1)
    job_id, _ = create_with_id(conductor, first)
    for request_id in others:
        conductor.quorum_open(PROJECT, request_id=request_id)
    assert create_with_id(conductor, first) == (job_id, True)


def test_bucket_drops_expired_records(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    old, new, newer = ids_in_one_bucket(3)
    create_with_id(conductor, old)
    clock.advance(599)
    job_id, _ = create_with_id(conductor, new)
    clock.advance(1)
    create_with_id(conductor, newer)
    assert create_with_id(conductor, new) == (job_id, True)
    assert old + " " not in queue.contents()[queue.key("replay", slot_of(new), "c")][1]


def test_lowering_replay_seconds_keeps_existing_ttls(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    first, second = ids_in_one_bucket(2)
    create_with_id(conductor, first)
    queue.shampoo.ops.change_setting("replay_seconds", 60)
    create_with_id(conductor, second)
    assert queue.snapshot()[queue.key("replay", slot_of(first), "c")][2] > 590_000


def test_records_contain_no_payload(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    conductor.job_create(**CREATE, payload="secret" * 100, request_id="r")
    conductor.job_claim(request_id="s")
    kept = [content for key, (_, content) in queue.contents().items() if ":replay:" in key]
    assert all(len(content) < 200 and "secret" not in content for content in kept)
    assert conductor.job_claim(request_id="s").payload == "secret" * 100
