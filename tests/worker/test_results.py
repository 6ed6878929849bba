"""How return values and exceptions become job outcomes."""

from dataclasses import dataclass
from datetime import timedelta
from math import inf
from typing import Any
from uuid import uuid4

import pytest

from shampoo_queue import JobFailed, errors
from shampoo_queue.contract import limit
from shampoo_queue.worker import Defer, Fail, Job, Release, Result, Worker
from shampoo_queue.worker.handler_results import Unstored
from tests.worker.handlers import ERRORS, Gate, handle, handle_async
from tests.worker.helpers import Harness, each_pool, make_worker


@each_pool
def test_each_outcome_is_recorded(harness: Harness, pool: str) -> None:
    longest = "\0\n\r" + "x" * 2045
    with_result = harness.create("return", longest)
    without_result = harness.create()
    failed = harness.create("fail", "no such picture")
    released = harness.create("release", 60, "not now")
    stats = harness.burst(make_worker(pool))
    assert (stats.completed, stats.failed, stats.released, stats.lost) == (2, 1, 1, 0)
    jobs = [harness.job(job_id) for job_id in (with_result, without_result, failed)]
    assert [(job.state, job.result_ref, job.reason) for job in jobs] == [
        ("completed", longest, None),
        ("completed", None, None),
        ("failed", None, "no such picture"),
    ]
    assert (harness.last_reason(released), harness.delay_seconds(released)) == ("not now", 60)


@each_pool
def test_any_exception_is_recorded_and_frees_its_slot(harness: Harness, pool: str) -> None:
    prefixes = {
        "nul": "ValueError: a",
        "unprintable": "Unprintable: (str() raised RuntimeError)",
        "nameless": "an exception",
        "exit": "SystemExit: 3",
        "interrupt": "KeyboardInterrupt",
    }
    jobs = {name: harness.create("raise", name) for name in ERRORS}
    assert harness.burst(make_worker(pool, attempts=1, concurrency=1)).failed == len(ERRORS)
    for name, job_id in jobs.items():
        assert harness.events(job_id) == ["created", "claimed", "failed"]
        reason = harness.job(job_id).reason or ""
        assert reason.startswith(prefixes.get(name, "ValueError"))
        assert len(reason) <= limit("reason")


@pytest.mark.costly
@pytest.mark.parametrize(
    "max_attempts, options, delays",
    [
        (None, {}, [5, 30, 180, 900]),
        (None, {"backoff": [3, 9]}, [3, 9, 9, 9]),
        (11, {}, [5, 30, 180, 900, 1800, 3600, 7200, 14_400, 21_600, 21_600]),
        (100, {"attempts": 7, "backoff": [3]}, [3] * 6),
    ],
)
def test_retries_back_off_with_jitter_and_then_fail(
    harness: Harness, max_attempts: int | None, options: dict[str, Any], delays: list[int]
) -> None:
    clock = harness.queue.stop_clock()
    job: Any = {"kind": "k", "project": "p", "payload": '["raise", "empty"]', "max_attempts": max_attempts}
    jobs = [harness.conductor.enqueue(**job).job_id for _ in range(5)]
    worker = make_worker(**options)
    for expected in delays:
        harness.create()
        stats = harness.burst(worker)
        assert (stats.released, stats.completed) == (5, 1)
        actual = {harness.delay_seconds(job_id) for job_id in jobs}
        assert 0.79 * expected < min(actual) < max(actual) < 1.21 * expected
        clock.advance(2 * expected)
    assert harness.burst(worker).failed == 5
    assert harness.job(jobs[0]).reason == "ValueError"


def test_release_on_the_last_attempt_fails_the_job(harness: Harness) -> None:
    job_id = harness.create("release", 0, "busy")
    harness.burst(make_worker())
    job = harness.job(job_id)
    assert (job.state, job.attempts, job.reason) == ("failed", 5, "no attempts left: busy")


