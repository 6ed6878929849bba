"""The default project of the jobs and batches that a job creates."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import copy_context
from functools import partial
from typing import Any

import pytest

from scripts.generate import ROOT
from shampoo_queue import App, Job, current_job
from tests.support.cli import Cli
from tests.support.http_server import RunningServer
from tests.support.queue import Queue


def connect(queue: Queue, **settings: Any) -> closing[App]:
    return closing(App(queue.engine.url, profile=queue.profile, principal="c", **settings))


def list_children(queue: Queue) -> list[str]:
    return [job.project for job in queue.shampoo.ops.jobs(kind="child").entries]


@pytest.mark.parametrize(
    ("settings", "run", "parent", "expected"),
    [
        ({"projects": ["*"]}, None, "acme", "acme"),
        ({"projects": ["acme", "shop"]}, None, "acme", "acme"),
        ({"projects": ["*"]}, ["acme"], "acme", "acme"),
        ({}, ["acme", "shop"], "acme", "acme"),
        ({"projects": ["*"]}, None, "", "default"),
        ({"projects": ["*"], "project": "shop"}, None, "acme", "shop"),
        ({"projects": ["acme"]}, None, "acme", "default"),
        ({}, ["acme"], "acme", "default"),
    ],
)
def test_only_an_app_of_several_projects_without_its_own_inherits(
    queue: Queue, settings: dict[str, Any], run: list[str] | None, parent: str, expected: str
) -> None:
    queue.principal("c", "default", "acme", "shop", "", conductor=True).enqueue(kind="split", project=parent)
    with connect(queue, **settings) as app:

        @app.job
        def child() -> None: ...

        @app.job
        def split() -> None:
            child.enqueue()
            child.enqueue_many([()])
            current_job().client.enqueue(kind="child")
            app.batch("b").close()

        app.run(burst=True, projects=run, kinds=["split"])
    assert list_children(queue) == [expected] * 3
    assert [batch.project for batch in queue.shampoo.ops.batches().batches] == [expected]


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"projects": ["*"]}, "acme"),
        ({"projects": ["*"], "project": "shop"}, "shop"),
        ({"projects": ["shop"]}, "default"),
        ({}, "default"),
    ],
)
def test_another_app_inherits_if_it_names_several_projects(
    queue: Queue, settings: dict[str, Any], expected: str
) -> None:
    queue.principal("c", "default", "acme", "shop", conductor=True).enqueue(kind="split", project="acme")
    with connect(queue, projects=["*"]) as app, connect(queue, **settings) as other:
        other.worker.handles("split")(lambda _job: None)

        @app.worker.handles("split")
        def split(_job: Job) -> None:
            other.client.enqueue(kind="child")
            app.client.enqueue(kind="child", project="shop")

        app.run(burst=True)
        app.client.enqueue(kind="child")
    assert list_children(queue)[::-1] == [expected, "shop", "default"]


def run_split(app: App, other: App) -> str:
    """Run a job of the project acme that enqueues through another app, and return the new job's project."""
    child = other.job(kind="child")(lambda: None)

    @app.job
    async def split() -> str:
        return (await child.aenqueue()).job_id

    handle = split.options(project="acme").enqueue()
    if not app.connection.inline:
        app.run(burst=True)
    return child.handle(handle.result(0)).info().project


@pytest.mark.parametrize(
    ("url", "profile", "expected"),
    [("memory://one", "a", "acme"), ("memory://one", "b", "default"), ("memory://two", "a", "default")],
)
def test_another_app_inherits_only_on_the_same_queue(url: str, profile: str, expected: str) -> None:
    app = App("memory://one", profile="a", projects=["*"])
    with closing(app), closing(App(url, profile=profile, projects=["*"])) as other:
        assert run_split(app, other) == expected


@pytest.mark.costly
def test_another_app_inherits_over_http(queue: Queue) -> None:
    queue.principal("c", "default", "acme", conductor=True)
    with RunningServer(queue.engine.url) as server:
        app, other = (
            App(server.url, token=queue.shampoo.registry.issue_token("c").token, projects=["*"]) for _ in range(2)
        )
        with closing(app), closing(other):
            assert run_split(app, other) == "acme"


def test_another_app_inherits_in_a_test() -> None:
    app, other = App(projects=["*"]), App(projects=["*"])
    with app.testing(), other.testing():
        assert run_split(app, other) == "acme"


def test_async_job_inherits_in_a_test() -> None:
    app = App(projects=["*"])

    @app.job
    async def descend(depth: int) -> None:
        if depth:
            await descend.aenqueue(depth - 1)

    with app.testing() as worker:
        descend.options(project="acme").enqueue(2)
        assert [job.project for job in worker.drain()] == ["acme"] * 3


HOOKS = dict.fromkeys(["startup", "on_done", "shutdown"], "default")


