"""A function's `max_attempts` applies to the jobs that are created without one, whoever creates them."""

from collections.abc import Callable
from typing import Any

import pytest

from shampoo_queue import App, Client, admin
from shampoo_queue.operations.jobs.bulk import worker_finish_and_claim
from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from tests.support.queue import Clock, Queue

JOB: dict[str, Any] = {"kind": "charge", "payload": "{}", "project": "default"}
EXTENSIONS: dict[str, Callable[[Client], Any]] = {
    "enqueue": lambda client: client.enqueue(**JOB),
    "job_enqueue": lambda client: client.call("job_enqueue", JOB),
    "create_many": lambda client: client.create_many([JOB]),
}
TOOLS: dict[str, Callable[[Client], Any]] = {
    "job_create": lambda client: client.job_create(**JOB),
    "job_create with a delay": lambda client: client.job_create(**JOB, delay_seconds=0),
    "job_create by name": lambda client: client.call("job_create", JOB),
}


def declare(app: App, max_attempts: int) -> list[None]:
    """Add a function that always fails, and return the list of its runs."""
    runs: list[None] = []

    @app.job(max_attempts=max_attempts, backoff=[0])
    def charge() -> None:
        runs.append(None)
        raise ConnectionError

    return runs


def claim_as_worker(client: Client, max_attempts: int, **options: Any) -> list[Any]:
    """Claim like a worker whose function has this `max_attempts`, and that then dies."""
    spec = ClaimSpec(1, ("charge",), (1,), max_attempts={"charge": max_attempts}, **options)
    reply = client.execute(worker_finish_and_claim(client.caller, [], spec))
    return reply[1]


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "default", conductor=True)


@pytest.mark.parametrize("max_attempts", [2, 7])
@pytest.mark.parametrize("producer", [*EXTENSIONS, *TOOLS])
def test_function_sets_the_attempts_but_cannot_raise_those_of_job_create(
    app: App, producer: str, max_attempts: int
) -> None:
    runs = declare(app, max_attempts)
    with app.testing() as worker:
        (EXTENSIONS | TOOLS)[producer](app.client)
        (job,) = worker.drain()
    expected = min(max_attempts, 5) if producer in TOOLS else max_attempts
    assert (len(runs), job.max_attempts, job.status) == (expected, expected, "failed")


@pytest.mark.parametrize("chosen", [1, 5, 8])
def test_number_that_the_producer_chose_wins(app: App, chosen: int) -> None:
    runs = declare(app, 2)
    with app.testing() as worker:
        app.client.enqueue(**JOB, max_attempts=chosen)
        worker.drain()
    assert len(runs) == chosen


@pytest.mark.costly
def test_added_schedule_gets_the_attempts_of_the_function(app: App) -> None:
    runs = declare(app, 7)
    with app.testing() as worker:
        app.client.add_schedule("billing", cron="* * * * *", **JOB)
        worker.drain(60)
    assert len(runs) == 7


def test_worker_sends_the_attempts_of_its_functions(queue: Queue, app: App) -> None:
    runs = declare(app, 1)
    queue.principal("default", "default", conductor=True).job_create(**JOB)
    app.worker.run(queue.shampoo, principal="default", burst=True)
    assert len(runs) == 1


def test_job_is_exhausted_for_everyone_once_its_last_lease_expires(client: Client, clock: Clock) -> None:
    job_id = client.job_create(**JOB).job_id
    for _ in range(2):
        assert claim_as_worker(client, 2)
        clock.advance(1)
    assert client.job(job_id).status == "exhausted"
    assert not client.job_claim()


@pytest.mark.parametrize("options", [{}, {"group": "g", "ttl_seconds": 3_600, "unique_key": "u"}])
@pytest.mark.parametrize("ending", ["expired", "released"])
def test_job_that_used_its_attempts_elsewhere_does_not_run_again(
    queue: Queue, client: Client, clock: Clock, ending: str, options: dict[str, Any]
) -> None:
    job_id = client.enqueue(**JOB, **options).job_id
    dependent = client.enqueue(**JOB, after=[job_id]).job_id
    claim = client.job_claim(lease_seconds=1)
    if ending == "released":
        client.release(claim)
    clock.advance(2)
    assert not claim_as_worker(client, 1)
    queue.shampoo.ops.expire()
    assert (client.job(job_id).status, client.job(dependent).status) == ("exhausted", "failed")
    assert [finding.key for finding in admin.doctor(queue.shampoo)] == ["test-clock"]


def test_batch_counts_a_job_that_a_claim_exhausts(client: Client) -> None:
    batch_id = client.batch_create("b", project="default").batch_id
    client.enqueue(**JOB, batch_id=batch_id)
    client.batch_close(batch_id)
    client.release(client.job_claim())
    assert not claim_as_worker(client, 1)
    assert client.batch(batch_id).status == "failed"


def test_job_with_one_attempt_is_not_claimed_ahead(client: Client) -> None:
    client.create_many([JOB] * 3)
    assert len(claim_as_worker(client, 1, free=(1,), ahead=(2,))) == 1
