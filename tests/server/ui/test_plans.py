"""The page of a plan. `test_browser.py` approves a task that a real conductor has submitted."""

import re
from pathlib import Path

import pytest

from shampoo_queue import AttemptError, Client
from shampoo_queue.contract.tokens import TokenScope
from shampoo_queue.operations.plans import DIFF_CUT, Status, find_omission
from tests.conductor.helpers import Scene, git
from tests.server.ui.helpers import MARKUP, Browser, ParsedPage, SignIn, check_page, get_version, read_flash
from tests.support.queue import Clock, Queue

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


@pytest.mark.costly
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
def test_board_leads_to_a_review_form(boss: Client, quorum: str, sign_in: SignIn, is_conducted: bool) -> None:
    lane_id = add_task(boss, quorum, "api")
    if is_conducted:
        boss.lane_note(lane_id=lane_id, key="diff:0", text="+change")
    boss.lane_review(lane_id=lane_id, decision="submit")
    ada = sign_in("ada", "p")
    (link,) = re.findall(r'href="([^"]+)">Review…', ada.get("/ui/lanes").text)
    text = ada.get(link).text
    assert f'id="{link.partition("#")[2]}"' in text
    assert "Approve" in text
    assert re.search("Approve|Review it on the lane", ada.get(PAGE).text)


def test_statuses_and_changes_stay_within_the_viewers_grants(boss: Client, quorum: str, sign_in: SignIn) -> None:
    lane_id = add_task(boss, quorum, "api", Status("stuck", "1", "hush"))
    boss.lane_note(lane_id=lane_id, key="diff:0", text="hush")
    boss.lane_review(lane_id=lane_id, decision="submit")
    assert sign_in("eve", "other").get(f"{PAGE}?quorum_id={quorum}").status_code == 404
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


@pytest.mark.parametrize("scope", ["ops:read", "ops:write"])
def test_conductor_neither_sees_nor_changes_the_lanes_of_other_projects(
    queue: Queue, boss: Client, quorum: str, sign_in: SignIn, scope: TokenScope
) -> None:
    lane_id = add_task(boss, quorum, "api")
    submit_change(boss, lane_id)
    eve = sign_in("eve", "other", scope=scope)
    for path in ("/ui/lanes", "/ui/lanes?project=p", "/ui/plans", "/ui/history", f"/ui/jobs?search={lane_id[:8]}"):
        text = eve.get(path).text
        assert lane_id not in text and quorum not in text, path
    assert eve.get(f"/ui/lanes/{lane_id}").status_code == 404
    version = get_version(queue, lane_id)
    eve.post(f"/ui/lanes/{lane_id}/review", decision="approve", event=version)
    eve.post(f"/ui/lanes/{lane_id}/state", state="cancelled", event=version)
    assert get_version(queue, lane_id) == version
    assert queue.principal("tool", "other", conductor=True).lane_list().count == 1


def test_lane_of_a_plan_can_only_be_reviewed_or_given_up(
    queue: Queue, boss: Client, quorum: str, sign_in: SignIn
) -> None:
    lane_id = add_task(boss, quorum, "ui", Status("stuck", "1", "it comes after api", "apply the remedy for api"))
    ada, path = sign_in("ada", "p"), f"/ui/lanes/{lane_id}"
    page = check_page(ada.get(path))
    assert [form.button for form in page.forms] == ["Sign out", "Add note", "Mark as cancelled", "Record"]
    assert "it comes after api" in page.text and "To continue: apply the remedy" in page.text
    assert ("a", {"href": f"{PAGE}?quorum_id={quorum}"}) in page.tags
    assert ada.submit(f"{path}/state", state="in_progress", event=get_version(queue, lane_id)).startswith("Nothing was")
    assert boss.lane(lane_id).state == "open"
    assert ada.find_form(f"/ui/lanes/{add_task(boss, quorum, 'by-hand')}", "Mark as in progress")


def test_missing_grant_for_a_comment_is_named_before_the_press(boss: Client, quorum: str, sign_in: SignIn) -> None:
    lane_id = add_task(boss, quorum, "api")
    submit_change(boss, lane_id)
    ada, bob = sign_in("ada", "*"), sign_in("bob", "*", "p")
    for path in (PAGE, f"/ui/lanes/{lane_id}"):
        assert "shampoo principal grant ada p" in check_page(ada.get(path)).text
        assert "cannot comment" not in bob.get(path).text


