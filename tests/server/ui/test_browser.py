"""The dashboard in Chromium, driven by Playwright and audited by axe.

Set ``SHAMPOO_SCREENSHOTS=DIRECTORY`` to save screenshots for the documentation.
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.server.ui.helpers import BIDI, MARKUP, SignIn
from tests.server.ui.sample_data import SampleData
from tests.support.http_server import RunningServer
from tests.support.programs import require
from tests.support.queue import Queue
from tests.system.interop import clients

pytestmark = pytest.mark.timeout(300)

DRIVER = Path(__file__).with_name("browser.cjs")
TIMEOUT_SECONDS = 240
MAX_SCREENSHOT_BYTES = 150_000
VIEWPORT = {"width": 1200, "height": 720}

Drive = Callable[..., Any]


@contextmanager
def start_driver(server: RunningServer, home: Path, command: str, **options: Any) -> Iterator[subprocess.Popen[str]]:
    """Start browser.cjs with an isolated home directory and send it a command."""
    request = {"command": command, "chromium": require("chromium"), "base": server.url, **options}
    environment = {"PATH": os.environ["PATH"], "HOME": str(home), "NODE_PATH": str(clients.package("."))}
    argv = [str(clients.node()), str(DRIVER)]
    pipe = subprocess.PIPE
    with subprocess.Popen(argv, env=environment, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as driver:
        assert driver.stdin
        try:
            driver.stdin.write(json.dumps(request))
            driver.stdin.close()
            driver.stdin = None
            yield driver
        finally:
            driver.kill()


@pytest.fixture
def drive(server: RunningServer, tmp_path: Path) -> Drive:
    """A function that runs a browser command, asserts that the console stayed clean, and returns the result."""

    def run(command: str, **options: Any) -> Any:
        with start_driver(server, tmp_path, command, **options) as driver:
            out, err = driver.communicate(timeout=TIMEOUT_SECONDS)
        assert driver.returncode == 0, err
        report = json.loads(out.splitlines()[-1])
        assert report["errors"] == [], report["result"]
        return report["result"]

    return run


def list_entity_ids(queue: Queue, event: str) -> list[str]:
    return [item["entity_id"] for item in queue.shampoo.history(limit=1000) if item["event"] == event]


@pytest.mark.slow
def test_pages_are_accessible_and_responsive(queue: Queue, drive: Drive) -> None:
    token = SampleData(queue).generate()
    job, failed = list_entity_ids(queue, "job.claimed")[-1], list_entity_ids(queue, "job.failed")[-1]
    lanes = list_entity_ids(queue, "lane.created")
    paths = [
        "/ui",
        "/ui/jobs",
        "/ui/lanes",
        "/ui/workers",
        "/ui/history",
        "/ui/principals",
        "/tools",
        "/ui/jobs/missing",
        "/ui/xyz",
        "/ui/sign-in",
    ]
    paths += [f"/ui/jobs/{job}", f"/ui/jobs/{failed}", f"/ui/lanes/{lanes[7]}", f"/ui/lanes/{lanes[4]}"]
    assert drive("audit", token=token, paths=paths) == []


@pytest.mark.parametrize(
    "script", [pytest.param(True, marks=pytest.mark.integration), pytest.param(False, marks=pytest.mark.slow)]
)
def test_every_action_works(queue: Queue, sign_in: SignIn, drive: Drive, script: bool) -> None:
    registry = queue.shampoo.registry
    boss, worker = queue.principal("boss", "p", conductor=True), queue.principal("worker", "p")
    queue.principal("ada", "*", "p", conductor=True)
    queue.create(boss, 2, project="p")
    released, failed = (f"/ui/jobs/{worker.job_claim().job_id}" for _ in range(2))
    lane = f"/ui/lanes/{boss.lane_create(quorum_id=registry.open_quorum('p')).lane_id}"
    registry.issue_token("worker")
    actions: list[dict[str, Any]] = [
        {"path": released, "click": "Release"},
        {"path": failed, "open": "Mark as failed", "fill": {"#result_ref": MARKUP}, "click": "Mark as failed"},
        {"path": failed, "click": "Requeue"},
        {"path": lane, "click": "in progress"},
        {"path": lane, "click": "Submit"},
        {"path": lane, "click": "Request changes"},
        {"path": lane, "click": "Submit"},
        {"path": lane, "click": "Approve"},
        {"path": lane, "click": "done"},
        {"path": lane, "open": "Record a merge", "fill": {"#outcome": "merged"}, "click": "Record"},
        {"path": lane, "open": "Record a merge", "fill": {"#result_commit": "abc123"}, "click": "Record"},
        {"path": "/ui/principals", "open": "Revoke", "click": "Revoke"},
    ]
    messages = drive("act", token=registry.issue_token("ada", scope="ops:write").token, script=script, actions=actions)
    assert messages == [
        "Job released.",
        "Job marked as failed.",
        "Job requeued and its attempts reset.",
        "Execution state updated.",
        *["Review state updated."] * 4,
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
    quorum = registry.open_quorum(project)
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
    boss.fail(boss.job_claim(), reason="r" * 512, result_ref=attack + "\n" * 100 + "y" * 1_000)
    boss.job_claim()
    registry.issue_token(name)
    live = ["/ui", "/ui/jobs", "/ui/lanes", "/ui/history", f"/ui/lanes/{lane}", *(f"/ui/jobs/{item}" for item in jobs)]
    token = registry.issue_token("ada", scope="ops:write").token
    assert drive("inert", token=token, paths=[*live, "/ui/principals"], live=live) == []


@pytest.mark.integration
def test_live_refresh_and_stale_warning(queue: Queue, server: RunningServer, tmp_path: Path) -> None:
    boss, worker = queue.principal("boss", "p", conductor=True), queue.principal("worker", "p")
    queue.principal("ada", "*", "p", conductor=True)
    queue.create(boss, project="p")
    claim = worker.job_claim()
    token = queue.shampoo.registry.issue_token("ada", scope="ops:write").token
    options = {"summary": "Mark as failed", "field": "#result_ref", "appears": "text=attempt 2"}
    with start_driver(server, tmp_path, "live", token=token, path=f"/ui/jobs/{claim.job_id}", **options) as driver:
        assert driver.stdout and driver.stderr
        ready = driver.stdout.readline()
        assert ready == '"ready"\n', driver.stderr.read()
        worker.release(claim)
        worker.job_claim()
        out, err = driver.communicate(timeout=TIMEOUT_SECONDS)
    assert driver.returncode == 0, err
    steps = ["fresh without a reload", "stale", "fresh again", "half a word", "signed out"]
    assert json.loads(out)["result"] == steps


@pytest.mark.slow
def test_catalogue_search_with_and_without_javascript(drive: Drive) -> None:
    assert drive("search") == [[2, "2 tools"]] * 2


@pytest.mark.slow
def test_take_documentation_screenshots(queue: Queue, drive: Drive, tmp_path: Path) -> None:
    folder = Path(os.environ.get("SHAMPOO_SCREENSHOTS") or tmp_path / "images").resolve()
    folder.mkdir(parents=True, exist_ok=True)
    queue.profile = "saphira"
    queue.shampoo.close()
    queue.shampoo = queue.connect()
    token = SampleData(queue).generate()
    job, lane = list_entity_ids(queue, "job.failed")[-1], list_entity_ids(queue, "lane.merged")[0]
    pages = {name: f"/ui/{name}" for name in ("jobs", "lanes", "history", "principals")}
    pages |= {
        "overview": "/ui",
        "catalogue": "/tools?q=lease_seconds",
        "job": f"/ui/jobs/{job}",
        "lane": f"/ui/lanes/{lane}",
    }
    pictures = {str(folder / f"{name}.png"): path for name, path in pages.items()}
    drive("shots", token=token, colorScheme="light", viewport=VIEWPORT, pictures=pictures)
    drive(
        "shots", token=token, colorScheme="dark", viewport=VIEWPORT, pictures={str(folder / "overview-dark.png"): "/ui"}
    )
    small = {"width": 390, "height": 844}
    drive(
        "shots", token=token, colorScheme="light", viewport=small, pictures={str(folder / "overview-small.png"): "/ui"}
    )
    files = sorted(folder.glob("*.png"))
    assert len(files) >= len(pages) + 2
    for picture in files:
        assert picture.stat().st_size < MAX_SCREENSHOT_BYTES, picture.name
