"""The dashboard in Chromium, driven by Playwright and audited by axe.

Set ``SHAMPOO_SCREENSHOTS=DIRECTORY`` to save screenshots for the documentation.
"""

import json
import os
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from shampoo_queue.contract import AttemptError
from shampoo_queue.operations.jobs.values import save_text
from shampoo_queue.operations.queries.triage import group_failures
from tests.conductor.helpers import Scene
from tests.server.ui.driver import TIMEOUT_SECONDS, start_driver
from tests.server.ui.helpers import BIDI, MARKUP, SignIn
from tests.server.ui.sample_data import SampleData, add_batches, build_error
from tests.support.http_server import RunningServer
from tests.support.nginx import reverse_proxy
from tests.support.queue import Engine, Queue
from tests.support.waiting import ask

pytestmark = pytest.mark.timeout(300)

MAX_SCREENSHOT_BYTES = 150_000
VIEWPORT = {"width": 1200, "height": 720}
PHONE = {"width": 390, "height": 844}

Drive = Callable[..., Any]


@pytest.fixture
def drive(server: RunningServer, tmp_path: Path) -> Drive:
    """A function that runs a browser command, asserts that the console stayed clean, and returns the result."""

    def run(command: str, **options: Any) -> Any:
        with start_driver(server.url, tmp_path, command, **options) as driver:
            out, err = driver.communicate(timeout=TIMEOUT_SECONDS)
        assert driver.returncode == 0, err
        report = json.loads(out.splitlines()[-1])
        assert report["errors"] == [], report["result"]
        return report["result"]

    return run


@pytest.fixture
def large_queue(engine: Engine) -> Iterator[Queue]:
    """A profile without the final audit, which reads every key in one call."""
    with closing(Queue(engine)) as queue:
        yield queue


def list_entity_ids(queue: Queue, event: str) -> list[str]:
    return [item["entity_id"] for item in queue.shampoo.history(limit=1000) if item["event"] == event]


def list_on_call_pages(queue: Queue) -> dict[str, str]:
    group = queue.shampoo.execute(group_failures(queue.shampoo.operator, status="failed")).groups[0]
    cause = group.cause
    pages = {name: f"/ui/{name}" for name in ("failures", "kinds", "schedules")}
    pages["kind"] = f"/ui/kinds?{urlencode({'kind': group.jobs[0].kind})}"
    return pages | {"cause": f"/ui/failures?cause={cause}", "bulk": f"/ui/bulk/retry?cause={cause}"}


@pytest.mark.slow
def test_larger_cause_is_found_read_and_retried_within_five_clicks(large_queue: Queue, drive: Drive) -> None:
    queue = large_queue
    boss, ops = queue.principal("ada", "*", "p", conductor=True), queue.shampoo.ops
    queue.create(boss, 500, project="p")
    smaller = set()
    for number in range(500):
        status = 404 if number % 5 > 2 else 500
        job_id = boss.fail(boss.job_claim(), error=build_error(status, number)).job_id
        smaller |= {job_id} if status == 404 else set()
    for _ in range(199):
        boss.create_many([{"kind": "k", "project": "p"}] * 500)

    token = queue.shampoo.registry.issue_token("ada", scope="ops:write").token
    report = drive("triage", token=token, viewport=VIEWPORT, tile="Failed", link="Retry all", button="Retry 300 jobs")

    assert report.pop("clicks") <= 5
    assert report.pop("problems") == []
    assert report == {"counts": ["300", "200"], "traceback": build_error(500, 497).detail, "result": "Retried 300 jobs"}
    first = ops.jobs(status="failed")
    second = ops.jobs(status="failed", cursor=first.cursor)
    assert ({job.job_id for job in first.entries + second.entries}, second.cursor) == (smaller, "")


