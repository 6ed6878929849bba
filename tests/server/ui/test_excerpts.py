"""What a job's page shows of its steps, payload and result: masked, cut for length, and laid out."""

import json
import re
from html import unescape
from pathlib import Path

import pytest

from shampoo_queue import Client
from shampoo_queue.operations.jobs.values import save_text
from shampoo_queue.operations.queries.saved import read_saved
from shampoo_queue.server.ui.untrusted import format_saved
from tests.server.ui.driver import VIEWPORTS, name_pictures, run_driver
from tests.server.ui.helpers import Browser, SignIn, check_page
from tests.support.cli import Cli, on_terminal, plain
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.support.waiting import ask

OPENING = "Dear team,\n\npassword: hunter2secret9\n\nReturn authorization: RMA-12\n\nWe pay 4\u202f900,00\u00a0€.\n\n"
MASKED = OPENING.replace("hunter2secret9", "***").replace("RMA-12", "***")
PARAGRAPH = "The parcel arrived late, and its box was torn.\n\n"


@pytest.fixture
def boss(queue: Queue) -> Client:
    return queue.principal("boss", "p", conductor=True)


@pytest.fixture
def viewer(sign_in: SignIn) -> Browser:
    return sign_in("viewer", "p", scope="ops:read")


def read_boxes(browser: Browser, path: str) -> list[str]:
    response = browser.get(path)
    check_page(response)
    return [unescape(box) for box in re.findall(r'(?s)<pre class="payload"[^>]*>(.*?)</pre>', response.text)]


@pytest.mark.parametrize(("page", "paragraphs"), [("", 450), ("", 2_000), ("/saved", 13), ("/saved", 450)])
def test_cut_letter_has_its_paragraphs_and_masks(boss: Client, viewer: Browser, page: str, paragraphs: int) -> None:
    path = f"/ui/jobs/{ask(boss, steps={'draft': OPENING + PARAGRAPH * paragraphs})}{page}"
    (box,) = read_boxes(viewer, path)
    assert box.startswith(f'<span class="paragraphs">{MASKED}{PARAGRAPH}') and box.endswith("…\n</span>")
    assert "only the start" in viewer.get(path).text and "A part is masked" in viewer.get(path).text


def test_command_masks_a_long_letter_like_a_short_one(queue: Queue, boss: Client) -> None:
    letter = f"{OPENING}**Password:** Bold7pass1\n{'x' * 30_000}\nPassphrase: the very end"
    shown = plain(on_terminal(Cli(queue), "job", "show", ask(boss, steps={"draft": letter})))
    assert "| password: ***\n" in shown and "| We pay 4" in shown and "| Passphrase: ***\n" in shown
    assert not re.search("hunter2|Bold7|RMA-12|very end", shown)


@pytest.mark.costly
@pytest.mark.parametrize("ensure_ascii", [False, True])
@pytest.mark.parametrize("tail", [0, 9_000], ids=["read whole", "read in part"])
def test_every_cut_shows_the_start_of_the_whole(queue: Queue, boss: Client, ensure_ascii: bool, tail: int) -> None:
    step: dict[str, object] = {
        "letter": 'Zoë 🦊 says "hi" \\.\r\nPassword: QQ\r\nhttps://ann:QQ@a.example Bearer QQQQQQQQQQQQQQQQ',
        "header": {"value": "QQ", "name": "X-Api-Key"},
        "token": {"id": ["QQ"]},
        "body": json.dumps({"secret": 7, "note": "é\npassword: QQ"}),
        "rest": [-1.5e-7, True, None, {}, [[]], "x" * tail],
    }
    text = json.dumps(step, ensure_ascii=ensure_ascii)
    job_id = boss.enqueue(kind="k", project="p").job_id
    boss.execute(save_text(boss.caller, boss.job_claim(), "draft", text, True))

    def show(max_bytes: int = 20_000) -> str:
        (entry,) = boss.execute(read_saved(boss.caller, job_id, max_bytes=max_bytes)).entries
        return unescape(format_saved(entry))

    whole = show()
    assert "Q" not in whole and "Password: ***\n" in whole
    for max_bytes in range(1, len(text.encode()) - tail):
        start, _, end = show(max_bytes).rpartition("…")
        assert whole.startswith(start.rstrip(" ")) and end in ("\n", "\n</span>"), max_bytes
    assert '"rest"' in start


