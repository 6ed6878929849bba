"""Dashboard pages: content, visibility, headers and escaping."""

import re

import pytest

from shampoo_queue.operations.jobs.workers import send_heartbeat
from tests.server.ui.helpers import BIDI, MARKUP, Browser, ParsedPage, SignIn, check_page
from tests.server.ui.sample_data import SampleData
from tests.support.queue import Clock, Queue


def list_pages(queue: Queue) -> list[str]:
    """Return a path for every kind of page, including filtered and missing ones."""
    events = queue.shampoo.history(limit=1000)
    jobs = [event["entity_id"] for event in events if event["event"] == "job.created"]
    lanes = [event["entity_id"] for event in events if event["event"] == "lane.created"]
    fixed = ["/ui", "/ui/jobs", "/ui/lanes", "/ui/history", "/ui/principals", "/tools", "/ui/sign-in", "/ui/jobs/x"]
    filtered = [
        "/ui/jobs?status=failed&kind=embed&cursor=99",
        "/ui/history?event=lane.&actor=a&cursor=9",
        "/tools?q=x",
        "/ui?window=day",
    ]
    return [*fixed, *filtered, *(f"/ui/jobs/{item}" for item in jobs[-9:]), *(f"/ui/lanes/{item}" for item in lanes)]


@pytest.mark.parametrize("engine", ["embedded", "redis7"], indirect=True)
def test_all_pages_render_for_a_busy_queue(queue: Queue, anonymous: Browser) -> None:
    anonymous.post("/ui/sign-in", token=SampleData(queue).generate())
    for path in list_pages(queue):
        response = anonymous.get(path)
        assert response.status_code == (404 if path.endswith("/x") else 200), path
        check_page(response)


@pytest.mark.costly
def test_all_pages_render_for_an_empty_queue(queue: Queue, sign_in: SignIn) -> None:
    for star in (True, False):
        browser = sign_in(f"ada{star}", *(["*"] if star else []), scope="ops:read")
        for path in list_pages(queue):
            response = browser.get(path)
            assert response.status_code == (404 if path.endswith("/x") else 200), path
            check_page(response)


@pytest.mark.costly
def test_untrusted_text_is_escaped_on_every_page(queue: Queue, sign_in: SignIn) -> None:
    ada = sign_in("ada", "*", scope="ops:write")
    registry = queue.shampoo.registry
    project, kind = MARKUP[:128], MARKUP[:64]
    boss = queue.principal(MARKUP[:110] + "boss", project, conductor=True, holder=MARKUP[:128])
    registry.add_task(MARKUP)
    lane = boss.lane_create(
        quorum_id=registry.quorum_open(project),
        repo=MARKUP,
        branch=BIDI,
        base_ref=MARKUP,
        worktree=MARKUP,
        assignee_client_id=boss.principal,
        task_id=MARKUP,
    ).lane_id
    boss.lane_merge(lane_id=lane, outcome="skipped", result_commit=MARKUP)
    job_ids = [
        boss.job_create(kind=kind, lane_id=lane, payload=MARKUP + BIDI + "\x00\r\n\t<b>").job_id for _ in range(3)
    ]
    boss.fail(boss.job_claim(), reason=MARKUP + BIDI, result_ref=MARKUP + "\n" * 50 + BIDI)
    boss.append_log(boss.job_claim(), 0, MARKUP + BIDI + "\x00")
    boss.lane_note(lane_id=lane, text=MARKUP + BIDI + "\x00", key=MARKUP[:128])
    registry.issue_token(boss.principal)
    seen = 0
    for path in [
        "/ui",
        "/ui/history",
        "/ui/principals",
        f"/ui/lanes/{lane}",
        "/ui/lanes",
        "/ui/workers",
        "/ui/jobs",
        *(f"/ui/jobs/{job_id}" for job_id in job_ids),
        f"/ui/jobs/{job_ids[1]}/log",
    ]:
        page = check_page(ada.get(path))
        assert [attributes for tag, attributes in page.tags if tag == "script"] == [
            {"type": "module", "src": "/ui/static/live.js"}
        ]
        assert not [tag for tag, _ in page.tags if tag in ("img", "b", "iframe")]
        assert not re.search("[\u202a-\u202e\u2066-\u2069\u200b\x00]", page.text)
        seen += page.text.count("><script src=")
    assert seen > 20, "the markup is shown as text"
    assert "‹U+202E›evil" in ada.get(f"/ui/jobs/{job_ids[0]}").text


