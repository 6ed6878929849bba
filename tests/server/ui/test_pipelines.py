"""Following a job and the batches that it has opened, and cancelling or retrying them."""

import re
from pathlib import Path

import pytest

from shampoo_queue import Client
from tests.engine.batches.helpers import fan_out, fill, finish, open_batch, start_filler, statuses, suspend, wait
from tests.server.ui.driver import VIEWPORTS, name_pictures, run_driver
from tests.server.ui.helpers import Browser, SignIn, check_page, find_link, list_job_ids
from tests.support.cli import Cli
from tests.support.http_server import RunningServer
from tests.support.queue import Clock, Queue


@pytest.fixture
def client(queue: Queue) -> Client:
    return queue.principal("boss", "p", "q", conductor=True)


@pytest.fixture
def bob(sign_in: SignIn) -> Browser:
    return sign_in("bob", "p")


def start(client: Client, count: int = 3) -> tuple[str, str]:
    """Return the IDs of a job that waits for its batch, and of that batch."""
    claim = start_filler(client)
    batch_id = fan_out(client, claim, count, "pages")
    suspend(client, claim, batch_id)
    return claim.job_id, batch_id


def fail_on(client: Client, batch_id: str) -> None:
    claim = client.job_claim(kind="filler")
    assert wait(client, claim, batch_id) == "failed"
    client.fail(claim, reason="BatchFailed")


def start_and_fail(client: Client) -> tuple[str, str]:
    job_id, batch_id = start(client)
    finish(client, "failed", "failed", "failed")
    fail_on(client, batch_id)
    return job_id, batch_id


def clear(client: Client, batch_id: str) -> None:
    while not client.batch(batch_id).ended:
        assert not client.job_claim(kind="k")


@pytest.mark.parametrize("status", ["delayed", "failed", "completed"])
def test_job_and_its_batch_link_to_each_other(client: Client, bob: Browser, status: str) -> None:
    job_id, batch_id = start_and_fail(client) if status == "failed" else start(client, 1)
    if status == "completed":
        finish(client, "completed")
        client.complete(client.job_claim(kind="filler"))
    assert statuses(client, job_id) == [status]
    assert find_link(bob, f"/ui/jobs/{job_id}", "pages") == f"/ui/batches/{batch_id}"
    assert find_link(bob, f"/ui/batches/{batch_id}", job_id) == f"/ui/jobs/{job_id}"
    assert "Run now" not in bob.get(f"/ui/jobs/{job_id}").text


def test_neither_names_the_other_to_who_sees_only_one(client: Client, bob: Browser, sign_in: SignIn) -> None:
    claim = start_filler(client)
    batch_id = client.batch_create("pages", project="q", from_job=claim.job_id, fence=claim.fence).batch_id
    child = client.enqueue(kind="k", project="q", batch_id=batch_id).job_id
    client.batch_close(batch_id)
    finish(client, "failed")
    client.fail(claim)
    eve = sign_in("eve", "q")
    assert batch_id not in bob.get(f"/ui/jobs/{claim.job_id}").text
    assert claim.job_id not in eve.get(f"/ui/batches/{batch_id}").text
    assert claim.job_id not in eve.send(eve.find_form(f"/ui/jobs/{child}", "Retry")).text


def test_wait_for_a_hidden_batch_is_told_truly(client: Client, bob: Browser) -> None:
    claim = start_filler(client)
    batch_id = client.batch_create("secret name", project="q", from_job=claim.job_id, fence=claim.fence).batch_id
    client.enqueue(kind="k", project="q", batch_id=batch_id)
    client.batch_close(batch_id)
    suspend(client, claim, batch_id)
    path = f"/ui/jobs/{claim.job_id}"
    text = check_page(bob.get(path)).text
    assert f"{batch_id}, which is missing or outside your grants." in text and "secret name" not in text
    assert re.search('class="flash[^>]*>Any unfinished batches that it has opened are cancelled', bob.get(path).text)
    bob.send(bob.find_form(path, "Cancel job"))
    clear(client, batch_id)
    assert client.batch(batch_id).cancelled


@pytest.mark.parametrize("has_stopped", [False, True])
def test_parent_calls_its_cancelled_batch_cancelled(client: Client, bob: Browser, has_stopped: bool) -> None:
    job_id, batch_id = start(client, 1)
    child = client.job_claim(kind="k")
    client.batch_cancel(batch_id)
    if has_stopped:
        client.fail(child)
    text = check_page(bob.get(f"/ui/jobs/{job_id}")).text
    assert "pages cancelled" in text and "status running" not in text and "pending jobs: pages" not in text


def test_batch_that_is_stopping_has_no_estimate(client: Client, bob: Browser, clock: Clock) -> None:
    batch_id, _ = fill(client, 4)
    for _ in range(2):
        clock.advance(1)
        finish(client, "completed")
    client.job_claim(kind="k")
    assert " s left" in bob.get("/ui/batches").text
    client.batch_cancel(batch_id)
    for path in ("/ui/batches", f"/ui/batches/{batch_id}"):
        text = check_page(bob.get(path)).text
        assert "waits for 1 job to stop" in text and " s left" not in text


