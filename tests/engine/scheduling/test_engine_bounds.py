"""Fairness and completeness of claims beyond the work that one script call does, and the scripts' own limits."""

import json

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.contract import limit
from shampoo_queue.operations.calls.arguments import new_id
from shampoo_queue.operations.calls.caller import CallHeader
from tests.contract.helpers import MISSING, rejected
from tests.support.queue import Clock, Queue


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "", conductor=True)


@pytest.mark.parametrize("kind", ["k", None])
def test_last_of_many_projects_is_served_within_one_rotation(queue: Queue, kind: str | None) -> None:
    projects = [f"p{n}" for n in range(70)]
    conductor, star = queue.principal("c", *projects, "last", conductor=True), queue.principal("s", "*")
    conductor.create_many({"kind": "k", "project": name, "payload": name} for name in [*projects * 2, "last"])
    assert [star.job_claim(kind=kind).payload for _ in range(71)] == [*projects, "last"]


def test_claimable_jobs_stay_claimable_when_the_clock_steps_back(client: Client, clock: Clock) -> None:
    job_ids = [client.enqueue(kind="k", delay_seconds=delay).job_id for delay in (0, 2)]
    assert client.job_claim(lease_seconds=1)
    for seconds in (2, -3_600):
        clock.advance(seconds)
        job_ids.append(client.enqueue(kind="k").job_id)
    assert [claim.job_id for claim in client.claim_many(9)] == job_ids


@pytest.mark.parametrize("obstacle", ["timers", "blocked projects"])
@pytest.mark.parametrize("method", ["job_claim", "claim_many", "finish_and_claim"])
def test_claim_continues_past_the_work_bound(unaudited: Queue, obstacle: str, method: str) -> None:
    clock, projects = unaudited.stop_clock(), [f"p{n}" for n in range(320)]
    client = unaudited.principal("c", "", *projects, conductor=True)
    client.enqueue(kind="held")
    outcome = JobOutcome(client.job_claim(), "released", delay_seconds=60)
    unaudited.shampoo.ops.pause("kind", "other")
    if obstacle == "timers":
        client.create_many({"kind": "other", "project": name, "delay_seconds": 1} for name in projects[:220])
    else:
        client.create_many({"kind": "other", "project": name} for name in projects)
    job_id = client.enqueue(kind="k", delay_seconds=2).job_id
    clock.advance(2)
    if method == "finish_and_claim":
        (result,), claims = client.finish_and_claim([outcome], 2)
        assert getattr(result, "state", result) == "queued"
    else:
        claims = [client.job_claim(request_id="r")] if method == "job_claim" else client.claim_many(2)
    assert [claim.job_id for claim in claims] == [job_id]
    assert not client.job_claim()


def test_timer_burst_is_promoted_in_steps_while_other_work_flows(queue: Queue, client: Client, clock: Clock) -> None:
    client.create_many([{"kind": "burst", "delay_seconds": 1}] * 250)
    client.enqueue(kind="k", delay_seconds=2)
    clock.advance(3)
    assert client.job_claim(kind="k")
    assert queue.command("ZCARD", queue.key("delayed", "", "burst")) > 0
    assert len({claim.job_id for claim in client.claim_many(300)}) == 250


@pytest.mark.usefixtures("client")
def test_scripts_enforce_their_own_limits(queue: Queue) -> None:
    def job(payload: str = "", options: str = "") -> tuple[str, ...]:
        return (new_id(), "", "k", payload, options)

    def spec(**fields: object) -> str:
        return json.dumps({"kinds": ["k", "l"], "lease_seconds": [1, 1], **fields})

    too_many_kinds = [f"k{n}" for n in range(limit("claim_kinds") + 1)]
    bad_specs = (
        "{",
        "1",
        spec(kinds=[], lease_seconds=[]),
        spec(kinds=["k", 1]),
        spec(kinds=too_many_kinds, lease_seconds=[1] * len(too_many_kinds)),
        spec(lease_seconds=[1]),
        spec(lease_seconds=[1, 3601]),
        spec(free=[1]),
        spec(free=[1, -1]),
        spec(pooled=3, pool_free=1),
        spec(pooled=1),
        spec(projects=[]),
        spec(projects=["p"] * (limit("listed_projects") + 1)),
        spec(suspect_delay=-1),
        spec(ahead=[1, 1], slots=0),
        spec(free=[0, 0], ahead=[1, 1]),
        spec(free=[0, 0], ahead=[1, 1], slots=2),
        spec(free=[0, 0], ahead=[1], slots=0),
        spec(free=[0, 0], ahead=[1, -1], slots=0),
        spec(kinds=[""], lease_seconds=[1], free=[0], ahead=[1], slots=0),
        spec(waiter="a b"),
    )
    too_many = limit("chunk_jobs") + 1
    bad_options = ("{", '{"priority":101}', '{"max_attempts":101}', '{"group_limit":0}', '{"delay_ms":-1}', '{"x":1}')
    for script, *arguments in (
        ("job_create",),
        ("job_create", *job()[:-1]),
        ("job_create", *job() * too_many),
        ("job_create", *job("x" * limit("chunk_bytes")), *job("x")),
        ("job_create", *job(options=json.dumps({"after": " ".join([MISSING] * limit("after"))})) * 11),
        *(("job_create", *job(options=options)) for options in bad_options),
        ("finish_and_claim", str(too_many), spec(), ""),
        ("finish_and_claim", "1", spec(), "not a cursor"),
        *(("finish_and_claim", "1", text, "") for text in bad_specs),
        ("finish_and_claim", "0", *(MISSING, "completed", "", "", "") * too_many),
        ("finish_and_claim", "0", MISSING, "completed", "", "x" * (limit("result_ref") + 1), ""),
        ("job_renew", MISSING, "1", "3600001"),
    ):
        rejected(queue, "invalid_argument", queue.run_script, script, *CallHeader("c"), *arguments)


def test_overdue_jobs_stay_claimable_if_the_clock_steps_back_during_a_burst(client: Client, clock: Clock) -> None:
    client.create_many([{"kind": "k", "delay_seconds": 1}] * 120)
    clock.advance(100)
    assert client.job_claim()
    clock.advance(-50)
    assert len(client.claim_many(120)) == 119


@pytest.mark.costly
def test_client_splits_a_batch_to_fit_the_limit_on_options(queue: Queue, client: Client) -> None:
    parents = queue.create(client, limit("after"))
    results = client.create_many([{"kind": "k", "after": parents}] * 11 + [{"kind": "k", "group": "😀" * 300}] * 70)
    assert len(results) == 81