def test_long_payload_is_truncated(queue: Queue, sign_in: SignIn) -> None:
    ada = sign_in("ada", "*", "p")
    boss = queue.principal("boss", "p", conductor=True)
    job_id = boss.job_create(kind="k", project="p", payload="é<" * 349_525).job_id
    text = ada.get(f"/ui/jobs/{job_id}").text
    assert len(text) < 100_000
    assert "1024.0 KiB, the first 16.0 KiB shown" in text
    empty = boss.job_create(kind="k", project="p").job_id
    assert '<p class="placeholder">none</p>' in ada.get(f"/ui/jobs/{empty}").text


@pytest.mark.costly
def test_inaccessible_entry_looks_like_a_missing_one(queue: Queue, sign_in: SignIn) -> None:
    boss = queue.principal("boss", "secret", conductor=True)
    job_id = boss.job_create(kind="hush", project="secret", payload="psst").job_id
    lane_id = boss.lane_create(quorum_id=queue.shampoo.registry.quorum_open("secret")).lane_id
    bob = sign_in("bob", "p", conductor=False)
    for family, hidden in (("jobs", job_id), ("lanes", lane_id)):
        missing = hidden[:-4] + ("0000" if hidden[-4:] != "0000" else "1111")
        seen = [bob.get(f"/ui/{family}/{item}") for item in (hidden, missing, "x", "%00", "%3Cb%3E")]
        assert {response.status_code for response in seen} == {404}
        assert len({response.content for response in seen}) == 1
        headers = [{**response.headers, "date": "", "x-request-id": ""} for response in seen]
        assert all(item == headers[0] for item in headers)
        action = "release" if family == "jobs" else "review"
        posts = [
            bob.post(f"/ui/{family}/{item}/{action}", decision="submit", back="/ui/jobs") for item in (hidden, missing)
        ]
        bodies = [check_page(bob.follow(post)).text for post in posts]
        assert bodies[0] == bodies[1]
    for path in ("/ui", "/ui/jobs", "/ui/lanes", "/ui/history", "/ui/principals"):
        text = bob.get(path).text
        assert "secret" not in text
        assert "hush" not in text
        assert "boss" not in text
    assert "hush" in sign_in("eve", "secret").get("/ui/jobs").text


def test_revoked_grant_applies_immediately(queue: Queue, sign_in: SignIn) -> None:
    bob = sign_in("bob", "p")
    job_id = queue.principal("boss", "p", conductor=True).job_create(kind="k", project="p").job_id
    assert bob.get(f"/ui/jobs/{job_id}").status_code == 200
    queue.shampoo.registry.revoke("bob", "p")
    assert bob.get(f"/ui/jobs/{job_id}").status_code == 404


def test_overview_shows_counts(queue: Queue, sign_in: SignIn) -> None:
    ada = sign_in("ada", "*", "p")
    boss, worker = queue.principal("boss", "p", conductor=True), queue.principal("worker", "p", holder="h/7")
    queue.create(boss, 7, project="p")
    worker.release(worker.job_claim(), delay_seconds=600)
    worker.job_claim()
    worker.complete(worker.job_claim())
    text = ParsedPage(ada.get("/ui").text).text
    content = re.sub(r"\s+", " ", text)
    for expected in ("Queued 4", "Claimed 1", "Retrying 1", "Exhausted 0", "Expired 0", "created 7", "completed 1"):
        assert expected in content
    assert "worker h/7" in content
    assert "· primary" in content, "the same term as in shampoo status"
    assert "7 jobs were created, 1 completed, 0 failed" in content, "the chart has a text alternative"


