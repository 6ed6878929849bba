"""A job that fills a batch is safe to repeat."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from shampoo_queue import App, Batch, current_job
from shampoo_queue.contract.errors import LeaseExpired, QuotaExceeded
from shampoo_queue.operations.batches import open_for_job
from shampoo_queue.operations.jobs.filling import Fill, Opening
from shampoo_queue.worker.inline import InlineWorker
from tests.app.filling import Pipeline, fail_first_run, list_statuses
from tests.support.cli import Cli
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs, set_retention


@pytest.mark.parametrize("stop", range(5))
def test_next_run_continues_wherever_the_first_stopped(connected: App, queue: Queue, stop: int) -> None:
    jobs = Pipeline(connected)

    @connected.job(backoff=[0])
    def split() -> None:
        with connected.batch("document") as batch:
            fail_first_run(stop == 0)
            jobs.page.options(batch=batch).enqueue_many([(1,), (2,), (1,)])
            fail_first_run(stop == 1)
            jobs.page.options(batch=batch).enqueue(1)
            fail_first_run(stop == 2)
            jobs.combine.options(after=[batch]).enqueue(batch.batch_id)
            fail_first_run(stop == 3)
        fail_first_run(stop == 4)

    handle = split.enqueue()
    connected.run(burst=True)
    assert (handle.info().status, handle.info().attempts) == ("completed", 2)
    assert (sorted(jobs.pages), jobs.combined, list_statuses(connected)) == (
        [1, 1, 1, 2],
        [[1, 2, 1, 1]],
        ["completed"],
    )
    assert not [key for key in queue.snapshot() if ":batch_fill:" in key or ":batch_named:" in key]


@pytest.mark.costly
def test_async_job_and_its_tasks(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)

    @app.job
    async def split() -> None:
        async with app.batch("document") as batch:
            await asyncio.gather(*(jobs.page.options(batch=batch).aenqueue(number) for number in range(3)))
            await jobs.page.aenqueue_many([(7,)])
        fail_first_run()

    split.enqueue()
    inline.drain()
    assert (Counter(jobs.pages), list_statuses(app)) == (Counter([0, 1, 2, 7]), ["completed"])


@pytest.mark.costly
def test_job_that_names_the_batch_is_created_once_outside_the_block_too(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)

    @app.job
    def split() -> None:
        with app.batch("document") as batch, ThreadPoolExecutor(2) as threads:
            list(threads.map(jobs.page.options(batch=batch).enqueue, [1, 1, 1]))
            current_job().client.enqueue(kind="page", payload={"number": 2}, batch_id=batch.batch_id)
        jobs.combine.options(after=[batch]).enqueue(batch.batch_id)
        jobs.page.enqueue(9)
        fail_first_run()

    split.enqueue()
    inline.drain()
    assert (Counter(jobs.pages), jobs.combined) == ({1: 3, 2: 1, 9: 2}, [[1, 1, 1, 2]])


@pytest.mark.costly
def test_order_of_a_set_is_no_change_of_the_argument(app: App, inline: InlineWorker) -> None:
    ran: list[object] = []

    @app.job
    def tag(groups: list[set[int]], nested: frozenset[frozenset[int]]) -> None:
        ran.append(groups)

    @app.job
    def split() -> None:
        # These collide in a small set, so their order is that of their insertion.
        numbers = [0, 8, 16][:: 1 if current_job().attempts == 1 else -1]
        with app.batch("document"):
            tag.enqueue([set(numbers), {1}], frozenset({frozenset(numbers), frozenset({4})}))
        fail_first_run()

    split.enqueue()
    inline.drain()
    assert ran == [[{0, 8, 16}, {1}]]


@pytest.mark.costly
def test_batch_is_identified_by_its_job_name_project_and_step(app: App, inline: InlineWorker) -> None:
    runs: list[dict[object, str]] = []

    @app.job
    def split() -> None:
        calls = [("a", None), ("b", None), ("a", "acme")][:: 1 if current_job().attempts == 1 else -1]
        ids: dict[object, str] = {call: app.batch(call[0], project=call[1]).batch_id for call in calls}
        runs.append(ids | {"in a step": current_job().step("s", lambda: app.batch("a", project="default").batch_id)})
        fail_first_run()

    for _ in range(2):
        split.enqueue().result()
    assert (runs[0], runs[2]) == (runs[1], runs[3])
    assert len({*runs[0].values(), *runs[2].values(), app.batch("a").batch_id, app.batch("a").batch_id}) == 10


@pytest.mark.costly
def test_jobs_that_retention_deleted_between_the_runs_are_not_created_again(connected: App, queue: Queue) -> None:
    ran: list[int] = []

    @connected.job
    def send(number: int) -> None:
        ran.append(number)

    @connected.job(backoff=[3600])
    def split() -> None:
        with connected.batch("mail") as batch:
            send.options(batch=batch).enqueue_many([(1,), (2,)])
            send.enqueue(3)
        fail_first_run()

    handle = split.enqueue()
    connected.run(burst=True)
    set_retention(queue, keep_jobs=0, keep_batches=0)
    prune_jobs(queue)
    assert [job.kind for job in queue.shampoo.ops.jobs().entries] == ["split"]
    queue.command("HSET", queue.key("profile"), "batches_due", "0")
    connected.run(burst=True)  # runs the batches' retention
    set_retention(queue, keep_jobs=10)
    queue.shampoo.ops.run_now(handle.job_id)
    connected.run(burst=True)
    assert (handle.info().status, sorted(ran)) == ("completed", [1, 2, 3])


@pytest.mark.costly
def test_enqueue_that_a_quota_rejected_is_no_occurrence(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)
    app.client.grants()
    app.queue.ops.change_setting("max_jobs", 1, project="default")

    @app.job
    def split() -> None:
        with app.batch("document") as batch:
            if current_job().attempts == 1:
                with pytest.raises(QuotaExceeded):
                    jobs.page.options(batch=batch).enqueue(1)
                with pytest.raises(QuotaExceeded):
                    jobs.page.options(batch=batch).enqueue_many([(1,)])
                app.queue.ops.change_setting("max_jobs", 10, project="default")
            jobs.page.options(batch=batch).enqueue(1)
        fail_first_run()

    split.enqueue().result()
    assert jobs.pages == [1]


def test_run_that_has_lost_its_job_adds_nothing(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)
    rejected: list[bool] = []

    @app.job
    def split() -> None:
        with app.batch("document"):
            app.client.cancel(current_job().job_id)
            with pytest.raises(LeaseExpired):
                jobs.page.enqueue(1)
            with pytest.raises(LeaseExpired):
                app.batch("b").close()
            rejected.append(True)

    split.enqueue()
    inline.drain()
    assert (rejected, jobs.pages, len(list_statuses(app))) == ([True], [], 1)


@pytest.mark.costly
def test_batch_on_another_queue_is_new_in_each_run(app: App, inline: InlineWorker) -> None:
    other = App()

    @app.job
    def split() -> None:
        with app.batch("here"), other.batch("there") as batch:
            other.client.enqueue(kind="k", batch_id=batch.batch_id)
        fail_first_run()

    with other.testing():
        split.enqueue().result()
        assert [batch.total for batch in other.client.batches().batches] == [1, 1]


def test_another_tenant_cannot_take_or_probe_the_key_of_a_job(queue: Queue) -> None:
    owner, other = (queue.principal(name, name, conductor=True) for name in ("owner", "other"))
    owner.enqueue(kind="split", project="owner")
    claim = owner.job_claim()
    batch, _ = owner.execute(open_for_job(owner.caller, "b", "owner", claim.job_id, claim.fence or 0, "", 0))
    fill = Fill(batch.batch_id, claim.fence or 0, Opening("", 0, is_closed=False))
    job = {"kind": "k", "fill": str(fill.take_key({"kind": "k"}))}
    clients = (other, owner, other, owner)
    job_ids = [client.create_many([job | {"project": client.principal}])[0].job_id for client in clients]
    assert (len(set(job_ids)), job_ids[1]) == (3, job_ids[3])


def test_handle_that_another_job_uses_is_an_ordinary_one(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)
    batches: list[Batch] = []

    @app.job
    def share() -> None:
        if not batches:
            batches.append(app.batch("shared"))
        jobs.page.options(batch=batches[0]).enqueue(1)

    share.enqueue_many([(), ()])
    inline.drain()
    assert jobs.pages == [1, 1]


@pytest.mark.costly
def test_skipped_step_does_not_shift_the_later_occurrences(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)

    def add_page() -> None:
        jobs.page.enqueue(1)

    def add_batch() -> None:
        with app.batch("part"):
            jobs.page.enqueue(2)

    @app.job
    def split() -> None:
        with app.batch("document"):
            for number in range(2):
                current_job().step(f"page {number}", add_page)
                current_job().step(f"batch {number}", add_batch)
                fail_first_run()

    split.enqueue()
    inline.drain()
    assert (sorted(jobs.pages), list_statuses(app)) == ([1, 1, 2, 2], ["completed"] * 3)


def test_results_are_kept_for_a_follow_up_that_the_next_run_creates(connected: App, queue: Queue) -> None:
    jobs = Pipeline(connected)

    @connected.job(backoff=[3600])
    def split() -> None:
        with connected.batch("document") as batch:
            jobs.page.options(batch=batch).enqueue_many([(1,), (2,)])
            fail_first_run()
            jobs.combine.options(after=[batch]).enqueue(batch.batch_id)

    handle = split.enqueue()
    connected.run(burst=True)
    set_retention(queue, keep_jobs=0)
    prune_jobs(queue)
    queue.shampoo.ops.run_now(handle.job_id)
    connected.run(burst=True)
    assert jobs.combined == [[1, 2]]


class FailingSplit(Pipeline):
    """A job that has failed for good in its block, after enqueueing all pages but the last. Its retry succeeds."""

    def __init__(self, app: App, count: int) -> None:
        super().__init__(app)
        self.app = app
        self.batch_id = ""

        @app.job(max_attempts=1)
        def split() -> None:
            is_first, batch = not self.batch_id, app.batch("document")
            with batch:
                self.batch_id = batch.batch_id
                self.handles = self.page.options(batch=batch).enqueue_many((number,) for number in range(count - 1))
                self.last = self.combine.options(after=[batch]).enqueue(batch.batch_id)
                fail_first_run(is_first)
                self.page.options(batch=batch).enqueue(count - 1)

        self.job_id = split.enqueue().job_id
        app.run(burst=True, kinds=["split"])

    def retry(self) -> str:
        """Retry the job, run everything, and return the batch's status."""
        self.app.client.retry(self.job_id)
        self.app.run(burst=True)
        return self.app.client.batch(self.batch_id).status


