"""The pages of batches, and the batch filter of other pages."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from html import unescape
from threading import Event

import pytest

from shampoo_queue import Client
from shampoo_queue.contract.errors import JobAlreadyTerminal
from shampoo_queue.contract.states import CompletionOutcome
from shampoo_queue.operations.jobs.outcomes import JobOutcome
from shampoo_queue.server.ui.pages import batches
from tests.engine.batches.helpers import counts, fill, finish, follow, leave_out_a_job, statuses
from tests.server.ui.helpers import MARKUP, Browser, SignIn, check_page, find_link, list_job_ids, read_flash
from tests.support.cli import Cli, on_terminal
from tests.support.http_server import RunningServer
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs, set_retention
from tests.support.servers import wait_until


@pytest.fixture
def ada(sign_in: SignIn) -> Browser:
    return sign_in("ada", "p")


@pytest.fixture
def client(queue: Queue) -> Client:
    return queue.principal("boss", "p", conductor=True)


def test_list_shows_progress_and_batches_that_were_left_open(clock: Clock, ada: Browser, client: Client) -> None:
    assert "No batches yet" in check_page(ada.get("/ui/batches")).text
    left_open = client.batch_create(MARKUP[:128], project="p").batch_id
    fill(client, 10)
    finish(client, "completed", "completed", "completed", "failed")
    clock.advance(2)
    response = ada.get("/ui/batches")
    page = check_page(response)
    assert [attributes["width"] for tag, attributes in page.tags if tag == "rect"] == ["40.0%", "30.0%", "0.0%", "0.0%"]
    assert "2.0 jobs/s, about 3 s left" in page.text and "not closed, last changed" in page.text
    assert "40%" not in check_page(ada.get("/ui/batches?status=open")).text
    for path in ("/ui/batches", f"/ui/batches/{left_open}"):
        assert [tag for tag, _ in check_page(ada.get(path)).tags if tag in ("script", "img", "b")] == ["script"]


def test_older_batches_are_on_the_next_page(ada: Browser, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batches, "PAGE_SIZE", 1)
    older, newer = (fill(client, 0)[0] for _ in range(2))
    page = ada.get(find_link(ada, "/ui/batches", "Older")).text
    assert older in page and newer not in page


@pytest.mark.costly
def test_counts_lead_to_the_jobs_of_the_batch(ada: Browser, client: Client) -> None:
    fill(client, 2)
    finish(client, "completed", "failed")
    batch_id, job_ids = fill(client, 4)
    completed, failed = finish(client, "completed", "failed")
    client.job_claim(kind="k")
    path = f"/ui/batches/{batch_id}"
    assert list_job_ids(ada, path) == set(job_ids) - {completed, failed}
    assert list_job_ids(ada, find_link(ada, path, "Total")) == set(job_ids)
    assert list_job_ids(ada, find_link(ada, path, "Completed")) == {completed}
    cause = find_link(ada, find_link(ada, path, "Failed"), "no reason given")
    assert list_job_ids(ada, cause) == {failed}
    assert ada.find_form(find_link(ada, cause, "Retry all"), "Retry 1 job")


def test_job_page_and_search_box_lead_to_a_batch(ada: Browser, client: Client) -> None:
    batch_id, (job_id,) = fill(client, 1)
    path = f"/ui/batches/{batch_id}"
    assert find_link(ada, f"/ui/jobs/{job_id}", batch_id) == path
    parent = find_link(ada, f"/ui/jobs/{follow(client, after=[batch_id])}", batch_id)
    assert [ada.get(each).headers["location"] for each in (parent, f"/ui/jobs?id={batch_id}")] == [path, path]
    assert ada.get(f"/ui/jobs?id=%EF%BB%BF{batch_id.upper()}%0D").headers["location"] == path
    assert list_job_ids(ada, f"/ui/jobs?batch=+{batch_id.upper()}") == {job_id}


def test_batch_outside_the_grants_looks_missing(sign_in: SignIn, client: Client) -> None:
    batch_id, _ = fill(client, 1, close=False)
    eve = sign_in("eve", "q")
    assert batch_id not in eve.get("/ui/batches").text
    for path in ("/ui/batches/{}", "/ui/jobs/{}", "/ui/jobs?batch={}", "/ui/failures?batch={}"):
        assert eve.get(path.format(batch_id)).status_code == 404
    for action in ("close", "cancel"):
        assert eve.submit(f"/ui/batches/{batch_id}/{action}", total="1") == "Rejected: batch not found."
    assert counts(client, batch_id) == ("open", 1, 0, 0)


def test_reader_and_worker_cannot_change_a_batch(sign_in: SignIn, client: Client) -> None:
    batch_id, _ = fill(client, 1, close=False)
    for browser in (sign_in("reader", "p", scope="ops:read"), sign_in("worker", "p", conductor=False)):
        assert "Actions" not in check_page(browser.get(f"/ui/batches/{batch_id}")).text
        for action in ("close", "cancel"):
            browser.post(f"/ui/batches/{batch_id}/{action}", total="1")
    assert counts(client, batch_id) == ("open", 1, 0, 0)


def test_batch_that_is_still_being_filled_is_not_closed(ada: Browser, client: Client) -> None:
    batch_id, _ = fill(client, 1, close=False)
    path = f"/ui/batches/{batch_id}"
    form = ada.find_form(path, "Close batch")
    client.enqueue(kind="k", batch_id=batch_id)
    assert read_flash(ada.send(form)).startswith("Nothing was done")
    assert read_flash(ada.send(ada.find_form(path, "Close batch"))) == "Batch closed."
    assert counts(client, batch_id) == ("running", 2, 0, 0)


def test_close_that_cancels_a_jobs_batch_says_why(ada: Browser, client: Client) -> None:
    path = f"/ui/batches/{leave_out_a_job(client)}"
    assert read_flash(ada.send(ada.find_form(path, "Close batch"))) == "Batch cancelled."
    assert "an earlier run had named" in check_page(ada.get(path)).text


def test_failures_are_retried_and_a_batch_is_cancelled(ada: Browser, client: Client) -> None:
    batch_id, _ = fill(client, 150)
    report = follow(client, after=[batch_id])
    finish(client, "failed")
    path = f"/ui/batches/{batch_id}"
    ada.send(ada.find_form(find_link(ada, path, "Retry failed jobs"), "Retry 1 job"))
    assert counts(client, batch_id) == ("running", 150, 0, 0)
    assert read_flash(ada.send(ada.find_form(path, "Cancel batch"))) == "Batch cancelled."
    assert (counts(client, batch_id), statuses(client, report)) == (("failed", 0, 0, 150), ["failed"])


def test_cancellation_shows_what_is_stopping_and_can_be_undone(ada: Browser, client: Client) -> None:
    batch_id, (running, _) = fill(client, 2)
    client.job_claim()
    path = f"/ui/batches/{batch_id}"
    text = check_page(ada.send(ada.find_form(path, "Cancel batch"))).text
    assert "1 job still stopping" in text and "No job is pending" not in text
    text = check_page(ada.get(f"/ui/jobs/{running}")).text
    assert "This job is stopping" in text and "A retry could run beside it" not in text
    ada.send(ada.find_form(find_link(ada, path, "Undo the cancellation"), "Retry 2 jobs"))
    assert (counts(client, batch_id), client.batch(batch_id).cancelled) == (("running", 2, 0, 0), False)


def test_report_of_a_cancellation_goes_once_it_is_undone(queue: Queue, ada: Browser, client: Client) -> None:
    batch_id, (job_id,) = fill(client, 1)
    claim = client.job_claim()
    page = ada.send(ada.find_form(f"/ui/batches/{batch_id}", "Cancel batch"))
    (refresh,) = re.findall('data-live="([^"]+)"', page.text)
    client.fail(claim)
    queue.shampoo.ops.retry(job_id)
    assert not re.search("Batch cancelled|still stopping", ada.get(unescape(refresh)).text)


def test_page_counts_the_jobs_that_a_cancellation_has_yet_to_reach(
    ada: Browser, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batches, "_CANCEL_SECONDS", 0)
    batch_id, _ = fill(client, 150)
    page = ada.send(ada.find_form(f"/ui/batches/{batch_id}", "Cancel batch"))
    assert "the remaining 50 jobs, and starts none of them" in page.text
    client.batch_cancel(batch_id)
    assert "the remaining" not in ada.get(str(page.url)).text


def test_retry_says_why_the_batch_cannot_complete(queue: Queue, clock: Clock, ada: Browser, client: Client) -> None:
    batch_id, job_ids = fill(client, 3)
    queue.shampoo.ops.change_setting("keep_failed_seconds", 60)
    finish(client, "failed")
    queue.shampoo.ops.cancel(job_ids[2], "by hand")
    page = ada.send(ada.find_form(f"/ui/bulk/retry?batch={batch_id}", "Retry 1 job"))
    assert "until its other failures are retried (1)" in check_page(page).text
    clock.advance(120)
    Cli(queue).done("prune")
    assert "retention has deleted 1 of its failed jobs" in check_page(ada.get(f"/ui/batches/{batch_id}")).text


@pytest.mark.parametrize(
    ("outcome", "promise", "status"), [("completed", "wait for it run", "queued"), ("failed", "It will fail", "failed")]
)
def test_closing_says_what_becomes_of_the_dependents(
    ada: Browser, client: Client, outcome: CompletionOutcome, promise: str, status: str
) -> None:
    batch_id, _ = fill(client, 1, close=False)
    report = follow(client, after=[batch_id])
    finish(client, outcome)
    path = f"/ui/batches/{batch_id}"
    assert re.findall("wait for it run|It will fail", check_page(ada.get(path)).text) == [promise]
    ada.send(ada.find_form(path, "Close batch"))
    assert statuses(client, report) == [status]


@pytest.mark.parametrize("failure", ["stopping", "holder of a key"])
def test_closing_foresees_a_failure_that_is_not_counted_as_failed(
    queue: Queue, ada: Browser, client: Client, failure: str
) -> None:
    batch_id, _ = fill(client, 0, close=False)
    if failure == "stopping":
        client.enqueue(kind="k", batch_id=batch_id)
        queue.shampoo.ops.cancel(client.job_claim().job_id, "by hand")
    else:
        client.enqueue(kind="k", project="p", unique_key="u")
        client.enqueue(kind="k", batch_id=batch_id, unique_key="u")
        finish(client, "failed")
    text = check_page(ada.get(f"/ui/batches/{batch_id}")).text
    assert re.findall("wait for it run|It will fail", text) == ["It will fail"]


def test_cancellation_is_undone_from_the_page_of_its_batch(ada: Browser, client: Client) -> None:
    batch_id, job_ids = fill(client, 3)
    report = follow(client, after=[batch_id])
    finish(client, "failed")
    path = f"/ui/batches/{batch_id}"
    ada.send(ada.find_form(path, "Cancel batch"))
    ada.send(ada.find_form(find_link(ada, path, "Undo the cancellation"), "Retry 3 jobs"))
    assert statuses(client, *job_ids, report) == ["queued"] * 3 + ["blocked"]
    assert not client.batch(batch_id).cancelled


@pytest.mark.integration
@pytest.mark.parametrize("engine", ["redis7"], indirect=True)
def test_large_batch_is_cancelled_beside_busy_workers(unaudited: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batches, "_CANCEL_SECONDS", 0)  # as for a batch that no request has the time to clear
    boss = unaudited.principal("boss", "p", conductor=True)
    batch_id = boss.batch_create("large", project="p").batch_id
    for _ in range(20):
        boss.create_many([{"kind": "k", "batch_id": batch_id}] * 1_000)
    boss.batch_close(batch_id)
    behind = boss.enqueue(kind="k", project="p").job_id
    started: list[tuple[str, bool]] = []  # each job, and whether its claim was sent after the page's answer
    is_cancelled, is_over = Event(), Event()

    def work(worker: Client) -> None:
        while not is_over.is_set():
            is_late = is_cancelled.is_set()
            if claim := worker.job_claim():
                started.append((claim.job_id, is_late))
                try:
                    worker.complete(claim)
                except JobAlreadyTerminal:
                    worker.fail(claim)  # reports that the cancelled job has stopped

    with (
        RunningServer(unaudited.engine.url) as server,
        closing(Browser(server.url)) as ada,
        ThreadPoolExecutor() as pool,
    ):
        ada.post("/ui/sign-in", token=unaudited.shampoo.registry.issue_token("boss", scope="ops:write").token)
        form = ada.find_form(f"/ui/batches/{batch_id}", "Cancel batch")
        workers = [pool.submit(work, unaudited.principal(name, "p")) for name in ("w1", "w2", "w3")]
        try:
            wait_until(lambda: len(started) > 50, "the workers are busy")
            response = ada.client.post(form.action, data=form.values)
            is_cancelled.set()
            assert read_flash(ada.follow(response)) == "Batch cancelled."
            wait_until(lambda: boss.batch(batch_id).ended and boss.job(behind).status == "completed", "it ends", 90)
        finally:
            is_over.set()
    for worker in workers:
        worker.result()
    assert {job_id for job_id, is_late in started if is_late} <= {behind}
    batch = boss.batch(batch_id)
    assert (batch.status, batch.completed + batch.failed) == ("failed", 20_000) and batch.completed < len(started)


@pytest.mark.costly
def test_batch_and_each_job_name_who_cancelled_it(
    queue: Queue, ada: Browser, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batches, "_CANCEL_SECONDS", 0)
    batch_id, _ = fill(client, 250)
    page = ada.send(ada.find_form(f"/ui/batches/{batch_id}", "Cancel batch"))
    while client.batch(batch_id).clearing:
        assert not client.job_claim()
    assert [event.actor for event in queue.shampoo.history(limit=1_000) if event.cancelled] == ["ada"] * 250
    assert "Cancelledby ada" in check_page(page).text
    assert Cli(queue).done("batch", "show", batch_id)["cancelled_by"] == "ada"
    ada.send(ada.find_form(f"/ui/bulk/retry?batch={batch_id}", "Retry 250 jobs"))
    assert client.batch(batch_id).cancelled_by == ""


def test_follow_ups_stay_on_the_page_once_they_have_ended(queue: Queue, ada: Browser, client: Client) -> None:
    batch_id, _ = fill(client, 1)
    job_ids = {follow(client, after=[batch_id]), follow(client, after_any=[batch_id])}
    path = f"/ui/batches/{batch_id}"
    finish(client, "completed")
    job_ids.add(follow(client, after=[batch_id]))
    assert list_job_ids(ada, path) == job_ids
    client.complete(client.job_claim())
    client.fail(client.job_claim(), reason="no printer")
    assert list_job_ids(ada, path) == job_ids and "no printer" in check_page(ada.get(path)).text
    set_retention(queue, keep_jobs=0)
    prune_jobs(queue)
    assert len(list_job_ids(ada, path)) == 2


def test_batch_remembers_only_its_newest_follow_ups(queue: Queue, ada: Browser, client: Client) -> None:
    batch_id, _ = fill(client, 0)
    job_ids = [follow(client, after=[batch_id]) for _ in range(12)]
    client.cancel(job_ids[-1])
    queue.shampoo.ops.retry(job_ids[-1])
    assert queue.command("HSTRLEN", queue.key("batch", batch_id), "follow_ups") < 11 * len(batch_id)
    assert list_job_ids(ada, f"/ui/batches/{batch_id}") == set(job_ids[2:])


def test_batch_says_why_it_has_failed_although_its_jobs_completed(queue: Queue, ada: Browser, client: Client) -> None:
    batch_id, _ = fill(client, 3, close=False)
    path = f"/ui/batches/{batch_id}"
    assert "may lack jobs" not in ada.get(path).text
    client.batch_cancel(batch_id)
    ada.send(ada.find_form(find_link(ada, path, "Undo the cancellation"), "Retry 3 jobs"))
    finish(client, "completed", "completed", "completed")
    assert counts(client, batch_id) == ("failed", 0, 3, 0)
    assert "cancelled while open" in check_page(ada.get("/ui/batches")).text
    for text in (check_page(ada.get(path)).text, on_terminal(Cli(queue), "batch", "show", batch_id)):
        assert "cancelled while open" in text and "may lack jobs" in text


@pytest.mark.parametrize("ending", ["report", "late report", "retry"])
def test_page_says_that_no_stop_was_reported_until_one_is(
    clock: Clock, ada: Browser, client: Client, ending: str
) -> None:
    job_id = client.enqueue(kind="k", project="p").job_id
    claim = client.job_claim(lease_seconds=30)
    client.cancel(job_id)
    path = f"/ui/jobs/{job_id}"
    if ending != "report":
        clock.advance(31)
        assert "no stop was reported" in ada.get(path).text
        assert not client.job_claim()
        assert "no stop was reported" in ada.get(path).text
    if ending == "retry":
        client.retry(job_id)
        client.cancel(job_id)
    else:
        client.finish_many([JobOutcome(claim, "stopped")])
        clock.advance(31)
    assert "no stop was reported" not in ada.get(path).text
