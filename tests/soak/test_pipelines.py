"""The checks of the pipeline's log, on logs that are written by hand."""

from collections import Counter

import pytest

from shampoo_queue.contract import BatchInfo
from tests.soak.pipeline_checks import Entry, check_pipelines

CANCELLING = Entry("cancelling", 1_499, "b")
CANCELLED = Entry("cancelled", 1_500, "b")


def run(kind: str, job_id: str, claimed_at: int, ended_at: int) -> list[Entry]:
    start = Entry("start", claimed_at, "b", job_id, kind, claimed_at=claimed_at)
    return [start, start._replace(action="end", at=ended_at)]


def check(log: list[Entry]) -> list[str]:
    return list(check_pipelines(log, [], Counter()))


PAGE = run("page", "p", 1_000, 2_000)
WRONG_LOGS = {
    "was created 2 times": [*PAGE, *run("page", "copy", 3_000, 3_001)],
    "its results are [0], for 2 pages": [Entry("results", 1, "b", number=2, results=[0])],
    "claimed after the batch was cancelled": [
        CANCELLED,
        Entry("retry", 1_600, "b", "q"),
        *run("page", "p", 1_700, 1_701),
    ],
    "tidy 0 was claimed while page 0 still ran": [*PAGE, CANCELLED, *run("tidy", "t", 1_999, 2_100)],
    "page 0 was claimed while page 0 still ran": [*PAGE, Entry("retry", 1_600, "b"), *run("page", "p", 1_700, 1_701)],
}


@pytest.mark.parametrize("message", WRONG_LOGS)
def test_broken_rule_is_reported(message: str) -> None:
    (problem,) = check([CANCELLING, *WRONG_LOGS[message]])
    assert message in problem


def test_batch_that_is_not_cancelled_must_be_combined() -> None:
    assert check(PAGE) == ["batch b: nobody has cancelled it, but its results were not combined"]


def test_second_batch_of_a_document_is_reported() -> None:
    stored = [BatchInfo.model_construct(name="d")] * 2
    assert list(check_pipelines([], stored, Counter())) == ["document d has 2 batches"]


@pytest.mark.parametrize("job_id", ["", "p"])
def test_retry_and_clean_up_may_follow_the_stop(job_id: str) -> None:
    retry = [Entry("retry", 1_600, "b", job_id), *run("page", "p", 2_000, 2_100)]
    assert check([*PAGE, CANCELLING, CANCELLED, *retry, *run("tidy", "t", 2_100, 2_101)]) == []
