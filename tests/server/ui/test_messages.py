"""The inbox, and the page of a job that waits for a message."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from shampoo_queue import Client
from tests.server.ui.driver import VIEWPORTS, name_pictures, run_driver
from tests.server.ui.helpers import MARKUP, SignIn, check_page, find_link, list_job_ids, read_flash
from tests.support.http_server import RunningServer
from tests.support.queue import Clock, Queue
from tests.support.waiting import ask, wait_for

OUTDATED = "Nothing was done, because the job has changed"

Change = Callable[[Client, str], None]


@pytest.fixture
def boss(queue: Queue) -> Client:
    return queue.principal("boss", "p", "hidden", conductor=True)


def quote(amount: int) -> dict[str, object]:
    return {"reason": "The parcel arrived late, and two of its three mugs were broken. " * 12, "amount": amount}


def read_messages(boss: Client, job_id: str) -> dict[str, object]:
    return dict(boss.call("job_load", {"job_id": job_id})["messages"])


def ask_for_more(boss: Client, job_id: str) -> None:
    boss.cancel(job_id)
    boss.retry(job_id, from_start=True)
    wait_for(boss, boss.job_claim(), "approval", steps={"quote": quote(4000)})


def ask_finance(boss: Client, job_id: str) -> None:
    boss.send(job_id, "approval", "first")
    wait_for(boss, boss.job_claim(), "finance")


def test_tile_leads_to_the_users_waiting_jobs_oldest_first(boss: Client, clock: Clock, sign_in: SignIn) -> None:
    ask(boss, project="hidden")
    job_ids = []
    for number in range(52):
        clock.advance(1)
        job_ids.append(ask(boss, MARKUP[:128] if number else "finance"))
    boss.enqueue(kind="k", project="p", delay_seconds=60)
    ada = sign_in("ada", "p")

    assert re.search(r"Waiting for a message\s+52\s+of the delayed jobs; oldest 51 s", check_page(ada.get("/ui/")).text)
    response = ada.get("/ui/inbox")
    assert 'class="tile inbox tone-delayed" href="/ui/inbox"' in ada.get("/ui/").text
    assert re.findall(r'title="([0-9a-f-]{36})"', response.text) == job_ids[:50]
    assert re.search(r"finance.*?51 s", check_page(response).text, re.DOTALL)
    assert list_job_ids(ada, find_link(ada, "/ui/inbox", "Later")) == set(job_ids[50:])
    assert list_job_ids(ada, "/ui/inbox?waiting_for=finance") == {job_ids[0]}
    assert list_job_ids(ada, "/ui/inbox?project=hidden") == set()
    for path in ("/ui/inbox", f"/ui/jobs/{job_ids[1]}", "/ui/jobs?search=" + job_ids[1]):
        assert not re.search(r"due in|\bDue\b|This lasts until", check_page(ada.get(path)).text)


def test_each_entry_can_be_read_whole_but_for_its_credentials(boss: Client, sign_in: SignIn) -> None:
    steps = {
        "quote": quote(4711),
        "model": {"shampoo:error": ["TimeoutError", "too slow"]},
        MARKUP[:128]: "é" * 20_000 + " the end",
    }
    job_id = ask(boss, steps=steps, values={"hook": "https://ada:hunter2@example.com/"})
    boss.send(job_id, "note", "hello")
    path = f"/ui/jobs/{job_id}"
    ada = sign_in("ada", "p")

    text = check_page(ada.get(path)).text
    parts = ("4711", "failed step", "TimeoutError: too slow", "éé", "only the start", "example.com", "hello")
    assert sorted(parts, key=text.index) == list(parts)
    assert "hunter2" not in text and "é the end" not in text
    assert "é" * 20_000 + " the end" in check_page(ada.get(find_link(ada, path, "Read all"))).text
    assert sign_in("eve", "other").get(f"{path}/saved").status_code == 404


@pytest.mark.costly
def test_earlier_entries_have_a_page_of_their_own(boss: Client, sign_in: SignIn) -> None:
    path = f"/ui/jobs/{ask(boss, steps={f'page {n}': f'text {n}.' for n in range(101)})}"
    ada = sign_in("ada", "p")
    assert "text 0." not in ada.get(path).text and "text 1." in ada.get(path).text
    assert "text 0." in check_page(ada.get(find_link(ada, path, "All 101"))).text


@pytest.mark.parametrize(
    "button, typed, value",
    [("Answer true", {}, True), ("Answer false", {}, False), ("Send JSON", {"value": '{"by":\r\n1}'}, {"by": 1})],
)
def test_answer_is_sent(boss: Client, sign_in: SignIn, button: str, typed: dict[str, str], value: object) -> None:
    job_id = ask(boss, " approval ")
    ada = sign_in("ada", "p")
    assert read_flash(ada.send(ada.find_form(f"/ui/jobs/{job_id}", button), **typed)) == "Message sent."
    assert read_messages(boss, job_id) == {" approval ": value}


@pytest.mark.parametrize("text", ["", " \r\n", "yes"])
def test_answer_needs_a_value(boss: Client, sign_in: SignIn, text: str) -> None:
    job_id = ask(boss)
    ada = sign_in("ada", "p")
    page = ada.send(ada.find_form(f"/ui/jobs/{job_id}", "Send JSON"), value=text)
    assert read_flash(page).startswith("Rejected") and "JSON, such as" in page.text
    assert read_messages(boss, job_id) == {}


def test_another_name_is_pointed_out(boss: Client, sign_in: SignIn) -> None:
    ada = sign_in("ada", "p")
    page = ada.send(ada.find_form(f"/ui/jobs/{ask(boss)}", "Send message"), message="aproval", value="true")
    assert "still waits for another message: 'approval'" in check_page(page).text


@pytest.mark.parametrize("button", ["Answer true", "Send JSON", "Send message"])
def test_answer_to_an_earlier_question_is_refused_and_not_offered_again(
    boss: Client, sign_in: SignIn, button: str
) -> None:
    job_id = ask(boss, steps={"quote": quote(40)})
    ada = sign_in("ada", "p")
    form = ada.find_form(f"/ui/jobs/{job_id}", button)
    ask_for_more(boss, job_id)
    response = ada.send(form, message="approval", value="[40]")
    assert read_flash(response).startswith(OUTDATED) and "4000" in response.text
    assert "[40]" not in [form.values.get("value") for form in check_page(response).forms]
    assert read_messages(boss, job_id) == {}


def test_job_is_retried_from_its_start(boss: Client, sign_in: SignIn) -> None:
    job_id = ask(boss, steps={"quote": 40})
    boss.cancel(job_id)
    ada = sign_in("ada", "p")
    assert "requeued" in read_flash(ada.send(ada.find_form(f"/ui/jobs/{job_id}", "Retry from the start")))
    assert (boss.job(job_id).status, boss.job(job_id).steps) == ("queued", [])


@pytest.mark.integration
@pytest.mark.timeout(300)
@pytest.mark.parametrize("device", VIEWPORTS)
def test_long_step_is_read_and_approved_in_a_browser(
    queue: Queue, boss: Client, server: RunningServer, tmp_path: Path, device: str
) -> None:
    job_id = ask(boss, kind="refund", payload='{"order": 17}', steps={"quote": quote(4711)}, values={"tries": 1})
    ask(boss, "finance", kind="invoice", timeout=7_200)
    pictures = name_pictures(tmp_path, f"approval-{device}")
    token = queue.shampoo.registry.issue_token("boss", scope="ops:write").token
    options = {"token": token, "viewport": VIEWPORTS[device], "pictures": pictures}
    report = run_driver(server.url, tmp_path, "answerFromInbox", kind="refund", **options)
    assert '"amount": 4711' in report.pop("text")
    assert report == {"problems": [], "flash": "Message sent."}
    assert read_messages(boss, job_id) == {"approval": True}


@pytest.mark.integration
@pytest.mark.timeout(300)
@pytest.mark.parametrize("draft", ["", "true"], ids=["button", "box"])
@pytest.mark.parametrize("change", [ask_for_more, ask_finance])
def test_stale_page_in_a_browser_answers_no_other_question(
    queue: Queue, boss: Client, server: RunningServer, tmp_path: Path, change: Change, draft: str
) -> None:
    job_id = ask(boss, steps={"quote": quote(40)})
    token = queue.shampoo.registry.issue_token("boss", scope="ops:write").token
    options = {"token": token, "path": f"/ui/jobs/{job_id}", "draft": draft}
    report = run_driver(server.url, tmp_path, "answerLate", lambda: change(boss, job_id), **options)
    assert report.pop("flash").startswith(OUTDATED)
    # A draft belongs to its question, so the page cannot be swapped under it.
    assert report == {"held": "Waits for approval", "offersNews": not draft, "box": ""}
    assert True not in read_messages(boss, job_id).values()
