"""Reading a waiting job's question, and answering one job after another."""

import re
from pathlib import Path

import pytest

from shampoo_queue import Client
from shampoo_queue.operations.jobs.values import receive_text
from tests.server.ui.driver import VIEWPORTS, name_pictures, run_driver
from tests.server.ui.helpers import MARKUP, Browser, SignIn, check_page, find_link, read_flash
from tests.support.cli import Cli, on_terminal, plain
from tests.support.http_server import RunningServer
from tests.support.queue import Clock, Queue
from tests.support.waiting import ask, wait_for

LETTER = "Refund for order 77.\n\nReturn authorization: RMA-12\n\nWe will pay 9,000 EUR."
MASKED = LETTER.replace("RMA-12", "***")


@pytest.fixture
def boss(queue: Queue) -> Client:
    return queue.principal("boss", "p", "q", conductor=True)


@pytest.fixture
def ada(sign_in: SignIn) -> Browser:
    return sign_in("ada", "p")


def list_messages(boss: Client, job_id: str) -> dict[str, object]:
    return dict(boss.call("job_load", {"job_id": job_id})["messages"])


@pytest.mark.parametrize("step", [LETTER, {"to": "Zoë", "letter": LETTER, "amount": 9000}], ids=["alone", "object"])
def test_letter_is_read_to_its_end_before_the_buttons(queue: Queue, boss: Client, ada: Browser, step: object) -> None:
    job_id = ask(boss, steps={"draft": step})
    text = check_page(ada.get(f"/ui/jobs/{job_id}")).text
    assert text.index(MASKED) < text.index("A part is masked") < text.index("Answer true") and "RMA-12" not in text

    cli = Cli(queue)
    shown = plain(on_terminal(cli, "job", "show", job_id))
    assert re.search(r"\| Return authorization: \*\*\*\s+\|\s+\| We will pay 9,000 EUR.\n", shown)
    assert "--unmasked shows it" in shown and cli.done("job", "show", job_id)["saved"][0]["masked"]
    shown = plain(on_terminal(cli, "job", "show", job_id, "--unmasked"))
    assert "RMA-12" in shown and "masked" not in shown


def test_entry_without_a_credential_has_no_notice(boss: Client, ada: Browser) -> None:
    text = check_page(ada.get(f"/ui/jobs/{ask(boss, steps={'draft': {'token': None, 'stars': '***'}})}")).text
    assert '"stars": "***"' in text and "masked" not in text


def test_start_of_a_long_entry_is_masked_and_leads_to_the_whole(boss: Client, ada: Browser) -> None:
    path = f"/ui/jobs/{ask(boss, steps={'draft': {'password': 'hunter2', 'letter': LETTER, 'more': 'x' * 20_000}})}"
    text = check_page(ada.get(path)).text
    assert "only the start" in text and "A part is masked" in text and not re.search("hunter2|RMA-12", text)
    assert MASKED in check_page(ada.get(find_link(ada, path, "Read all"))).text


@pytest.mark.costly
def test_text_as_stored_goes_only_to_those_who_may_answer(boss: Client, ada: Browser, sign_in: SignIn) -> None:
    job_id = ask(boss, steps={"a&b": LETTER}, values={"other": "token=hunter2"})
    path = f"/ui/jobs/{job_id}"
    link = find_link(ada, f"{path}?kind=k", "as stored")
    assert find_link(ada, link, "Back to the job").startswith(f"{path}?kind=k&after=")
    text = check_page(ada.get(link)).text
    assert LETTER in text and "hunter2" not in text
    for user in (sign_in("reader", "p", scope="ops:read"), sign_in("worker", "p", conductor=False)):
        for address in (path, f"{path}?unmasked=1", f"{path}/saved", f"{path}/saved?unmasked=1"):
            response = user.get(address)
            assert "A part is masked" in response.text and not re.search("RMA-12|as stored", response.text)
        assert user.get(link).status_code == 403
    assert sign_in("stranger", "q").get(link).status_code == 404


