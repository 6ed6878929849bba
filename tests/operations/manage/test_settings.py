"""Profile and project settings, and the quotas they enforce."""

import pytest

from shampoo_queue.contract import AttemptError
from shampoo_queue.contract.errors import InvalidArgument, QuotaExceeded
from shampoo_queue.operations.manage.settings import SETTINGS
from tests.contract.helpers import PROJECT
from tests.support.queue import Clock, Queue


def test_every_setting_can_be_changed_and_reset(queue: Queue) -> None:
    ops = queue.shampoo.ops
    for name, setting in SETTINGS.items():
        assert (ops.settings()[name].value, ops.settings()[name].is_set) == (setting.default, False)
        assert ops.change_setting(name, setting.maximum) is True
        assert ops.change_setting(name, setting.maximum) is False
        assert (ops.settings()[name].value, ops.settings()[name].is_set) == (setting.maximum, True)
        if not setting.bounded:
            ops.change_setting(name, None)
            assert (ops.settings()[name].value, ops.settings()[name].is_set) == (None, True)
        assert ops.reset_setting(name) is True
        assert ops.reset_setting(name) is False


@pytest.mark.parametrize("value", [-1, True, 1.0, "7", 2**62, [], float("nan")])
def test_invalid_value_is_rejected(queue: Queue, value: object) -> None:
    before = queue.contents()
    for name in SETTINGS:
        with pytest.raises(InvalidArgument, match=name):
            queue.shampoo.ops.change_setting(name, value)  # type: ignore[arg-type]
    with pytest.raises(InvalidArgument, match="payload_max"):
        queue.shampoo.ops.change_setting("payload_max", None)
    with pytest.raises(InvalidArgument, match="unknown setting"):
        queue.shampoo.ops.change_setting("seq", 5)
    with pytest.raises(InvalidArgument, match="only override max_jobs and max_bytes"):
        queue.shampoo.ops.change_setting("payload_max", 5, project=PROJECT)
    assert queue.contents() == before


def test_max_jobs_limits_unfinished_jobs(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, "q", conductor=True)
    ops = queue.shampoo.ops
    ops.change_setting("max_jobs", 2)
    ops.change_setting("max_jobs", 3, project="q")
    first, _ = queue.create(conductor, 2, project=PROJECT)
    before = queue.contents()
    with pytest.raises(QuotaExceeded, match="limit of unfinished jobs") as caught:
        conductor.job_create(kind="k", project=PROJECT)
    assert (caught.value.retryable, queue.contents()) == (False, before)
    queue.create(conductor, 3, project="q")
    with pytest.raises(QuotaExceeded):
        conductor.job_create(kind="k", project="q")
    assert conductor.job_claim(kind="k").claimed  # a running job still counts
    with pytest.raises(QuotaExceeded):
        conductor.job_create(kind="k", project=PROJECT)
    ops.cancel(first, "enough")
    queue.create(conductor, project=PROJECT)
    with pytest.raises(QuotaExceeded):
        conductor.job_create(kind="k", project=PROJECT)
    ops.reset_setting("max_jobs", project="q")
    ops.change_setting("max_jobs", None, project=PROJECT)
    queue.create(conductor, 2, project=PROJECT)


def test_max_bytes_limits_unfinished_payloads(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.shampoo.ops.change_setting("max_bytes", 10)
    (job_id,) = queue.create(conductor, project=PROJECT, payload="éé" * 2)
    with pytest.raises(QuotaExceeded, match="total payload size"):
        conductor.job_create(kind="k", project=PROJECT, payload="123")
    queue.create(conductor, project=PROJECT, payload="12")
    queue.create(conductor, project=PROJECT)
    assert conductor.job_claim().job_id == job_id
    conductor.job_complete(job_id=job_id, outcome="failed")
    queue.create(conductor, project=PROJECT, payload="12345678")


def test_payload_max_counts_bytes(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.shampoo.ops.change_setting("payload_max", 4)
    with pytest.raises(QuotaExceeded, match="payload is larger"):
        conductor.job_create(kind="k", project=PROJECT, payload="ééé")
    queue.create(conductor, project=PROJECT, payload="éé")


def test_grants_are_checked_before_quotas(queue: Queue) -> None:
    queue.principal("c", PROJECT, conductor=True)
    queue.shampoo.ops.change_setting("max_jobs", 0)
    stranger, worker = queue.principal("s", "other", conductor=True), queue.principal("w", PROJECT)
    for client in (stranger, worker):
        with pytest.raises(Exception, match="outside client scope"):
            client.job_create(kind="k", project=PROJECT)


def test_retry_is_replayed_when_the_quota_is_full(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.shampoo.ops.change_setting("max_jobs", 1)
    call = {"kind": "k", "project": PROJECT}
    first = conductor.call("job_create", call, request_id="r")
    assert conductor.call("job_create", call, request_id="r") == first


def test_replay_seconds_sets_the_idempotency_window(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.shampoo.ops.change_setting("replay_seconds", 3_600)
    first = conductor.quorum_open(PROJECT, request_id="r").quorum_id
    clock.advance(3_599)
    assert conductor.quorum_open(PROJECT, request_id="r").quorum_id == first
    clock.advance(1)
    assert conductor.quorum_open(PROJECT, request_id="r").quorum_id != first


@pytest.mark.parametrize("quota", ["max_jobs", "max_bytes"])
def test_retrying_a_failed_job_counts_against_the_quota(queue: Queue, clock: Clock, quota: str) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    ops = queue.shampoo.ops
    first, second = queue.create(conductor, 2, project=PROJECT, payload="x")
    ops.cancel_many([first, second], "later")
    ops.change_setting(quota, 1)
    result = ops.retry_many([first, second])
    assert result.succeeded == (first,)
    assert result.rejected == ((second, "quota_exceeded"),)
    before = queue.contents()
    with pytest.raises(QuotaExceeded):
        ops.retry(second)
    with pytest.raises(QuotaExceeded):
        conductor.call("job_retry", {"job_id": second})
    assert queue.contents() == before
    conductor.complete(conductor.job_claim())
    ops.retry(second)


def test_retry_counts_stored_errors_but_ignores_payload_max(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    ops = queue.shampoo.ops
    (job_id,) = queue.create(conductor, project=PROJECT, payload="xx")
    conductor.fail(conductor.job_claim(), error=AttemptError("Error", "message"))
    ops.change_setting("payload_max", 1)
    ops.change_setting("max_bytes", 10)
    with pytest.raises(QuotaExceeded, match="total payload size"):
        ops.retry(job_id)
    ops.change_setting("max_bytes", 1_000)
    ops.retry(job_id)


def test_exhausted_job_is_not_charged_twice(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.shampoo.ops.change_setting("max_jobs", 1)
    job_id = conductor.enqueue(kind="k", project=PROJECT, max_attempts=1).job_id
    conductor.release(conductor.job_claim())
    queue.shampoo.ops.retry(job_id)
    assert conductor.job_claim().job_id == job_id
