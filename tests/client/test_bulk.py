"""Bulk methods: ordering, per-item errors and splitting into script calls."""

import itertools
import threading
from collections import Counter, UserDict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from uuid import uuid4

import pytest

from shampoo_queue import Client, JobOutcome, ToolError, admin
from shampoo_queue.contract import errors
from tests.client.helpers import JOB, MIB, TIMEOUT, count_commands, each_topology, flush_scripts
from tests.support.bulk import collect_results
from tests.support.client_modes import ClientMode
from tests.support.queue import Queue


def summarize(results: list[Any]) -> list[str]:
    """Return each result's state or error code."""
    return [result.code if isinstance(result, ToolError) else getattr(result, "state", "renewed") for result in results]


@each_topology
def test_results_keep_their_order_across_script_calls(
    queue: Queue, client: Any, mode: ClientMode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shampoo_queue.operations.jobs.bulk_base.MAX_JOBS_PER_SCRIPT", 25)
    client = mode.open(queue).client("c")
    job_ids = [job.job_id for job in client.create_many(JOB | {"payload": str(n)} for n in range(30))]
    claims = client.claim_many(30, kind="k", lease_seconds=60)
    assert [(int(claim.payload), claim.job_id) for claim in claims] == list(enumerate(job_ids))
    assert len({claim.request_id for claim in claims}) == 2
    assert summarize(client.renew_many(claims, lease_seconds=90)) == ["renewed"] * 30
    outcomes: Any = itertools.cycle(("completed", "failed", "released"))
    results = client.finish_many(JobOutcome(claim, next(outcomes), "ref", "why") for claim in claims)
    assert [result.job_id for result in results] == job_ids
    assert summarize(results) == ["completed", "failed", "queued"] * 10
    jobs = map(client.job, job_ids[:3])
    assert [(job.result_ref, job.reason) for job in jobs] == [("ref", None), ("ref", "why"), (None, None)]
    assert [claim.attempts for claim in client.claim_many(30)] == [2] * 10


def test_create_many_returns_an_error_per_job(client: Client) -> None:
    invalid: list[Any] = [5, JOB | {"kind": ""}, JOB | {"delay_seconds": -1}, JOB | {"unknown": 1}]
    results = collect_results(
        client.create_many, [JOB, JOB | {"project": "other"}, *invalid, JOB | {"lane_id": "x"}, JOB]
    )
    assert summarize(results) == ["queued", "denied", *["invalid_argument"] * 4, "lane_not_found", "queued"]


def test_create_many_raises_if_a_job_is_rejected(queue: Queue, client: Client) -> None:
    with pytest.raises(errors.Denied) as raised:
        client.create_many([JOB, JOB | {"project": "other"}, JOB | {"kind": ""}, JOB])
    assert summarize(raised.value.result) == ["queued", "denied", "invalid_argument", "queued"]
    assert raised.value.__notes__[0].startswith("2 of 4 jobs failed, this one at index 1")
    assert queue.events().count("job.created") == 2


def test_create_many_does_not_modify_its_input(client: Client) -> None:
    job = JOB | {"delay_seconds": 3600}
    assert summarize(client.create_many([job, job])) == ["queued"] * 2
    assert job["delay_seconds"] == 3600
    assert not client.job_claim()


def test_finishing_and_renewing_return_an_error_per_claim(client: Client) -> None:
    client.create_many([JOB] * 2)
    released, live = client.claim_many(9)
    empty = client.job_claim()
    client.release(released)
    junk: Any = "junk"
    invalid = [junk, JobOutcome(empty, "failed"), JobOutcome(live, junk), JobOutcome(junk, "completed")]
    results = client.finish_many([JobOutcome(released, "completed"), *invalid, JobOutcome(live, "completed")])
    assert summarize(results) == ["job_not_claimed", *["invalid_argument"] * 4, "completed"]
    assert summarize(client.finish_many([junk, JobOutcome(live, "completed")])) == ["invalid_argument", "completed"]
    assert summarize(client.renew_many([junk, live])) == ["invalid_argument", "job_already_terminal"]


def test_worker_cannot_finish_another_principals_claim(queue: Queue, client: Client) -> None:
    client.create_many([JOB])
    results = queue.principal("w", "p").finish_many([JobOutcome(client.job_claim(), "completed")])
    assert summarize(results) == ["job_not_claimed"]


def test_empty_bulk_calls_return_nothing(client: Client) -> None:
    for method in (client.create_many, client.finish_many, client.renew_many):
        assert method([]) == []
    assert client.claim_many(0) == []


def test_claim_many_validates_its_arguments(client: Client) -> None:
    invalid: list[Any] = [{"count": count} for count in (-1, 10_001, True, "3", 1.5, None)]
    for arguments in (*invalid, {"count": 3, "kind": ""}, {"count": 3, "lease_seconds": 0}):
        with pytest.raises(errors.InvalidArgument):
            client.claim_many(**arguments)


def test_failure_of_the_whole_call_is_raised_only_without_items(queue: Queue, client: Client) -> None:
    queue.shampoo.registry.disable_principal("c")
    with pytest.raises(errors.Unauthenticated):
        client.claim_many(3)
    with pytest.raises(errors.Unauthenticated):
        client.finish_and_claim([], 3)
    assert summarize(collect_results(client.create_many, [JOB] * 2)) == ["unauthenticated"] * 2


def test_claim_many_stops_when_the_queue_is_empty(queue: Queue, client: Client) -> None:
    client.create_many([JOB] * 11)
    client.claim_many(1)  # Loads the script.
    for expected in (10, 0):
        with count_commands(queue) as commands:
            assert len(client.claim_many(100)) == expected
        assert commands["fcall"] + commands["evalsha"] == 1


def test_large_payloads_are_split_over_script_calls(client: Client) -> None:
    payloads = [f"{n}" + "é" * (MIB // 4) for n in range(6)]
    assert summarize(client.create_many(JOB | {"payload": payload} for payload in payloads)) == ["queued"] * 6
    _, claims = client.finish_and_claim([], 6, kind="k")
    assert len(claims) == 2 and claims[-1].meta.more
    assert [claim.payload for claim in claims + client.claim_many(6)] == payloads


@pytest.mark.costly
@each_topology
def test_bulk_calls_are_applied_once_after_a_script_flush(queue: Queue, client: Any, mode: ClientMode) -> None:
    client = mode.open(queue).client("c")
    flush_scripts(queue)
    assert summarize(client.create_many([JOB] * 30)) == ["queued"] * 30
    claims = client.claim_many(99)
    assert summarize(client.renew_many(claims)) == ["renewed"] * 30
    flush_scripts(queue)
    assert summarize(client.finish_many(JobOutcome(claim, "completed") for claim in claims)) == ["completed"] * 30
    assert queue.events()[2:] == ["job.created"] * 30 + ["job.claimed"] * 30 + ["job.completed"] * 30


@pytest.mark.integration
def test_bulk_calls_are_applied_once_during_script_flushes(
    queue: Queue, client: Any, mode: ClientMode, threads: ThreadPoolExecutor
) -> None:
    client = mode.open(queue).client("c")
    stop = threading.Event()

    def flush_repeatedly() -> None:
        for _ in range(200):
            flush_scripts(queue)
            if stop.wait(0.001):
                return

    flusher = threads.submit(flush_repeatedly)
    assert summarize(client.create_many([JOB] * 200)) == ["queued"] * 200
    assert (
        summarize(client.finish_many(JobOutcome(claim, "completed") for claim in client.claim_many(999)))
        == ["completed"] * 200
    )
    stop.set()
    flusher.result(TIMEOUT)
    assert Counter(queue.events()[2:]) == {"job.created": 200, "job.claimed": 200, "job.completed": 200}


def test_unwritable_index_leaves_jobs_consistent_with_the_history(queue: Queue, client: Client) -> None:
    client.create_many(JOB | {"kind": kind} for kind in "aabb")
    claims = client.claim_many(4)
    queue.command("SET", queue.key("leases", "p", "a"), "wrong type")
    assert summarize(client.finish_many(JobOutcome(claim, "completed") for claim in claims)) == ["internal"] * 4
    queue.command("DEL", queue.key("leases", "p", "a"))
    assert summarize(client.create_many([JOB | {"kind": "a"}])) == ["queued"]
    assert [client.job(claim.job_id).state for claim in claims] == ["completed"] * 4
    assert queue.events().count("job.completed") == 4


def test_bulk_call_can_be_resumed_after_an_internal_error(queue: Queue, client: Client) -> None:
    lane_id = str(uuid4())
    queue.command("SET", queue.key("lane", lane_id), "wrong type")
    *_, error = collect_results(client.create_many, [JOB, JOB | {"lane_id": lane_id}, JOB])
    assert isinstance(error, errors.Internal) and error.outcome_unknown
    queue.command("DEL", queue.key("lane", lane_id))
    assert summarize(collect_results(client.resend, error)) == ["queued", "lane_not_found", "queued"]
    assert len(client.claim_many(9)) == 2


@pytest.mark.parametrize("size", ["inf", "nan", "-5", "1e300"])
def test_corrupt_payload_size_does_not_stop_a_bulk_call(queue: Queue, client: Client, size: str) -> None:
    client.create_many([JOB | {"payload": "12345"}] * 3)
    claims = client.claim_many(3)
    queue.command("HSET", queue.key("job", claims[1].job_id), "bytes", size)
    assert summarize(client.finish_many(JobOutcome(claim, "completed") for claim in claims)) == ["completed"] * 3
    # Undo the edit, so that the audit after the test can check everything else.
    queue.command("HSET", queue.key("job", claims[1].job_id), "bytes", 5)
    admin.doctor(queue.shampoo, repair=True)


def test_nothing_is_created_if_reading_the_input_raises(queue: Queue, client: Client) -> None:
    class Unreadable(UserDict[str, str]):
        def __getitem__(self, name: str) -> str:
            raise RuntimeError("unreadable")

    def failing_generator() -> Iterator[dict[str, str]]:
        yield from [JOB] * 250
        raise RuntimeError("unreadable")

    for jobs in (failing_generator(), [*[JOB] * 250, Unreadable(kind="k")]):
        with pytest.raises(RuntimeError, match="unreadable"):
            client.create_many(jobs)
    assert "job.created" not in queue.events()


def test_jobs_behind_accepted_ones_are_checked_too(queue: Queue) -> None:
    client = queue.principal("c", "p", conductor=True)
    jobs = [{"kind": "k", "project": project} for project in ("p", "p", "p", "hidden", "p")]
    results = collect_results(client.create_many, jobs)
    assert [isinstance(result, errors.Denied) for result in results] == [False, False, False, True, False]
