"""The advice on jobs that are waiting, in the guides to job options and to Celery."""

import re
from typing import Any

import pytest

from shampoo_queue import App, Defer
from tests.project.docs.pages import find_block, find_section
from tests.support.cli import Cli
from tests.support.queue import Queue

PAGE = "docs/how-to/job-options.md"


def test_place_in_line_is_known_until_a_group_waits(queue: Queue) -> None:
    command, expression, _none = re.findall(r"`(.+?)`", find_section(PAGE, "Find a job's place in line"))
    client = queue.principal("default", "default", conductor=True)
    app = App(queue.engine.url, profile=queue.profile)
    job_id = queue.create(client, 3, project="default")[-1]
    queue.create(client, kind="other", project="default")
    try:
        assert eval(expression, {"app": app, "job_id": job_id}) == 2
        assert b"2 ahead of it" in Cli(queue).run(*command.replace("JOB_ID", job_id).split()[1:], tty=True).out
        client.enqueue(kind="k", project="default", group="customer 7")
        assert eval(expression, {"app": app, "job_id": job_id}) is None
    finally:
        app.close()


def test_job_that_reads_its_row_can_be_postponed_and_changed() -> None:
    app, row = App(), {"is_due": True, "text": "first"}

    @app.job(max_attempts=1)
    def announce() -> Any:
        if not row["is_due"]:
            raise Defer(delay_seconds=60)
        return row["text"]

    with app.testing() as worker:
        handle = announce.enqueue()
        row.update(is_due=False, text="second")
        worker.drain(100)
        assert handle.info().status == "delayed"
        row.update(is_due=True)
        assert handle.result() == "second"


def test_changes_share_a_fixed_window_and_the_first_arguments(capsys: pytest.CaptureFixture[str]) -> None:
    definitions, _, _ = find_block(PAGE, "python", heading="Sync the latest state").partition("with app.testing()")
    names: dict[str, Any] = {"__name__": "example"}
    exec(definitions.replace('f"customer {customer}"', '"one key"'), names)
    with names["app"].testing() as worker:
        names["customer_changed"](1)
        worker.drain(3)
        names["customer_changed"](2)
        worker.drain(3)
        assert capsys.readouterr().out == "syncing 1\n"
        assert worker.drain() == []


def test_result_of_a_parent_needs_no_wait() -> None:
    app = App()

    @app.job
    def price() -> int:
        return 3

    @app.job(max_attempts=1)
    def invoice(job_id: str) -> int:
        assert price.handle(job_id).info().status == "completed"
        return price.handle(job_id).result()

    with app.testing():
        earlier = price.options(delay_seconds=60).enqueue()
        assert invoice.options(after=[earlier]).enqueue(earlier.job_id).result() == 3
