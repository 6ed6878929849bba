"""Telling failures apart, and finding things by what a person pastes from another page."""

import re
from urllib.parse import urlencode

import pytest

from shampoo_queue import AttemptError, Client
from shampoo_queue.operations.queries import paging, triage
from shampoo_queue.server.ui.pages import bulk, job_list
from tests.engine.batches.helpers import fill, follow, statuses
from tests.server.ui.helpers import Browser, SignIn, check_page, find_link, list_job_ids, read_flash
from tests.support.cli import Cli, on_terminal, plain
from tests.support.queue import Queue


@pytest.fixture
def ada(sign_in: SignIn) -> Browser:
    return sign_in("ada", "p")


@pytest.fixture
def boss(queue: Queue) -> Client:
    return queue.principal("boss", "p", "q", conductor=True)


def fail(boss: Client, *reasons: str) -> list[str]:
    boss.create_many([{"kind": "k", "project": "p"}] * len(reasons))
    return [boss.fail(boss.job_claim(), reason=reason).job_id for reason in reasons]


def test_each_message_of_a_cause_is_shown_and_retried_alone(queue: Queue, ada: Browser, boss: Client) -> None:
    job_ids = fail(
        boss, *["KeyError: 'email'"] * 3, *["KeyError: 'address'"] * 2, "KeyError: 'email' 'x'", "KeyError: 'e'"
    )
    text = check_page(ada.get("/ui/failures")).text
    assert "3 different messages" in text and "3 × KeyError: 'email'" in text and "2 × KeyError: 'address'" in text
    cause = find_link(ada, "/ui/failures", "KeyError: &#39;e&#39;")
    assert list_job_ids(ada, re.findall(r'href="([^"]+)">3</a>', ada.get(cause).text)[0].replace("&amp;", "&")) == set(
        job_ids[:3]
    )
    ada.send(ada.find_form(find_link(ada, cause, "Retry…"), "Retry 3 jobs"))
    assert statuses(boss, *job_ids) == ["queued"] * 3 + ["failed"] * 4

    cli = Cli(queue)
    (row, _) = cli.done("failures")["causes"]
    assert (row["message_count"], [each["jobs"] for each in row["messages"]]) == (2, [2, 1])
    assert f"{row['messages'][0]['cause']} 2 of these:" in " ".join(
        plain(on_terminal(cli, "failures", env={"COLUMNS": "120"})).split()
    )
    cli.done("job", "retry", "--cause", row["messages"][0]["cause"], "--yes")
    assert statuses(boss, *job_ids) == ["queued"] * 5 + ["failed"] * 2


def fail_gateways(boss: Client) -> tuple[list[str], list[str]]:
    paypal = fail(boss, *(f"gateway 'paypal' unavailable for order {number}" for number in range(18)))
    return paypal, fail(boss, *(f"gateway 'stripe' unavailable for order {number}" for number in range(18, 40)))


@pytest.mark.costly
def test_errors_that_differ_only_in_numbers_are_one_message(queue: Queue, ada: Browser, boss: Client) -> None:
    paypal, stripe = fail_gateways(boss)
    cause = find_link(ada, "/ui/failures", "stripe")
    text = check_page(ada.get(cause)).text
    assert "2 different messages" in text and "gateway 'paypal' unavailable for order 17" in text
    ada.send(ada.find_form(find_link(ada, cause, "Retry…"), "Retry 22 jobs"))
    assert statuses(boss, *paypal, *stripe) == ["failed"] * 18 + ["queued"] * 22


