"""In Chromium, a page follows the queue, but never moves what its user is reading or about to press."""

import re
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue import AttemptError, Client
from shampoo_queue.contract.tokens import TokenScope
from shampoo_queue.operations.jobs.workers import remove_worker, send_heartbeat
from tests.server.ui.driver import run_driver
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.support.retention import prune_jobs, set_retention

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300)]

HELD = {"falseNews": False, "news": True, "moved": False}
PLAN = "/ui/plans/search"

Disturb = Callable[..., Any]


@pytest.fixture
def ada(queue: Queue) -> Client:
    return queue.principal("ada", "*", "p", conductor=True)


@pytest.fixture
def disturb(queue: Queue, server: RunningServer, tmp_path: Path) -> Disturb:
    """A function that uses a page, makes a change meanwhile, and returns the browser's report."""

    def run(path: str, change: Callable[[], object], scope: TokenScope = "ops:write", **options: Any) -> Any:
        token = queue.shampoo.registry.issue_token("ada", scope=scope).token
        options = {"target": "h1", "viewport": {"width": 1200, "height": 720}} | options
        return run_driver(server.url, tmp_path, "disturb", change, token=token, path=path, **options)

    return run


@pytest.fixture
def tasks(queue: Queue, ada: Client) -> list[str]:
    """The lanes of a plan's two tasks. The second is submitted."""
    quorum_id = queue.shampoo.registry.quorum_open("p")
    lanes = [ada.lane_create(quorum_id=quorum_id, branch=f"lanes/search/{name}").lane_id for name in "ab"]
    submit(ada, lanes[1])
    return lanes


def submit(ada: Client, lane_id: str, revision: int = 0) -> None:
    ada.lane_note(lane_id=lane_id, key=f"diff:{revision}", text="+line\n" * 200 + f"+revision {revision}")
    ada.lane_review(lane_id=lane_id, decision="submit")


def test_button_under_the_pointer_approves_the_task_that_was_read(
    ada: Client, tasks: list[str], disturb: Disturb
) -> None:
    options = {"use": "hover", "target": "button:text-is('Approve')", "appears": "#review-a"}
    assert disturb(PLAN, partial(submit, ada, tasks[0]), **options) == HELD
    assert [ada.lane(lane_id).review_state for lane_id in tasks] == ["pending", "approved"]


@pytest.mark.parametrize("scope", ["ops:write", "ops:read"])
def test_place_in_a_diff_is_kept(ada: Client, tasks: list[str], disturb: Disturb, scope: TokenScope) -> None:
    options = {"use": "scroll inside", "target": ".diff", "appears": "#review-a"}
    assert disturb(PLAN, partial(submit, ada, tasks[0]), scope, **options) == HELD


@pytest.mark.parametrize("page", ["plan", "lane"])
def test_change_under_review_is_not_swapped_while_nobody_touches_the_page(
    ada: Client, tasks: list[str], disturb: Disturb, page: str
) -> None:
    def resubmit() -> None:
        ada.lane_review(lane_id=tasks[1], decision="request-changes")
        submit(ada, tasks[1], 1)

    path = PLAN if page == "plan" else f"/ui/lanes/{tasks[1]}"
    assert disturb(path, resubmit, appears="text=+revision 1") == {"falseNews": False, "news": True}


def test_row_of_a_scrolled_list_stays_in_place(queue: Queue, ada: Client, disturb: Disturb) -> None:
    queue.create(ada, 40, project="p")
    options = {"use": "scroll to", "target": "tr:nth-child(12)", "appears": "text=newcomer"}
    assert disturb("/ui/jobs", partial(ada.enqueue, kind="newcomer", project="p"), **options) == HELD


def test_log_is_followed_on_a_scrolled_page(ada: Client, disturb: Disturb) -> None:
    ada.enqueue(kind="k", project="p")
    claim = ada.job_claim()
    ada.append_log(claim, 0, "line\n" * 200)
    options = {
        "use": "scroll to",
        "target": "#log",
        "appears": "text=new output",
        "viewport": {"width": 390, "height": 600},
    }
    report = disturb(f"/ui/jobs/{claim.job_id}", partial(ada.append_log, claim, 1, "new output\n"), **options)
    assert report == HELD | {"news": False}


