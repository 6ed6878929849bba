"""The page of a plan. `test_browser.py` approves a task that a real conductor has submitted."""

import re
from pathlib import Path

import pytest

from shampoo_queue import AttemptError, Client
from shampoo_queue.operations.plans import Status
from tests.conductor.helpers import Scene
from tests.server.ui.helpers import MARKUP, Browser, ParsedPage, SignIn, check_page, read_flash
from tests.support.queue import Queue

PAGE = "/ui/plans/search"


@pytest.fixture
def boss(queue: Queue) -> Client:
    return queue.principal("boss", "p", conductor=True)


@pytest.fixture
def quorum(queue: Queue) -> str:
    return queue.shampoo.registry.quorum_open("p")


def add_task(boss: Client, quorum: str, task: str, status: Status | None = None) -> str:
    lane_id = boss.lane_create(quorum_id=quorum, branch=f"lanes/search/{task}").lane_id
    if status:
        boss.lane_note(lane_id=lane_id, key="status:1", text=status.encode())
    return lane_id


def read_rows(browser: Browser, path: str = PAGE) -> list[str]:
    response = browser.get(path)
    check_page(response)
    rows = re.findall(r"<tr>.*?</tr>", response.text, re.DOTALL)[1:]
    return [" ".join(ParsedPage(row).text.split()) for row in rows]


def test_each_task_has_one_row_that_says_what_it_waits_for(boss: Client, quorum: str, sign_in: SignIn) -> None:
    old = add_task(boss, quorum, "api")
    stuck = add_task(boss, quorum, "ui", Status("stuck", "5", "no rounds left", "raise rounds"))
    for _ in range(20):
        boss.lane_note(lane_id=stuck, text="x" * 16_000)
    job_id = boss.enqueue(kind="code", project="p").job_id
    boss.release(boss.job_claim(), delay_seconds=60, error=AttemptError("CommandFailed", "no network"))
    add_task(boss, quorum, "api", Status("code", "2", job_id=job_id))
    boss.lane_create(quorum_id=quorum, branch="lanes/other/docs")

    api, ui = read_rows(sign_in("ada", "p"))

    assert re.match(rf"api code 2 Job {job_id[:8]} is retrying due in .* no network .* replaces {old[:8]}", api)
    assert re.match("ui stuck 5 no rounds left ?To continue: raise rounds", ui)


def test_name_finds_the_newest_run(queue: Queue, boss: Client, quorum: str, sign_in: SignIn) -> None:
    add_task(boss, quorum, "first")
    add_task(boss, queue.shampoo.registry.quorum_open("p"), "second")
    ada = sign_in("ada", "p")
    assert read_rows(ada)[0].startswith("second open")
    assert read_rows(ada, f"{PAGE}?quorum_id={quorum}")[0].startswith("first open")
    assert len(read_rows(ada, "/ui/plans")) == 2
    assert ada.get("/ui/plans/other").status_code == 404


def test_board_marks_a_stuck_task_and_links_to_its_plan(boss: Client, quorum: str, sign_in: SignIn) -> None:
    add_task(boss, quorum, "api", Status("stuck", "1", "its branch is missing"))
    page = sign_in("ada", "p").get("/ui/lanes").text
    assert ">stuck</span>" in page and f'href="{PAGE}?quorum_id={quorum}"' in page


def submit_change(boss: Client, lane_id: str, revision: int = 0) -> None:
    boss.lane_note(lane_id=lane_id, key=f"diff:{revision}", text=f"+{MARKUP}")
    boss.lane_review(lane_id=lane_id, decision="submit")


@pytest.mark.parametrize("page", ["plan", "lane"])
def test_approval_of_a_change_that_has_been_replaced_is_refused(
    boss: Client, quorum: str, sign_in: SignIn, page: str
) -> None:
    lane_id = add_task(boss, quorum, "api")
    submit_change(boss, lane_id)
    ada, path = sign_in("ada", "p"), PAGE if page == "plan" else f"/ui/lanes/{lane_id}"
    assert MARKUP in check_page(ada.get(path)).text
    form = ada.find_form(path, "Approve")
    boss.lane_note(lane_id=lane_id, key="diff:1", text="+unread")

    refusal = ada.send(form, text="Looks\r\ngood")
    assert "newer change" in read_flash(refusal)
    assert boss.lane(lane_id).review_state == "pending"
    unfolded = re.sub(r"<details>.*?</details>", "", refusal.text, flags=re.DOTALL)
    assert "+unread" in unfolded and "onerror" not in unfolded
    form = next(form for form in check_page(refusal).forms if form.button == "Approve")
    assert form.values["text"] == "Looks\ngood"
    assert read_flash(ada.send(form)).startswith("Review state updated")


