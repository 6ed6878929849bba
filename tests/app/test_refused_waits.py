"""A job cannot wait inside a step, or after an enqueue that its next run would repeat."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

import pytest

from shampoo_queue import App, Batch, Job, current_job
from shampoo_queue.app import JobFunction
from shampoo_queue.contract import JobInfo
from tests.app.helpers import run

pytestmark = pytest.mark.second_run

type Wait = Callable[[Job, Batch], Any]
type Mail = JobFunction[[], None, None]

IN_STEP = "is inside a step, which would run again after the wait: call that step's function directly"
AFTER_ENQUEUE = "follows an enqueue, which the job's next run would repeat: make the enqueue a step"

each_wait = pytest.mark.parametrize(
    "wait",
    [
        lambda job, _batch: job.receive("approval"),
        lambda job, batch: job.wait(batch),
        lambda job, batch: job.try_step("wait", job.wait, batch),
    ],
    ids=["receive", "wait", "try_step"],
)


@pytest.fixture
def sent() -> list[str]:
    return []


@pytest.fixture
def mail(app: App, sent: list[str]) -> Mail:
    @app.job
    def mail() -> None:
        sent.append("mail")

    return mail


def close_batch(app: App) -> Batch:
    with app.batch("empty") as batch:
        return batch


def call_in_pool(function: Callable[[], Any]) -> Any:
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function).result()


def assert_refused(job: JobInfo, reason: str) -> None:
    assert (job.status, job.attempts) == ("failed", 1)
    assert reason in str(job.reason)


@each_wait
@pytest.mark.parametrize(
    "call",
    [lambda function: function(), call_in_pool, lambda function: call_in_pool(partial(copy_context().run, function))],
    ids=["directly", "in a pool", "with the context"],
)
def test_step_cannot_wait_even_if_it_need_not(app: App, wait: Wait, call: Callable[[Any], Any]) -> None:
    def work() -> None:
        job = current_job()
        job.try_step("agent", call, partial(wait, job, close_batch(app)))

    job = run(app, work, "approval", max_attempts=3)
    assert_refused(job, IN_STEP)
    assert not job.steps


def go_on(job: Job) -> None:
    job.step("pay", str)


def raise_own_error(_job: Job) -> None:
    raise ConnectionError


@pytest.mark.parametrize("then", [repr, go_on, raise_own_error, lambda job: job.receive("other")])
@pytest.mark.parametrize("call", [lambda function: function(), call_in_pool], ids=["directly", "in a pool"])
def test_step_that_catches_the_refusal_is_not_stored(
    app: App, call: Callable[[Any], Any], then: Callable[[Job], Any]
) -> None:
    def agent(job: Job) -> None:
        with suppress(Exception):
            call(partial(job.receive, "approval"))
        then(job)

    def work() -> None:
        with suppress(Exception):
            current_job().try_step("agent", agent, current_job())
        current_job().receive("later")

    job = run(app, work, max_attempts=3)
    assert_refused(job, f"job.receive('approval') {IN_STEP}")
    assert not job.steps


def test_step_beside_a_refused_one_is_stored(app: App) -> None:
    async def work() -> None:
        job, is_refused = current_job(), asyncio.Event()

        async def ask() -> None:
            try:
                await job.areceive("approval")
            finally:
                is_refused.set()

        await asyncio.gather(job.astep("pay", is_refused.wait), job.astep("ask", ask))

    job = run(app, work, max_attempts=3)
    assert_refused(job, IN_STEP)
    assert job.steps == ["pay"]


def test_task_may_wait_beside_a_step(app: App) -> None:
    async def work() -> list[Any]:
        job, has_answer = current_job(), asyncio.Event()

        async def ask() -> Any:
            answer = await job.areceive("approval")
            has_answer.set()
            return answer

        return list(await asyncio.gather(job.astep("pay", has_answer.wait), ask()))

    assert run(app, work, "approval").result == "[true,true]"


@each_wait
def test_pool_may_wait_outside_of_steps(app: App, wait: Wait) -> None:
    def work() -> None:
        job = current_job()
        job.step("before", str)
        call_in_pool(partial(wait, job, close_batch(app)))

    assert run(app, work, "approval").status == "completed"


@each_wait
@pytest.mark.parametrize("call", [lambda function: function(), call_in_pool], ids=["directly", "in a pool"])
def test_job_cannot_wait_after_an_enqueue_even_if_it_need_not(
    app: App, mail: Mail, sent: list[str], wait: Wait, call: Callable[[Any], Any]
) -> None:
    def work() -> None:
        mail.enqueue()
        with suppress(Exception):
            call(partial(wait, current_job(), close_batch(app)))

    assert_refused(run(app, work, "approval", max_attempts=3), AFTER_ENQUEUE)
    assert sent == ["mail"]


@pytest.mark.parametrize(
    "enqueue",
    [
        lambda _job, mail: mail.enqueue_many([()]),
        lambda _job, mail: mail.options(unique_key="mail").enqueue(),
        lambda job, _mail: job.client.enqueue(kind="mail"),
        lambda job, _mail: job.client.job_create(kind="mail", project=job.project),
        lambda job, _mail: job.client.call("job_enqueue", {"kind": "mail", "project": job.project}),
    ],
    ids=["many", "unique", "client", "tool", "call"],
)
def test_every_way_to_enqueue_counts(app: App, mail: Mail, enqueue: Callable[[Job, Mail], Any]) -> None:
    def work() -> None:
        enqueue(current_job(), mail)
        current_job().receive("approval")

    assert_refused(run(app, work), AFTER_ENQUEUE)


def test_enqueue_in_another_task_counts(app: App, mail: Mail) -> None:
    async def work() -> None:
        await asyncio.gather(mail.aenqueue())
        await current_job().areceive("approval")

    assert_refused(run(app, work), AFTER_ENQUEUE)


@pytest.mark.parametrize(
    "actions,is_allowed",
    [
        ("load:a enqueue save:a", True),
        ("load:a save:a enqueue load:a save:a", True),
        ("load:a enqueue load:b save:a enqueue save:b", True),
        ("load:a enqueue", False),
        ("load:a enqueue save:b", False),
        ("enqueue load:a save:a", False),
        ("enqueue load:a enqueue save:a", False),
        ("load:a enqueue save:a enqueue", False),
    ],
)
def test_only_a_value_that_was_loaded_before_the_enqueue_clears_it(
    app: App, mail: Mail, actions: str, is_allowed: bool
) -> None:
    def work() -> None:
        job = current_job()
        for action in actions.split():
            match action.split(":"):
                case ["load", name]:
                    job.load(name)
                case ["save", name]:
                    job.save(name, 1)
                case _:
                    mail.enqueue()
        job.receive("approval")

    job = run(app, work, "approval")
    assert (job.status == "completed", AFTER_ENQUEUE in str(job.reason)) == (is_allowed, not is_allowed)


@pytest.mark.costly
def test_enqueues_that_no_run_repeats_may_come_before_a_wait(app: App, mail: Mail, sent: list[str]) -> None:
    @app.job
    def work() -> None:
        job = current_job()
        job.step("mail", mail.enqueue)
        job.client.enqueue(kind="mail", request_id="0b0e6d3e-5c0a-4f5e-9d57-2f1f6f1c7a10")
        with app.batch("mails") as batch:
            mail.options(batch=batch).enqueue()
            mail.enqueue_many([()])
        mail.options(after=[batch]).enqueue()
        job.wait(batch)
        job.receive("approval")
        mail.enqueue()

    with app.testing() as worker:
        handle = work.enqueue()
        worker.drain()
        handle.send("approval")
        worker.drain()
        assert (handle.info().status, len(sent)) == ("completed", 6)


@pytest.mark.parametrize("is_async", [False, True])
def test_middleware_may_enqueue_and_wait_in_each_run(app: App, mail: Mail, is_async: bool) -> None:
    @app.worker.middleware
    def audit(job: Job) -> Iterator[None]:
        if job.kind == "work":
            mail.enqueue()
            if not is_async:
                job.receive("before")
        yield
        if job.kind == "work" and not is_async:
            mail.enqueue()
            job.receive("after")

    def plain() -> None:
        current_job().receive("approval")

    async def on_loop() -> None:
        await current_job().areceive("approval")

    assert run(app, on_loop if is_async else plain, "before", "approval", "after").status == "completed"