@pytest.mark.slow
@pytest.mark.parametrize("viewport", [VIEWPORT, PHONE], ids=["desktop", "phone"])
def test_retrying_jobs_are_found_and_run_within_five_clicks_behind_nginx(
    large_queue: Queue, drive: Drive, tmp_path: Path, viewport: dict[str, int]
) -> None:
    queue = large_queue
    boss = queue.principal("ada", "*", "shop", conductor=True)
    boss.create_many([{"kind": "email", "project": "shop"}] * 230)
    for number in range(200):
        boss.release(boss.job_claim(), delay_seconds=3_600, error=build_error(503, number))
    for number in range(30):
        boss.release(boss.job_claim(), delay_seconds=3_600, error=build_error(404, number))
    for delay_seconds in (0, 1_800) * 100:
        boss.create_many([{"kind": "email", "project": "shop", "delay_seconds": delay_seconds}] * 500)
    token = queue.shampoo.registry.issue_token("ada", scope="ops:write").token
    pictures = Path(os.environ.get("SHAMPOO_SCREENSHOTS") or tmp_path).resolve() / f"retrying-{viewport['width']}"
    steps = {"tile": "Retrying", "link": "Run all now", "button": "Run 200 jobs now"}

    with (
        RunningServer(queue.engine.url, root_path="/queue") as server,
        reverse_proxy(f"location /queue/ {{ proxy_pass {server.url}; }}") as url,
    ):
        report = drive("triage", base=f"{url}/queue/", token=token, viewport=viewport, pictures=str(pictures), **steps)

    assert report.pop("clicks") <= 5
    assert report.pop("problems") == []
    assert report == {"counts": ["200", "30"], "traceback": build_error(503, 199).detail, "result": "200 jobs due now"}
    counts = queue.shampoo.ops.status().jobs
    assert (counts["queued"], counts["delayed"], counts["retrying"]) == (50_200, 50_000, 30)


@pytest.mark.slow
def test_pages_are_accessible_and_responsive(queue: Queue, drive: Drive) -> None:
    token = SampleData(queue).generate()
    job, failed = list_entity_ids(queue, "job.claimed")[-1], list_entity_ids(queue, "job.failed")[-1]
    lanes = list_entity_ids(queue, "lane.created")
    paths = [
        "/ui",
        "/ui/jobs",
        "/ui/lanes",
        "/ui/plans",
        "/ui/plans/search",
        "/ui/workers",
        "/ui/history",
        "/ui/principals",
        "/tools",
        "/ui/jobs/missing",
        "/ui/xyz",
        "/ui/sign-in",
    ]
    paths += [f"/ui/jobs/{job}", f"/ui/jobs/{failed}", f"/ui/lanes/{lanes[7]}", f"/ui/lanes/{lanes[4]}"]
    paths += [f"/ui/jobs/{job}/log", f"/ui/lanes/{lanes[-2]}"]
    paths += list_on_call_pages(queue).values()
    paths += ["/ui/batches", *(f"/ui/batches/{batch_id}" for batch_id in add_batches(queue))]
    assert drive("audit", token=token, paths=paths) == []


@pytest.mark.integration
def test_long_kind_cuts_off_no_table(queue: Queue, drive: Drive) -> None:
    kind, project = "notifications.tasks.send_weekly_digest_to_inactive_customers", "customer-success"
    boss = queue.principal("ada", "*", project, conductor=True)
    boss.create_many([{"kind": kind, "project": project, "group": "tenant-4711", "priority": 5}] * 3)
    boss.fail(boss.job_claim(), error=build_error(503, 1))
    boss.job_claim()
    boss.add_schedule(kind, "*/15 8-18 * * 1-5", project=project, timezone="America/Los_Angeles")
    queue.shampoo.ops.limit_kind(kind, 1_000)
    paths = [f"/ui/{name}" for name in ("", "kinds", "schedules", "failures", "jobs", "workers")]
    token = queue.shampoo.registry.issue_token("ada", scope="ops:write").token
    assert drive("fit", token=token, paths=paths) == []


