"""One kind fails, one retries and one has no worker. The overview shows each, and two clicks lead to its cause."""

import re

import pytest

from shampoo_queue.contract import AttemptError
from shampoo_queue.util.json_text import indent_json
from tests.server.ui.helpers import Browser, SignIn, check_page
from tests.support.queue import Clock, Queue

TIMEOUT = AttemptError("TimeoutError", "the bank did not answer within 30 s")


@pytest.fixture
def ada(queue: Queue, clock: Clock, sign_in: SignIn) -> Browser:
    client = queue.principal("app", "shop", conductor=True)
    for kind, count in (("render", 4), ("charge", 3), ("export", 2)):
        client.create_many([{"kind": kind, "project": "shop"}] * count)
    first, *others = client.claim_many(4, kind="render")
    clock.advance(2)
    client.complete(first)
    for claim in others:
        client.fail(claim, error=AttemptError("KeyError", "'font'"))
    for delay_seconds in (300, 3_600):
        for claim in client.claim_many(3, kind="charge"):
            client.release(claim, delay_seconds=delay_seconds, error=TIMEOUT)
        clock.advance(300)
    return sign_in("ada", "shop")


def read(browser: Browser, path: str) -> str:
    """Return a page's text, with a space in place of each tag."""
    response = browser.get(path)
    check_page(response)
    return " ".join(re.sub("<[^>]+>", " ", response.text).replace("&#39;", "'").split())


def test_overview_shows_each_problem(ada: Browser) -> None:
    text = read(ada, "/ui/")
    for problem in ("render 3 failed", "charge 3 retrying", "No worker serves export", "to be retried 6"):
        assert problem in text
    links = re.findall(r'href="/ui/kinds\?kind=(\w+)"', ada.get("/ui/").text)
    assert set(links) == {"render", "charge", "export"}


def test_page_of_a_kind_has_its_cause_and_when_that_began(ada: Browser) -> None:
    assert "KeyError: 'font' render failed 3 10 min 0 s ago" in read(ada, "/ui/kinds?kind=render")
    assert "within 30 s charge retrying 3 10 min 0 s ago 5 min 0 s ago" in read(ada, "/ui/kinds?kind=charge")
    assert "No worker serves export" in read(ada, "/ui/kinds?kind=export&window=day")


def test_list_of_kinds_has_completed_jobs_failure_rate_and_run_time(ada: Browser) -> None:
    assert "render 1 completed in the last hour 0 0 0 0 0 0 3 0 1 75% 2.0 s" in read(ada, "/ui/kinds")


def test_kind_outside_the_grants_looks_like_one_that_does_not_exist(ada: Browser, sign_in: SignIn) -> None:
    eve = sign_in("eve", "other")
    assert read(eve, "/ui/kinds?kind=render") == read(eve, "/ui/kinds?kind=absent").replace("absent", "render")
    assert "render" not in read(eve, "/ui/kinds") + read(eve, "/ui/jobs?search=e")
    assert "render" in read(ada, "/ui/jobs?search=e")


def test_search_finds_a_kind_and_an_error(ada: Browser) -> None:
    assert "Matching kinds charge" in read(ada, "/ui/jobs?search=CHAR")
    assert re.search("Matching errors .* TimeoutError: the bank", read(ada, "/ui/jobs?search=bank"))


def test_job_shows_its_run_time_and_indented_json(queue: Queue, clock: Clock, sign_in: SignIn) -> None:
    client = queue.principal("app", "", conductor=True)
    ada = sign_in("ada", "")
    path = f"/ui/jobs/{client.enqueue(kind='k', payload={'to': 'ada'}).job_id}"
    claim = client.job_claim()
    clock.advance(7)
    assert "Running for 7 s" in read(ada, path)
    client.complete(claim, result=[1])
    clock.advance(60)
    assert "Ran for 7.0 s" in read(ada, path)
    text = check_page(ada.get(path)).text
    assert '{\n  "to": "ada"\n}' in text and "[\n  1\n]" in text


@pytest.mark.parametrize(
    ("text", "indented"),
    [
        ('{"a":[1.10,{}],"b,\\":":1e400}', '{\n  "a": [\n    1.10,\n    {}\n  ],\n  "b,\\":": 1e400\n}'),
        ('{"cut off": [1,', '{"cut off": [1,'),
        ("not JSON, at all", "not JSON, at all"),
    ],
)
def test_indenting_changes_no_value(text: str, indented: str) -> None:
    assert indent_json(text) == indented