def test_mask_behind_the_cut_gets_no_notice(boss: Client, viewer: Browser) -> None:
    path = f"/ui/jobs/{ask(boss, steps={'draft': PARAGRAPH * 20 + OPENING})}/saved"
    assert "only the start" in viewer.get(path).text and "masked" not in viewer.get(path).text


def test_long_error_of_a_step_is_cut_as_text(boss: Client, viewer: Browser) -> None:
    job_id = ask(boss, steps={"model": {"shampoo:error": ["ValueError", "bad password: horse " + "é" * 900]}})
    (box,) = read_boxes(viewer, f"/ui/jobs/{job_id}/saved")
    assert re.fullmatch(r"ValueError: bad password: \*\*\* é+…\n", box)


@pytest.mark.costly
@pytest.mark.parametrize("padding", [0, 20_000, 40_000])
def test_payload_and_result_are_masked_for_viewers_only(
    boss: Client, viewer: Browser, sign_in: SignIn, padding: int
) -> None:
    secrets = {
        "password": "QQ1",
        "url": "https://a.example/?id=QQ2",
        "note": "**Password:** QQ3",
        "token": {"a": "QQ4"},
    }
    document = secrets | {"order": 77, "padding": "x" * padding}
    job_id = boss.enqueue(kind="k", project="p", payload=json.dumps(document)).job_id
    boss.complete(boss.job_claim(), result=document)
    path = f"/ui/jobs/{job_id}"
    for user in (viewer, sign_in("worker", "p", conductor=False)):
        result, payload = read_boxes(user, path)
        assert all('\n  "token": "***",\n  "order": 77,\n' in box for box in (result, payload))
        assert "QQ" not in user.get(path).text and user.get(path).text.count("A part is masked") == 2
    ada = sign_in("ada", "p")
    stored = json.dumps(document, indent=2)[:16_000]
    assert [box[:16_000] for box in read_boxes(ada, path)] == [stored, stored] and "masked" not in ada.get(path).text


def test_payload_is_masked_in_the_inbox_and_on_the_page(boss: Client, viewer: Browser) -> None:
    path = f"/ui/jobs/{ask(boss, payload='{"password": "hunter2"}')}"
    assert "hunter2" not in viewer.get("/ui/inbox").text + viewer.get(path).text
    assert "masked" not in viewer.get(f"/ui/jobs/{ask(boss, payload='{"order": 77}')}").text


def test_worker_sees_the_payload_of_its_own_claim(queue: Queue, boss: Client, sign_in: SignIn) -> None:
    job_id = boss.enqueue(kind="k", project="p", payload="Password: horse").job_id
    worker = sign_in("worker", "p", conductor=False)
    assert read_boxes(worker, f"/ui/jobs/{job_id}") == ["Password: ***"]
    queue.shampoo.client("worker").job_claim()
    assert read_boxes(worker, f"/ui/jobs/{job_id}") == ["Password: horse"]


@pytest.mark.integration
@pytest.mark.timeout(300)
@pytest.mark.parametrize("device", VIEWPORTS)
def test_viewer_reads_a_cut_letter_in_a_browser(
    queue: Queue, boss: Client, server: RunningServer, tmp_path: Path, device: str
) -> None:
    steps = {f"page {number}": number for number in range(100)} | {"draft": OPENING + PARAGRAPH * 450}
    job_id = ask(boss, payload='{"user": "ann", "password": "hunter2"}', steps=steps)
    token = queue.shampoo.registry.issue_token("boss", scope="ops:read").token
    options = {"token": token, "viewport": VIEWPORTS[device], "pictures": name_pictures(tmp_path, f"cut-{device}")}
    pages = run_driver(server.url, tmp_path, "tour", path=f"/ui/jobs/{job_id}", clicks=["All 101"], **options)
    assert [MASKED in page["text"] and "hunter2" not in page["text"] for page in pages] == [True, True]