def test_failure_cancels_the_open_batch_and_a_retry_undoes_that(connected: App) -> None:
    jobs = FailingSplit(connected, 230)
    batch = connected.client.batch_wait(jobs.batch_id, timeout=30)
    assert (batch.status, batch.cancelled, batch.failed, jobs.last.info().status) == ("failed", True, 229, "failed")
    assert jobs.job_id in (jobs.handles[0].info().reason or "")
    assert (jobs.retry(), sorted(jobs.pages), jobs.combined) == ("completed", list(range(230)), [list(range(230))])


def test_retry_reopens_the_batch_at_once_and_another_failure_cancels_it_again(connected: App) -> None:
    jobs, client = FailingSplit(connected, 3), connected.client
    assert client.retry(jobs.job_id).dependents_retried == 1
    batch = client.batch(jobs.batch_id)
    assert (batch.status, batch.cancelled, jobs.last.info().status) == ("open", False, "blocked")
    client.fail(client.job_claim(kind="split"))  # before its `app.batch()`
    assert (client.batch_wait(jobs.batch_id, timeout=30).cancelled, jobs.last.info().status) == (True, "failed")
    assert (jobs.retry(), jobs.combined) == ("completed", [[0, 1, 2]])


def test_retry_creates_a_follow_up_again_that_retention_has_deleted(connected: App, queue: Queue) -> None:
    jobs = FailingSplit(connected, 3)
    connected.client.batch_wait(jobs.batch_id, timeout=30)
    set_retention(queue, keep_failed=1)
    assert prune_jobs(queue) == 1
    assert (jobs.retry(), jobs.combined) == ("completed", [[0, 1, 2]])


