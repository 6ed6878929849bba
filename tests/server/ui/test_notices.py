"""What a page says about a cancellation, a cause, an error or a filter that it cannot use."""

import uuid

import pytest

from shampoo_queue import Client
from tests.server.ui.helpers import Browser, SignIn, check_page, find_link
from tests.support.queue import Clock, Queue

MAY_HAVE_WORKED = "may have done some or all of its work"


@pytest.fixture
def boss(queue: Queue) -> Client:
    return queue.principal("boss", "p", "q", conductor=True)


@pytest.fixture
def ada(sign_in: SignIn) -> Browser:
    return sign_in("ada", "p")


@pytest.mark.parametrize("seconds", [0, 61], ids=["within its lease", "after its lease"])
def test_job_that_was_cancelled_while_it_ran_may_always_have_worked(
    boss: Client, ada: Browser, clock: Clock, seconds: int
) -> None:
    path = f"/ui/jobs/{boss.enqueue(kind='k', project='p').job_id}"
    claim = boss.job_claim(lease_seconds=60)
    boss.cancel(claim.job_id)
    clock.advance(seconds)
    assert MAY_HAVE_WORKED in check_page(ada.get(path)).text
    boss.fail(claim)  # reports the stop
    assert MAY_HAVE_WORKED in check_page(ada.get(path)).text
    boss.retry(claim.job_id)
    assert MAY_HAVE_WORKED not in ada.get(path).text


@pytest.mark.parametrize("has_run", [False, True])
def test_job_that_was_cancelled_in_the_queue_has_no_such_notice(boss: Client, ada: Browser, has_run: bool) -> None:
    job_id = boss.enqueue(kind="k", project="p").job_id
    if has_run:
        boss.release(boss.job_claim())
    boss.cancel(job_id)
    assert "while it ran" not in ada.get(f"/ui/jobs/{job_id}").text


def test_confirmation_for_a_cause_counts_its_messages(boss: Client, ada: Browser) -> None:
    for reason in ["no column 'name' in row 7", *(f"no column 'price' in row {row}" for row in range(21))]:
        boss.enqueue(kind="k", project="p")
        boss.fail(boss.job_claim(), reason=reason)
    cause = find_link(ada, "/ui/failures", "no column")
    confirmation = find_link(ada, cause, "Retry all")
    assert "These jobs have 2 different messages" in check_page(ada.get(confirmation)).text
    one_message = find_link(ada, find_link(ada, confirmation, "Choose one message"), "Retry…")
    text = check_page(ada.get(one_message)).text
    assert "Retry 21 jobs" in text and "different messages" not in text


def test_errors_are_in_plain_words(sign_in: SignIn) -> None:
    viewer = sign_in("viewer", "p", scope="ops:read")
    lane = check_page(viewer.get(f"/ui/lanes/{uuid.uuid4()}")).text
    assert "lane not found" in lane and "unknown_lane" not in lane
    bulk = check_page(viewer.get("/ui/bulk/retry")).text
    assert "not allowed: bulk actions require" in bulk and "client scope" not in bulk


@pytest.mark.parametrize("path", ["/ui/jobs", "/ui/failures"])
def test_unknown_batch_keeps_the_form(boss: Client, ada: Browser, path: str) -> None:
    hidden = boss.batch_create("b", project="q").batch_id
    texts = set()
    for typed in (hidden, hidden[:8], str(uuid.uuid4()), 'no<b>"id'):
        response = ada.client.get(path, params={"batch": typed, "kind": "render"})
        page = check_page(response)
        fields = {each.get("name"): each.get("value") for tag, each in page.tags if tag == "input"}
        assert (response.status_code, fields["batch"], fields["kind"]) == (404, typed, "render")
        texts.add(page.text.replace(typed, "ID"))
    (text,) = texts
    assert "The batch ID does not exist, or you do not have access to it." in text
