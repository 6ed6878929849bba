"""``job_claim``: one claimable job goes to one caller, under a lease."""

from typing import Any

import pytest

from shampoo_queue import Client
from shampoo_queue.storage.codec import format_timestamp
from tests.contract.helpers import (
    PROJECT,
    add_roles,
    assert_idempotent,
    claim_ids,
    expected_by_role,
    last_event,
    rejected,
    result_code,
)
from tests.support.queue import Clock, Queue
from tests.support.records import read_job


def test_claim_returns_a_lease_and_a_fence(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    job_id = conductor.job_create(kind="delivery", project=PROJECT, payload="{}").job_id
    clock.advance(7)
    result = worker.call("job_claim", {"kind": "delivery", "lease_seconds": 30})
    assert result == {
        "claimed": True,
        "job_id": job_id,
        "kind": "delivery",
        "payload": "{}",
        "lease_until": format_timestamp(clock.now + 30_000),
        "attempts": 1,
    }
    assert result.meta.fence == clock.now
    job = read_job(queue.shampoo, job_id)
    assert (job["state"], job["owner"], job["holder"], job["attempts"]) == ("claimed", "w", "h", 1)
    assert last_event(queue, job_id) == {
        "event": "job.claimed",
        "entity_id": job_id,
        "project": PROJECT,
        "actor": "w",
        "holder": "h",
        "from": "queued",
        "to": "claimed",
        "attempts": 1,
        "fence": clock.now,
    }


def test_access_by_role(queue: Queue) -> None:
    callers = add_roles(queue)
    queue.create(callers["conductor"], len(callers), project=PROJECT)
    results = {role: result_code(caller.job_claim) for role, caller in callers.items()}
    assert results == expected_by_role("done")
    owners = {event.actor for event in queue.shampoo.history(limit=1000) if event.event == "job.claimed"}
    assert owners == {"worker", "participant", "star", "conductor", "star conductor"}


def test_hidden_jobs_look_like_an_empty_queue(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, "", conductor=True)
    callers = [queue.principal("bare"), queue.principal("o", "q"), queue.principal("b", conductor=True)]
    empty = [(caller.call("job_claim"), queue.contents()) for caller in callers]
    queue.create(conductor, project=PROJECT)
    queue.create(conductor)
    before = queue.contents()
    for caller, (result, _) in zip(callers, empty, strict=True):
        again = caller.call("job_claim")
        assert dict(again) == dict(result) == {"claimed": False}
        assert (again.meta.fence, again.meta.replayed) == (None, False)
        assert queue.contents() == before
    assert empty[0][1] == empty[2][1]


def test_empty_claim_writes_nothing(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    queue.create(conductor, project=PROJECT, kind="other")
    before = queue.contents()
    assert worker.call("job_claim", {"kind": "k"}, request_id="r") == {"claimed": False}
    claim = worker.job_claim(kind="k")
    assert (claim.claimed, bool(claim), claim.job_id, claim.fence) == (False, False, "", None)
    assert queue.contents() == before


def test_lease_is_live_until_its_last_millisecond(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    (job_id,) = queue.create(conductor, project=PROJECT)
    assert conductor.job_claim(lease_seconds=1).job_id == job_id
    clock.advance(0.999)
    assert not worker.job_claim()
    clock.advance(0.001)
    assert worker.job_claim().job_id == job_id


@pytest.mark.parametrize(("requested", "seconds"), [(None, 300), (1, 1), (3600, 3600)], ids=str)
def test_lease_seconds_sets_the_expiry(queue: Queue, clock: Clock, requested: int | None, seconds: int) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.create(conductor, project=PROJECT)
    assert conductor.job_claim(lease_seconds=requested).lease_until == format_timestamp(clock.now + seconds * 1000)


def test_takeover_reveals_the_previous_owner_only_in_history(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    (job_id,) = queue.create(conductor, project=PROJECT)
    first = conductor.job_claim(lease_seconds=10)
    clock.advance(10)
    taken = worker.call("job_claim", {"lease_seconds": 10})
    assert set(taken) == {"claimed", "job_id", "kind", "payload", "lease_until", "attempts"}
    assert taken["attempts"] == 2
    assert queue.events(job_id) == ["job.created", "job.claimed", "job.reclaimed", "job.claimed"]
    reclaimed, claimed = queue.shampoo.history(job_id)[-2:]
    for event in (reclaimed, claimed):
        assert (event.actor, event.holder, event.request_id) == ("w", "h", taken.meta.request_id)
    assert (reclaimed.reason, reclaimed.project) == ("c", PROJECT)
    assert (claimed.from_, claimed.to, claimed.attempts, claimed.fence) == ("claimed", "claimed", 2, taken.meta.fence)
    assert first.fence is not None
    assert claimed["fence"] > first.fence
    assert claimed.reason is None


def test_owner_can_reclaim_its_expired_job(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    conductor.job_claim(lease_seconds=1)
    clock.advance(1)
    assert conductor.job_claim().attempts == 2
    assert queue.shampoo.history(job_id)[-2].reason == "c"


def test_fence_increases_even_if_the_clock_does_not(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    start, fences = clock.now, list[int | None]()
    for seconds in (0, 0, 5, -60):
        clock.advance(seconds)
        if fences:
            conductor.job_release(job_id=job_id)
        fences.append(conductor.job_claim().fence)
    assert fences == [start, start + 1, start + 5_000, start + 5_001]


def test_earliest_claimable_job_comes_first(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    leased, released, waiting = queue.create(conductor, 3, project=PROJECT)
    assert conductor.job_claim(lease_seconds=20).job_id == leased
    assert conductor.job_claim().job_id == released
    clock.advance(10)
    (later,) = queue.create(conductor, project=PROJECT)
    clock.advance(20)
    conductor.job_release(job_id=released)
    (last,) = queue.create(conductor, project=PROJECT)
    assert claim_ids(conductor) == [waiting, later, leased, released, last]


def test_order_is_exact_within_one_millisecond(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    created = [job_id for n in range(12) for job_id in queue.create(conductor, project=PROJECT, kind=f"k{n % 3}")]
    assert claim_ids(conductor, 5) == created[:5]
    conductor.job_release(job_id=created[1])
    conductor.job_release(job_id=created[0])
    assert claim_ids(conductor) == [*created[5:], created[1], created[0]]


def test_kind_is_matched_exactly(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    kinds = ["k", "K", " k", "k ", "k:", "%6B", "{k}", "*", "\U0001f600" * 64, "é", "e\u0301"]
    created = {kind: queue.create(conductor, project=PROJECT, kind=kind) for kind in kinds}
    for kind in reversed(kinds):
        result = conductor.call("job_claim", {"kind": kind})
        assert ([result["job_id"]], result["kind"]) == (created[kind], kind)
        assert not conductor.job_claim(kind=kind)


def test_claim_reports_whether_more_jobs_are_ready(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.create(conductor, 2, project=PROJECT)
    conductor.job_create(kind="k", project=PROJECT, delay_seconds=1)
    assert [conductor.job_claim(kind="k").meta.more for _ in range(2)] == [True, False]


def test_separators_in_project_and_kind_do_not_collide(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", "a:b", "a", "a%3Ab", conductor=True)
    only_a, escaped = queue.principal("w", "a"), queue.principal("e", "a%3Ab")
    (colon,) = queue.create(conductor, project="a:b", kind="c")
    assert not only_a.job_claim()
    assert not escaped.job_claim()
    (plain,) = queue.create(conductor, project="a", kind="b:c")
    assert not only_a.job_claim(kind="c")
    assert claim_ids(only_a) == [plain]
    assert claim_ids(conductor) == [colon]


def test_projects_are_served_round_robin(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", "a", "b", "n", conductor=True)
    worker = queue.principal("w", "a", "b", "n")
    a1, a2, a3 = queue.create(conductor, 3, project="a")
    b1, b2 = queue.create(conductor, 2, project="b")
    clock.advance(1)
    assert claim_ids(worker, 2) == [a1, b1]
    (newcomer,) = queue.create(conductor, project="n")
    assert claim_ids(worker) == [a2, b2, newcomer, a3]


def test_round_robin_order_is_shared_by_all_callers(queue: Queue, clock: Clock) -> None:
    conductor, only_a = queue.principal("c", "a", "b", conductor=True), queue.principal("w", "a")
    a1, a2 = queue.create(conductor, 2, project="a")
    b1, b2 = queue.create(conductor, 2, project="b")
    assert claim_ids(conductor, 2) == [a1, b1]
    assert claim_ids(only_a, 1) == [a2]
    (a3,) = queue.create(conductor, project="a")
    assert claim_ids(conductor) == [b2, a3]


def test_new_projects_are_served_in_arrival_order(queue: Queue, clock: Clock) -> None:
    names = ["", "A", "B", "_", "a", "aa", "b", "é", "\U0001f600"]
    conductor = queue.principal("c", *names, conductor=True)
    created = {name: queue.create(conductor, project=name)[0] for name in reversed(names)}
    assert claim_ids(conductor) == list(created.values())


def test_round_robin_skips_projects_without_the_kind(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", "a", "b", conductor=True)
    queue.create(conductor, project="a", kind="other")
    b1, b2 = queue.create(conductor, 2, project="b")
    assert claim_ids(conductor, kind="k") == [b1, b2]


def test_wildcard_covers_all_projects_and_untagged_jobs(queue: Queue, clock: Clock) -> None:
    conductor, star = queue.principal("c", "", "a", "b:%", conductor=True), queue.principal("s", "*")
    created = [job_id for project in ("", "a", "b:%") for job_id in queue.create(conductor, project=project)]
    assert claim_ids(star) == created
    created = [job_id for project in ("", "a", "b:%") for job_id in queue.create(conductor, project=project)]
    assert claim_ids(star, kind="k") == created


def test_job_is_skipped_after_five_attempts(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (expiring,) = queue.create(conductor, project=PROJECT, kind="l")
    (released,) = queue.create(conductor, project=PROJECT, kind="r")
    for attempt in range(1, 6):
        assert conductor.job_claim(kind="l", lease_seconds=1).attempts == attempt
        assert conductor.job_claim(kind="r", lease_seconds=1).attempts == attempt
        conductor.job_release(job_id=released)
        clock.advance(1)
    (behind,) = queue.create(conductor, project=PROJECT, kind="l")
    clock.advance(10_000)
    assert claim_ids(conductor) == [behind]
    assert queue.events(expiring)[-2:] == ["job.reclaimed", "job.claimed"]


def test_revocation_applies_to_the_next_call(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    queue.create(conductor, 3, project=PROJECT)
    assert worker.job_claim()
    queue.shampoo.registry.revoke("w", PROJECT)
    assert not worker.job_claim()
    queue.shampoo.registry.grant("w", PROJECT)
    assert worker.job_claim()
    queue.shampoo.registry.disable_principal("w")
    rejected(queue, "unauthenticated", worker.job_claim)


def test_retry_claims_no_second_job(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    first, second = queue.create(conductor, 2, project=PROJECT, payload="x")
    result = assert_idempotent(
        queue, conductor, "job_claim", {"kind": "k"}, {"kind": "l"}, {}, {"kind": "k", "lease_seconds": 1}
    )
    assert result["job_id"] == first
    assert conductor.job_claim().job_id == second


def test_explicit_defaults_count_as_the_same_call(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.create(conductor, 2, project=PROJECT)
    variants: list[dict[str, Any]] = [{}, {"lease_seconds": 300}, {"lease_seconds": None, "kind": None}]
    results = [conductor.call("job_claim", call, request_id="r") for call in variants]
    assert results[0] == results[1] == results[2]


def test_claim_and_its_replay_say_whether_the_job_has_a_lane(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    lane = conductor.lane_create(quorum_id=queue.shampoo.registry.quorum_open(PROJECT, ["c"]))
    for kind, lane_id in {"plain": None, "laned": lane.lane_id}.items():
        conductor.enqueue(kind=kind, project=PROJECT, lane_id=lane_id)
        claims = [conductor.job_claim(kind=kind, request_id=kind) for _ in range(2)]
        assert [claim.meta.may_have_lane for claim in claims] == [bool(lane_id)] * 2


def test_empty_claim_is_not_replayed(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    assert not conductor.job_claim(request_id="r")
    (job_id,) = queue.create(conductor, project=PROJECT)
    claim = conductor.job_claim(request_id="r")
    assert (claim.job_id, claim.replayed) == (job_id, False)


def assert_not_replayed(queue: Queue, client: Client) -> None:
    """Assert that retrying request "r" claims nothing and writes nothing."""
    before = queue.contents()
    again = client.call("job_claim", request_id="r")
    assert (dict(again), again.meta.fence) == ({"claimed": False}, None)
    assert queue.contents() == before


def test_claim_is_replayed_only_while_its_lease_is_live(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.create(conductor, 2, project=PROJECT)
    claim = conductor.job_claim(request_id="r")
    clock.advance(299.999)
    assert conductor.job_claim(request_id="r").job_id == claim.job_id
    clock.advance(0.001)
    assert_not_replayed(queue, conductor)


@pytest.mark.parametrize("end", ["released", "completed", "failed", "cancelled", "released and claimed again"])
def test_claim_is_not_replayed_after_it_ends(queue: Queue, clock: Clock, end: Any) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    job_id, _ = queue.create(conductor, 2, project=PROJECT)
    conductor.job_claim(request_id="r")
    if end.startswith("released"):
        conductor.job_release(job_id=job_id)
    elif end == "cancelled":
        queue.shampoo.ops.cancel(job_id, "enough")
    else:
        conductor.job_complete(job_id=job_id, outcome=end)
    if end.endswith("again"):
        assert job_id in claim_ids(conductor)
        queue.create(conductor, project=PROJECT)
    assert_not_replayed(queue, conductor)


def test_claim_is_not_replayed_after_a_takeover(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    job_id, other = queue.create(conductor, 2, project=PROJECT)
    assert worker.job_claim(request_id="r", lease_seconds=300).job_id == job_id
    conductor.job_claim()
    clock.advance(300)
    assert {conductor.job_claim().job_id, conductor.job_claim().job_id} == {job_id, other}
    assert_not_replayed(queue, worker)


def test_claim_is_replayed_only_within_current_grants(queue: Queue, clock: Clock) -> None:
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", PROJECT)
    queue.create(conductor, 2, project=PROJECT)
    first = worker.call("job_claim", request_id="r")
    queue.shampoo.registry.revoke("w", PROJECT)
    assert_not_replayed(queue, worker)
    queue.shampoo.registry.grant("w", "*")
    again = worker.call("job_claim", request_id="r")
    assert (again, again.meta.fence, again.meta.replayed) == (first, first.meta.fence, True)