def test_retry_does_not_create_a_follow_up_again_that_was_cancelled(connected: App, queue: Queue) -> None:
    jobs = FailingSplit(connected, 3)
    connected.client.retry(jobs.job_id)
    connected.client.cancel(jobs.last.job_id, reason="dependency is not needed")
    set_retention(queue, keep_failed=0)
    assert prune_jobs(queue) == 1
    connected.run(burst=True)
    assert (list_statuses(connected), jobs.combined) == (["completed"], [])


@pytest.mark.costly
@pytest.mark.parametrize("count", [2, 230])
def test_retry_restores_a_batch_that_a_finished_step_has_opened(app: App, inline: InlineWorker, count: int) -> None:
    jobs = Pipeline(app)
    runs: list[None] = []

    def begin() -> str:
        batch = app.batch("document")
        jobs.page.options(batch=batch).enqueue_many((number,) for number in range(count))
        jobs.combine.options(after=[batch]).enqueue(batch.batch_id)
        return batch.batch_id

    @app.job(max_attempts=1, priority=1)
    def split() -> None:
        runs.append(None)
        batch_id = current_job().step("begin", begin)
        fail_first_run(len(runs) == 1)
        app.batch_handle(batch_id).close()

    job_id = split.enqueue().job_id
    inline.drain()
    assert (jobs.pages, list_statuses(app)) == ([], ["failed"])
    app.client.retry(job_id)
    inline.drain()
    assert (list_statuses(app), jobs.combined) == (["completed"], [list(range(count))])