def test_charts_cover_the_users_projects_for_an_hour_or_a_day(queue: Queue, clock: Clock, sign_in: SignIn) -> None:
    boss = queue.principal("boss", "p", "q", conductor=True)
    queue.create(boss, 2, project="p")
    clock.advance(5 * 3_600)
    queue.create(boss, 3, project="p")
    queue.create(boss, 4, project="q")
    for browser, in_hour, in_day in ((sign_in("ada", "*"), 7, 9), (sign_in("bob", "p"), 3, 5)):
        hour, day = browser.get("/ui").text, browser.get("/ui?window=day").text
        assert f">{in_hour} jobs were created" in hour and 'href="/ui/?window=day"' in hour
        assert f">{in_day} jobs were created" in day and "jobs per hour, last day" in day


def test_lanes_are_named_by_branch_task_or_project(queue: Queue, sign_in: SignIn) -> None:
    ada, boss = sign_in("ada", "p"), queue.principal("boss", "p", conductor=True)
    registry = queue.shampoo.registry
    quorum = registry.quorum_open("p")
    registry.add_task("task-7")
    branch = boss.lane_create(quorum_id=quorum, repo="mind-maps", branch="feat-x").lane_id
    task, bare = (boss.lane_create(quorum_id=quorum, **item).lane_id for item in ({"task_id": "task-7"}, {}))
    for _ in range(2):
        board = re.sub(r"\s+", " ", ParsedPage(ada.get("/ui/lanes").text).text)
        for name, lane in (("mind-maps / feat-x", branch), ("task-7", task), ("p", bare)):
            assert f" {name} {lane[:8]}" in board
            heading = ada.get(f"/ui/lanes/{lane}").text.partition("<h1>")[2].partition("</h1>")[0]
            assert f"{name} {lane[:8]}" in ParsedPage(heading).text


def test_redis_health_requires_access_to_all_projects(sign_in: SignIn) -> None:
    assert "Round trip" in sign_in("ada", "*").get("/ui").text
    text = sign_in("bob", "p").get("/ui").text
    for hidden in ("Round trip", "Memory", "Clients", "Commands", "Valkey", "Redis"):
        assert hidden not in text


def test_idle_workers_are_shown_within_grants(queue: Queue, sign_in: SignIn) -> None:
    for project in "pq":
        worker = queue.principal(f"worker-{project}", project)
        worker.execute(send_heartbeat(worker.caller, "1", ["<b>mail"], 37, 0))
    text = ParsedPage(sign_in("ada", "p").get("/ui/workers").text).text
    assert re.search(r"worker-p.*<b>mail\s+0\s+37", text, re.DOTALL) and "worker-q" not in text


def test_empty_list_of_workers_says_whom_it_omits(sign_in: SignIn) -> None:
    assert "calls job_claim itself" in ParsedPage(sign_in("ada", "p").get("/ui/workers").text).text


def test_idle_hour_shows_placeholders(sign_in: SignIn) -> None:
    text = ParsedPage(sign_in("ada", "*").get("/ui").text).text
    for expected in (
        "No activity is recorded for the last hour.",
        "No job was claimed in the last hour.",
        "No attempt ended in the last hour.",
    ):
        assert expected in text
    assert "0 to 1" not in text


def test_root_and_trailing_slashes_redirect(sign_in: SignIn) -> None:
    ada = sign_in("ada", "*")
    for path, page in (
        ("/", "/ui/"),
        ("/ui/jobs/", "/ui/jobs"),
        ("/ui//", "/ui/"),
        ("/ui/%252e%252e/a/", "/ui/%252e%252e/a"),
    ):
        response = ada.get(path)
        assert (response.status_code, response.headers["location"]) == (303, page)


