"""The rules that every form follows. The forms are found on the pages, so a new one is tested too."""

import asyncio
import json
import re
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx2
import pytest
from starlette.routing import Route

from shampoo_queue.server import ui
from shampoo_queue.server.service import ServerConfig, ToolService
from shampoo_queue.server.ui import outcomes
from tests.server.ui.helpers import MARKUP, Browser, PageForm, SignIn, check_page, read_flash
from tests.support.http_server import RunningServer
from tests.support.queue import Queue

TEMPLATES = Path(ui.__file__).with_name("templates")
SESSION_PATHS = ("/ui/sign-in", "/ui/sign-out")


class Subjects:
    """Each method but `outdate` prepares a page with forms, and returns its path."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._boss = queue.principal("boss", "p", conductor=True)
        self._kind = self._batch_id = self._job_id = self._lane_id = ""

    def queued_job(self, **options: Any) -> str:
        self._kind += "k"
        self._job_id, self._lane_id = self._boss.enqueue(kind=self._kind, project="p", **options).job_id, ""
        return f"/ui/jobs/{self._job_id}"

    def delayed_job(self) -> str:
        return self.queued_job(delay_seconds=600)

    def running_job(self) -> str:
        path = self.queued_job()
        self._boss.job_claim(kind=self._kind)
        return path

    def deferred_job(self) -> str:
        path = self.queued_job()
        self._boss.defer(self._boss.job_claim(kind=self._kind), delay_seconds=600)
        return path

    def failed_job(self) -> str:
        path = self.running_job()
        self._boss.job_complete(job_id=self._job_id, outcome="failed")
        return path

    def kind(self) -> str:
        self.queued_job()
        return f"/ui/kinds?kind={self._kind}"

    def schedule(self) -> str:
        self._boss.add_schedule("nightly", "0 3 * * *", kind="scheduled", project="p")
        return "/ui/schedules"

    def bulk_cancel(self) -> str:
        self.queued_job()
        return f"/ui/bulk/cancel?kind={self._kind}"

    def bulk_prioritize(self) -> str:
        self.queued_job()
        return f"/ui/bulk/prioritize?kind={self._kind}"

    def bulk_retry(self) -> str:
        self.failed_job()
        return f"/ui/bulk/retry?kind={self._kind}"

    def bulk_run_now(self) -> str:
        self.delayed_job()
        return f"/ui/bulk/run-now?kind={self._kind}&status=delayed"

    def open_batch(self) -> str:
        self._batch_id = self._boss.batch_create("b", project="p").batch_id
        self.queued_job(after=[self._batch_id])
        return f"/ui/batches/{self._batch_id}"

    def open_lane(self) -> str:
        quorum_id = self._queue.shampoo.registry.quorum_open("p")
        self._lane_id = self._boss.lane_create(quorum_id=quorum_id, branch="lanes/plan/task").lane_id
        return f"/ui/lanes/{self._lane_id}"

    def submitted_lane(self) -> str:
        path = self.open_lane()
        self._boss.lane_set_state(lane_id=self._lane_id, state="in_progress")
        self._boss.lane_review(lane_id=self._lane_id, decision="submit")
        return path

    def rejected_lane(self) -> str:
        path = self.submitted_lane()
        self._boss.lane_review(lane_id=self._lane_id, decision="request-changes")
        return path

    def plan(self) -> str:
        self.submitted_lane()
        self._boss.lane_note(lane_id=self._lane_id, key="diff:0", text="+change")
        return "/ui/plans/plan"

    def principals(self) -> str:
        self._queue.shampoo.registry.issue_token("boss")
        return "/ui/principals"

    def outdate(self) -> None:
        """Change the newest job or lane, and bring it back to a state in which its forms would work.

        The newest batch ends instead, because none can be opened again.
        """
        boss, ops = self._boss, self._queue.shampoo.ops
        if self._batch_id:
            boss.batch_close(self._batch_id)
            return
        if self._lane_id:
            state = boss.lane(self._lane_id).review_state
            for decision in ("request-changes", "submit") if state == "pending" else ("submit", "request-changes"):
                boss.call("lane_review", {"lane_id": self._lane_id, "decision": decision})
            return
        status = boss.job(self._job_id).status
        if status != "failed":
            ops.cancel(self._job_id, "for a moment")
        ops.retry(self._job_id)
        if boss.job(self._job_id).status == "delayed":
            ops.run_now(self._job_id)
        claim = boss.job_claim(kind=self._kind)
        if status == "failed":
            boss.fail(claim)
        elif status != "claimed":
            boss.release(claim, delay_seconds=600)


SUBJECTS = [name for name in vars(Subjects) if not name.startswith(("_", "outdate"))]


@pytest.fixture
def ada(sign_in: SignIn) -> Browser:
    return sign_in("ada", "*", "p")


@pytest.fixture
def replica(queue: Queue) -> Iterator[RunningServer]:
    """A second server for the same queue, which does not wait for a pause to end."""
    with RunningServer(queue.engine.url, retry_seconds=0) as server:
        yield server


@pytest.fixture
def subjects(queue: Queue) -> Subjects:
    return Subjects(queue)


def list_forms(browser: Browser, path: str) -> list[PageForm]:
    """Return a page's forms, without those that would end the browser's session."""
    response = browser.get(path)
    (token_id,) = re.findall(r"signed in with token ([^\"]+)", response.text)
    return [
        form for form in check_page(response).forms if form.action not in SESSION_PATHS and token_id not in form.action
    ]


def type_into(field: str) -> str:
    return {"priority": "7", "message": "approval", "value": json.dumps(MARKUP)}.get(field, MARKUP)


def each_form(browser: Browser, prepare: Callable[[], str]) -> Iterator[PageForm]:
    """Yield each form of a page, filled in, and each for a subject of its own."""
    forms = list_forms(browser, prepare())
    assert forms
    for index in range(len(forms)):
        form = (list_forms(browser, prepare()) if index else forms)[index]
        form.values |= {field: type_into(field) for field in form.fields}
        yield form


def count_changes(queue: Queue) -> Counter[tuple[str, str]]:
    """Count the events, notes and priorities of each job, lane, kind and token, ended batches and paused schedules."""
    changes = Counter((event.event, event.entity_id) for event in queue.shampoo.history(limit=1_000))
    changes.update({("note", key): len(value) for key, (_, value) in queue.contents().items() if "notes:" in key})
    changes.update(("ended", batch.batch_id) for batch in queue.shampoo.ops.batches().batches if batch.ended)
    changes.update(("priority", job.job_id) for job in queue.shampoo.ops.jobs().entries if job.priority)
    schedules = queue.shampoo.client("boss").schedules()
    changes.update(("paused", row["name"]) for row in schedules if row["status"] == "paused")
    return changes


def test_every_form_is_among_those_tested(queue: Queue, ada: Browser, subjects: Subjects) -> None:
    paths = {form.action.partition("?")[0] for name in SUBJECTS for form in list_forms(ada, getattr(subjects, name)())}
    service = ToolService(queue.engine.url, ServerConfig())
    routes = [
        route for route in ui.build_routes(service) if isinstance(route, Route) and "POST" in (route.methods or ())
    ]
    asyncio.run(service.backend.close())
    assert {route.path for route in routes if not any(map(route.path_regex.match, paths))} == set(SESSION_PATHS)
    by_hand = {path.name: path.read_text().count('method="post"') for path in TEMPLATES.iterdir()}
    assert +Counter(by_hand) == {"_macros.html": 1, "_base.html": 1, "sign_in.html": 2}, "use the macro `form`"


@pytest.mark.costly
@pytest.mark.parametrize("name", SUBJECTS)
def test_form_acts_once_when_two_replicas_get_it_and_when_it_is_reloaded(
    queue: Queue, ada: Browser, subjects: Subjects, server: RunningServer, replica: RunningServer, name: str
) -> None:
    for form in each_form(ada, getattr(subjects, name)):

        def send(url: str, form: PageForm = form) -> httpx2.Response:
            return ada.client.post(url + form.action, data=form.values)

        before = count_changes(queue)
        with ThreadPoolExecutor() as pool:
            first, second = pool.map(send, (server.url, replica.url))
        assert set((count_changes(queue) - before).values()) == {1}, form
        after = queue.contents()
        messages = {read_flash(ada.follow(response)) for response in (first, second, send(replica.url), first)}
        assert len(messages) == 1 and not re.search("Rejected|Nothing|already|0 jobs", messages.pop()), form
        assert queue.contents() == after, form


# The other pages' forms name exactly what they change, whatever has happened to it since.
@pytest.mark.costly
@pytest.mark.parametrize(
    "name",
    [name for name in SUBJECTS if name not in ("kind", "schedule", "principals", "bulk_cancel", "bulk_prioritize")],
)
def test_outdated_form_changes_nothing_and_keeps_what_was_typed(
    queue: Queue, ada: Browser, subjects: Subjects, name: str
) -> None:
    for form in each_form(ada, getattr(subjects, name)):
        if form.action.endswith("/note"):
            continue
        subjects.outdate()
        before = count_changes(queue)
        response = ada.send(form)
        assert re.search("Nothing was done|Rejected: lease expired|0 jobs", read_flash(response)), form
        assert count_changes(queue) == before, form
        if "/send/" in form.action:  # a message for one version of a job is not offered to the next
            assert "You had typed" in response.text and "data-kept" not in response.text
        else:
            assert all(is_kept(response, form, field) for field in form.fields), form


@pytest.mark.costly
@pytest.mark.parametrize("name", [name for name in SUBJECTS if name != "principals"])
def test_form_that_is_refused_during_a_pause_says_why_and_keeps_what_was_typed(
    queue: Queue, ada: Browser, subjects: Subjects, replica: RunningServer, name: str
) -> None:
    ada.client.base_url = replica.url
    forms = list_forms(ada, getattr(subjects, name)())
    queue.shampoo.ops.pause_profile()
    for form in forms:
        response = ada.send(form, **{field: type_into(field) for field in form.fields})
        assert "paused" in check_page(response).text, form
        assert all(is_kept(response, form, field) for field in form.fields), form
    queue.shampoo.ops.resume_profile()


def is_kept(response: httpx2.Response, form: PageForm, field: str) -> bool:
    return any(
        each.action == form.action and each.values.get(field) == type_into(field) for each in check_page(response).forms
    )


def test_typed_text_is_shown_if_its_form_is_gone(ada: Browser, subjects: Subjects) -> None:
    path = subjects.submitted_lane()
    form = ada.find_form(path, "Request changes")
    ada.send(ada.find_form(path, "Approve"))
    response = ada.send(form, text=MARKUP)
    assert "data-kept" not in response.text and f"You had typed:{MARKUP}" in check_page(response).text


def test_same_note_can_be_added_again_from_a_new_page(queue: Queue, ada: Browser, subjects: Subjects) -> None:
    path = subjects.open_lane()
    for _ in range(2):
        ada.send(ada.find_form(path, "Add note"), text="ping")
    assert count_changes(queue).total() - len(queue.shampoo.history(limit=1_000)) == 2


def test_form_without_a_version_decides_nothing(ada: Browser, subjects: Subjects) -> None:
    assert ada.submit(f"{subjects.submitted_lane()}/review", decision="approve").startswith("Nothing was done")


def test_final_states_of_a_lane_are_confirmed_first(ada: Browser, subjects: Subjects) -> None:
    confirmations = re.findall(r"<details>.*?</details>", ada.get(subjects.submitted_lane()).text, re.DOTALL)
    for state in ("done", "failed", "cancelled"):
        assert any(f'value="{state}"' in each and "cannot be undone" in each for each in confirmations)


@pytest.mark.parametrize("back", ["//evil.example/ui/", "/ui/../metrics", "/ui/sign-out"])
def test_form_returns_only_to_the_dashboard(ada: Browser, back: str) -> None:
    assert ada.post("/ui/kinds", kind="k", action="pause", back=back).headers["location"].startswith("/ui/?flash=")


def test_only_the_newest_outcomes_are_kept(ada: Browser, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outcomes, "MAX_OUTCOMES", 2)
    posts = [ada.post("/ui/kinds", kind=kind, action="pause") for kind in "abc"]
    assert ["Kind paused" in ada.follow(post).text for post in posts] == [False, True, True]


@pytest.mark.costly
def test_repeat_of_a_form_that_was_interrupted_says_so(
    ada: Browser, subjects: Subjects, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = outcomes.Outcomes._write

    async def stop_before_the_outcome(
        self: outcomes.Outcomes, key: str, outcome: outcomes.Outcome, *flags: str
    ) -> None:
        if outcome.running:
            await write(self, key, outcome, *flags)

    monkeypatch.setattr(outcomes.Outcomes, "_write", stop_before_the_outcome)
    monkeypatch.setattr(outcomes, "_WAIT_SECONDS", 0.1)
    path = subjects.open_lane()
    form = ada.find_form(path, "Add note")
    ada.send(form, text="only once")
    assert read_flash(ada.send(form, text="only once")) == "Still working on it"
    assert ada.get(path).text.count("only once") == 1
