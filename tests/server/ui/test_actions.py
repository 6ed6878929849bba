"""Dashboard forms: authorization, CSRF protection and flash messages."""

import re
import time

import pytest

from shampoo_queue.contract.errors import ERRORS_BY_CODE
from tests.server.ui.helpers import Browser, ParsedPage, SignIn, get_version
from tests.support.queue import Queue

UNKNOWN_TOKEN = "Rejected: unknown token."


@pytest.fixture
def ada(sign_in: SignIn) -> Browser:
    """A conductor with access to all projects and an ``ops:write`` token."""
    return sign_in("ada", "*", "p")


def create_claimed_job(queue: Queue) -> str:
    """Return the ID of a job claimed by another principal."""
    worker = queue.principal("worker", "p")
    queue.create(queue.principal("boss", "p", conductor=True), project="p")
    return worker.job_claim().job_id


def create_lane(queue: Queue) -> str:
    boss = queue.principal("boss", "p", conductor=True)
    return boss.lane_create(quorum_id=queue.shampoo.registry.quorum_open("p"), assignee_client_id="boss").lane_id


def read_fence(browser: Browser, job_id: str) -> str:
    return browser.get(f"/ui/jobs/{job_id}").text.partition('name="fence" value="')[2].partition('"')[0]


def get_last_event(queue: Queue, entity_id: str) -> tuple[str, str]:
    event = queue.shampoo.history(entity_id)[-1]
    return event["event"], event["actor"]


def test_release_is_recorded_under_the_signed_in_principal(queue: Queue, ada: Browser) -> None:
    job_id = create_claimed_job(queue)
    message = ada.submit(f"/ui/jobs/{job_id}/release", fence=read_fence(ada, job_id))
    assert message == "Job released."
    assert get_last_event(queue, job_id) == ("job.released", "ada")


def test_fail_and_requeue(queue: Queue, ada: Browser) -> None:
    job_id = create_claimed_job(queue)
    message = ada.submit(f"/ui/jobs/{job_id}/fail", fence=read_fence(ada, job_id), result_ref="seen by hand")
    assert message == "Job marked as failed."
    assert get_last_event(queue, job_id) == ("job.failed", "ada")
    assert "seen by hand" in ada.get(f"/ui/jobs/{job_id}").text
    assert ada.submit(f"/ui/jobs/{job_id}/retry") == "Job requeued and its attempts reset."
    assert get_last_event(queue, job_id) == ("job.requeued", "ada")


def test_attempts_are_shown_and_reset_by_requeue(queue: Queue, ada: Browser) -> None:
    worker = queue.principal("worker", "p")
    job_id = queue.create(queue.principal("boss", "p", conductor=True), project="p")[0]
    for used in range(5):
        html = ada.get(f"/ui/jobs/{job_id}").text
        assert f">{used} of 5<" in html and html.count('class="used"') == used
        worker.release(worker.job_claim())
    assert "exhausted" in ada.get(f"/ui/jobs/{job_id}").text
    ada.submit(f"/ui/jobs/{job_id}/retry")
    assert worker.job_claim().attempts == 1


def test_stale_page_cannot_affect_a_newer_claim(queue: Queue, ada: Browser) -> None:
    job_id = create_claimed_job(queue)
    fence = read_fence(ada, job_id)
    worker = queue.shampoo.client("worker")
    worker.job_release(job_id=job_id)
    again = worker.job_claim()
    for action in ("release", "fail"):
        assert ada.submit(f"/ui/jobs/{job_id}/{action}", fence=fence) == "Rejected: lease expired."
    assert worker.complete(again).state == "completed"


def test_stale_page_cannot_requeue_a_newer_failure(queue: Queue, ada: Browser) -> None:
    job_id = create_claimed_job(queue)
    worker = queue.shampoo.client("worker")
    worker.job_complete(job_id=job_id, outcome="failed")
    fence = read_fence(ada, job_id)
    assert ada.submit(f"/ui/jobs/{job_id}/retry", fence=fence).startswith("Job requeued")
    worker.fail(worker.job_claim(), reason="again")
    assert ada.submit(f"/ui/jobs/{job_id}/retry", fence=fence) == "Rejected: lease expired."
    assert get_last_event(queue, job_id) == ("job.failed", "worker")
    assert ada.submit(f"/ui/jobs/{job_id}/retry", fence=read_fence(ada, job_id)).startswith("Job requeued")


