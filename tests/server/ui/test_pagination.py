"""Pagination and filters on the dashboard."""

import re
from urllib.parse import parse_qs, urlsplit

import pytest

from tests.server.ui.helpers import ParsedPage, SignIn, check_page
from tests.support.queue import Queue


def test_jobs_are_filtered_and_paginated(queue: Queue, sign_in: SignIn) -> None:
    ada = sign_in("ada", "*", "p", "")
    boss = queue.principal("boss", "p", "", conductor=True)
    expected = set(queue.create(boss, 120, kind="a&b=c", project="p"))
    queue.create(boss, 5, kind="other", project="p")
    queue.create(boss, 5, kind="a&b=c")
    listed: list[str] = []
    path: str | None = "/ui/jobs?kind=a%26b%3Dc&project=p&status=queued"
    pages = 0
    while path:
        text = ada.get(path).text
        listed += re.findall(r'<a class="mono nowrap" href="/ui/jobs/([0-9a-f-]{36})"', text)
        older = re.search(r'rel="next" href="([^"]+)"', text)
        path, pages = older and older[1].replace("&amp;", "&"), pages + 1
        assert path is None or parse_qs(urlsplit(path).query)["kind"] == ["a&b=c"]
    assert (sorted(listed), pages) == (sorted(expected), 3)
    untagged = ada.get("/ui/jobs?untagged=1").text
    assert len(re.findall(r'<a class="mono nowrap" href="/ui/jobs/', untagged)) == 5


@pytest.mark.parametrize("query", ["status=x", "cursor=x", "kind=" + "k" * 200])
def test_invalid_filter_shows_an_error(sign_in: SignIn, query: str) -> None:
    response = sign_in("ada", "*").get(f"/ui/jobs?{query}")
    assert response.status_code == 422
    assert "invalid argument" in check_page(response).text


@pytest.mark.costly
def test_empty_page_links_to_older_results(queue: Queue, sign_in: SignIn, monkeypatch: pytest.MonkeyPatch) -> None:
    ada, boss = sign_in("ada", "p"), queue.principal("boss", "p", conductor=True)
    (rare,) = queue.create(boss, 1, kind="rare", project="p")
    boss.complete(boss.job_claim())
    queue.create(boss, 1_100, kind="other", project="p")
    monkeypatch.setattr("shampoo_queue.operations.queries.paging.PAGE_SECONDS", 0.0)
    path, pages = "/ui/jobs?status=completed", 0
    while rare not in (text := ada.get(path).text):
        message = ParsedPage(text).text
        assert "searched" in message and "No job" not in message
        older = re.search(r'rel="next" href="([^"]+)"', text)
        assert older, "an empty page must link to the next one"
        path, pages = older[1].replace("&amp;", "&"), pages + 1
    assert pages > 0


@pytest.mark.costly
def test_job_page_says_when_its_earlier_events_are_gone(queue: Queue, sign_in: SignIn) -> None:
    ada, boss = sign_in("ada", "p"), queue.principal("boss", "p", conductor=True)
    queue.shampoo.ops.change_setting("keep_history", 10)
    job_ids = queue.create(boss, 300, project="p")
    assert "no longer retained" in check_page(ada.get(f"/ui/jobs/{job_ids[0]}")).text
    assert "no longer retained" not in check_page(ada.get(f"/ui/jobs/{job_ids[-1]}")).text


def test_lane_lists_only_its_own_jobs(queue: Queue, sign_in: SignIn) -> None:
    ada, boss = sign_in("ada", "p"), queue.principal("boss", "p", conductor=True)
    lane = boss.lane_create(quorum_id=queue.shampoo.registry.quorum_open("p")).lane_id
    job_id = boss.job_create(kind="k", lane_id=lane).job_id
    (other,) = queue.create(boss, project="p")
    for path in (f"/ui/lanes/{lane}", f"/ui/jobs?lane={lane}"):
        html = ada.get(path).text
        assert job_id in html and other not in html


def test_lane_board_is_capped_and_filterable(queue: Queue, sign_in: SignIn) -> None:
    ada, boss = sign_in("ada", "*", "p"), queue.principal("boss", "p", conductor=True)
    registry = queue.shampoo.registry
    crowded, calm = registry.quorum_open("p"), registry.quorum_open("p")
    alone = boss.lane_create(quorum_id=calm).lane_id
    for _ in range(100):
        boss.lane_create(quorum_id=crowded)
    text = ada.get("/ui/lanes").text
    assert "The newest 100 are shown" in text
    assert alone not in text
    assert alone in ada.get(f"/ui/lanes?quorum_id={calm}").text
    item = ada.get("/ui/lanes?state=done").text
    assert 'id="in-done"' in item and 'id="in-open"' not in item
    assert ada.get("/ui/lanes?state=x").status_code == 200
    listed, path = set[str](), "/ui/history?event=lane.created"
    while path:
        text = ada.get(path).text
        listed |= set(re.findall(r'href="/ui/lanes/([0-9a-f-]{36})"', text))
        older = re.search(r'rel="next" href="([^"]+)"', text)
        path = older[1].replace("&amp;", "&") if older else ""
    assert alone in listed and len(listed) == 101


@pytest.mark.costly
def test_job_history_is_paginated(queue: Queue, sign_in: SignIn) -> None:
    ada = sign_in("ada", "p")
    boss, worker = queue.principal("boss", "p", conductor=True), queue.principal("worker", "p")
    job_id = boss.job_create(kind="k", project="p").job_id
    for _ in range(11):
        for _ in range(5):
            worker.release(worker.job_claim())
        queue.shampoo.ops.retry(job_id)
    path, seen, pages, mark = f"/ui/jobs/{job_id}", 0, 0, 'class="event-name"'
    while path:
        text = ada.get(path).text
        live = path.partition("#")[0] + ("&" if "?" in path else "?") + "part=live"
        assert text.count(mark) == ada.get(live).text.count(mark), "a refresh must keep the cursor"
        seen, pages = seen + text.count(mark), pages + 1
        older = re.search(r'rel="next" href="([^"]+)"', text)
        path = older[1].replace("&amp;", "&") if older else ""
    assert (seen, pages) == (len(queue.shampoo.history(job_id, limit=1_000)), 2)


@pytest.mark.costly
def test_principals_and_tokens_are_paginated(queue: Queue, sign_in: SignIn) -> None:
    ada = sign_in("ada", "*")
    registry = queue.shampoo.registry
    for n in range(101):
        registry.add_principal(f"worker-{n}")
        registry.issue_token(f"worker-{n}")
    text = ada.get("/ui/principals").text
    more = [item.replace("&amp;", "&") for item in re.findall(r'rel="next" href="([^"]+)"', text)]
    assert len(more) == 2, "principals and tokens have separate pagers"
    for path in more:
        response = ada.get(path)
        check_page(response)
        text += response.text
    for principal in registry.principals():
        assert f'<bdi class="untrusted">{principal.name}</bdi>' in text
    for token in registry.tokens():
        assert token.token_id in text
    assert ada.get("/ui/principals?tokens=x").status_code == 422
