"""A run that gives its batch other jobs than an earlier run fails, and one that repeats them does not."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest

from shampoo_queue import App, Defer, current_job
from shampoo_queue.contract.errors import QuotaExceeded
from shampoo_queue.worker.inline import InlineWorker
from tests.app.filling import Pipeline, fail_first_run, list_statuses
from tests.support.queue import Queue
from tests.support.retention import prune_jobs, set_retention

pytestmark = pytest.mark.second_run


def check_refused(handle: Any, *phrases: str, attempts: int = 2) -> None:
    job = handle.info()
    assert (job.status, job.attempts) == ("failed", attempts)
    assert [phrase for phrase in phrases if phrase not in job.reason] == []


@pytest.mark.parametrize("form", ["block", "async", "close", "thread in a step", "block in a step"])
@pytest.mark.parametrize("second", [[1, 3], [1], [2, 2], []])
def test_run_that_leaves_out_an_earlier_job_fails_and_cancels_the_batch(
    connected: App, form: str, second: list[int]
) -> None:
    jobs = Pipeline(connected)

    def add(batch: Any, attempt: int) -> None:
        jobs.combine.options(after=[batch]).enqueue(batch.batch_id)
        jobs.page.options(batch=batch).enqueue_many((number,) for number in ([1, 2] if attempt == 1 else second))

    def fill() -> None:
        with connected.batch("document") as batch, ThreadPoolExecutor(1) as threads:
            threads.submit(add, batch, current_job().attempts).result()
            fail_first_run()

    def fill_given(batch: Any) -> None:
        with batch:
            add(batch, current_job().attempts)
            fail_first_run()

    @connected.job(backoff=[0])
    def split() -> None:
        if form == "close":
            add(batch := connected.batch("document"), current_job().attempts)
            fail_first_run()
            batch.close()
        elif form == "block":
            fill()
        elif form == "block in a step":
            current_job().step("fill", fill_given, connected.batch("document"))
        else:
            current_job().step("fill", fill)

    @connected.job(backoff=[0])
    async def asplit() -> None:
        async with connected.batch("document") as batch:
            await asyncio.to_thread(add, batch, current_job().attempts)
            fail_first_run()

    handle = (asplit if form == "async" else split).enqueue()
    connected.run(burst=True)
    check_refused(handle, "document", "earlier run", "in a step", "--from-start")
    (batch,) = connected.client.batches().batches
    assert (batch.status, batch.cancelled, jobs.combined) == ("failed", True, [])
    assert "earlier run" in batch.reason


@pytest.mark.costly
def test_only_a_retry_from_the_start_gets_past_a_cancelled_batch(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)
    plans = [[1, 2], [3], [3], [3]]

    @app.job
    def split() -> None:
        with app.batch("document") as batch:
            jobs.page.options(batch=batch).enqueue_many((number,) for number in plans.pop(0))
            jobs.combine.options(after=[batch]).enqueue(batch.batch_id)
            fail_first_run(len(plans) == 3)

    handle = split.enqueue()
    inline.drain()
    app.client.retry(handle.job_id)
    inline.drain()
    check_refused(handle, "document", "--from-start", attempts=1)
    app.client.retry(handle.job_id, from_start=True)
    inline.drain()
    assert (handle.info().status, jobs.combined, list_statuses(app)) == ("completed", [[3]], ["completed", "failed"])


@pytest.mark.costly
def test_each_retry_from_the_start_gets_a_batch_that_its_later_runs_keep(connected: App) -> None:
    batch_ids: list[str] = []

    @connected.job(max_attempts=2, backoff=[0])
    def split() -> None:
        with connected.batch("document") as batch:
            batch_ids.append(batch.batch_id)
        raise ConnectionError

    job_id = split.enqueue().job_id
    for from_start in (True, False, True):
        connected.run(burst=True)
        connected.client.retry(job_id, from_start=from_start)
    connected.run(burst=True)
    assert [batch_ids.index(each) for each in batch_ids] == [0, 0, 2, 2, 2, 2, 6, 6]


@pytest.mark.costly
def test_later_runs_may_add_jobs_reorder_them_and_stop_early(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)
    plans = [[1, 1, 2], [2], [3, 2, 1, 1]]

    @app.job
    def split() -> None:
        with app.batch("document") as batch:
            for number in plans.pop(0):
                jobs.page.options(batch=batch).enqueue(number)
            if plans:
                raise Defer(delay_seconds=1)

    split.enqueue().result()
    inline.drain()
    assert (sorted(jobs.pages), list_statuses(app)) == ([1, 1, 2, 3], ["completed"])


@pytest.mark.costly
def test_error_counts_the_jobs_that_were_left_out_and_ends_with_the_last_resort(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)
    plans = [[1, 2, 3, 4], [1, 5]]

    @app.job
    def split() -> None:
        with app.batch("document") as batch:
            jobs.page.options(batch=batch).enqueue_many((number,) for number in plans.pop(0))
            fail_first_run()

    handle = split.enqueue()
    inline.drain()
    check_refused(handle, 'did not name 3 jobs (such as one of the kind "page")')
    assert str(handle.info().reason).endswith("--from-start, which repeats every step, and all the jobs of its batches")


@pytest.mark.costly
def test_run_that_skips_a_step_whose_threads_have_added_jobs_fails(app: App, inline: InlineWorker) -> None:
    """A thread without the job's context cannot tell that it is inside a step, so its enqueue is not refused."""
    jobs = Pipeline(app)

    @app.job
    def split() -> None:
        with app.batch("document") as batch, ThreadPoolExecutor(2) as threads:
            current_job().step("add", lambda: len(list(threads.map(jobs.page.options(batch=batch).enqueue, [1, 2]))))
            fail_first_run()

    handle = split.enqueue()
    inline.drain()
    check_refused(handle, "did not name 2 jobs")