def test_decoded_text_stays_text(queue: Queue, boss: Client, ada: Browser) -> None:
    hostile = f"{MARKUP}\u202e\x1b[2J\r"
    job_id = ask(boss, steps={"draft": {hostile: f'token=hunter2\n{hostile}",\n"amount": 1', "amount": 9000}})
    path = f"/ui/jobs/{job_id}"
    for address in (path, find_link(ada, path, "as stored")):
        page = check_page(ada.get(address))
        assert [tag for tag, _ in page.tags if tag in ("script", "img")] == ["script"]
        assert f"{MARKUP}‹U+202E›‹U+001B›" in page.text and not re.search("[\u202e\x1b]", page.text)
    shown = on_terminal(Cli(queue), "job", "show", job_id, "--unmasked")
    assert not re.search("\u202e|\x1b\\[2J", shown) and '| "amount": 1\n' in plain(shown)


@pytest.mark.costly
def test_inbox_has_its_total(boss: Client, ada: Browser) -> None:
    for number in range(53):
        ask(boss, "approval" if number else "finance", kind="invoice" if number == 1 else "k")
    ask(boss, project="q")
    totals = {"": 53, "?kind=k": 52, "?waiting_for=approval": 52, "?waiting_for=approval&kind=k": 51, "?project=q": 0}
    for query, total in totals.items():
        assert f"Inbox{total} jobs waiting" in re.sub(
            r"Filters( \(\d\))?", "", check_page(ada.get(f"/ui/inbox{query}")).text
        )
    assert "3 of 53 jobs" in check_page(ada.get(find_link(ada, "/ui/inbox", "Later"))).text


@pytest.mark.costly
def test_next_job_is_that_of_the_same_filter(boss: Client, ada: Browser, clock: Clock) -> None:
    job_ids = []
    for name in ("approval", "finance", "approval", "approval", "approval"):
        clock.advance(1)
        job_ids.append(ask(boss, name, kind="refund"))
    first, _other, skipped, taken, last = job_ids

    def answer(path: str) -> str:
        return ada.send(ada.find_form(path, "Answer true")).url.raw_path.decode()

    def go_on(path: str) -> str:
        return ada.get(find_link(ada, path, "Next waiting job")).headers["location"]

    path = go_on(answer(find_link(ada, "/ui/inbox?waiting_for=approval", "refund")))
    assert skipped in path
    boss.send(taken, "approval", False)
    assert go_on(answer(go_on(path))) == "/ui/inbox?waiting_for=approval"
    assert [job_id for job_id in job_ids if list_messages(boss, job_id) == {"approval": True}] == [first, last]


@pytest.mark.parametrize("has_ended", [False, True])
def test_second_approver_learns_who_has_answered(boss: Client, ada: Browser, has_ended: bool) -> None:
    job_id = ask(boss)
    form = ada.find_form(f"/ui/jobs/{job_id}", "Answer false")
    boss.send(job_id, "approval", True)
    if has_ended:
        boss.complete(boss.job_claim())
    response = ada.send(form)
    assert read_flash(response).startswith(
        f"Nothing was done, because the job has {'ended' if has_ended else 'changed'}"
    )
    text = check_page(response).text
    assert "'approval' was already sent by boss" in text and "Next waiting job" in text and "terminal" not in text


@pytest.mark.parametrize("then", ["runs", "waits again", "completes"])
def test_answer_after_the_timeout_says_so(boss: Client, ada: Browser, clock: Clock, then: str) -> None:
    form = ada.find_form(f"/ui/jobs/{ask(boss, timeout=60)}", "Answer true")
    clock.advance(61)
    claim = boss.job_claim()
    assert boss.execute(receive_text(boss.caller, claim, "approval", 60)).status == "timed_out"
    if then == "waits again":
        wait_for(boss, claim, "escalation")
    elif then == "completes":
        boss.complete(claim)
    assert "The job's wait timed out at" in check_page(ada.send(form)).text


