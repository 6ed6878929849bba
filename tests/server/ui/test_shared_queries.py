"""Tabs with the same rights share their counts, and still show only what is true and theirs to see."""

import asyncio
import re
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from typing import Any

import pytest

from shampoo_queue import Client
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.operations.reports.counts import count_jobs
from shampoo_queue.server.auth import RequestContext
from shampoo_queue.server.ui import shared_queries
from shampoo_queue.server.ui.outcomes import Outcomes
from tests.server.ui.helpers import Browser, SignIn
from tests.support.http_server import RunningServer
from tests.support.queue import Engine, Queue

REFRESH = "/ui/kinds?part=live"
SCANS = {"count_jobs", "list_unserved_queues", "list_claims", "group_failures", "list_jobs", "list_workers"}


@dataclass
class Spy:
    """The names of the queries that ran, the server's clock, and what to do before and after the next count."""

    queries: list[str] = field(default_factory=list)
    seconds: float = 0.0
    before_count: list[Callable[[], object]] = field(default_factory=list)
    after_count: list[Callable[[], object]] = field(default_factory=list)

    def now(self) -> float:
        self.seconds += 1e-6
        return self.seconds


@pytest.fixture
def spy(monkeypatch: pytest.MonkeyPatch) -> Spy:
    spy = Spy()
    run = RequestContext.run

    async def run_and_record(user: RequestContext, query: Any, /, *args: Any, **kwargs: Any) -> Any:
        spy.queries.append(query.__name__)
        if query is count_jobs and spy.before_count:
            await asyncio.to_thread(spy.before_count.pop())
        result = await run(user, query, *args, **kwargs)
        if query is count_jobs and spy.after_count:
            await asyncio.to_thread(spy.after_count.pop())
        return result

    monkeypatch.setattr(RequestContext, "run", run_and_record)
    monkeypatch.setattr(shared_queries, "clock", spy)
    return spy


@pytest.fixture
def server(engine: Engine, spy: Spy) -> Iterator[RunningServer]:
    """A server whose shared results age only by the spy's clock."""
    with RunningServer(engine.url) as server:
        yield server


@pytest.fixture
def shop(queue: Queue) -> Client:
    client = queue.principal("shop", "a", "b", conductor=True)
    client.enqueue(kind="invoice", project="a", payload="x")
    client.enqueue(kind="payroll", project="b", payload="x")
    return client


def read_kinds(browser: Browser, path: str = REFRESH) -> set[str]:
    page = browser.get(path)
    assert page.status_code == 200
    return set(re.findall(r"/ui/kinds\?kind=(\w+)", page.text))


def read_time(browser: Browser, path: str) -> str:
    return browser.get(path).text.partition('data-now="')[2].partition('"')[0]


@pytest.mark.usefixtures("shop")
@pytest.mark.parametrize("page", ["?", "kinds?", "kinds?kind=invoice&", "failures?", "workers?", "jobs?status=failed&"])
def test_principals_with_equal_grants_share_a_refresh(queue: Queue, sign_in: SignIn, spy: Spy, page: str) -> None:
    ann, bob = sign_in("ann", "a", "b"), sign_in("bob", "b", "a", scope="ops:read")
    clock = queue.stop_clock()
    counted_at = read_time(ann, f"/ui/{page}part=live")
    assert counted_at and SCANS & set(spy.queries)
    spy.queries.clear()
    clock.advance(1)
    assert read_time(bob, f"/ui/{page}part=live") == counted_at
    assert not SCANS & set(spy.queries)


@pytest.mark.costly
def test_a_refresh_is_at_most_two_seconds_behind_and_a_load_never(sign_in: SignIn, spy: Spy, shop: Client) -> None:
    ann = sign_in("ann", "a")
    assert read_kinds(ann) == {"invoice"}
    shop.enqueue(kind="second", project="a", payload="x")
    assert read_kinds(ann) == {"invoice"}
    spy.seconds += 2
    assert read_kinds(ann) == {"invoice", "second"}
    shop.enqueue(kind="third", project="a", payload="x")
    assert read_kinds(ann, "/ui/kinds") == read_kinds(ann) == {"invoice", "second", "third"}


