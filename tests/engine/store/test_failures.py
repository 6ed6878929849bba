"""The errors stored with a job. The `queue` fixture audits the byte counts after each test."""

from dataclasses import asdict, astuple, replace
from datetime import UTC, datetime
from typing import Any

import pytest

from shampoo_queue import AttemptError, Client, JobOutcome, admin
from shampoo_queue.admin.export import export_pages
from shampoo_queue.contract import FailedAttempt
from tests.contract.helpers import rejected
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs

ERROR = AttemptError("HTTPError", "bad gateway", "<p>\nüber\x00</p>", 502, 31)
TRACEBACK = (
    'Traceback (most recent call last):\n  File "/srv/jobs.py", line 3\n    send({"detail":"é"}, "\\")\nOSError\n'
)
REMOVED = "[removed: a job keeps only its newest traceback or long output]"


@pytest.fixture
def client(queue: Queue) -> Client:
    return queue.principal("c", "p", conductor=True)


@pytest.fixture
def job_id(client: Client) -> str:
    return client.job_create(kind="k", project="p", payload="x").job_id


def test_each_attempt_stores_its_error_once(queue: Queue, clock: Clock, client: Client, job_id: str) -> None:
    stale = client.job_claim()
    client.release(stale, error=ERROR)
    clock.advance(1)
    claim = client.job_claim()
    rejected(queue, "lease_expired", client.release, stale, error=ERROR)
    for _ in range(2):
        client.fail(claim, error=AttemptError("Timeout", ""))
    expected = [
        FailedAttempt(**asdict(ERROR), attempt=1, at=datetime.fromtimestamp((clock.now - 1_000) / 1000, UTC)),
        FailedAttempt("Timeout", "", attempt=2, at=datetime.fromtimestamp(clock.now / 1000, UTC)),
    ]
    assert client.job(job_id).errors == expected
    assert (
        next(export_pages(queue.shampoo, "jobs:0"))[0]["errors"] == client.call("job_get", {"job_id": job_id})["errors"]
    )


def test_only_the_latest_errors_are_kept(queue: Queue, client: Client, job_id: str) -> None:
    for length in range(8, 0, -1):
        client.fail(client.job_claim(), error=AttemptError("E", "x" * length))
        queue.shampoo.ops.retry(job_id)
    client.complete(client.job_claim())
    assert [len(error.message) for error in client.job(job_id).errors] == [5, 4, 3, 2, 1]
    assert queue.command("LLEN", queue.key("errors", job_id)) == 5
    assert admin.doctor(queue.shampoo) == []


@pytest.mark.parametrize("engine", ["embedded", "memory"], indirect=True)
@pytest.mark.parametrize("detail", [TRACEBACK, 'output",' * 500], ids=["traceback", "output"])
def test_only_the_newest_traceback_is_kept(queue: Queue, client: Client, job_id: str, detail: str) -> None:
    full = AttemptError("OSError", 'it said {"detail":"no"}', detail, 2**53 - 1, 31)
    for error in (full, ERROR, full, ERROR):
        client.release(client.job_claim(), error=error)
    stored = [AttemptError(*astuple(error)[:5]) for error in client.job(job_id).errors]
    assert stored == [replace(full, detail=REMOVED), ERROR, full, ERROR]
    assert admin.doctor(queue.shampoo) == []


@pytest.mark.parametrize("filler", ["x", "\x00", "😀", "\ud800"], ids=ascii)
def test_long_text_keeps_both_ends(client: Client, job_id: str, filler: str) -> None:
    text = f"start{filler * 100_000}end"
    client.fail(client.job_claim(), error=AttemptError(text, text, text))
    (error,) = client.job(job_id).errors
    for stored in (error.type, error.message, error.detail):
        assert stored.startswith("start") and "[truncated]" in stored and stored.endswith("end")
    assert 1_024 < len(error.detail.encode()) <= 8_192


def test_odd_values_do_not_prevent_the_outcome(client: Client, job_id: str) -> None:
    fields: list[Any] = ["E", None, b"a\xff", 10**30, 1.7]
    errors: list[Any] = [AttemptError(*fields), ValueError("bad")]
    for error in errors:
        client.release(client.job_claim(), error=error)
    first, second = client.job(job_id).errors
    assert (first.message, first.detail, first.status, first.duration_ms) == ("", "a\ufffd", None, 2)
    assert (second.type, second.message) == ("ValueError", "bad")


def test_batches_are_split_by_size(queue: Queue, client: Client) -> None:
    client.create_many([{"kind": "k", "project": "p"}] * 70)
    error = AttemptError("E", "", '"' * 4_096)
    outcomes = [JobOutcome(claim, "released", error=error) for claim in client.claim_many(70)]
    results, claims = client.finish_and_claim(outcomes, 1)
    assert len({result.request_id for result in results}) == 2
    assert client.job(claims[0].job_id).errors[0].detail == error.detail


@pytest.mark.parametrize("command", ["SET", "RPUSH"])
def test_corrupt_errors_do_not_block_the_job(queue: Queue, client: Client, job_id: str, command: str) -> None:
    key = queue.key("errors", job_id)
    queue.command(command, key, "junk")
    client.fail(client.job_claim(), error=ERROR)
    info = client.job(job_id)
    assert (info.state, len(info.errors)) == ("failed", command == "RPUSH")
    assert admin.doctor(queue.shampoo)
    queue.command("DEL" if command == "SET" else "LPOP", key)


def test_errors_are_pruned_with_their_job(queue: Queue, client: Client, job_id: str) -> None:
    client.fail(client.job_claim(), error=ERROR)
    queue.shampoo.ops.change_setting("keep_failed", 0)
    assert prune_jobs(queue) == 1
    assert not queue.command("EXISTS", queue.key("errors", job_id))
