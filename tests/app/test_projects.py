"""Which projects the worker of an app that names none runs, and when it warns of the others."""

import threading
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from shampoo_queue import App, Client, errors
from shampoo_queue.worker.runtime import profile_run
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.support.servers import wait_until

PROJECTS = ["default", "", "shop"]
OPTION = 'App(projects=["*"])'


def send() -> None: ...


@pytest.fixture
def app(queue: Queue) -> Iterator[App]:
    with closing(App(queue.engine.url, profile=queue.profile, principal="w")) as app:
        app.job(send)
        yield app


def create_jobs(queue: Queue, kind: str = "send") -> None:
    queue.principal("c", *PROJECTS, conductor=True).create_many({"kind": kind, "project": name} for name in PROJECTS)


def list_completed(queue: Queue) -> list[str]:
    return sorted(job.project for job in queue.shampoo.ops.jobs().entries if job.status == "completed")


def list_warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [message for message in caplog.messages if OPTION in message]


@pytest.mark.parametrize(
    ("grants", "ran", "warns"),
    [
        (["default", "", "shop"], ["", "default"], True),
        (["default", "*"], ["", "default"], True),
        (["default"], ["default"], False),
        (["", "shop"], ["", "shop"], False),
        (["*"], ["", "default", "shop"], False),
    ],
)
def test_grant_for_default_keeps_the_worker_from_other_projects(
    queue: Queue, app: App, caplog: pytest.LogCaptureFixture, grants: list[str], ran: list[str], warns: bool
) -> None:
    create_jobs(queue)
    queue.principal("w", *grants)
    app.run(burst=True)
    assert list_completed(queue) == ran
    assert ["send" in message and "shop" in message for message in list_warnings(caplog)] == [True] * warns
    assert "no grant" not in caplog.text


def test_remote_worker_keeps_to_default_and_warns(queue: Queue, caplog: pytest.LogCaptureFixture) -> None:
    create_jobs(queue)
    token = queue.shampoo.registry.issue_token("c").token
    with RunningServer(queue.engine.url) as server, closing(App(server.url, token=token)) as app:
        app.job(send)
        app.run(burst=True)
    assert list_completed(queue) == ["", "default"]
    assert len(list_warnings(caplog)) == 1


def test_each_profile_follows_its_own_grants(queue: Queue, app: App) -> None:
    with closing(Queue(queue.engine)) as other:
        for each, grants in ((queue, PROJECTS), (other, ["shop"])):
            create_jobs(each)
            each.principal("w", *grants)
        app.worker.run([queue.shampoo, other.shampoo], "w", burst=True)
        assert (list_completed(queue), list_completed(other)) == (["", "default"], ["shop"])


def test_worker_claims_nothing_until_it_knows_its_grants(
    queue: Queue, app: App, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_jobs(queue)
    queue.principal("w", "shop")
    failures = [errors.Unavailable("down", outcome_unknown=True) for _ in range(4)]
    read = Client.grants

    def read_after_failures(client: Client) -> Any:
        if failures:
            raise failures.pop()
        return read(client)

    monkeypatch.setattr(Client, "grants", read_after_failures)
    app.run(burst=True)
    assert list_completed(queue) == ["shop"]


def test_jobs_of_other_kinds_cause_no_warning(queue: Queue, app: App, caplog: pytest.LogCaptureFixture) -> None:
    create_jobs(queue, "other")
    queue.principal("w", *PROJECTS)
    app.run(burst=True)
    assert not list_warnings(caplog)


def test_project_that_another_worker_serves_causes_no_warning(
    queue: Queue, app: App, caplog: pytest.LogCaptureFixture
) -> None:
    create_jobs(queue)
    assert queue.principal("shop", "shop").job_claim()
    queue.shampoo.client("c").enqueue(kind="send", project="shop")
    queue.principal("w", *PROJECTS)
    app.run(burst=True)
    assert not list_warnings(caplog)


def test_burst_warns_of_the_jobs_that_it_has_created(queue: Queue, app: App, caplog: pytest.LogCaptureFixture) -> None:
    queue.principal("w", *PROJECTS, conductor=True)
    app.job(kind="fan_out")(lambda: app.jobs["send"].options(project="shop").enqueue().job_id).enqueue()
    app.run(burst=True)
    assert len(list_warnings(caplog)) == 1


def test_running_worker_warns_of_each_new_project(
    queue: Queue, app: App, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(profile_run, "HEARTBEAT_SECONDS", 0.02)
    monkeypatch.setattr(profile_run, "GRANT_CHECK_SECONDS", 0.0)
    client = queue.principal("w", "default", "acme", "globex", conductor=True)
    thread = threading.Thread(target=app.run, kwargs={"signals": False})
    thread.start()
    try:
        app.jobs["send"].enqueue().result(60)
        client.enqueue(kind="send", project="acme")
        wait_until(lambda: len(list_warnings(caplog)) == 1, "the worker has warned", 60)
        client.enqueue(kind="send", project="globex")
        wait_until(lambda: len(list_warnings(caplog)) == 2, "the worker has warned again", 60)
    finally:
        app.worker.stop()
        thread.join()
    assert "acme, globex" in list_warnings(caplog)[-1]


def test_start_line_names_the_untagged_jobs(queue: Queue, app: App, caplog: pytest.LogCaptureFixture) -> None:
    queue.principal("w", *PROJECTS)
    with caplog.at_level("INFO", "shampoo_queue"):
        app.run(burst=True)
    assert " projects=default,(untagged) " in caplog.text