def test_viewer_in_no_quorum_learns_what_is_missing(boss: Client, quorum: str, sign_in: SignIn) -> None:
    add_task(boss, quorum, "api")
    bob = sign_in("bob", "p", conductor=False)
    for path in ("/ui/plans", PAGE, "/ui/lanes"):
        text = check_page(bob.get(path)).text
        assert "shampoo quorum add" in text and "no plan" not in text


@pytest.mark.parametrize(
    ("button", "verdict"), [("Approve", "approved"), ("Request changes", "changes were requested")]
)
def test_verdict_is_shown_while_the_plan_is_not_running(
    clock: Clock, boss: Client, quorum: str, sign_in: SignIn, button: str, verdict: str
) -> None:
    lane_id = add_task(boss, quorum, "api", Status("review", "1", "waiting for a person", "shampoo call lane_review"))
    submit_change(boss, lane_id)
    clock.advance(60)
    ada = sign_in("ada", "p")
    assert "not running" not in read_rows(ada)[0]
    ada.send(ada.find_form(PAGE, button))
    (row,) = read_rows(ada)
    assert verdict in row and not re.search("waiting for a person|lane_review|The plan is not running", row)
    clock.advance(11)
    assert "The plan is not running" in read_rows(ada)[0]


def test_request_for_a_comment_is_shown_until_one_follows(
    clock: Clock, boss: Client, quorum: str, sign_in: SignIn
) -> None:
    lane_id = add_task(boss, quorum, "api")
    submit_change(boss, lane_id)
    boss.lane_review(lane_id=lane_id, decision="request-changes")
    boss.lane_note(lane_id=lane_id, key="status:2", text=Status("review", "1", "waiting for a note").encode())
    clock.advance(11)
    ada = sign_in("ada", "p")
    assert "waiting for a note" in read_rows(ada)[0] and "not running" not in read_rows(ada)[0]
    boss.lane_note(lane_id=lane_id, text="Add a test")
    assert "waiting for a note" not in read_rows(ada)[0]


@pytest.mark.parametrize(
    ("patch", "files", "has_more"),
    [
        ("", ["a b.txt", "old => new", "logo.png"], True),
        ("\ndiff --git a/a b.txt b/a b.txt\n+ x | 1", ["a b.txt", "old => new", "logo.png"], False),
        ("\ndiff --git a/a b/a\n-a\ndiff --git a/a b/a\n+b\ndiff --git a/old b/new", ["old => new", "logo.png"], False),
    ],
)
def test_files_that_a_note_leaves_out(patch: str, files: list[str], has_more: bool) -> None:
    note = f"git diff 1 2\n\n a b.txt    | 12 +-\n old => new |  0\n logo.png   | Bin 0 -> 9 bytes\n{patch}"
    assert find_omission(note + DIFF_CUT) == ("git diff 1 2", files, has_more)
    assert find_omission(note) is None


@pytest.mark.integration
def test_files_beyond_a_large_patch_are_listed_beside_approve(queue: Queue, sign_in: SignIn, tmp_path: Path) -> None:
    scene = Scene(queue.principal("boss", "shop", conductor=True), queue.principal("box", "shop"), tmp_path)
    scene.set_plan("a", settings='review = "manual"')
    files = {"a.txt": "small", "b.txt": "line\n" * 5_000, "z" * 120: "unread"}
    scene.code = lambda _task, _payload: [(scene.work / name).write_text(text) for name, text in files.items()]
    scene.finish()
    ada = sign_in("ada", "shop")
    for path in ("/ui/plans/plan", f"/ui/lanes/{scene.lanes()[0].lane_id}"):
        notice = ada.get(path).text.partition(" omission")[2].partition("Approve")[0]
        assert re.findall("<li><bdi[^>]*>([^<]+)", notice) == ["b.txt", "z" * 120]
        (command,) = re.findall(">git (diff [^<]+)<", notice)
        assert "+unread" in git(scene.repo, *command.split())