@pytest.mark.integration
def test_long_name_of_a_step_leaves_room_for_its_result(queue: Queue, drive: Drive) -> None:
    ada = queue.principal("ada", "p", conductor=True)
    job_id = ada.enqueue(kind="k", project="p").job_id
    ada.execute(save_text(ada.caller, ada.job_claim(), "charge-" * 18, json.dumps("paid " * 12), step=True))
    token = queue.shampoo.registry.issue_token("ada", scope="ops:write").token
    assert drive("audit", token=token, paths=[f"/ui/jobs/{job_id}"]) == []


@pytest.mark.parametrize(
    "script", [pytest.param(True, marks=pytest.mark.integration), pytest.param(False, marks=pytest.mark.slow)]
)
def test_every_action_works(queue: Queue, sign_in: SignIn, drive: Drive, script: bool) -> None:
    registry = queue.shampoo.registry
    boss, worker = queue.principal("boss", "p", conductor=True), queue.principal("worker", "p")
    queue.principal("ada", "*", "p", conductor=True)
    queue.create(boss, 2, project="p")
    released, failed = (f"/ui/jobs/{worker.job_claim().job_id}" for _ in range(2))
    lane = f"/ui/lanes/{boss.lane_create(quorum_id=registry.quorum_open('p')).lane_id}"
    registry.issue_token("worker")
    actions: list[dict[str, Any]] = [
        {"path": released, "open": "Release", "click": "Release job"},
        {"path": failed, "open": "Mark as failed", "fill": {"#result_ref": MARKUP}, "click": "Mark as failed"},
        {"path": failed, "open": "Retry", "click": "Retry"},
        {"path": failed, "open": "Cancel", "click": "Cancel job"},
        {"path": "/ui/kinds", "click": "Pause"},
        {"path": lane, "click": "in progress"},
        {"path": lane, "click": "Submit"},
        {"path": lane, "fill": {"[id^=comment]": "Two\nlines"}, "click": "Request changes"},
        {"path": lane, "fill": {"#note": "One more"}, "click": "Submit comment"},
        {"path": lane, "open": "another review", "click": "Submit for review"},
        {"path": lane, "click": "Approve"},
        {"path": lane, "open": "done", "click": "done"},
        {"path": lane, "open": "Record a merge", "fill": {"#outcome": "merged"}, "click": "Record"},
        {"path": lane, "open": "Record a merge", "fill": {"#result_commit": "abc123"}, "click": "Record"},
        {"path": "/ui/principals", "open": "Revoke", "click": "Revoke"},
    ]
    messages = drive("act", token=registry.issue_token("ada", scope="ops:write").token, script=script, actions=actions)
    assert messages == [
        "Job released.",
        "Job marked as failed.",
        "Job requeued and its attempts reset.",
        "Job cancelled.",
        "Kind paused. Running jobs continue.",
        "Execution state updated.",
        "Review state updated.",
        "Review state updated, and the comment added as a note.",
        "Note added.",
        *["Review state updated."] * 2,
        "Execution state updated.",
        "Rejected: lane not mergeable.",
        "Merge outcome recorded.",
        "Token revoked.",
        "/ui/sign-in",
    ]