@pytest.mark.parametrize("before", ["cancel", "answer"])
def test_wait_that_ended_early_has_not_timed_out(boss: Client, ada: Browser, clock: Clock, before: str) -> None:
    job_id = ask(boss, timeout=60)
    form = ada.find_form(f"/ui/jobs/{job_id}", "Answer true")
    if before == "cancel":
        boss.cancel(job_id)
    else:
        boss.send(job_id, "approval", False)
    clock.advance(61)
    text = check_page(ada.send(form)).text
    assert "Nothing was done" in text and "timed out" not in text


@pytest.mark.costly
def test_way_back_leads_to_the_same_page_of_the_inbox(boss: Client, ada: Browser, clock: Clock) -> None:
    for number in range(53):
        clock.advance(1)
        ask(boss, kind="late" if number >= 50 else "early")
    second_page = find_link(ada, "/ui/inbox?project=p", "Later")
    path = find_link(ada, second_page, "late")
    answered = ada.send(ada.find_form(path, "Answer true")).url.raw_path.decode()
    following = ada.get(find_link(ada, answered, "Next waiting job")).headers["location"]
    assert {find_link(ada, each, "Back to the inbox") for each in (path, answered, following)} == {second_page}


def test_run_now_is_not_offered_for_a_wait(boss: Client, ada: Browser) -> None:
    assert "Run now" not in ada.get(f"/ui/jobs/{ask(boss)}").text
    assert "Run now" in ada.get(f"/ui/jobs/{boss.enqueue(kind='k', project='p', delay_seconds=60).job_id}").text
    assert "only waits again" in ada.get("/ui/bulk/run-now?status=delayed").text


def ask_twice(boss: Client) -> str:
    job_id = boss.enqueue(kind="contract", project="p").job_id
    claim = boss.job_claim(kind="contract")
    receipts = [boss.execute(receive_text(boss.caller, claim, name, None)) for name in ("legal", "finance")]
    boss.defer(claim, delay_seconds=receipts[0].seconds_left)
    return job_id


@pytest.mark.parametrize("name", ["legal", "finance"])
@pytest.mark.parametrize("button", ["Answer true", "Send JSON"])
def test_each_awaited_message_can_be_answered(boss: Client, ada: Browser, name: str, button: str) -> None:
    job_id = ask_twice(boss)
    assert "legal, finance" in check_page(ada.get("/ui/inbox")).text
    path = find_link(ada, f"/ui/inbox?waiting_for={name}", "contract")
    forms = [form for form in check_page(ada.get(path)).forms if form.button == button]
    assert {form.values["message"] for form in forms} == {"legal", "finance"}
    ada.send(forms[0], value="true")
    assert list_messages(boss, job_id) == {name: True}


def test_refused_json_stays_with_its_message(boss: Client, ada: Browser) -> None:
    path = f"/ui/jobs/{ask_twice(boss)}?waiting_for=finance"
    page = check_page(ada.send(ada.find_form(path, "Send JSON"), value="yes"))
    boxes = {form.values["message"]: form.values["value"] for form in page.forms if form.button == "Send JSON"}
    assert boxes == {"finance": "yes", "legal": ""}


@pytest.mark.integration
@pytest.mark.timeout(300)
@pytest.mark.parametrize("device", VIEWPORTS)
def test_letters_are_approved_in_a_row_in_a_browser(
    queue: Queue, boss: Client, clock: Clock, server: RunningServer, tmp_path: Path, device: str
) -> None:
    first = ask(boss, kind="refund", payload='{"order": 77}', steps={"draft": {"letter": LETTER, "amount": 9000}})
    clock.advance(1)
    second = ask_twice(boss)
    token = queue.shampoo.registry.issue_token("boss", scope="ops:write").token
    clicks = ["refund", "Show the text as stored", "Back to the job", "Answer true", "Next waiting job", "Answer false"]
    options = {"token": token, "viewport": VIEWPORTS[device], "pictures": name_pictures(tmp_path, f"letters-{device}")}
    _inbox, job, stored, *_ = run_driver(server.url, tmp_path, "tour", path="/ui/inbox", clicks=clicks, **options)
    assert MASKED in job["text"] and LETTER in stored["text"]
    assert 0 < job["pixelsToAnswer"] < 200
    assert [list_messages(boss, job_id) for job_id in (first, second)] == [{"approval": True}, {"legal": False}]