@pytest.mark.costly
@pytest.mark.usefixtures("shop")
def test_other_grants_and_profiles_share_nothing(engine: Engine, server: RunningServer, sign_in: SignIn) -> None:
    assert read_kinds(sign_in("ann", "a", "b")) == {"invoice", "payroll"}
    assert read_kinds(sign_in("bob", "a")) == {"invoice"}
    with closing(Queue(engine)) as other, closing(Browser(server.url)) as namesake:
        other.principal("ann", "a", "b", conductor=True)
        namesake.post("/ui/sign-in", token=other.shampoo.registry.issue_token("ann", scope="ops:read").token)
        assert read_kinds(namesake) == set()


@pytest.mark.costly
def test_principals_without_grants_share_nothing(sign_in: SignIn, spy: Spy) -> None:
    for name in ("ann", "bob"):
        sign_in(name).get("/ui/workers?part=live")
    assert spy.queries.count("list_workers") == 2


@pytest.mark.costly
@pytest.mark.usefixtures("shop")
def test_a_revocation_applies_to_the_next_refresh(queue: Queue, sign_in: SignIn) -> None:
    ann = sign_in("ann", "a", "b")
    assert read_kinds(ann) == {"invoice", "payroll"}
    queue.shampoo.registry.revoke("ann", "b")
    assert read_kinds(ann) == {"invoice"}
    for token in queue.shampoo.registry.tokens():
        queue.shampoo.registry.revoke_token(token.token_id)
    assert ann.get(REFRESH).status_code == 401


@pytest.mark.costly
@pytest.mark.usefixtures("shop")
def test_a_grant_that_is_held_only_during_a_count_reaches_nobody(queue: Queue, sign_in: SignIn, spy: Spy) -> None:
    ann, bob = sign_in("ann", "a"), sign_in("bob", "a")
    spy.before_count.append(lambda: queue.shampoo.registry.grant("ann", "b"))
    spy.after_count.append(lambda: queue.shampoo.registry.revoke("ann", "b"))
    assert read_kinds(ann) == read_kinds(bob) == {"invoice"}


@pytest.mark.costly
@pytest.mark.usefixtures("shop")
def test_a_form_shows_in_the_next_refresh_on_another_replica(engine: Engine, sign_in: SignIn) -> None:
    ann = sign_in("ann", "*")
    with RunningServer(engine.url) as replica, closing(Browser(replica.url)) as second_tab:
        second_tab.client.cookies = ann.client.cookies
        assert "Resume" not in second_tab.get(REFRESH).text
        assert ann.post("/ui/kinds", kind="invoice", action="pause").status_code == 303
        assert "Resume" in second_tab.get(REFRESH).text


@pytest.mark.costly
@pytest.mark.usefixtures("shop")
@pytest.mark.parametrize(
    ("path", "error", "counts"),
    [(REFRESH, None, 1), ("/ui/kinds", None, 2), (REFRESH, Unavailable, 2), (REFRESH, asyncio.CancelledError, 2)],
)
def test_requests_that_arrive_during_a_count_share_one(
    sign_in: SignIn, spy: Spy, monkeypatch: pytest.MonkeyPatch, path: str, error: type[BaseException], counts: int
) -> None:
    first, *others = [sign_in(f"user{number}", "a") for number in range(4)]
    arrivals = threading.Semaphore(0)
    read_last_form = Outcomes.read_last_form

    async def note_arrival(outcomes: Any) -> str:
        arrivals.release()
        return await read_last_form(outcomes)

    def let_others_arrive() -> None:
        monkeypatch.setattr(Outcomes, "read_last_form", note_arrival)
        pages.extend(pool.submit(read_kinds, browser, path) for browser in others)
        assert all(arrivals.acquire(timeout=60) for _ in others)
        if error:
            raise error

    pages: list[Any] = []
    spy.before_count.append(let_others_arrive)
    with ThreadPoolExecutor(len(others)) as pool:
        assert (first.get(path).status_code == 200) == (error is None)
    assert [page.result() for page in pages] == [{"invoice"}] * len(others)
    assert spy.queries.count("count_jobs") == counts


@pytest.mark.costly
def test_only_the_latest_results_are_kept(sign_in: SignIn, spy: Spy) -> None:
    ann = sign_in("ann", "a")
    for number in (*range(shared_queries.MAX_RESULTS + 1), 0):
        ann.get(f"/ui/failures?part=live&kind=k{number}")
    assert spy.queries.count("group_failures") == shared_queries.MAX_RESULTS + 2