@pytest.mark.integration
def test_untrusted_text_stays_inert(queue: Queue, drive: Drive) -> None:
    attack = "<img src=/x onerror=pwned=1><script>pwned=1</script>"
    registry = queue.shampoo.registry
    name, project = attack + BIDI + "me", attack + "\u202ep" * 20
    boss = queue.principal(name, project, attack, conductor=True, holder=attack + "x" * 70)
    queue.principal("ada", "*", conductor=True)
    registry.add_task(attack)
    quorum = registry.quorum_open(project)
    lane = boss.lane_create(
        quorum_id=quorum,
        repo=MARKUP,
        branch="b" * 512,
        base_ref=BIDI,
        worktree=attack,
        task_id=attack,
        assignee_client_id=name,
    ).lane_id
    boss.lane_merge(lane_id=lane, outcome="skipped", result_commit="c" * 128)
    big, jobs = "</pre>" + attack + "x" * 1_000_000, []
    for kind, payload in ((attack[:64], attack + BIDI), ("k" * 64, big), ("k", "\n" * 900)):
        jobs.append(boss.job_create(kind=kind, lane_id=lane, payload=payload).job_id)
    boss.fail(
        boss.job_claim(),
        reason="r" * 512,
        error=AttemptError(attack, attack + "m" * 900, big),
        result_ref=attack + "\n" * 100 + "y" * 1_000,
    )
    boss.append_log(boss.job_claim(), 0, "x" * 9_000 + "</pre>" + attack + BIDI)
    boss.lane_note(lane_id=lane, text="</pre>" + attack + BIDI + "n" * 9_000, key=attack + "k" * 70)
    registry.issue_token(name)
    live = ["/ui", "/ui/jobs", "/ui/lanes", "/ui/history", f"/ui/lanes/{lane}", *(f"/ui/jobs/{item}" for item in jobs)]
    token = registry.issue_token("ada", scope="ops:write").token
    assert (
        drive("inert", token=token, paths=[*live, "/ui/principals", *list_on_call_pages(queue).values()], live=live)
        == []
    )


@pytest.mark.integration
def test_live_refresh_and_stale_warning(queue: Queue, server: RunningServer, tmp_path: Path) -> None:
    boss, worker = queue.principal("boss", "p", conductor=True), queue.principal("worker", "p")
    queue.principal("ada", "*", "p", conductor=True)
    queue.create(boss, project="p")
    claim = worker.job_claim()
    token = queue.shampoo.registry.issue_token("ada", scope="ops:write").token
    options = {"summary": "Mark as failed", "field": "#result_ref", "appears": "text=attempt 2"}
    with start_driver(server.url, tmp_path, "live", token=token, path=f"/ui/jobs/{claim.job_id}", **options) as driver:
        assert driver.stdout and driver.stderr
        ready = driver.stdout.readline()
        assert ready == '"ready"\n', driver.stderr.read()
        worker.release(claim)
        worker.job_claim()
        out, err = driver.communicate(timeout=TIMEOUT_SECONDS)
    assert driver.returncode == 0, err
    steps = ["fresh without a reload", "stale", "fresh again", "half a word", "signed out"]
    assert json.loads(out)["result"] == steps


@pytest.mark.integration
def test_log_and_notes_are_followed_without_losing_the_readers_place(
    queue: Queue, server: RunningServer, tmp_path: Path
) -> None:
    ada = queue.principal("ada", "p", conductor=True)
    lane_id = ada.lane_create(quorum_id=queue.shampoo.registry.quorum_open("p")).lane_id
    ada.lane_note(lane_id=lane_id, text="old note")
    ada.job_create(kind="code", lane_id=lane_id)
    claim = ada.job_claim()
    ada.append_log(claim, 0, "line\n" * 200)
    token = queue.shampoo.registry.issue_token("ada", scope="ops:write").token
    paths = {"job": f"/ui/jobs/{claim.job_id}", "lane": f"/ui/lanes/{lane_id}"}
    with start_driver(server.url, tmp_path, "follow", token=token, **paths) as driver:
        assert driver.stdout and driver.stderr
        assert driver.stdout.readline() == '"ready"\n', driver.stderr.read()
        ada.append_log(claim, 1, "\x1b[2J\x07new output\n")
        ada.lane_note(lane_id=lane_id, text="new note")
        ada.lane_review(lane_id=lane_id, decision="submit")
        out, err = driver.communicate(timeout=TIMEOUT_SECONDS)
    assert driver.returncode == 0, err
    result = {"last": "‹U+0007›new output", "atEnd": True, "notes": ["old note", "new note"], "draft": "half a word"}
    assert json.loads(out) == {"result": result, "errors": []}


