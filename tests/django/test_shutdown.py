"""Each way of running a job, of which a Django task is one, against each way of reacting to a shutdown."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest

from shampoo_queue import App
from shampoo_queue.django import execution
from tests.django.helpers import Site, api
from tests.support.servers import wait_until
from tests.worker import reactions

DJANGO = "django:default"
KINDS = ["thread", "async", "typed thread", "typed async", DJANGO, pytest.param("process", marks=pytest.mark.slow)]

# By `max_attempts`: the job's status, the attempts that it has used, and the types of its errors.
STOPPED = {3: ("queued", 0, []), 1: ("failed", 1, ["Shutdown"])}
OUTCOMES: dict[str, Any] = {
    "returns": STOPPED,
    "returns an invalid result": STOPPED,
    "swallows Lost from progress": STOPPED,
    "swallows Lost from check": STOPPED,
    "lets Lost propagate": STOPPED,
    "raises its own error": STOPPED,
    "wraps Lost in Fail": STOPPED,
    "wraps Lost in Release": STOPPED,
    "wraps its own Lost": STOPPED,
    "fails after swallowing Lost": STOPPED,
    "wraps Lost in Defer": {3: ("queued", 0, []), 1: ("queued", 0, [])},
    "fails without noticing": {3: ("failed", 1, ["Fail"]), 1: ("failed", 1, ["Fail"])},
    "does not notice": {3: ("completed", 1, []), 1: ("completed", 1, [])},
    "raises Fail": {3: ("failed", 1, ["Fail"]), 1: ("failed", 1, ["Fail"])},
    "raises Release": {3: ("queued", 1, ["Release"]), 1: ("failed", 1, ["Release"])},
    "raises Defer": {3: ("queued", 0, []), 1: ("queued", 0, [])},
}


@pytest.mark.parametrize("reaction", OUTCOMES)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("site", "max_attempts"),
    [("direct", 3), ("direct", 1), pytest.param("http", 3, marks=pytest.mark.slow)],
    indirect=["site"],
)
def test_outcome_of_an_interrupted_job(
    site: Site, monkeypatch: pytest.MonkeyPatch, max_attempts: int, kind: str, reaction: str
) -> None:
    monkeypatch.setattr("shampoo_queue.worker.state.leases.REVIEW_SECONDS", 0.01)
    monkeypatch.setattr("shampoo_queue.worker.state.shutdown.INTERRUPT_SECONDS", 60)
    monkeypatch.setattr("shampoo_queue.util.django_state.uses_django", lambda: kind == DJANGO)
    site.configure(max_attempts=max_attempts)
    payload: dict[str, Any] = {"reaction": reaction}
    if kind == DJANGO:
        payload = {"task": site.tasks.react.module_path, "kwargs": payload}
        app = execution.build_app(api.default_task_backend, [])
    else:
        app = App(**api.default_task_backend.config.connection)
        reactions.register(app)
    job_id = site.client.enqueue(kind=kind, project="shop", payload=payload, max_attempts=max_attempts).job_id

    with closing(app), ThreadPoolExecutor(1) as executor:
        run = executor.submit(app.worker.run, app.queue)
        try:
            wait_until(lambda: bool(site.client.job(job_id).progress), "the handler runs")
        finally:
            app.worker.stop(now=True)
        assert run.result().abandoned == 0

    expected = STOPPED if kind == "process" else OUTCOMES[reaction]  # a process is killed before it can react
    if "async" in kind and reaction in ("raises Fail", "raises Release"):  # in place of the cancellation
        expected = STOPPED
    job = site.client.job(job_id)
    assert (job.status, job.attempts, [error.type for error in job.errors]) == expected[max_attempts]
    assert not execution._endings