def test_error_that_was_folded_stays_folded_while_the_log_is_followed(ada: Client, disturb: Disturb) -> None:
    ada.enqueue(kind="k", project="p")
    ada.release(ada.job_claim(), error=AttemptError("Refused", "no route", "a traceback"))
    claim = ada.job_claim()
    ada.append_log(claim, 0, "line\n")
    options = {"use": "fold", "target": "#log", "appears": "text=new output"}
    report = disturb(f"/ui/jobs/{claim.job_id}", partial(ada.append_log, claim, 1, "new output\n"), **options)
    assert report == HELD | {"news": False}


@pytest.mark.parametrize("path", ["/ui/failures", "/ui/kinds?kind=k"])
def test_causes_of_failure_are_followed(ada: Client, disturb: Disturb, path: str) -> None:
    ada.enqueue(kind="k", project="p")
    fail = partial(ada.fail, ada.job_claim(), error=AttemptError("Refused", "no route"))
    assert disturb(path, fail, appears="text=no route") == {"falseNews": False, "news": False}


@pytest.mark.parametrize("page", ["job", "workers"])
def test_page_that_holds_still_stops_its_timers(
    queue: Queue, ada: Client, server: RunningServer, tmp_path: Path, page: str
) -> None:
    ada.enqueue(kind="k", project="p")
    claim = ada.job_claim()
    worker = queue.principal("w", "p")
    worker.execute(send_heartbeat(worker.caller, "1", ["k"], 1, 0))
    worker.execute(send_heartbeat(worker.caller, "2", ["k"], 1, 0))
    options = {"path": f"/ui/jobs/{claim.job_id}", "click": "text=Cancel…"}
    change: Callable[[], object] = partial(ada.renew, claim)
    if page == "workers":
        options = {"path": "/ui/workers", "hover": "tbody tr"}
        change = partial(worker.execute, remove_worker(worker.caller, "2"))
    token = queue.shampoo.registry.issue_token("ada", scope="ops:write").token
    report = run_driver(server.url, tmp_path, "hold", change, token=token, **options)
    assert report["running"] == [True, False, True]
    assert re.search(r"holds still as of \d\d:\d\d:\d\d UTC", report["notice"])


def test_confirmation_goes_when_its_change_is_undone(
    queue: Queue, ada: Client, server: RunningServer, tmp_path: Path
) -> None:
    ada.enqueue(kind="k", project="p")
    token = queue.shampoo.registry.issue_token("ada", scope="ops:write").token
    resume = partial(queue.shampoo.ops.resume, "kind", "k")
    options = {"token": token, "path": "/ui/kinds", "appears": "button:text-is('Pause')"}
    assert run_driver(server.url, tmp_path, "confirm", resume, **options) == [
        ["Kind paused. Running jobs continue."],
        [],
    ]


@pytest.fixture
def outdate(queue: Queue, server: RunningServer, tmp_path: Path) -> Disturb:
    """A function that begins a lane's form, makes a change, presses a button, and returns the browser's report."""

    def run(lane_id: str, change: Callable[[], object], **options: Any) -> Any:
        token = queue.shampoo.registry.issue_token("ada", scope="ops:write").token
        return run_driver(server.url, tmp_path, "outdated", change, token=token, path=f"/ui/lanes/{lane_id}", **options)

    return run


@pytest.mark.parametrize("decision", ["request-changes", "approve"])
def test_comment_stays_if_another_conductor_has_decided_first(
    queue: Queue, ada: Client, outdate: Disturb, decision: Any
) -> None:
    lane_id = ada.lane_create(quorum_id=queue.shampoo.registry.quorum_open("p")).lane_id
    ada.lane_review(lane_id=lane_id, decision="submit")
    decide = partial(ada.lane_review, lane_id=lane_id, decision=decision)
    report = outdate(lane_id, decide, comment="add a test", press="Request changes")
    assert report == {"open": [], "comments": ["add a test"]}


def test_outdated_confirmation_opens_no_other(ada: Client, tasks: list[str], outdate: Disturb) -> None:
    ada.lane_set_state(lane_id=tasks[0], state="in_progress")
    change = partial(ada.lane_review, lane_id=tasks[0], decision="submit")
    assert outdate(tasks[0], change, open="Mark as done…", press="Mark as done")["open"] == ["Mark as done…"]


def test_page_of_a_deleted_job_says_that_it_is_gone(queue: Queue, ada: Client, disturb: Disturb) -> None:
    job_id = ada.enqueue(kind="k", project="p").job_id
    ada.complete(ada.job_claim())

    def delete() -> None:
        set_retention(queue, keep_jobs=0)
        prune_jobs(queue)

    report = disturb(f"/ui/jobs/{job_id}", delete, appears="text=It does not exist")
    assert report == {"falseNews": False, "news": False}