@pytest.mark.integration
def test_task_is_approved_from_its_diff(queue: Queue, drive: Drive, tmp_path: Path) -> None:
    scene = Scene(queue.principal("ada", "shop", conductor=True), queue.principal("box", "shop"), tmp_path)
    scene.set_plan("a", settings='review = "manual"')
    assert scene.finish() == {"a": "review"}
    token = queue.shampoo.registry.issue_token("ada", scope="ops:write").token

    assert drive("approve", token=token, plan="plan") == {
        "added": ["+++ b/a.txt", "+a"],
        "message": "Review state updated.",
    }
    assert scene.finish() == {"a": "merged"}


@pytest.mark.integration
def test_second_half_of_a_double_click_presses_nothing_on_the_next_page(queue: Queue, drive: Drive) -> None:
    queue.create(queue.principal("ada", "*", "p", conductor=True), project="p")
    token = queue.shampoo.registry.issue_token("ada", scope="ops:write").token
    assert drive("clickTwice", token=token, path="/ui/kinds") is False
    assert queue.shampoo.ops.controls()["paused_kinds"] == ["k"]


@pytest.mark.integration
def test_link_from_another_site_leads_to_its_page(queue: Queue, drive: Drive) -> None:
    queue.principal("ada", "*")
    token = queue.shampoo.registry.issue_token("ada", scope="ops:read").token
    assert drive("linked", token=token, path="/ui/kinds?kind=email") == ["email", "email"]


@pytest.mark.slow
def test_catalogue_search_with_and_without_javascript(drive: Drive) -> None:
    assert drive("search") == [[1, "1 tool"]] * 2


@pytest.mark.slow
def test_take_documentation_screenshots(queue: Queue, drive: Drive, tmp_path: Path) -> None:
    folder = Path(os.environ.get("SHAMPOO_SCREENSHOTS") or tmp_path / "images").resolve()
    folder.mkdir(parents=True, exist_ok=True)
    queue.profile = "saphira"
    queue.shampoo.close()
    queue.shampoo = queue.connect()
    token = SampleData(queue).generate()
    job, lane = list_entity_ids(queue, "job.failed")[-1], list_entity_ids(queue, "lane.merged")[0]
    pages = {name: f"/ui/{name}" for name in ("jobs", "history", "principals")}
    pages |= {
        "plan": "/ui/plans/search",
        "catalogue": "/tools?q=lease_seconds",
        "job": f"/ui/jobs/{job}",
        "lane": f"/ui/lanes/{lane}",
        "lanes": f"/ui/lanes?quorum_id={list_entity_ids(queue, 'quorum.opened')[-1]}",
    }
    pages |= list_on_call_pages(queue)
    pictures = {str(folder / f"{name}.png"): path for name, path in pages.items()}
    # Take the overview first, because it warns of missing workers once the sample's heartbeats have expired.
    with_charts = VIEWPORT | {"height": 930}
    drive(
        "shots", token=token, colorScheme="light", viewport=with_charts, pictures={str(folder / "overview.png"): "/ui"}
    )
    drive("shots", token=token, colorScheme="light", viewport=VIEWPORT, pictures=pictures)
    drive(
        "shots", token=token, colorScheme="dark", viewport=VIEWPORT, pictures={str(folder / "overview-dark.png"): "/ui"}
    )
    drive(
        "shots", token=token, colorScheme="light", viewport=PHONE, pictures={str(folder / "overview-small.png"): "/ui"}
    )
    letter = "Dear Ada,\n\nWe are sorry that two of your three mugs arrived broken.\n\nWe will refund 18 EUR today."
    steps = {"draft": {"letter": letter, "amount": 18}}
    waiting = ask(queue.principal("support", "shop", conductor=True), kind="refund", project="shop", steps=steps)
    pictures = {str(folder / "approval.png"): f"/ui/jobs/{waiting}"}
    drive("shots", token=token, colorScheme="light", viewport=VIEWPORT | {"height": 850}, pictures=pictures)
    files = sorted(folder.glob("*.png"))
    assert len(files) >= len(pages) + 2
    for picture in files:
        assert picture.stat().st_size < MAX_SCREENSHOT_BYTES, picture.name