@pytest.mark.parametrize(
    ("first", "second", "count"),
    [
        ("no order 'ORD-1' at 12:01", "no order 'ORD-22' at 13:02", 1),
        ("cannot mail 'ann@a.example'", "cannot mail 'bob@a.example'", 1),
        ("no key 'deadbeef'", "no key '3f2a9c01'", 1),
        ("gateway 'przelewy24' unavailable for order 1", "gateway '2checkout' unavailable for order 2", 2),
        ("gateway 'przelewy24' unavailable for order 1", "gateway 'przelewy24' unavailable for order 2", 1),
        ("gateway Przelewy24 is down", "gateway 2Checkout is down", 2),
        ("no capacity in 'eu-west-1'", "no capacity in 'us-east-1'", 2),
        ("no user 'user17'", "no user 'user123456'", 1),
        ("no user 'user_NfAx'", "no user 'user_Nf4x'", 1),
        ("no key 'abc123'", "no key 'xyz789'", 1),
        ("no key 'facade12'", "no key 'kqzvtw42'", 1),
        ("no key 'abcd1234'", "no key 'efgh5678'", 1),
        ("no booking 'KOLA42'", "no booking '7mike3'", 1),
        ("no job 'deadbeef-face-4bcd-8def-0123456789ab'", "no job '0b9c6f1e-1234-4bcd-8def-abcdefabcdef'", 1),
        ("no such user alice-smith", "no such user carol17", 1),
        ("no column 'email' in row 1", "no column 'phone' in row 1", 2),
    ],
)
def test_messages_ignore_ids_even_in_quotes(queue: Queue, boss: Client, first: str, second: str, count: int) -> None:
    fail(boss, first, second)
    assert [group.message_count for group in queue.shampoo.ops.failures().groups] == [count]


@pytest.mark.costly
def test_confirmation_and_list_name_a_message_by_its_text(ada: Browser, boss: Client) -> None:
    fail_gateways(boss)
    cause = find_link(ada, "/ui/failures", "stripe")
    confirmation = find_link(ada, cause, "Retry…")
    for path in (confirmation, confirmation.replace("bulk/retry", "jobs")):
        text = check_page(ada.get(path)).text
        assert "message like: gateway 'stripe' unavailable" in text and not re.search("cause: [0-9a-f]{12}", text)
    assert "cause like: gateway 'stripe'" in check_page(ada.get(find_link(ada, cause, "Retry all…"))).text


def test_list_of_a_paused_kind_says_so(queue: Queue, ada: Browser, boss: Client) -> None:
    boss.create_many([{"kind": kind, "project": "p"} for kind in ("k", "other")])
    queue.shampoo.ops.pause("kind", "k")
    assert "The kind k is paused" in check_page(ada.get("/ui/jobs?kind=k&status=queued")).text
    assert "is paused" not in ada.get("/ui/jobs?kind=other").text


def test_message_selects_no_job_of_another_cause(queue: Queue, boss: Client) -> None:
    _, job_id = fail(boss, "HTTP 404 for order 1", "HTTP 503 for order 2")
    group = next(each for each in queue.shampoo.ops.failures().groups if each.jobs[0].job_id == job_id)
    where = triage.JobFilter(cause=group.messages[0].cause)
    assert list(queue.shampoo.execute(triage.select_jobs(boss.caller, "retry", where)).events) == [job_id]


@pytest.mark.costly
def test_row_of_a_search_retries_only_the_jobs_that_it_counts(ada: Browser, boss: Client) -> None:
    paypal, stripe = fail_gateways(boss)
    cause = find_link(ada, "/ui/jobs?search=paypal", "paypal")
    ada.send(ada.find_form(find_link(ada, cause, "Retry all…"), "Retry 18 jobs"))
    assert statuses(boss, *paypal, *stripe) == ["queued"] * 18 + ["failed"] * 22


def test_search_groups_an_error_that_is_older_than_the_limit(queue: Queue, boss: Client) -> None:
    fail(boss, "disk full", *["boom"] * 5)
    failures = queue.shampoo.execute(triage.group_failures(boss.caller, error="disk", limit=3))
    assert ([group.count for group in failures.groups], failures.partial) == ([1], False)


