"""Jobs that an app declares and another program runs."""

from contextlib import closing

import pytest

from shampoo_queue import App, Worker
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument
from shampoo_queue.worker.inline import InlineWorker
from tests.support.queue import Queue


def greet(name: str) -> dict[str, str]:
    raise AssertionError("this runs elsewhere")


def test_worker_leaves_the_job_for_another_program(connected: App) -> None:
    remote = connected.job(runs_in="elsewhere", max_attempts=2)(greet)
    own = connected.job(kind="own")(lambda: remote.enqueue("Ada").job_id).enqueue()
    assert connected.run(burst=True).completed == 1
    claim = connected.client.job_claim(kind="greet")
    assert (claim.payload, claim.total_attempts, claim.meta.max_attempts) == ('{"name":"Ada"}', 1, 2)
    connected.client.complete(claim, result={"greeting": "Hello"})
    assert remote.handle(own.result()).result() == {"greeting": "Hello"}


def test_job_stays_in_its_tenants_project(queue: Queue) -> None:
    client = queue.principal("c", "default", "acme", conductor=True)
    with closing(App(queue.engine.url, profile=queue.profile, principal="c", projects=["*"])) as app:
        remote = app.job(runs_in="elsewhere")(greet)
        app.job(kind="own")(lambda: remote.enqueue("Ada").job_id).options(project="acme").enqueue()
        app.run(burst=True)
    assert client.job_claim(kind="greet").meta.project == "acme"


def test_test_claims_the_job_and_its_follow_up_runs(app: App, inline: InlineWorker) -> None:
    waiting = app.job(runs_in="elsewhere", ttl_seconds=60)(greet).enqueue("Ada")
    follow_up = app.job(kind="own")(lambda: "done").options(after=[waiting]).enqueue()
    assert inline.drain() == []
    with pytest.raises(TimeoutError):
        follow_up.result()
    claim = app.client.job_claim(kind="greet")
    assert inline.drain() == []
    app.client.complete(claim, result={})
    assert follow_up.result() == "done"


def test_job_expires_in_a_test_that_lets_the_time_pass(app: App, inline: InlineWorker) -> None:
    waiting = app.job(runs_in="elsewhere", ttl_seconds=60)(greet).enqueue("Ada")
    assert inline.drain(seconds=61) == []
    assert waiting.info().status == "failed"


def test_schedule_creates_the_job(app: App) -> None:
    app.job(kind="report", runs_in="elsewhere", cron="0 * * * *")(lambda: None)
    with app.testing() as worker:
        assert worker.drain(seconds=3_600) == []
        assert app.client.job_claim().kind == "report"


def test_defaults_for_workers_are_left_out_and_options_are_refused() -> None:
    app = App(defaults={"runs_in": "process", "max_memory_mb": 100, "time_limit": 5, "priority": 3})
    with pytest.raises(ConfigurationError, match="time_limit has no effect with runs_in='elsewhere'"):
        app.job(runs_in="elsewhere", time_limit=5)(greet)
    with app.testing():
        assert app.job(runs_in="elsewhere")(greet).enqueue("Ada").info().priority == 3


def test_kind_is_valid_and_has_one_declaration(app: App) -> None:
    app.job(runs_in="elsewhere")(greet)
    app.job(kind="own")(greet)
    with pytest.raises(ConfigurationError, match="already declared with runs_in='elsewhere'"):
        app.worker.handles("greet")(print)
    with pytest.raises(ConfigurationError, match="already has a handler"):
        app.job(kind="own", runs_in="elsewhere")(greet)
    with pytest.raises(InvalidArgument, match="kind"):
        app.job(kind="k" * 65, runs_in="elsewhere")(greet)
    with pytest.raises(ConfigurationError, match=r"is for @app\.job"):
        Worker().handles("greet", runs_in="elsewhere")(print)


def test_worker_says_why_it_has_nothing_to_run() -> None:
    with closing(App("memory://elsewhere", defaults={"runs_in": "elsewhere"})) as app:
        app.job(greet)
        with pytest.raises(ConfigurationError, match="every job of this app has runs_in='elsewhere'"):
            app.run(burst=True)
        with pytest.raises(ConfigurationError, match="'greet' has runs_in='elsewhere'"):
            app.run(burst=True, kinds=["greet"])