def test_review_returns_to_its_own_run(queue: Queue, boss: Client, quorum: str, sign_in: SignIn) -> None:
    submit_change(boss, add_task(boss, quorum, "first"))
    ada = sign_in("ada", "p")
    form = ada.find_form(PAGE, "Approve")
    submit_change(boss, add_task(boss, queue.shampoo.registry.quorum_open("p"), "second"))
    page = ada.send(form)
    assert page.url.params["quorum_id"] == quorum and "Approve" not in page.text


def test_late_comment_does_not_undo_a_request_for_changes(boss: Client, quorum: str, sign_in: SignIn) -> None:
    lane_id = add_task(boss, quorum, "api")
    submit_change(boss, lane_id)
    boss.lane_review(lane_id=lane_id, decision="request-changes")
    ada = sign_in("ada", "p")
    (form,) = (form for form in check_page(ada.get(f"/ui/lanes/{lane_id}")).forms if form.button.startswith("Submit"))
    ada.send(form, text="Add a test")
    lane = boss.lane(lane_id)
    assert (lane.review_state, lane.notes[-1].key, lane.notes[-1].text) == ("changes_requested", "", "Add a test")


def test_cancelled_lane_asks_for_no_review(boss: Client, quorum: str, sign_in: SignIn) -> None:
    lane_id = add_task(boss, quorum, "api", Status("review", "1", "waiting for a person"))
    submit_change(boss, lane_id)
    ada = sign_in("ada", "p")
    form = ada.find_form(PAGE, "Approve")
    boss.lane_set_state(lane_id=lane_id, state="cancelled")
    for path in (PAGE, "/ui/lanes", f"/ui/lanes/{lane_id}"):
        assert not re.search("Approve|Review…|review pending", check_page(ada.get(path)).text)
    assert lane_id not in ada.get("/ui/lanes?review=pending").text
    assert read_rows(ada)[0].startswith("api cancelled")
    assert " 0 of 1 0 " in read_rows(ada, "/ui/plans")[0]
    assert "the lane has changed" in read_flash(ada.send(form))


@pytest.mark.parametrize("is_conducted", [True, False])
@pytest.mark.parametrize("grant", ["p", "other"])
def test_board_leads_to_a_review_form_or_a_reason(
    boss: Client, quorum: str, sign_in: SignIn, is_conducted: bool, grant: str
) -> None:
    lane_id = add_task(boss, quorum, "api")
    if is_conducted:
        boss.lane_note(lane_id=lane_id, key="diff:0", text="+change")
    boss.lane_review(lane_id=lane_id, decision="submit")
    ada = sign_in("ada", grant)
    (link,) = re.findall(r'href="([^"]+)">Review…', ada.get("/ui/lanes").text)
    text = ada.get(link).text
    assert f'id="{link.partition("#")[2]}"' in text
    assert ("Approve" in text, "you have no grant" in text) == (grant == "p", grant != "p")
    assert re.search("Approve|Review it on the lane|you have no grant", ada.get(PAGE).text)


def test_statuses_and_changes_stay_within_the_viewers_grants(boss: Client, quorum: str, sign_in: SignIn) -> None:
    lane_id = add_task(boss, quorum, "api", Status("stuck", "1", "hush"))
    boss.lane_note(lane_id=lane_id, key="diff:0", text="hush")
    boss.lane_review(lane_id=lane_id, decision="submit")
    page = sign_in("eve", "other").get(PAGE)  # a conductor, so it sees the lane itself
    assert page.status_code == 200 and "hush" not in page.text
    assert sign_in("bob", "p", conductor=False).get(f"{PAGE}?quorum_id={quorum}").status_code == 404
    assert "Approve" not in sign_in("ann", "p", scope="ops:read").get(PAGE).text


@pytest.mark.integration
def test_removed_task_is_marked_and_not_counted(queue: Queue, sign_in: SignIn, tmp_path: Path) -> None:
    scene = Scene(queue.principal("boss", "shop", conductor=True), queue.principal("box", "shop"), tmp_path)
    scene.set_plan("a", "b", settings='review = "manual"')
    scene.finish()
    a, b = (lane.lane_id for lane in scene.lanes())
    scene.client.lane_set_state(lane_id=b, state="cancelled")
    scene.client.lane_review(lane_id=a, decision="approve")
    assert scene.finish() == {"a": "merged", "b": "stuck"}
    ada = sign_in("ada", "shop")
    assert " 1 of 2 0 " in read_rows(ada, "/ui/plans")[0]

    scene.set_plan("a", settings='review = "manual"')
    assert scene.finish() == {"a": "merged"}
    assert read_rows(ada, "/ui/plans/plan")[1].startswith("b removed no longer in the plan")
    assert " 1 of 1 0 " in read_rows(ada, "/ui/plans")[0]
    assert "stuck" not in ada.get("/ui/lanes").text

    scene.set_plan("a", "b", settings='review = "manual"')
    scene.finish()
    assert read_rows(ada, "/ui/plans/plan")[1].startswith("b stuck")
