"""The default project of the jobs and batches that a job creates."""

from contextlib import closing
from typing import Any

import pytest

from shampoo_queue import App, Job, current_job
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


def test_another_app_and_a_named_project_do_not_inherit(queue: Queue) -> None:
    queue.principal("c", "default", "acme", "shop", conductor=True).enqueue(kind="split", project="acme")
    with connect(queue, projects=["*"]) as app, connect(queue, projects=["*"]) as other:
        other.worker.handles("split")(lambda _job: None)

        @app.worker.handles("split")
        def split(_job: Job) -> None:
            other.client.enqueue(kind="child")
            app.client.enqueue(kind="child", project="shop")
            app.client.enqueue(kind="child")

        app.run(burst=True)
        app.client.enqueue(kind="child")
    assert list_children(queue)[::-1] == ["default", "shop", "acme", "default"]


def test_async_job_inherits_in_a_test() -> None:
    app = App(projects=["*"])

    @app.job
    async def descend(depth: int) -> None:
        if depth:
            await descend.aenqueue(depth - 1)

    with app.testing() as worker:
        descend.options(project="acme").enqueue(2)
        assert [job.project for job in worker.drain()] == ["acme"] * 3