@pytest.mark.costly
def test_cancellation_names_its_author_and_job_on_every_level(queue: Queue, client: Client, bob: Browser) -> None:
    job_id, batch_id = start(client, 1)
    child = client.job_claim(kind="k")
    inner_id = fan_out(client, child, 2)
    suspend(client, child, inner_id)
    path = f"/ui/jobs/{job_id}"
    assert "batches are cancelled too, with their pending jobs: pages." in check_page(bob.get(path)).text
    bob.send(bob.find_form(path, "Cancel job"))
    for opener, cancelled_id in ((job_id, batch_id), (child.job_id, inner_id)):
        clear(client, cancelled_id)
        assert f"by bob, who cancelled job {opener[:8]}" in check_page(bob.get(f"/ui/batches/{cancelled_id}")).text
        (reason,) = {job.reason or "" for job in queue.shampoo.ops.jobs(batch_id=cancelled_id).entries}
        assert f"because job {opener} was cancelled by bob" in reason
    assert [event.actor for event in queue.shampoo.history(limit=100) if event.cancelled] == ["bob"] * 4
    assert Cli(queue).done("batch", "show", batch_id)["cancelled_by"] == "bob"

    bob.send(bob.find_form(find_link(bob, f"/ui/batches/{batch_id}", "Retry its job"), "Retry"))
    assert client.job_claim(kind="k").job_id == child.job_id
    assert (client.batch(batch_id).cancelled_by, client.batch(batch_id).cancelled_with_job) == ("", False)


def test_failure_after_an_undone_cancellation_blames_nobody(client: Client, bob: Browser) -> None:
    claim = start_filler(client)
    batch_id = open_batch(client, claim)
    client.release(claim)
    client.cancel(claim.job_id)
    client.retry(claim.job_id)
    child = client.enqueue(kind="k", batch_id=batch_id).job_id
    client.fail(client.job_claim(kind="filler"))
    clear(client, batch_id)
    assert f"because job {claim.job_id[:8]} failed" in check_page(bob.get(f"/ui/batches/{batch_id}")).text
    assert f"because job {claim.job_id} failed" in (client.job(child).reason or "")
    assert "cancelled too" not in bob.get(f"/ui/jobs/{client.enqueue(kind='k', project='p').job_id}").text


@pytest.mark.parametrize("query", ["batch={}", "kind=k"])
def test_retry_of_a_batchs_jobs_offers_that_of_their_parent(client: Client, bob: Browser, query: str) -> None:
    job_id, batch_id = start_and_fail(client)
    result = bob.send(bob.find_form(f"/ui/bulk/retry?{query.format(batch_id)}", "Retry 3 jobs"))
    assert check_page(result).text.count("needs a retry too") == 1 and "Not retried" not in result.text
    bob.send(bob.find_form(find_link(bob, result.url.raw_path.decode(), "Retry job"), "Retry"))
    assert statuses(client, job_id) == ["queued"]


def test_command_says_that_the_parent_needs_a_retry(queue: Queue, client: Client) -> None:
    job_id, batch_id = start_and_fail(client)
    result = Cli(queue).done("job", "retry", "--batch", batch_id, "--yes")
    assert (result["retried"], result["dependents_held_back"]) == (3, {job_id: "needs_retry"})
    assert result["warnings"] == [
        f"job {job_id} has opened the batch, and needs a retry too: run `shampoo job retry {job_id}`"
    ]


@pytest.mark.parametrize("parent", ["still runs", "is retried with them", "was retried first"])
def test_parent_that_continues_by_itself_needs_no_retry(queue: Queue, client: Client, parent: str) -> None:
    job_id, batch_id = start(client)
    finish(client, "failed", "failed", "failed")
    if parent != "still runs":
        fail_on(client, batch_id)
    if parent == "was retried first":
        client.retry(job_id)
        fail_on(client, batch_id)
    selection = ("--status", "failed") if parent == "is retried with them" else ("--batch", batch_id)
    assert Cli(queue).done("job", "retry", *selection, "--yes").keys() == {"retried", "rejected"}
    for _ in range(3):
        client.complete(client.job_claim(kind="k"))
    assert statuses(client, job_id) == ["queued"]


@pytest.mark.parametrize("is_closed", [False, True])
def test_undo_is_the_main_button_only_if_it_can_complete_the_batch(
    client: Client, bob: Browser, is_closed: bool
) -> None:
    batch_id, job_ids = fill(client, 1, close=is_closed)
    client.batch_cancel(batch_id)
    path = f"/ui/batches/{batch_id}"
    assert list_job_ids(bob, find_link(bob, path, "Undo the cancellation")) == set(job_ids)
    html = bob.get(path).text
    assert ("button primary" in html, "cannot complete the batch" in html) == (is_closed, not is_closed)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("engine", ["redis7"], indirect=True)
@pytest.mark.parametrize("device", VIEWPORTS)
def test_pipeline_is_followed_retried_and_cancelled_in_a_browser(
    queue: Queue, client: Client, server: RunningServer, tmp_path: Path, device: str
) -> None:
    job_id, batch_id = start_and_fail(client)
    queue.principal("bob", "p", conductor=True)
    token = queue.shampoo.registry.issue_token("bob", scope="ops:write").token
    options = {"token": token, "viewport": VIEWPORTS[device], "path": f"/ui/jobs/{job_id}"}
    clicks = ["pages", "Retry failed jobs…", "Retry 3 jobs", f"Retry job {job_id[:8]}…", "Retry"]
    pages = run_driver(
        server.url, tmp_path, "tour", clicks=clicks, pictures=name_pictures(tmp_path, f"retry-{device}"), **options
    )
    assert "needs a retry too" in pages[3]["text"]
    suspend(client, client.job_claim(kind="filler"), batch_id)

    clicks = ["Cancel…", "Cancel job", "pages", job_id]
    pages = run_driver(
        server.url, tmp_path, "tour", clicks=clicks, pictures=name_pictures(tmp_path, f"cancel-{device}"), **options
    )
    assert "batches are cancelled too" in pages[1]["text"]
    assert f"by bob, who cancelled job {job_id[:8]}" in pages[3]["text"]
    assert client.job(job_id).cancelled and client.batch(batch_id).cancelled