@pytest.mark.costly
def test_block_in_a_finished_step_need_not_be_repeated(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)

    def fill(batch: Any) -> None:
        with batch:
            jobs.page.options(batch=batch).enqueue(1)

    @app.job
    def split() -> None:
        batch = app.batch("document")
        current_job().step("fill", fill, batch)
        jobs.combine.options(after=[batch]).enqueue(batch.batch_id)
        fail_first_run()
        current_job().wait(batch)

    handle = split.enqueue()
    inline.drain()
    assert (handle.info().status, jobs.combined) == ("completed", [[1]])


def test_job_from_the_handling_of_an_error_need_not_be_named_again(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)

    @app.job
    def split() -> None:
        try:
            with app.batch("document") as batch:
                fail_first_run()
        except ConnectionError:
            jobs.page.options(after_any=[batch]).enqueue(9)
            raise

    split.enqueue().result()
    inline.drain()
    assert (jobs.pages, list_statuses(app)) == ([9], ["completed"])


def test_follow_up_that_retention_has_deleted_is_created_again_for_a_closed_batch(connected: App, queue: Queue) -> None:
    jobs = Pipeline(connected)
    follow_ups: list[Any] = []

    @connected.job(backoff=[3600])
    def split() -> None:
        with connected.batch("document") as batch:
            connected.client.enqueue(kind="other", batch_id=batch.batch_id)
            follow_ups.append(jobs.combine.options(after=[batch]).enqueue(batch.batch_id))
        fail_first_run()

    handle = split.enqueue()
    connected.run(burst=True)
    connected.client.fail(connected.client.job_claim(kind="other"))
    set_retention(queue, keep_failed=1)
    assert prune_jobs(queue) == 1
    set_retention(queue, keep_failed=10)
    queue.shampoo.ops.run_now(handle.job_id)
    connected.run(burst=True)
    assert (handle.info().status, len({each.job_id for each in follow_ups})) == ("completed", 2)


