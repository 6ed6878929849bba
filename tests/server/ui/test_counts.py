"""Every count of jobs leads to exactly the jobs that it counts."""

import re
from html import unescape

import pytest

from shampoo_queue import Client
from tests.engine.batches.helpers import fill, statuses
from tests.server.ui.helpers import Browser, SignIn, check_page, find_link, list_job_ids
from tests.support.queue import Clock, Queue


@pytest.fixture
def ada(sign_in: SignIn) -> Browser:
    return sign_in("ada", "*")


@pytest.fixture
def boss(queue: Queue, clock: Clock) -> Client:
    return queue.principal("boss", "p", "q", "", conductor=True)


@pytest.fixture
def batch_id(queue: Queue, clock: Clock, boss: Client) -> str:
    """A batch with jobs of most statuses, whose errors have one cause, among other such jobs."""
    batch_id = boss.batch_create("b", project="p").batch_id
    nameless = queue.shampoo.client("boss", holder="")
    for options in ({"project": ""}, {"batch_id": batch_id}):

        def create(count: int, options: dict[str, str] = options, **more: object) -> list[str]:
            return [job.job_id for job in boss.create_many([{"kind": "k", **options, **more}] * count)]

        create(1)
        boss.complete(boss.job_claim())
        for gateway in ("paypal", "paypal", "stripe"):
            create(1)
            boss.fail(boss.job_claim(), reason=f"'{gateway}' is down")
        create(2)
        for claim in boss.claim_many(2):
            boss.release(claim, reason="'paypal' is down", delay_seconds=90_000)
        create(1)
        for _ in range(5):
            boss.release(boss.job_claim(), reason="'stripe' is down")
        boss.cancel(*create(1))
        create(1, after=create(4, delay_seconds=90_000)[:1])
    clock.advance(7_200)
    create(5)
    boss.claim_many(2, lease_seconds=30)
    nameless.job_claim(lease_seconds=30)
    create(1, kind="other")
    boss.job_claim(kind="other", lease_seconds=3_000)
    clock.advance(600)
    return batch_id


def list_counts(browser: Browser, path: str) -> list[tuple[int, str]]:
    """Return the number and the address of each link that is a count of jobs."""
    counts = []
    for address, content in re.findall(r'(?s)<a [^>]*href="([^"]+)"[^>]*>(.*?)</a>', browser.get(path).text):
        number = re.match(r"(?:[A-Z][a-z]+ |List all )?(\d+)(?: |$)", " ".join(re.sub("<[^>]+>", " ", content).split()))
        if number and not address.startswith(("/ui/jobs/", "#messages")):
            counts.append((int(number[1]), unescape(address)))
    return counts


def count_shown(browser: Browser, path: str) -> int:
    """Return how many jobs a list has, or how many a table of causes adds up to."""
    assert path.startswith(("/ui/jobs?", "/ui/failures"))
    check_page(browser.get(path))
    if path.startswith("/ui/jobs"):
        return len(list_job_ids(browser, path))
    cells = re.findall(r'<td data-label="Jobs"[^>]*>(.*?)</td>', browser.get(path).text)
    return sum(int(re.sub("<[^>]+>", "", cell)) for cell in cells)


@pytest.mark.costly
@pytest.mark.parametrize(
    "page", ["", "kinds", "kinds?kind=k", "workers", "batches", "batches/{}", "failures", "failures?batch={}"]
)
def test_each_count_leads_to_as_many_jobs(ada: Browser, batch_id: str, page: str) -> None:
    counts = list_counts(ada, f"/ui/{page.format(batch_id)}")
    assert counts and [(count_shown(ada, address), address) for _, address in counts] == counts