def list_actions(browser: Browser, path: str) -> set[str]:
    """Return the action names and button values of a page's forms."""
    actions = ParsedPage(browser.get(path).text).tags
    names = {attributes["action"].rpartition("/")[2] for tag, attributes in actions if "method" in attributes} - {
        "sign-out"
    }
    return names | {attributes["value"] for tag, attributes in actions if tag == "button" and "value" in attributes}


@pytest.mark.costly
@pytest.mark.parametrize("role, sees", [("owner", "own"), ("executor", "nothing"), ("conductor", "all")])
def test_job_page_offers_only_valid_actions(queue: Queue, sign_in: SignIn, role: str, sees: str) -> None:
    boss, other = queue.principal("boss", "p", conductor=True), queue.principal("other", "p")
    browser = sign_in(role, "p", conductor=role == "conductor")
    own = queue.shampoo.client(role)
    worker = own if role == "owner" else other

    def check_actions(job_id: str) -> set[str]:
        actions, before = list_actions(browser, f"/ui/jobs/{job_id}"), queue.shampoo.history(job_id)
        for action in {"release", "fail", "retry", "cancel", "run-now"} - actions:
            browser.submit(f"/ui/jobs/{job_id}/{action}")
        assert queue.shampoo.history(job_id) == before, "a hidden action succeeded"
        return actions

    clock = queue.stop_clock(round(time.time() * 1_000) - 10_000_000)
    expired, live = (boss.job_create(kind=kind, project="p").job_id for kind in ("expired", "live"))
    worker.job_claim(kind="expired")
    clock.advance(10_000)
    cancel = {"cancel"} if sees == "all" else set()
    assert check_actions(live) == (cancel and {"prioritize", *cancel})
    worker.job_claim(kind="live")
    assert check_actions(live) == ({"release", "fail", *cancel} if sees != "nothing" else set())
    assert (
        check_actions(expired)
        == {"own": {"release"}, "all": {"release", "fail", "prioritize", *cancel}, "nothing": set()}[sees]
    )
    boss.job_complete(job_id=live, outcome="failed")
    assert check_actions(live) == ({"retry", "from-start"} if sees == "all" else set())
    if sees == "all":
        assert browser.submit(f"/ui/jobs/{live}/retry").startswith("Job requeued")


def test_only_a_conductor_changes_the_priority_of_a_visible_job(queue: Queue, sign_in: SignIn) -> None:
    boss = queue.principal("boss", "p", conductor=True)
    _, urgent = (boss.enqueue(kind="k", project="p").job_id for _ in range(2))
    path = f"/ui/jobs/{urgent}/prioritize"
    ada = sign_in("ada", "p")
    refused = ((sign_in("eve", "q"), "5"), (sign_in("bob", "p", conductor=False), "5"), (ada, "101"), (ada, "high"))
    for browser, priority in refused:
        browser.post(path, event="0", priority=priority)
        assert boss.job(urgent).priority == 0
    ada.send(ada.find_form(f"/ui/jobs/{urgent}", "Set priority"), priority="5")
    assert boss.job_claim().job_id == urgent


@pytest.mark.costly
def test_lane_page_offers_only_valid_actions(queue: Queue, sign_in: SignIn) -> None:
    boss = queue.principal("boss", "p", conductor=True)
    conductor = sign_in("conductor", "p")
    assignee, other = sign_in("assignee", "p", conductor=False), sign_in("other", "p", conductor=False)
    quorum = queue.shampoo.registry.quorum_open("p", ["assignee", "other"])
    lane_id = boss.lane_create(quorum_id=quorum, assignee_client_id="assignee").lane_id
    path = f"/ui/lanes/{lane_id}"

    def outcomes() -> list[str]:
        return re.findall(r"<option>(\w+)</option>", conductor.get(path).text)

    assert list_actions(conductor, path) == {"state", "in_progress", "cancelled", "review", "submit", "merge", "note"}
    assert list_actions(assignee, path) == {"review", "submit", "note"}
    assert list_actions(other, path) == {"note"}
    assert outcomes() == ["skipped"]
    assert (
        assignee.submit(f"{path}/review", decision="submit", event=get_version(queue, lane_id))
        == "Review state updated."
    )
    assert list_actions(assignee, path) == {"note"}
    assert list_actions(conductor, path) >= {"approve", "request-changes"}
    boss.lane_set_state(lane_id=lane_id, state="in_progress")
    assert outcomes() == ["conflicted", "skipped"]
    boss.lane_review(lane_id=lane_id, decision="approve")
    boss.lane_set_state(lane_id=lane_id, state="done")
    assert outcomes() == ["merged", "conflicted"]
    boss.lane_merge(lane_id=lane_id, outcome="merged", result_commit="abc")
    assert list_actions(conductor, path) == {"note"}