@pytest.mark.parametrize("path", ["/ui/xyz", "/ui/jobs/a/b/c", "/ui/jobs/x/explode", "/ui/%00", "/ui/%2e%2e/a/"])
def test_unknown_path_shows_the_error_page(sign_in: SignIn, anonymous: Browser, path: str) -> None:
    response = sign_in("ada", "*").get(path)
    assert response.status_code == 404
    assert "there is no such page" in check_page(response).text
    assert "Sign out" in response.text
    assert anonymous.get(path).headers["location"].startswith("/ui/sign-in")


def test_links_stay_under_the_path_that_a_proxy_forwards(sign_in: SignIn) -> None:
    ada = sign_in("ada", "*")
    for path in ("/ui/", "/ui/tools"):
        addresses = re.findall(r'(?:href|action|src)="(/[^"]*)"', ada.get(path).text)
        assert addresses and all(address.startswith("/ui/") for address in addresses)


def test_job_page_explains_claimability(queue: Queue, sign_in: SignIn) -> None:
    ada = sign_in("ada", "*", "p")
    boss, worker = queue.principal("boss", "p", conductor=True), queue.principal("worker", "p")
    job_id = boss.job_create(kind="k", project="p").job_id
    assert "it is next in line for its project and kind" in ada.get(f"/ui/jobs/{job_id}").text
    claim = worker.job_claim()
    text = ada.get(f"/ui/jobs/{job_id}").text
    assert "Not claimable" in text
    assert 'data-counts="down"' in text
    worker.release(claim, delay_seconds=600)
    assert "This lasts until" in ada.get(f"/ui/jobs/{job_id}").text


def test_job_page_shows_job_options(queue: Queue, sign_in: SignIn) -> None:
    boss = queue.principal("boss", "p", conductor=True)
    job_id = boss.enqueue(kind="k", project="p", priority=-3, max_attempts=2, ttl_seconds=3600).job_id
    boss.defer(boss.job_claim(), group="<host>", group_limit=4)
    text = sign_in("ada", "p").get(f"/ui/jobs/{job_id}").text
    for phrase in ("0 of 2", "<dt>Priority</dt><dd>-3", "&lt;host&gt;", "limit 4", "deferred it", "<dt>Start by</dt>"):
        assert phrase in text


def test_job_page_marks_the_parents_that_have_ended(queue: Queue, sign_in: SignIn) -> None:
    boss = queue.principal("boss", "p", conductor=True)
    ended, waiting = queue.create(boss, 2, project="p")
    job_id = boss.enqueue(kind="k", project="p", after_any=[ended, waiting]).job_id
    boss.cancel(ended)
    text = sign_in("ada", "p").get(f"/ui/jobs/{job_id}").text
    assert f'{ended}</a> <span class="muted">ended</span>' in text
    assert f"{waiting}</a><br>" in text


@pytest.mark.costly
def test_refreshes_support_conditional_requests(queue: Queue, sign_in: SignIn) -> None:
    ada = sign_in("ada", "*", "p")
    boss = queue.principal("boss", "p", conductor=True)
    job_id = boss.job_create(kind="k", project="p").job_id
    for path in ("/ui/jobs", f"/ui/jobs/{job_id}", "/ui/history", "/ui/lanes", "/ui/failures", "/ui/principals"):
        page = ada.get(path)
        live = next(tag["data-live"] for name, tag in check_page(page).tags if name == "main")
        first = ada.get(live)
        assert first.status_code == 200
        assert first.headers["cache-control"] == "no-store"
        assert check_page(first).forms == check_page(page).forms
        again = ada.get(live, If_None_Match=first.headers["etag"])
        assert (again.status_code, again.content) == (304, b"")
        assert again.headers["etag"] == first.headers["etag"]
    before = ada.get("/ui/jobs?part=live").headers["etag"]
    boss.job_create(kind="new", project="p")
    changed = ada.get("/ui/jobs?part=live", If_None_Match=before)
    assert changed.status_code == 200
    assert "new" in changed.text