@pytest.mark.costly
@pytest.mark.usefixtures("batch_id")
@pytest.mark.parametrize(
    ("page", "count"),
    [
        ("failures", 12),
        ("failures?status=retrying", 4),
        ("failures?status=exhausted,failed", 8),
        ("jobs?search=paypal", 8),
        ("jobs?search=paypal&untagged=1", 4),
    ],
)
def test_page_of_a_cause_has_the_jobs_of_its_row(ada: Browser, page: str, count: int) -> None:
    cause = find_link(ada, f"/ui/{page}", "is down")
    assert len(list_job_ids(ada, cause)) == count
    counts = list_counts(ada, cause)
    assert counts and [(count_shown(ada, address), address) for _, address in counts] == counts
    for action in re.findall(r'href="(/ui/bulk/[^"]+)"', ada.get(cause).text):
        assert set() < list_job_ids(ada, unescape(action)) <= list_job_ids(ada, cause)


@pytest.mark.costly
def test_job_that_is_stopping_is_counted_where_it_is_listed(ada: Browser, boss: Client) -> None:
    batch_id, _ = fill(boss, 3)
    boss.cancel(boss.job_claim().job_id)
    for path, expected in ((f"/ui/batches/{batch_id}", [3, 2, 0, 1]), ("/ui/batches", [3, 1])):
        counts = list_counts(ada, path)
        assert [count for count, _ in counts] == [count_shown(ada, address) for _, address in counts] == expected


def test_count_of_a_plans_reviews_leads_to_them(queue: Queue, ada: Browser, boss: Client) -> None:
    quorum_id = queue.shampoo.registry.quorum_open("p")
    _, *submitted = (boss.lane_create(quorum_id=quorum_id, branch=f"lanes/search/{name}").lane_id for name in "abc")
    for lane_id in submitted:
        boss.lane_review(lane_id=lane_id, decision="submit")
    ((count, address),) = list_counts(ada, "/ui/plans")
    reviews = re.findall(r'<section id="(task-\w+)"', ada.get(address).text)
    assert count == len(reviews) == 2 and address.endswith(f"#{reviews[0]}")


def test_kinds_count_every_job(ada: Browser, batch_id: str) -> None:
    assert sum(count for count, _ in list_counts(ada, "/ui/kinds")) == len(list_job_ids(ada, "/ui/jobs"))


def test_jobs_of_a_killed_worker_are_found_and_cancelled(clock: Clock, ada: Browser, boss: Client) -> None:
    job_ids = [boss.enqueue(kind="k", project="p").job_id for _ in range(3)]
    boss.claim_many(3, lease_seconds=30)
    clock.advance(600)
    waiting = find_link(ada, "/ui/", "3 jobs")
    assert list_job_ids(ada, waiting) == set(job_ids)
    boss.enqueue(kind="k", project="p", delay_seconds=600)
    ada.send(ada.find_form(find_link(ada, waiting, "Cancel matching"), "Cancel 3 jobs"))
    assert statuses(boss, *job_ids) == ["failed"] * 3


@pytest.mark.costly
def test_count_of_unserved_jobs_leaves_out_the_projects_that_are_served(
    queue: Queue, ada: Browser, boss: Client
) -> None:
    for project in ("p", "p", "q", "", ""):
        boss.enqueue(kind="k", project=project)
    assert "in 3 projects: 5 jobs waiting" in check_page(ada.get("/ui/")).text
    queue.principal("w", "p").job_claim()
    for path in ("/ui/", "/ui/kinds?kind=k"):
        assert re.findall(r"project (\w+): (\d)", check_page(ada.get(path)).text) == [("untagged", "2"), ("q", "1")]
        assert count_shown(ada, find_link(ada, path, "2 jobs")) == 2


def test_retry_of_a_batchs_failed_jobs_takes_all_that_it_counts(ada: Browser, boss: Client) -> None:
    batch_id, (failed, cancelled) = fill(boss, 2)
    boss.fail(boss.job_claim())
    boss.cancel(cancelled)
    confirmation = find_link(ada, f"/ui/batches/{batch_id}", "Retry failed jobs…")
    assert "This includes 1 job that somebody cancelled" in check_page(ada.get(confirmation)).text
    assert list_job_ids(ada, find_link(ada, confirmation, "Leave")) == {failed}
    result = ada.send(ada.find_form(confirmation, "Retry 2 jobs"))
    assert statuses(boss, failed, cancelled) == ["queued"] * 2 and "cannot complete" not in result.text