@pytest.mark.parametrize(
    "value, reason",
    [
        ({2}, "Object of type set is not JSON serializable"),
        ([float("nan")], "Out of range float values"),
        (["é" * 2**19], "result has 1,048,580 bytes; the limit is 1,048,576"),
        ("é" * 1025, "up to 2,048 bytes, not 2,050"),
        ("\udcff", "surrogates not allowed"),
        (Result("1", result_ref="é" * 1025), "result_ref"),
    ],
    ids=["set", "nan", "too large", "too long", "surrogate", "long result_ref"],
)
def test_invalid_return_value_fails_the_job(harness: Harness, value: Any, reason: str) -> None:
    job_id, worker = harness.create(), Worker()
    worker.handles("k")(lambda _job: value)
    assert harness.burst(worker).failed == 1
    job = harness.job(job_id)
    assert reason in (job.reason or "")
    assert [error.type for error in job.errors] == ["InvalidResult"]


def test_subclass_of_fail_may_skip_its_constructor(harness: Harness) -> None:
    class Rejected(Fail):
        def __init__(self) -> None:
            self.reason = "rejected"

    job_id, worker = harness.create(), Worker()

    @worker.handles(harness.job(job_id).kind)
    def reject(_job: Job) -> None:
        raise Rejected

    assert harness.burst(worker).failed == 1
    assert harness.job(job_id).reason == "rejected"


def test_invalid_json_payload_raises_fail() -> None:
    with pytest.raises(Fail, match="not valid JSON"):
        Job(payload="{").json()


@pytest.mark.parametrize("delay", [float("nan"), float("inf"), 31_536_001, True, "5", None])
def test_release_rejects_an_invalid_delay(delay: Any) -> None:
    with pytest.raises(ValueError, match="delay_seconds must be"):
        Release(delay_seconds=delay)


@dataclass
class RateLimited(Defer):
    """Skips the constructor of `Defer`."""

    delay_seconds: Any


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize(
    ("decision", "seconds"),
    [
        (Release(delay_seconds=-0.5), pytest.approx(600, rel=0.25)),
        (Release(delay_seconds=-inf, group_delay_seconds=timedelta(seconds=-3)), pytest.approx(600, rel=0.25)),
        (Defer(delay_seconds=timedelta(seconds=-0.5), group_delay_seconds=-3), 1),
        (ExceptionGroup("tasks", [Defer(), Defer(delay_seconds=-2)]), 1),
        (RateLimited(timedelta(days=-2)), 1),
        (RateLimited(timedelta(minutes=5)), 300),
    ],
)
def test_negative_delay_does_not_repeat_a_job_at_once(harness: Harness, decision: Exception, seconds: object) -> None:
    job_id = raise_once(harness, decision)
    assert harness.job(job_id).state == "queued"
    assert harness.delay_seconds(job_id) == seconds


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize(("decision", "event"), [(Release, "released"), (Defer, "deferred")])
def test_delay_of_zero_repeats_a_job_at_once(harness: Harness, decision: type[Release], event: str) -> None:
    job_id = raise_once(harness, decision(delay_seconds=0, group_delay_seconds=-3))
    assert harness.events(job_id)[-3:] == [event, "claimed", "completed"]


@pytest.mark.usefixtures("clock")
def test_bare_deferral_waits_a_second(harness: Harness) -> None:
    assert harness.delay_seconds(raise_once(harness, Defer("the lock is taken"))) == 1


@pytest.mark.usefixtures("clock")
def test_deferral_into_a_group_does_not_wait(harness: Harness) -> None:
    assert harness.job(raise_once(harness, Defer(group="g"))).state == "completed"


def raise_once(harness: Harness, decision: Exception) -> str:
    """Run a burst with a job that raises in its first run, and return the job's ID."""
    decisions = [decision]
    worker = Worker()

    @worker.handles("k", backoff=[600])
    def handle(job: Job) -> None:
        if decisions:
            raise decisions.pop()

    job_id = harness.create()
    harness.burst(worker)
    return job_id


@each_pool
def test_delay_of_over_a_day_ago_warns_once_per_kind(
    harness: Harness, pool: Any, caplog: pytest.LogCaptureFixture
) -> None:
    delays = {uuid4().hex: seconds for seconds in (-86_400, -86_401, -1.8e9)}
    worker = Worker()
    for kind, seconds in delays.items():
        worker.handles(kind, runs_in=pool, concurrency=1, backoff=[600])(handle_async if pool == "async" else handle)
        harness.create_many(2, "release", seconds, "later", kind=kind)
    assert harness.burst(worker).released == 6
    warnings = "".join(message for message in caplog.messages if "Unix time" in message)
    assert [warnings.count(kind) for kind in delays] == [0, 1, 1]