@pytest.mark.costly
def test_cancellation_stops_the_return_of_the_jobs(connected: App) -> None:
    jobs, client = FailingSplit(connected, 230), connected.client
    client.batch_wait(jobs.batch_id, timeout=30)
    client.retry(jobs.job_id)
    client.job_claim(kind="split")  # runs a step
    client.batch_cancel(jobs.batch_id)
    connected.run(burst=True, kinds=["page"])
    assert (client.batch(jobs.batch_id).failed, jobs.pages) == (229, [])


@pytest.mark.costly
def test_retry_of_an_outer_batch_revives_the_follow_up_of_an_inner_one(connected: App, queue: Queue) -> None:
    jobs = Pipeline(connected)
    runs: list[None] = []

    @connected.job(max_attempts=1)
    def chapter() -> None:
        runs.append(None)
        with connected.batch("pages") as batch:
            jobs.page.options(batch=batch).enqueue(1)
            jobs.combine.options(after=[batch], batch=current_job().batch_id).enqueue(batch.batch_id)
            fail_first_run(len(runs) == 1)

    with connected.batch("book") as book:
        chapter.options(batch=book).enqueue()
    connected.run(burst=True)
    assert Cli(queue).done("job", "retry", "--batch", book.batch_id, "--yes")["rejected"] == {}
    connected.run(burst=True)
    assert (book.info().status, jobs.combined) == ("completed", [[1]])


@pytest.mark.costly
def test_retry_never_undoes_an_operators_cancellation(connected: App, queue: Queue) -> None:
    jobs = FailingSplit(connected, 3)
    queue.shampoo.ops.batch_cancel(jobs.batch_id)
    assert (jobs.retry(), jobs.pages, connected.client.job(jobs.job_id).status) == ("failed", [], "failed")
    assert "warning" not in Cli(queue).run("job", "retry", "--batch", jobs.batch_id, "--yes").err
    assert (jobs.retry(), jobs.combined) == ("completed", [[0, 1, 2]])