def work(queue: Queue, kind: str, settings: dict[str, Any], *options: str, project: str = "acme") -> dict[str, str]:
    """Run a job of tests/app/tenants.py, and return the project of each child."""
    client = queue.principal("default", "default", "acme", "shop", "refused", conductor=True)
    job_id = client.enqueue(kind=kind, project=project, payload="{}").job_id
    environment = {"SETTINGS": json.dumps(settings)}
    result = Cli(queue).process("work", "tests.app.tenants", "--burst", *options, env=environment, cwd=ROOT)
    assert client.job(job_id).status == "completed", result.err
    children = {json.loads(claim.payload)["name"]: claim.meta.project for claim in client.claim_many(100, kind="child")}
    assert result.err.count("an enqueue was refused") == list(children.values()).count("refused")
    return children


@pytest.mark.costly
def test_thread_without_its_jobs_context_must_name_a_project(queue: Queue) -> None:
    refused = dict.fromkeys(["thread", "many", "new batch"], "refused")
    kept = dict.fromkeys(["named", "many in a batch", "copied"], "acme")
    assert work(queue, "threads", {"projects": ["*"]}) == HOOKS | refused | kept


@pytest.mark.costly
def test_executor_of_an_async_job_must_name_a_project(queue: Queue) -> None:
    children = work(queue, "tasks", {}, "--project", "acme", "--project", "shop")
    assert children == HOOKS | {"to_thread": "acme", "executor": "refused"}


@pytest.mark.integration
def test_transaction_in_a_thread_must_name_a_project(queue: Queue) -> None:
    children = work(queue, "transactions", {"projects": ["*"]})
    assert children == HOOKS | {"job": "acme", "thread": "refused", "named": "shop"}


@pytest.mark.integration
def test_threads_and_children_of_a_handler_process_must_name_a_project(queue: Queue) -> None:
    refused = dict.fromkeys(["thread", "thread of other app", "process"], "refused")
    kept = {"other app": "acme", "startup of a handler process": "default"}
    assert work(queue, "processes", {"projects": ["*"]}) == HOOKS | refused | kept


@pytest.mark.costly
@pytest.mark.parametrize("settings", [{}, {"projects": ["*"], "project": "default"}])
def test_thread_of_an_app_with_one_project_for_new_jobs_is_not_refused(queue: Queue, settings: dict[str, Any]) -> None:
    assert set(work(queue, "threads", settings, project="default").values()) == {"default"}


@pytest.mark.parametrize(
    ("settings", "projects", "warnings"), [({"projects": ["*"]}, None, 1), ({}, ["default", "acme"], 1), ({}, None, 0)]
)
def test_thread_beside_a_worker_in_another_program_is_only_warned_once(
    queue: Queue, caplog: pytest.LogCaptureFixture, settings: dict[str, Any], projects: list[str] | None, warnings: int
) -> None:
    client = queue.principal("c", "default", "acme", conductor=True)
    client.create_many([{"kind": "split", "project": "default"}] * 2)
    with connect(queue, **settings) as app, ThreadPoolExecutor(1) as requests:
        enqueue = partial(app.client.enqueue, kind="child")
        app.worker.handles("split")(lambda _job: requests.submit(enqueue).result().job_id)
        app.run(burst=True, projects=projects)
    assert list_children(queue) == ["default"] * 2
    assert [each.levelname for each in caplog.records if "copy_context" in each.message] == ["WARNING"] * warnings


def test_hooks_and_later_calls_beside_such_a_worker_are_not_warned(
    queue: Queue, caplog: pytest.LogCaptureFixture
) -> None:
    queue.principal("c", "default", conductor=True).enqueue(kind="split", project="default")
    with connect(queue, projects=["*"]) as app:
        app.worker.handles("split")(lambda _job: None)
        app.worker.on_startup(lambda: app.client.enqueue(kind="child"))
        app.worker.on_done(lambda _job, _result: app.client.enqueue(kind="child"))
        app.run(burst=True)
        app.client.enqueue(kind="child")
    assert len(list_children(queue)) == 3 and "copy_context" not in caplog.text


@pytest.mark.parametrize(("projects", "refusals"), [(["*"], 2), (None, 0)])
def test_test_refuses_only_the_threads_that_its_job_has_started(
    caplog: pytest.LogCaptureFixture, projects: list[str] | None, refusals: int
) -> None:
    app = App(projects=projects)

    @app.job
    def mail(user: str) -> None: ...

    @app.job
    def newsletter() -> None:
        requests.submit(mail.enqueue, "beside the job").result()
        with ThreadPoolExecutor(2) as pool:
            pool.map(mail.enqueue, ["a", "b"])
            pool.submit(copy_context().run, mail.enqueue, "with the context").result()

    with app.testing() as worker, ThreadPoolExecutor(1) as requests:
        requests.submit(newsletter.enqueue).result()
        assert [job.status for job in worker.drain()] == ["completed"] * (5 - refusals)
    assert [each.levelname for each in caplog.records if "copy_context" in each.message] == ["ERROR"] * refusals
