"""The lane board, reviews with a comment, and the notes and logs on the pages of lanes and jobs."""

import re

import pytest

from shampoo_queue import Client
from shampoo_queue.operations import board
from tests.server.ui.helpers import Browser, ParsedPage, SignIn, check_page, get_version
from tests.support.queue import Queue


@pytest.fixture
def boss(queue: Queue) -> Client:
    return queue.principal("boss", "p", conductor=True)


@pytest.fixture
def quorum(queue: Queue) -> str:
    return queue.shampoo.registry.quorum_open("p")


@pytest.fixture
def submitted(boss: Client, quorum: str) -> str:
    """The ID of a lane whose review is pending."""
    lane_id = boss.lane_create(quorum_id=quorum, branch="api").lane_id
    boss.lane_review(lane_id=lane_id, decision="submit")
    return lane_id


def read_cards(browser: Browser, query: str = "") -> list[str]:
    response = browser.get(f"/ui/lanes{query}")
    check_page(response)
    cards = re.findall(r'<li class="card.*?</li>', response.text, re.DOTALL)
    return [" ".join(ParsedPage(card).text.split()) for card in cards]


def test_cards_follow_and_name_their_dependencies(boss: Client, quorum: str, sign_in: SignIn) -> None:
    schema = boss.lane_create(quorum_id=quorum, repo="/srv/shop/", branch="schema").lane_id
    api = boss.lane_create(quorum_id=quorum, branch="api", depends_on=schema).lane_id
    boss.lane_create(quorum_id=quorum, branch="api", depends_on=api)
    first, second, third = read_cards(sign_in("ada", "p"))
    assert first.startswith("shop / schema") and "After" not in first
    assert "After schema (open)" in second
    assert f"Replaces {api[:8]}" in third


def test_card_shows_the_last_note_and_the_running_attempts_output(
    boss: Client, submitted: str, sign_in: SignIn
) -> None:
    ada = sign_in("ada", "p")
    boss.lane_note(lane_id=submitted, text="first")
    boss.lane_note(lane_id=submitted, text="Fetch\nhttps://me:hunter2@example.org/ " + "é" * 8_000)
    boss.job_create(kind="code", lane_id=submitted)
    boss.job_create(kind="later", lane_id=submitted)
    claim = boss.job_claim(kind="code")
    boss.append_log(claim, 0, "x" * 9_000 + "\none\ntw")
    boss.append_log(claim, 1, "o\n\x1b[31mthree\npassword=hunter2\n")
    (card,) = read_cards(ada)
    assert "Running code two three password=***" in card
    assert "2 notes boss: Fetch https://***@example.org/ éé" in card
    assert "hunter2" not in card and len(card) < 300
    boss.release(claim)
    assert "Running" not in read_cards(ada)[0]
    boss.job_claim(kind="code")
    assert "Running code 2 notes" in read_cards(ada)[0]


def test_notes_and_output_stay_within_the_viewers_grants(boss: Client, submitted: str, sign_in: SignIn) -> None:
    boss.lane_note(lane_id=submitted, text="hush")
    boss.job_create(kind="code", lane_id=submitted)
    claim = boss.job_claim()
    boss.append_log(claim, 0, "hush")
    outsider = sign_in("eve", "other")
    assert read_cards(outsider) == []
    assert "hush" not in outsider.get(f"/ui/lanes/{submitted}").text
    hidden, missing = (outsider.get(f"/ui/jobs/{job_id}/log") for job_id in (claim.job_id, submitted))
    assert (hidden.status_code, hidden.content) == (404, missing.content)
    assert read_cards(sign_in("bob", "p", conductor=False)) == []


def test_board_filters_by_review_state(boss: Client, quorum: str, submitted: str, sign_in: SignIn) -> None:
    boss.lane_create(quorum_id=quorum, branch="draft")
    ada = sign_in("ada", "p")
    for review, names in (("pending", ["api"]), ("none", ["draft"]), ("approved", []), ("x", [])):
        assert [card.split()[0] for card in read_cards(ada, f"?review={review}")] == names
    link = f'href="/ui/lanes/{submitted}#review"'
    assert link in ada.get("/ui/lanes").text
    assert link not in sign_in("bob", "p", scope="ops:read").get("/ui/lanes").text