@pytest.mark.costly
def test_retry_leaves_a_job_that_was_cancelled_by_itself(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)
    runs: list[object] = []

    @app.job(max_attempts=1)
    def split() -> None:
        with app.batch("document") as batch:
            handles = jobs.page.options(batch=batch).enqueue_many([(1,), (2,)])
            runs.append(handles)
            if len(runs) == 1:
                handles[0].cancel()
                fail_first_run()

    job_id = split.enqueue().job_id
    inline.drain()
    app.client.retry(job_id)
    inline.drain()
    assert (jobs.pages, list_statuses(app)) == ([2], ["failed"])


@pytest.mark.costly
def test_retry_restores_a_stage_that_waits_for_a_batch_which_is_reopened_later(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)
    runs: list[None] = []

    @app.job(max_attempts=1)
    def split() -> None:
        runs.append(None)
        with app.batch("second") as second, app.batch("first") as first:
            jobs.page.options(batch=second, after=[first]).enqueue(2)
            jobs.page.options(batch=first).enqueue(1)
            fail_first_run(len(runs) == 1)

    job_id = split.enqueue().job_id
    inline.drain()
    assert (jobs.pages, list_statuses(app)) == ([], ["failed"] * 2)
    app.client.retry(job_id)
    inline.drain()
    assert (jobs.pages, list_statuses(app)) == ([1, 2], ["completed"] * 2)


def test_jobs_return_as_the_quota_has_room_and_the_batch_waits_for_them(connected: App, queue: Queue) -> None:
    jobs, client = FailingSplit(connected, 5), connected.client
    client.batch_wait(jobs.batch_id, timeout=30)
    queue.shampoo.ops.change_setting("max_jobs", 2, project="p")  # the filler and its follow-up
    client.retry(jobs.job_id)
    claim = client.job_claim(kind="split")
    assert (client.batch_close(jobs.batch_id).status, client.batch(jobs.batch_id).failed) == ("running", 4)
    client.complete(claim)
    for _ in range(4):
        queue.command("HSET", queue.key("profile"), "batches_due", "0")
        client.complete(client.job_claim(kind="page"))
    assert (client.batch(jobs.batch_id).status, jobs.last.info().status) == ("completed", "queued")


def test_failure_after_the_block_leaves_the_closed_batch_alone(app: App, inline: InlineWorker) -> None:
    jobs = Pipeline(app)

    @app.job(max_attempts=1)
    def split() -> None:
        with app.batch("document") as batch:
            jobs.page.options(batch=batch).enqueue(1)
        fail_first_run()

    split.enqueue()
    inline.drain()
    assert (jobs.pages, list_statuses(app)) == ([1], ["completed"])


def test_batch_of_a_job_that_crashed_on_its_last_attempt_is_cancelled(queue: Queue, clock: Clock) -> None:
    client = queue.principal("c", "p", conductor=True)
    client.enqueue(kind="split", project="p", max_attempts=1)
    claim = client.job_claim(lease_seconds=10)
    batch, _ = client.execute(open_for_job(client.caller, "b", "p", claim.job_id, claim.fence or 0, "", 0))
    clock.advance(11)
    for _ in range(2):
        client.job_claim()
    assert (client.batch(batch.batch_id).status, client.batch(batch.batch_id).cancelled) == ("failed", True)
    client.cancel(claim.job_id)
    set_retention(queue, keep_failed=0, keep_batches=0)
    prune_jobs(queue)
    for _ in range(2):
        clock.advance(61)
        client.job_claim()
    assert client.batches().batches == []


@pytest.mark.integration
def test_process_that_dies_in_the_block_is_continued_in_its_project(queue: Queue) -> None:
    client = queue.principal("c", "acme", conductor=True)
    job_id = client.enqueue(kind="split", project="acme", payload={"crash": True}).job_id
    result = Cli(queue).process("work", "tests.app.pipeline:app", "--burst", env={"SHAMPOO_PRINCIPAL": "c"})
    assert result.status == 0, result.err
    assert client.result(client.result(job_id, timeout=0), timeout=0) == [1, 2, 3]
    assert [job.project for job in queue.shampoo.ops.jobs().entries] == ["acme"] * 5