@pytest.mark.parametrize("conductor", [True, False])
def test_revoke_is_offered_only_where_allowed(queue: Queue, sign_in: SignIn, conductor: bool) -> None:
    browser = sign_in("ada", "*", conductor=conductor)
    queue.principal("worker")
    registry = queue.shampoo.registry
    others, own = registry.issue_token("worker").token_id, registry.issue_token("ada").token_id
    text = browser.get("/ui/principals").text
    assert f"/ui/tokens/{own}/revoke" in text
    assert (f"/ui/tokens/{others}/revoke" in text) == conductor
    assert browser.submit(f"/ui/tokens/{own}/revoke").startswith("Token revoked")
    if not conductor:
        assert browser.submit(f"/ui/tokens/{others}/revoke") == UNKNOWN_TOKEN


def test_get_on_a_form_url_is_not_found(queue: Queue, ada: Browser) -> None:
    for path in build_all_forms(queue).keys() - {"/ui/bulk/cancel", "/ui/kinds"} | {"/ui/sign-out"}:
        assert ada.get(path).status_code == 404
    assert ada.get("/ui").status_code == 200, "GET must not sign out"


def test_result_ref_is_limited_in_bytes(queue: Queue, ada: Browser) -> None:
    job_id = create_claimed_job(queue)
    assert 'name="result_ref" maxlength' not in ada.get(f"/ui/jobs/{job_id}").text
    fence = read_fence(ada, job_id)
    assert ada.submit(f"/ui/jobs/{job_id}/fail", fence=fence, result_ref="é" * 1_025) == "Rejected: invalid argument."
    assert ada.submit(f"/ui/jobs/{job_id}/fail", fence=fence, result_ref="é" * 1_024) == "Job marked as failed."


def test_rejections_are_flashed(queue: Queue, ada: Browser, sign_in: SignIn) -> None:
    job_id = queue.create(queue.principal("boss", "p", conductor=True), project="p")[0]
    assert ada.submit(f"/ui/jobs/{job_id}/release") == f"Rejected: {ERRORS_BY_CODE['job_not_claimed'].base_message}."
    assert ada.submit(f"/ui/jobs/{job_id}/retry") == f"Rejected: {ERRORS_BY_CODE['job_not_retryable'].base_message}."
    claimed_id = queue.principal("worker", "p").job_claim().job_id
    bob = sign_in("bob", "p", conductor=False)
    assert (
        bob.submit(f"/ui/jobs/{claimed_id}/release", fence=read_fence(bob, claimed_id))
        == "Rejected: job is not claimed."
    )


@pytest.mark.costly
def test_lane_lifecycle(queue: Queue, ada: Browser) -> None:
    lane_id = create_lane(queue)
    path = f"/ui/lanes/{lane_id}"

    def submit(action: str, **form: str) -> str:
        return ada.submit(f"{path}/{action}", event=get_version(queue, lane_id), **form)

    assert submit("merge", outcome="merged", result_commit="abc") == "Rejected: lane not mergeable."
    assert submit("review", decision="approve") == "Rejected: nothing under review."
    assert submit("state", state="done") == "Rejected: illegal lane transition."
    assert submit("state", state="in_progress") == "Execution state updated."
    for decision in ("submit", "request-changes", "submit", "approve"):
        assert submit("review", decision=decision) == "Review state updated."
    assert submit("review", decision="submit") == "Rejected: review closed."
    submit("state", state="done")
    assert submit("merge", outcome="merged", result_commit="abc123") == "Merge outcome recorded."
    assert "abc123" in ada.get(path).text
    actors = {event["actor"] for event in queue.shampoo.history(lane_id)[1:]}
    assert actors == {"ada"}


def test_revoke_token(queue: Queue, ada: Browser) -> None:
    token_id = queue.shampoo.registry.issue_token("ada").token_id
    path = f"/ui/tokens/{token_id}/revoke"
    assert ada.submit(path).startswith("Token revoked")
    assert get_last_event(queue, token_id) == ("token.revoked", "ada")
    assert ada.submit(path) == "The token was already revoked."
    assert ada.submit("/ui/tokens/AAAAAAAAAAAA/revoke") == UNKNOWN_TOKEN


def test_foreign_token_is_hidden_without_access_to_all_projects(queue: Queue, ada: Browser, sign_in: SignIn) -> None:
    bob = sign_in("bob", "p")
    registry = queue.shampoo.registry
    others, own = registry.issue_token("ada").token_id, registry.issue_token("bob").token_id
    missing, foreign = (
        ParsedPage(bob.follow(bob.post(f"/ui/tokens/{item}/revoke", back="/ui/jobs")).text).text
        for item in ("A" * 12, others)
    )
    assert missing == foreign and UNKNOWN_TOKEN in foreign
    assert bob.submit(f"/ui/tokens/{own}/revoke").startswith("Token revoked")