@pytest.mark.costly
def test_search_goes_on_with_the_errors_that_it_has_not_read(
    ada: Browser, boss: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    oldest, *_ = fail(boss, "disk full", *["boom"] * 220)
    monkeypatch.setattr(triage, "_GROUP_SECONDS", 0)
    monkeypatch.setattr(paging, "PAGE_SECONDS", 0)
    path = "/ui/jobs?search=disk"
    while not list_job_ids(ada, path):
        path = find_link(ada, path, "Search further")
    assert list_job_ids(ada, path) == {oldest}


def test_list_shows_a_jobs_group_and_priority(queue: Queue, ada: Browser, boss: Client) -> None:
    boss.enqueue(kind="k", project="p", group="acme", priority=-7)
    boss.enqueue(kind="k", project="p")
    assert re.findall(r"group \w+|priority \S+", check_page(ada.get("/ui/jobs")).text) == ["group acme", "priority -7"]
    assert "group acme  priority -7" in plain(on_terminal(Cli(queue), "job", "list", env={"COLUMNS": "120"}))


@pytest.mark.parametrize("size", [2, 3, 50])
def test_all_jobs_of_a_cause_are_listed(ada: Browser, boss: Client, monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    monkeypatch.setattr(job_list, "PAGE_SIZE", size)
    fail(boss, "disk full")
    job_ids = fail(boss, *(f"no order {number}" for number in range(5)))
    for _ in range(2):
        job_ids.append(boss.enqueue(kind="k", project="p").job_id)
        boss.release(boss.job_claim(), reason="no order 9", delay_seconds=600)
    path = find_link(ada, find_link(ada, "/ui/failures", "no order"), "List all 7")
    listed = [*list_job_ids(ada, path)]
    while "Older" in check_page(ada.get(path)).text:
        path = find_link(ada, path, "Older")
        listed += list_job_ids(ada, path)
    assert sorted(listed) == sorted(job_ids)


@pytest.mark.costly
def test_search_finds_the_oldest_failure_of_a_cause(ada: Browser, boss: Client, sign_in: SignIn) -> None:
    oldest, *_ = fail(boss, *(f"declined for order ORD-{number}" for number in range(100, 125)))
    path = "/ui/jobs?search=ord-100"
    assert "No jobs match" not in check_page(ada.get(path)).text
    assert list_job_ids(ada, path) == list_job_ids(ada, find_link(ada, path, "List all")) == {oldest}
    assert not list_job_ids(sign_in("eve", "q"), path)
    assert "No jobs found" in ada.get("/ui/bulk/retry?search=ord-100").text


@pytest.mark.costly
def test_second_search_for_a_new_priority_finds_the_other_jobs(
    ada: Browser, boss: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk, "_BULK_JOBS", 100)
    batch_id, job_ids = fill(boss, 120)
    result = ada.send(ada.find_form(f"/ui/bulk/prioritize?batch={batch_id}", "Prioritize 100 jobs"), priority="5")
    result = ada.send(ada.find_form(find_link(ada, str(result.url), "Search again"), "Prioritize 20 jobs"))
    assert read_flash(result) == "Changed the priority of 20 jobs" and "Search again" not in result.text
    assert {boss.job(job_id).priority for job_id in job_ids} == {5}
    assert find_link(ada, str(result.url), "Back to the batch") == f"/ui/batches/{batch_id}"


def test_batch_shows_its_dependents_and_its_retrying_jobs(ada: Browser, boss: Client) -> None:
    batch_id, job_ids = fill(boss, 3)
    boss.release(boss.job_claim(), delay_seconds=600, error=AttemptError("Busy", "later"))
    report, cleanup = follow(boss, after=[batch_id]), follow(boss, after_any=[batch_id])
    path = f"/ui/batches/{batch_id}"
    assert list_job_ids(ada, path) == {*job_ids, report, cleanup}
    assert list_job_ids(ada, find_link(ada, path, "1 job")) == {job_ids[0]}


@pytest.mark.parametrize("pad", [" {} ", "\t{}\r\n", "\ufeff{}\u00a0"])
def test_pasted_filters_may_have_white_space_around_them(ada: Browser, boss: Client, pad: str) -> None:
    boss.enqueue(kind="k", project="p", payload="needle")
    job_id = boss.fail(boss.job_claim(), reason="boom").job_id
    for name, value in {"kind": "k", "project": "p", "owner": "boss", "holder": "h", "search": "needle"}.items():
        assert list_job_ids(ada, f"/ui/jobs?{urlencode({name: pad.format(value)})}") == {job_id}, name
    assert "boom" in ada.get(f"/ui/failures?{urlencode({'kind': pad.format('k')})}").text
    assert job_id in ada.get(f"/ui/history?{urlencode({'actor': pad.format('boss')})}").text


def test_kind_that_ends_in_a_space_is_not_taken_for_another(ada: Browser, boss: Client) -> None:
    boss.enqueue(kind="k", project="p")
    job_id = boss.enqueue(kind="k ", project="p").job_id
    assert list_job_ids(ada, "/ui/jobs?kind=k+") == {job_id}


def test_link_to_a_group_that_ends_in_a_space_lists_no_other(ada: Browser, boss: Client) -> None:
    _other, job_id = (boss.enqueue(kind="k", project="p", group=group).job_id for group in ("acme", "acme "))
    assert list_job_ids(ada, find_link(ada, f"/ui/jobs/{job_id}", "acme")) == {job_id}


def test_text_is_found_as_a_page_shows_it(ada: Browser, boss: Client) -> None:
    boss.enqueue(kind="k", project="p", payload='{"price":"10\u00a0EUR","to":"a\u200bb"}')
    job_id = boss.fail(boss.job_claim(), reason="1 validation error\nemail is missing").job_id
    for shown in ("10\u00a0EUR", "a‹U+200B›b", "validation error email is"):
        assert shown in check_page(ada.get(f"/ui/jobs/{job_id}")).text
        assert list_job_ids(ada, f"/ui/jobs?{urlencode({'search': shown})}") == {job_id}
    assert list_job_ids(ada, "/ui/jobs?search=10+EUR") == {job_id}


def test_short_ids_that_pages_show_are_found(queue: Queue, ada: Browser, boss: Client, sign_in: SignIn) -> None:
    batch_id, job_ids = fill(boss, 1)
    quorum_id = queue.shampoo.registry.quorum_open("p")
    lane_id = boss.lane_create(quorum_id=quorum_id).lane_id
    assert ada.get(f"/ui/jobs?id={batch_id[:8]}").headers["location"] == f"/ui/batches/{batch_id}"
    assert list_job_ids(ada, f"/ui/jobs?batch={batch_id[:8]}") == set(job_ids)
    assert ada.get(f"/ui/failures?batch={batch_id[:8]}").status_code == 200
    assert batch_id in ada.get(f"/ui/batches?name={batch_id[:8]}").text
    assert lane_id in ada.get(f"/ui/lanes?quorum_id={quorum_id[:8]}").text
    assert ada.get(f"/ui/jobs?id={quorum_id[:8]}").headers["location"] == f"/ui/lanes?quorum_id={quorum_id}"
    boss.fail(boss.job_claim(), reason="boom")
    cause = queue.shampoo.ops.failures().groups[0].cause
    assert ada.get(f"/ui/jobs?id={cause}").headers["location"] == f"/ui/failures?cause={cause}"
    eve = sign_in("eve", "q")
    for path, hidden in (
        (f"/ui/jobs?search={batch_id[:8]}", batch_id),
        (f"/ui/lanes?quorum_id={quorum_id[:8]}", quorum_id),
    ):
        assert hidden not in eve.get(path).text


def test_batch_is_found_by_a_part_of_its_name(ada: Browser, boss: Client) -> None:
    wanted, other = (boss.batch_create(name, project="p").batch_id for name in ("Nightly Reindex", "export"))
    page = ada.get("/ui/batches?name=+REINDEX").text
    assert wanted in page and other not in page


def test_text_copied_from_the_payload_box_is_found(ada: Browser, boss: Client) -> None:
    job_id = boss.enqueue(kind="k", project="p", payload='{"to":"Ann  Lee","items":[1,2]}').job_id
    boss.enqueue(kind="k", project="p", payload='{"to":"AnnLee","items":[12]}')
    shown = re.search(r"\{\n.*\n\}", check_page(ada.get(f"/ui/jobs/{job_id}")).text, re.DOTALL)
    assert shown
    for text in (shown[0], shown[0].replace("\n", ""), '"to": "Ann Lee"'):
        assert list_job_ids(ada, f"/ui/jobs?{urlencode({'search': text})}") == {job_id}


def test_filters_offer_cancelled(queue: Queue, ada: Browser, boss: Client) -> None:
    fail(boss, "boom")
    running, _ = fill(boss, 1, delay_seconds=600)
    batch_id, job_ids = fill(boss, 2)
    boss.batch_cancel(batch_id)
    for path in ("/ui/jobs", "/ui/failures", "/ui/batches"):
        assert "<option>cancelled</option>" in ada.get(path).text
    assert list_job_ids(ada, "/ui/jobs?status=cancelled") == set(job_ids)
    assert "boom" not in ada.get("/ui/failures?status=cancelled").text
    page = ada.get("/ui/batches?status=cancelled").text
    assert batch_id in page and running not in page