@pytest.mark.parametrize("action", ['["raise", "empty"]', '["release", 0, "later"]'])
def test_job_fails_on_the_last_of_its_own_attempts(harness: Harness, action: str) -> None:
    harness.conductor.enqueue(kind="k", project="p", payload=action, max_attempts=1)
    stats = harness.burst(make_worker())
    assert (stats.failed, stats.released) == (1, 0)


def test_job_fails_at_once_if_its_retry_would_be_too_late(harness: Harness) -> None:
    harness.conductor.enqueue(kind="k", project="p", payload='["raise", "empty"]', ttl_seconds=600)
    stats = harness.burst(make_worker(backoff=[3600]))
    assert (stats.failed, stats.released) == (1, 0)


def test_deferral_beyond_the_deadline_reaches_the_hook_and_the_log(
    harness: Harness, caplog: pytest.LogCaptureFixture
) -> None:
    def poll(_job: Job) -> None:
        raise Defer(delay_seconds=3600)

    outcomes: list[str] = []
    worker = Worker()
    worker.handles("k")(poll)
    worker.on_done(lambda _job, result: outcomes.append(result.outcome))
    job_id = harness.conductor.enqueue(kind="k", project="p", ttl_seconds=600).job_id
    stats = harness.burst(worker)
    assert (stats.failed, stats.deferred, outcomes) == (1, 0, ["failed"])
    assert f"job {job_id} has failed, because it was deferred beyond its ttl_seconds" in caplog.text


@pytest.mark.parametrize("attempts, state", [(1, "failed"), (2, "completed")])
def test_attempts_used_by_crashed_workers_count(harness: Harness, attempts: int, state: str) -> None:
    clock = harness.queue.stop_clock()
    job_id = harness.create()
    harness.client.job_claim(lease_seconds=1)
    clock.advance(1)
    assert harness.burst(make_worker(attempts=attempts)).ended == 1
    assert harness.job(job_id).state == state


def test_release_counts_against_the_handlers_attempts(harness: Harness) -> None:
    job_id = harness.create("release", 0, "busy")
    harness.burst(make_worker(attempts=1))
    assert harness.events(job_id) == ["created", "claimed", "failed"]


@each_pool
def test_result_or_traceback_reaches_the_producer(harness: Harness, pool: str) -> None:
    values = [{"a": [1.5]}, 0, False, "text", None]
    job_ids, failed = [harness.create("return", value) for value in values], harness.create("raise", "chained")
    harness.burst(make_worker(pool, attempts=2, backoff=[0]))
    assert [harness.client.result(job_id) for job_id in job_ids] == values
    with pytest.raises(JobFailed, match=r"(?s)KeyError: 'inner'.*in _raise.*ValueError: outer"):
        harness.client.result(failed, timeout=0)
    assert [(error.type, error.message) for error in harness.job(failed).errors] == [("ValueError", "outer")] * 2


@pytest.mark.costly
@pytest.mark.parametrize("pool", ["thread", "async"])
def test_time_limit_stores_the_stack(harness: Harness, gate: Gate, pool: str) -> None:
    job_id = harness.create("wait", gate.path)
    harness.burst(make_worker(pool, attempts=1, time_limit=0.1))
    (error,) = harness.job(job_id).errors
    assert error.type == "TimeLimitExceeded" and "File " in error.detail


def test_worker_warns_of_a_result_that_was_not_stored(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    worker = Worker()
    worker.handles("k")(lambda _job: Unstored("it is a socket"))
    job_id = harness.create()
    assert harness.burst(worker).completed == 1
    assert f"job {job_id} has completed, but the result was not stored: it is a socket" in caplog.messages
    assert harness.job(job_id).reason == "the result was not stored: it is a socket"


@pytest.mark.parametrize("base", [errors.JobNotFound, errors.InvalidArgument])
def test_subclass_of_our_error_may_skip_its_constructor(harness: Harness, base: type[Exception]) -> None:
    def handle(_job: Job) -> None:
        raise type("Mine", (base,), {"__init__": lambda _self: None})()

    worker, job_id = Worker(), harness.create()
    worker.handles("k", backoff=[3_600])(handle)
    harness.burst(worker)
    job = harness.job(job_id)
    assert (job.status, job.errors[0].type) == ("retrying", "Mine")
