"""At most one unfinished job per project, kind and unique key."""

import subprocess
import sys
from typing import Any

import pytest

from shampoo_queue import Client, admin
from shampoo_queue.contract import JobCreateResult
from shampoo_queue.contract.errors import Denied, InvalidArgument, NotDurable, UniqueKeyInUse
from tests.support.queue import Clock, Queue

JOB: dict[str, Any] = {"kind": "k", "project": "p", "unique_key": "order 7"}

RACE = """
import multiprocessing, sys
from shampoo_queue import Shampoo

def race():
    with Shampoo.connect(sys.argv[1], profile=sys.argv[2]) as queue:
        start.wait(60)
        job = queue.client("c").enqueue(kind="k", project="p", unique_key="race")
        results.put(f"{job.job_id} {job.meta.duplicate}")

with Shampoo.connect(sys.argv[1], profile=sys.argv[2]) as queue:
    queue.client("c").job_claim()  # links the scripts once, instead of in each process

context = multiprocessing.get_context("fork")
start, results = context.Barrier(32), context.Queue()
for _ in range(32):
    context.Process(target=race).start()
for _ in range(32):
    print(results.get(timeout=60))
"""


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "p", "q", conductor=True)


def enqueue(client: Client, **overrides: Any) -> JobCreateResult:
    return client.enqueue(**JOB | overrides)


def find_index_problems(queue: Queue) -> set[str]:
    """Repair the profile and return the findings' codes, except that for the fake clock's key."""
    return {finding.code for finding in admin.doctor(queue.shampoo, repair=True)} - {"unknown_key"}


@pytest.mark.parametrize("engine", ["embedded", "memory", "evalsha"], indirect=True)
def test_unfinished_job_is_returned(queue: Queue, client: Client, clock: Clock) -> None:
    first = enqueue(client, delay_seconds=1)
    assert not first.meta.duplicate
    for status in ("delayed", "queued", "claimed", "expired"):
        if status == "claimed":
            client.job_claim(lease_seconds=1)
        events = queue.events()
        again = enqueue(client, payload="ignored")
        assert (again.job_id, again.meta.duplicate, client.job(first.job_id).status) == (first.job_id, True, status)
        assert queue.events() == events
        clock.advance(1)
    assert [job.unique_key for job in queue.shampoo.ops.jobs().entries] == ["order 7"]


def test_batch_is_deduplicated_per_project_and_kind(client: Client) -> None:
    others = [JOB | {"kind": "other"}, JOB | {"project": "q"}, JOB | {"unique_key": "other"}]
    results: list[Any] = client.create_many([JOB, *others, JOB])
    assert [result.meta.duplicate for result in results] == [False, False, False, False, True]
    assert results[0].job_id == results[-1].job_id and len(client.claim_many(10)) == 4


@pytest.mark.parametrize("end", ["complete", "fail", "release", "cancel"])
def test_ended_job_frees_its_key(queue: Queue, client: Client, end: str) -> None:
    job = enqueue(client, max_attempts=1)
    if end == "cancel":
        queue.shampoo.ops.cancel(job.job_id, "not needed")
    else:
        getattr(client, end)(client.job_claim())
    assert queue.key("unique", "p", "k") not in queue.contents()
    assert not enqueue(client).meta.duplicate


def test_last_lease_frees_the_key_only_once(queue: Queue, client: Client, clock: Clock) -> None:
    first = enqueue(client, max_attempts=1)
    client.job_claim(lease_seconds=1)
    assert enqueue(client).meta.duplicate
    clock.advance(1)
    assert find_index_problems(queue) == set()
    second = enqueue(client)
    queue.shampoo.ops.cancel(first.job_id, "replaced")
    assert enqueue(client).job_id == second.job_id != first.job_id