@pytest.mark.costly
def test_review_filter_searches_beyond_a_column_and_says_where_it_stopped(
    boss: Client, quorum: str, submitted: str, sign_in: SignIn
) -> None:
    ada = sign_in("ada", "p")
    for _ in range(board.MAX_SEARCHED - 1):
        boss.lane_create(quorum_id=quorum)
    assert submitted in ada.get("/ui/lanes?review=pending").text
    boss.lane_create(quorum_id=quorum)
    text = ada.get("/ui/lanes?review=pending").text
    assert submitted not in text
    assert "The newest 500 were searched" in text


@pytest.mark.parametrize("decision, state", [("request-changes", "changes_requested"), ("approve", "approved")])
def test_review_comment_becomes_a_note(
    queue: Queue, boss: Client, submitted: str, sign_in: SignIn, decision: str, state: str
) -> None:
    message = sign_in("ada", "p").submit(
        f"/ui/lanes/{submitted}/review", decision=decision, event=get_version(queue, submitted), text="Two\r\nlines\r\n"
    )
    assert message == "Review state updated, and the comment added as a note."
    lane = boss.lane(submitted)
    assert lane.review_state == state
    assert [(note.author, note.key, note.text) for note in lane.notes] == [("ada", "", "Two\nlines")]


@pytest.mark.costly
def test_rejected_review_or_comment_writes_neither(queue: Queue, boss: Client, submitted: str, sign_in: SignIn) -> None:
    ada, star = sign_in("ada", "p"), sign_in("star", "*")
    path, event = f"/ui/lanes/{submitted}/review", get_version(queue, submitted)
    assert ada.submit(path, event=event, decision="submit", text="again") == "Rejected: review closed."
    assert star.submit(path, event=event, decision="approve", text="no explicit grant") == "Rejected: not allowed."
    assert "<textarea" not in star.get(f"/ui/lanes/{submitted}").text
    assert ada.submit(path, event=event, decision="approve", text="é" * 8_193) == "Rejected: invalid argument."
    assert boss.lane(submitted).note_count == 0
    for _ in range(200):
        boss.lane_note(lane_id=submitted, text="filler")
    assert ada.submit(path, event=event, decision="request-changes", text="one too many") == "Rejected: limit reached."
    lane = boss.lane(submitted)
    assert (lane.review_state, lane.note_count) == ("pending", 200)


def test_lane_page_shows_all_notes(boss: Client, submitted: str, sign_in: SignIn) -> None:
    ada = sign_in("ada", "p")
    path = f"/ui/lanes/{submitted}"
    for number in range(20):
        boss.lane_note(lane_id=submitted, text=f"text-{number} " + "x" * 16_000)
    response = ada.get(path)
    assert re.findall(r"text-(\d+)", check_page(response).text) == [str(number) for number in range(20)]
    assert ada.submit(f"{path}/note", text="text-20") == "Note added."
    assert re.findall(r"text-(\d+)", ada.get(f"{path}?part=live").text)[-2:] == ["19", "20"]


def test_job_page_shows_the_end_of_the_log_and_links_to_all_of_it(boss: Client, sign_in: SignIn) -> None:
    ada = sign_in("ada", "p")
    path = f"/ui/jobs/{boss.job_create(kind='k', project='p').job_id}"
    claim = boss.job_claim()
    assert "no output yet" in ada.get(path).text
    for number in range(20):
        boss.append_log(claim, number, f"entry-{number:02} ".ljust(14_000, "x"))
    boss.release(claim)
    boss.append_log(boss.job_claim(), 0, "\x07again\r")
    text = check_page(ada.get(path)).text
    assert re.findall(r"entry-(\d+)", text) == ["19"]
    assert "Attempt 2\n‹U+0007›again" in text and "U+000D" not in text
    whole = check_page(ada.get(f"{path}/log")).text
    assert re.findall(r"entry-(\d+)", whole) == [f"{number:02}" for number in range(2, 20)]
    assert "Earlier output is no longer retained" in whole