def test_page_that_does_not_refresh_says_so(sign_in: SignIn) -> None:
    ada = sign_in("ada", "*", "p")
    for path in ("/ui/jobs?search=x", "/ui/history?cursor=9", "/ui/bulk/cancel", "/ui/kinds?kind=k", "/ui/failures"):
        text = ada.get(path).text
        assert ("data-live" in text) != ("This page does not update" in text), path


def test_ticking_timer_does_not_change_the_etag(queue: Queue, clock: Clock, sign_in: SignIn) -> None:
    ada = sign_in("ada", "*", "p")
    boss, worker = queue.principal("boss", "p", conductor=True), queue.principal("worker", "p")
    queue.create(boss, project="p")
    path = f"/ui/jobs/{worker.job_claim().job_id}?part=live"
    first = ada.get(path)
    clock.advance(5)
    later = ada.get(path)
    assert later.text != first.text
    assert later.headers["etag"] == first.headers["etag"]
    assert ada.get(path, If_None_Match=first.headers["etag"]).status_code == 304


def test_read_only_user_sees_no_forms(queue: Queue, sign_in: SignIn) -> None:
    bob = sign_in("bob", "*", "p", scope="ops:read")
    boss, worker = queue.principal("boss", "p", conductor=True), queue.principal("worker", "p")
    boss.job_create(kind="k", project="p")
    lane_id = boss.lane_create(quorum_id=queue.shampoo.registry.quorum_open("p")).lane_id
    for path in (f"/ui/jobs/{worker.job_claim().job_id}", f"/ui/lanes/{lane_id}", "/ui/principals"):
        forms = [attributes["action"] for tag, attributes in check_page(bob.get(path)).tags if tag == "form"]
        assert forms == ["/ui/sign-out", "/ui/jobs"]  # the second only searches


def test_principals_page_respects_grants(queue: Queue, sign_in: SignIn) -> None:
    ada, bob = sign_in("ada", "*", *(f"project-{n:03}" for n in range(40))), sign_in("bob", "p")
    seen = ParsedPage(ada.get("/ui/principals").text).text
    assert "bob" in seen
    assert "all projects" in seen
    assert "and 17 more" in seen
    for token in queue.shampoo.registry.tokens():
        assert token.token_id in seen
    own = ParsedPage(bob.get("/ui/principals").text).text
    assert "ada" not in own.split()
    assert "bob" in own


def test_static_files_support_conditional_requests(sign_in: SignIn, anonymous: Browser) -> None:
    for name, kind in (("style.css", "text/css"), ("live.js", "text/javascript"), ("icon.svg", "image/svg+xml")):
        first = anonymous.get(f"/ui/static/{name}")
        assert first.headers["content-type"].startswith(kind)
        assert first.headers["x-content-type-options"] == "nosniff"
        assert anonymous.get(f"/ui/static/{name}", If_None_Match=first.headers["etag"]).status_code == 304
    ada = sign_in("ada", "*")
    for name in ("missing.css", "%2e%2e", "%2e%2e/login.py", "..%2flogin.py", "%00", "x" * 5_000):
        assert ada.get(f"/ui/static/{name}").status_code == 404


@pytest.mark.costly
def test_internal_error_page_hides_the_cause(queue: Queue, sign_in: SignIn) -> None:
    ada = sign_in("ada", "*")
    history, backup = queue.key("history"), queue.key("profile") + "-aside"
    queue.command("RENAME", history, backup)
    queue.command("SET", history, "no stream")
    response = ada.get("/ui/history")
    queue.command("RENAME", backup, history)
    assert response.status_code == 500
    assert "internal error" in response.text
    assert "WRONGTYPE" not in response.text
    check_page(response)
