"""Work on many records shares its round trips to Redis, so that a distant server does not multiply its time."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import pytest

from shampoo_queue import Client, admin
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.operations import plans
from shampoo_queue.storage.protocol import ScriptCall, run_step
from shampoo_queue.transport.sync_io import SyncTransport
from tests.support.cli import Cli
from tests.support.queue import Queue


def count_round_trips[T](call: Callable[[], T]) -> tuple[int, T]:
    with mock.patch.object(
        SyncTransport, "_send_pipeline", autospec=True, side_effect=SyncTransport._send_pipeline
    ) as spy:
        result = call()
    return spy.call_count, result


@contextmanager
def record_scripts() -> Iterator[list[ScriptCall]]:
    """Yield a list that gets the script calls which are sent one by one."""
    calls: list[ScriptCall] = []
    perform = SyncTransport._perform

    def record(transport: SyncTransport, step: Any) -> Any:
        if isinstance(step, ScriptCall):
            calls.append(step)
        return perform(transport, step)

    with mock.patch.object(SyncTransport, "_perform", record):
        yield calls


@pytest.fixture
def client(queue: Queue) -> Client:
    return queue.principal("c", "p", conductor=True)


def create_lanes(client: Client, count: int) -> tuple[str, list[str]]:
    quorum_id = client.quorum_open("p").quorum_id
    branches = [f"lanes/search/task{number}" for number in range(count)]
    return quorum_id, [client.lane_create(quorum_id=quorum_id, branch=branch).lane_id for branch in branches]


def test_page_of_jobs_reads_its_lanes_at_once(queue: Queue, client: Client) -> None:
    _, lane_ids = create_lanes(client, 30)
    wanted = [*lane_ids, None, *lane_ids]
    client.create_many({"kind": "k", "project": "p", "lane_id": lane_id} for lane_id in wanted)

    trips, page = count_round_trips(queue.shampoo.ops.jobs)

    assert [job.lane and job.lane.lane_id for job in page.entries] == wanted[::-1]
    assert trips == 2


def test_plan_reads_its_tasks_side_by_side(client: Client) -> None:
    quorum_id, lane_ids = create_lanes(client, 30)
    job_ids = [client.enqueue(kind="code", lane_id=lane_id).job_id for lane_id in lane_ids]
    for lane_id, job_id in zip(lane_ids, job_ids, strict=True):
        client.lane_note(lane_id=lane_id, key="status:1", text=plans.Status("code", job_id=job_id).encode())

    trips, rows = count_round_trips(lambda: client.execute(plans.read_tasks(client.caller, "search", quorum_id)))

    assert [row.job and row.job.job_id for row in rows] == job_ids
    assert trips == 6


def test_list_of_plans_reads_the_abandoned_lanes_side_by_side(client: Client) -> None:
    _, lane_ids = create_lanes(client, 30)
    for lane_id in lane_ids[:10]:
        client.lane_note(lane_id=lane_id, key="status:1", text=plans.Status(plans.REMOVED).encode())
    for lane_id in lane_ids:
        client.lane_set_state(lane_id=lane_id, state="cancelled")

    trips, [run] = count_round_trips(lambda: client.execute(plans.list_runs(client.caller)))

    assert {lane["lane_id"] for lane in run.lanes} == set(lane_ids[10:])
    assert trips == 4


def test_error_in_a_shared_round_trip_is_raised(client: Client) -> None:
    quorum_id, _ = create_lanes(client, 3)
    operation = plans.read_tasks(client.caller, "search", quorum_id)
    lanes = client.execute(run_step(next(operation)))
    grants = client.execute(run_step(operation.send(lanes)))
    operation.send(grants)

    with pytest.raises(Unavailable):
        operation.send([Unavailable()] * 3)


def test_missing_grants_are_added_a_hundred_at_a_time(queue: Queue, client: Client) -> None:
    grants = ["p", *(f"shop{number:03}" for number in range(249))]

    def ensure() -> bool:
        return queue.shampoo.registry.ensure_principal("c", conductor=False, grants=grants)

    assert count_round_trips(ensure) == (2, True)
    assert count_round_trips(ensure) == (2, False)
    assert client.grants() == grants


def test_pause_releases_its_claims_a_hundred_at_a_time(queue: Queue, client: Client) -> None:
    def release(kind: str, count: int) -> int:
        client.create_many([{"kind": kind, "project": "p"}] * count)
        client.claim_many(count, kind=kind)
        trips, result = count_round_trips(lambda: Cli(queue).done("pause", "--kind", kind, "--release"))
        assert (result["released"], result["still_held"]) == (count, 0)
        return trips

    release("first", 1)
    assert release("many", 60) == release("one", 1)


@pytest.mark.costly
def test_command_walks_a_long_history_of_one_entity_once(queue: Queue) -> None:
    queue.shampoo.registry.add_principal("w", grants=[f"shop{number}" for number in range(1_000)])
    for number in range(50):
        queue.shampoo.registry.revoke("w", f"shop{number}")

    with record_scripts() as calls:
        events = Cli(queue).done("history", "w", "--limit", "2000")["events"]

    assert [event["id"] for event in events] == list(range(1, 1_052))
    assert [call.script for call in calls].count("event_chain") == 6  # each reads 200 events

    with record_scripts() as calls:
        events = Cli(queue).done("history", "w", "--limit", "3")["events"]

    assert [event["id"] for event in events] == [1, 2, 3]
    assert [call.script for call in calls].count("event_chain") == 1


def test_search_reads_the_details_only_of_its_matches(queue: Queue, client: Client) -> None:
    client.create_many({"kind": "k", "project": "p", "payload": text} for text in ["needle", "hay", "hay", "needle"])
    for claim in client.claim_many(4):
        client.complete(claim, result=claim.payload)

    with record_scripts() as calls:
        found = queue.shampoo.ops.jobs(search="needle").entries

    assert found == tuple(job for job in queue.shampoo.ops.jobs().entries if job.result == '"needle"')
    assert len(found) == 2
    assert not [call for call in calls if "details" in call.arguments]


def test_search_leaves_out_a_match_that_changes_its_status_meanwhile(queue: Queue, client: Client) -> None:
    first, second = client.create_many([{"kind": "k", "project": "p", "payload": "needle"}] * 2)

    def mask_and_cancel(text: str, truncated: bool) -> str:
        if client.job(first.job_id).status == "queued":
            client.cancel(first.job_id)
        return text

    with mock.patch("shampoo_queue.operations.queries.search.mask_credentials", mask_and_cancel):
        found = queue.shampoo.ops.jobs(search="needle", status="queued").entries

    assert [job.job_id for job in found] == [second.job_id]


def test_doctor_sends_a_read_once_for_all_checks_of_a_call(queue: Queue, client: Client) -> None:
    client.create_many([{"kind": "k", "project": "p"}] * 20)

    with record_scripts() as calls:
        assert admin.doctor(queue.shampoo) == []

    reads = [[each for each in call.arguments if isinstance(each, bytes)] for call in calls if call.script == "inspect"]
    assert max(map(len, reads)) > 20
    assert all(len(set(each)) == len(each) for each in reads)