def build_all_forms(queue: Queue) -> dict[str, dict[str, str]]:
    job_id, token_id = create_claimed_job(queue), queue.shampoo.registry.issue_token("boss").token_id
    boss = queue.shampoo.client("boss")
    lane_id = boss.lane_create(quorum_id=queue.shampoo.registry.quorum_open("p")).lane_id
    return {
        f"/ui/jobs/{job_id}/release": {},
        f"/ui/jobs/{job_id}/fail": {},
        f"/ui/jobs/{job_id}/retry": {},
        f"/ui/jobs/{job_id}/cancel": {},
        f"/ui/jobs/{job_id}/run-now": {},
        f"/ui/jobs/{job_id}/prioritize": {"priority": "5"},
        "/ui/bulk/cancel": {"jobs": f"{job_id}.0"},
        "/ui/kinds": {"kind": "k", "action": "pause"},
        f"/ui/lanes/{lane_id}/state": {"state": "in_progress"},
        f"/ui/lanes/{lane_id}/review": {"decision": "submit"},
        f"/ui/lanes/{lane_id}/merge": {"outcome": "skipped"},
        f"/ui/lanes/{lane_id}/note": {"text": "a note"},
        f"/ui/tokens/{token_id}/revoke": {},
    }


def test_actions_require_the_write_scope(queue: Queue, sign_in: SignIn) -> None:
    forms = build_all_forms(queue)
    bob = sign_in("bob", "*", "p", scope="ops:read")
    before = queue.contents()
    for path, form in forms.items():
        response = bob.post(path, **form)
        assert response.status_code == 403
        assert "ops:write" in response.text
    assert queue.contents() == before


@pytest.mark.parametrize("csrf", ["", "é", None])
def test_actions_require_the_csrf_token(queue: Queue, ada: Browser, csrf: str | None) -> None:
    forms = build_all_forms(queue)
    before = queue.contents()
    ada.get("/ui")
    right = ada.csrf
    for path, form in forms.items():
        wrong = right[:-1] + "!" if csrf is None else csrf
        assert ada.post(path, **form | {"csrf": wrong}).status_code == 403
        assert ada.post(path, {"Sec-Fetch-Site": "cross-site"}, **form).status_code == 403
    assert ada.client.post("/ui/sign-out", data={"csrf": "x"}).status_code == 403
    assert queue.contents() == before


def test_actions_reject_anonymous_users_and_other_sessions(
    queue: Queue, ada: Browser, sign_in: SignIn, anonymous: Browser
) -> None:
    forms = build_all_forms(queue)
    eve = sign_in("eve", "*", "p")
    ada.get("/ui")
    before = queue.contents()
    for path, form in forms.items():
        assert eve.post(path, **form | {"csrf": ada.csrf}).status_code == 403
        assert anonymous.client.post(path, data=form).headers["location"] == "/ui/sign-in?ended=1"
    assert queue.contents() == before


@pytest.mark.costly
def test_invalid_action_is_rejected(queue: Queue, ada: Browser) -> None:
    job_id = create_claimed_job(queue)
    for path in (f"/ui/jobs/{job_id}/explode", "/ui/lanes/x/explode", "/ui/lanes/x/state", "/ui/jobs/x/release"):
        assert re.match("Rejected: .*not found", ada.submit(path))
    assert ada.submit(f"/ui/jobs/{job_id}/release", fence="1e3") == "Rejected: invalid argument."
    assert ada.submit(f"/ui/jobs/{job_id}/fail", result_ref="x" * 3_000) == "Rejected: invalid argument."


@pytest.mark.costly
def test_flash_message_cannot_be_forged(queue: Queue, ada: Browser, sign_in: SignIn) -> None:
    job_id = create_claimed_job(queue)
    response = ada.post(f"/ui/jobs/{job_id}/release", fence=read_fence(ada, job_id))
    genuine = response.headers["location"]
    path, _, code = genuine.partition("?flash=")
    eve = sign_in("eve", "*", "p")
    forged = [f"{path}?flash={item}" for item in ("release", "release.x", "<b>.x", code[:-1], f"{code}é", code.upper())]
    message = "Job released."
    assert message in ada.get(genuine).text
    assert all(message not in ada.get(item).text for item in forged)
    assert message not in eve.get(genuine).text