def test_duplicate_needs_the_grant_but_no_quota(queue: Queue, client: Client) -> None:
    queue.shampoo.ops.change_setting("max_jobs", 2)
    results: list[Any] = client.create_many([JOB, JOB, JOB | {"unique_key": None}, JOB])
    assert [result.meta.duplicate for result in results] == [False, True, False, True]
    with pytest.raises(Denied):
        enqueue(queue.principal("outsider", "q", conductor=True))


def test_retry_returns_the_same_job_after_it_finished(client: Client) -> None:
    first = enqueue(client)
    enqueue(client, request_id="mine")
    client.complete(client.job_claim())
    retry = enqueue(client, request_id="mine")
    assert (retry.job_id, retry.meta.duplicate, retry.meta.replayed) == (first.job_id, True, True)


def test_duplicate_waits_for_durability(queue: Queue, client: Client) -> None:
    first = enqueue(client)
    shampoo = queue.connect(durability="replicated:1", durability_seconds=0.001)
    with shampoo, pytest.raises(NotDurable) as raised:
        enqueue(shampoo.client("c"))
    assert raised.value.result.job_id == first.job_id


def test_requeue_takes_the_key_back_only_if_it_is_free(queue: Queue, client: Client) -> None:
    first = enqueue(client)
    client.fail(client.job_claim())
    enqueue(client)
    before = queue.contents()
    with pytest.raises(UniqueKeyInUse):
        queue.shampoo.ops.retry(first.job_id)
    assert queue.contents() == before
    client.complete(client.job_claim())
    queue.shampoo.ops.retry(first.job_id)
    assert enqueue(client).job_id == first.job_id


def test_doctor_rebuilds_the_index(queue: Queue, client: Client) -> None:
    job_id, key = enqueue(client).job_id, queue.key("unique", "p", "k")
    queue.command("DEL", key)
    queue.command("HSET", key, "wrong", job_id, "orphan", "missing")
    assert find_index_problems(queue) == {"index_missing", "index_stale"}
    assert queue.contents()[key] == ("hash", {"order 7": job_id})


@pytest.mark.parametrize("options", [{"unique_key": ""}, {"unique_key": 7}, {"unique_key": "x" * 513}, {"uniq": "x"}])
def test_invalid_option_is_rejected(client: Client, options: dict[str, Any]) -> None:
    with pytest.raises(InvalidArgument, match="unique_key"):
        enqueue(client, **options)


@pytest.mark.integration
def test_32_racing_processes_create_one_job(queue: Queue) -> None:
    queue.principal("c", "p", conductor=True)
    output = subprocess.check_output([sys.executable, "-c", RACE, queue.engine.url, queue.profile], text=True)
    (job,) = queue.shampoo.ops.jobs().entries
    assert sorted(output.splitlines()) == [f"{job.job_id} False", *[f"{job.job_id} True"] * 31]


def test_key_until_started_is_free_from_the_first_claim(queue: Queue, client: Client) -> None:
    first = enqueue(client, unique_until="started")
    assert enqueue(client).job_id == first.job_id
    claim = client.job_claim()
    assert find_index_problems(queue) == set()

    second = enqueue(client, unique_until="started")
    assert not second.meta.duplicate
    client.fail(claim)
    queue.shampoo.ops.retry(first.job_id)  # it neither needs the key nor takes it
    assert enqueue(client).job_id == second.job_id
    assert find_index_problems(queue) == set()


def test_key_until_started_leaves_no_entry_behind(queue: Queue, client: Client) -> None:
    enqueue(client, unique_until="started")
    client.complete(client.job_claim())
    assert not queue.command("EXISTS", queue.key("unique", "p", "k"))


@pytest.mark.parametrize("options", [{"unique_until": "claimed"}, {"unique_until": "started", "unique_key": None}])
def test_unique_until_needs_a_key_and_a_known_word(client: Client, options: dict[str, Any]) -> None:
    with pytest.raises(InvalidArgument, match=r"unique_until (needs a unique_key|must be .*started)"):
        enqueue(client, **options)
