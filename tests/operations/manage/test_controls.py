"""Bulk requeue and cancel."""

import pytest

from shampoo_queue.contract.errors import InvalidArgument, Unavailable
from tests.operations.helpers import MISSING_ID
from tests.support.queue import Queue
from tests.support.retention import (
    JobFactory,
)


def test_each_job_succeeds_or_is_rejected_independently(queue: Queue) -> None:
    job_ids, ops = JobFactory(queue).create(110), queue.shampoo.ops
    first = job_ids[0]
    result = ops.cancel_many([*job_ids, MISSING_ID, "bad", first], "obsolete")
    assert result.succeeded == tuple(job_ids)
    assert result.rejected == ((MISSING_ID, "job_not_found"), ("bad", "job_not_found"), (first, "job_already_terminal"))
    assert ops.retry_many([first]).succeeded == (first,)
    assert ops.retry_many([first]).rejected == ((first, "job_not_retryable"),)
    assert ops.retry_many([]).succeeded == ()
    assert queue.events(first) == ["job.created", "job.failed", "job.requeued"]


@pytest.mark.parametrize(("count", "reason_length"), [(1, 0), (1, 513), (1_001, 1)])
def test_invalid_bulk_call_changes_nothing(queue: Queue, count: int, reason_length: int) -> None:
    (job_id,) = JobFactory(queue).create()
    with pytest.raises(InvalidArgument):
        queue.shampoo.ops.cancel_many([job_id] * count, "x" * reason_length)
    assert queue.events(job_id) == ["job.created"]


def test_outage_is_raised_and_the_call_can_be_repeated(queue: Queue) -> None:
    job_ids = JobFactory(queue).create(5)
    with queue.connect(retry_seconds=0) as shampoo:
        shampoo.ops.pause_profile()
        with pytest.raises(Unavailable):
            shampoo.ops.cancel_many(job_ids, "obsolete")
        shampoo.ops.resume_profile()
        assert shampoo.ops.cancel_many(job_ids, "obsolete").succeeded == tuple(job_ids)