@pytest.mark.parametrize("late", ["one", "many", "follow-up"])
def test_closed_batch_refuses_a_new_job_from_its_block(connected: App, late: str) -> None:
    jobs = Pipeline(connected)

    @connected.job(backoff=[0])
    def split() -> None:
        attempt = current_job().attempts
        with connected.batch("document") as batch:
            jobs.page.options(batch=batch, priority=attempt).enqueue(0)  # a changed option is no new job
            if late == "one":
                jobs.page.options(batch=batch).enqueue(attempt)
            elif late == "many":
                jobs.page.options(batch=batch).enqueue_many([(0,), (attempt,)])
            else:
                jobs.page.options(after=[batch]).enqueue(attempt)
        fail_first_run()

    handle = split.enqueue()
    connected.run(burst=True)
    size = {"one": "2 other jobs", "many": "3 other jobs", "follow-up": "1 other job"}[late]
    check_refused(handle, "document", f'closed it without this job of the kind "page", and with {size}:', "in a step")
    assert (set(jobs.pages), list_statuses(connected)) == ({0, 1}, ["completed"])


def test_job_cannot_add_to_its_batch_after_the_block(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)

    @app.job
    def split() -> None:
        with app.batch("document") as batch:
            jobs.page.options(batch=batch).enqueue(1)
        jobs.page.options(batch=batch).enqueue(2)

    handle = split.enqueue()
    inline.drain()
    check_refused(handle, "before the close", attempts=1)
    assert jobs.pages == [1]


def test_second_batch_of_a_name_is_refused(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)

    @app.job
    def split() -> None:
        for number in range(2):
            with app.batch("document") as batch:
                jobs.page.options(batch=batch).enqueue(number)

    handle = split.enqueue()
    inline.drain()
    check_refused(handle, "already has a batch", "its own name", attempts=1)
    assert jobs.pages == [0]


@pytest.mark.parametrize("is_inside", [True, False])
def test_cursor_may_be_saved_only_after_the_block(app: App, inline: InlineWorker, is_inside: bool) -> None:
    jobs = Pipeline(app)

    @app.job
    def split() -> None:
        with app.batch("document") as batch:
            jobs.page.options(batch=batch).enqueue(1)
            if is_inside:
                current_job().save("page", 1)
        current_job().save("page", 1)

    handle = split.enqueue()
    inline.drain()
    if is_inside:
        check_refused(handle, "inside a batch's with block", "save after the block", attempts=1)
    else:
        assert handle.info().status == "completed"


def try_twice(function: Callable[[], object]) -> None:
    try:
        function()
    except ConnectionError:
        function()


@pytest.mark.parametrize("form", ["block", "handle", "step around"])
@pytest.mark.parametrize("second", [[1, 1, 2], [1, 2]])
def test_second_try_in_one_run_names_the_same_jobs(
    app: App, inline: InlineWorker, form: str, second: list[int]
) -> None:
    jobs = Pipeline(app)
    plans = [[1, 1], second]

    def add(batch: Any) -> None:
        jobs.page.options(batch=batch).enqueue_many((number,) for number in plans.pop(0))
        if plans:
            raise ConnectionError

    def fill(batch: Any = None) -> None:
        with batch or app.batch("document") as opened:
            add(opened)

    @app.job
    def split() -> None:
        if form == "block":
            try_twice(fill)
        elif form == "handle":
            batch = app.batch("document")
            try_twice(lambda: fill(batch))
        else:
            try_twice(lambda: current_job().step("fill", fill))

    handle = split.enqueue()
    inline.drain()
    if second == [1, 2]:
        check_refused(handle, "earlier run", attempts=1)
    else:
        assert (handle.info().attempts, sorted(jobs.pages), list_statuses(app)) == (1, [1, 1, 2], ["completed"])


@pytest.mark.parametrize("count", [1, 3])
def test_jobs_that_a_quota_rejected_in_bulk_are_no_occurrences(connected: App, queue: Queue, count: int) -> None:
    jobs = Pipeline(connected)
    queue.shampoo.ops.change_setting("max_jobs", 1, project="p")

    @connected.job(backoff=[0])
    def split() -> None:
        with connected.batch("document") as batch:
            with suppress(QuotaExceeded):
                jobs.page.options(batch=batch).enqueue_many([(1,)] * (count if current_job().attempts == 1 else 0))
            queue.shampoo.ops.change_setting("max_jobs", 10, project="p")
            jobs.page.options(batch=batch).enqueue_many([(1,)])
            fail_first_run()

    handle = split.enqueue()
    connected.run(burst=True)
    assert (handle.info().status, jobs.pages) == ("completed", [1])
