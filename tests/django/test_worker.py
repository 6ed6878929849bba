"""The backend's options, the system checks and `manage.py shampoo_work`."""

from importlib import import_module
from typing import Any
from unittest.mock import patch

import pytest
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError
from django.test import override_settings

from shampoo_queue import App, Client, Unavailable
from shampoo_queue.contract.errors import RequestRejected
from shampoo_queue.django import execution
from shampoo_queue.django.compat import DJANGO_API
from tests.django.helpers import BACKEND, IMMEDIATE, Site, api
from tests.support.queue import Clock


def list_problems(deploy: bool = False) -> set[str]:
    messages = checks.run_checks(include_deployment_checks=deploy)
    return {message.id for message in messages if message.id.startswith("shampoo")}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"URL": "redis://:secret@host"}, "unknown option .*URL.*choose from .* url"),
        ({"project": 7}, "project must be a non-empty string"),
        ({"enqueue_on_commit": "no"}, "True or False"),
        ({"setup": print}, "dotted path"),
        ({"isolate_tests": 0}, "True or False"),
        ({"unknown_task_seconds": -1}, "at least 0"),
        ({"retries": 2}, "unknown option 'retries'.*max_attempts"),
        ({"runs_in": "async"}, "thread or process"),
        ({"max_memory_mb": 100}, "needs runs_in='process'"),
        ({"backoff": 3}, "backoff must be a list"),
    ],
)
def test_bad_option_fails_the_check_and_the_enqueue(site: Site, options: dict[str, Any], message: str) -> None:
    site.configure(**options)
    assert list_problems() == {"shampoo.E002"}
    with pytest.raises(ImproperlyConfigured, match=message):
        site.tasks.echo.enqueue()


def test_other_checks(site: Site) -> None:
    assert list_problems() == set()
    assert list_problems(deploy=True) == {"shampoo.W002"}
    site.configure(queues=(), url="redis://unreachable.invalid")
    assert list_problems(deploy=True) == {"shampoo.W001"}
    with override_settings(INSTALLED_APPS=[]):
        assert [message.id for message in api.default_task_backend.check()] == ["shampoo.E001"]


@pytest.mark.parametrize(("options", "problems"), [({}, {"shampoo.W003"}), ({"transaction_mode": "immediate"}, set())])
@pytest.mark.usefixtures("site")
def test_sqlite_file_must_wait_for_its_lock(options: dict[str, str], problems: set[str]) -> None:
    with patch.dict(settings.DATABASES["other"], NAME="db.sqlite3", OPTIONS=options):
        assert list_problems() == problems


def test_any_queue_name(site: Site) -> None:
    site.configure(queues=())
    site.tasks.send_mail.enqueue()
    site.tasks.echo.using(queue_name="x" * 57).enqueue("long")
    with pytest.raises(DJANGO_API.InvalidTask, match="at most 57 characters"):
        site.tasks.echo.using(queue_name="x" * 58)
    site.work()
    assert site.tasks.calls == ["mail"]
    site.work("--queue", "x" * 57)
    assert site.tasks.calls == ["mail", ("long",)]


def test_command_rejects_what_it_cannot_run(site: Site) -> None:
    with pytest.raises(CommandError, match="choose from default, mail"):
        site.work("--queue", "mial")
    with pytest.raises(CommandError, match="one of: default, second"):
        site.work("--backend", "immediate")
    with pytest.raises(SystemExit, match="2"):
        site.work("--concurrency", "0")
    with override_settings(TASKS={"default": IMMEDIATE}), pytest.raises(CommandError, match="no backend"):
        site.work()


def test_only_backend_needs_no_option(site: Site) -> None:
    with override_settings(TASKS={"default": IMMEDIATE, "jobs": {"BACKEND": BACKEND, "OPTIONS": site.connection}}):
        assert site.run(site.tasks.echo_async.using(backend="jobs"), 3).return_value == 3


def test_worker_leaves_the_tasks_of_other_projects(site: Site) -> None:
    site.queue.principal("everywhere", "*")
    result = site.tasks.echo.enqueue()
    site.configure(principal="everywhere", project=None)
    site.work()
    assert site.client.job(result.id).status == "queued"


def test_retry_waits_for_the_backoff(site: Site, clock: Clock) -> None:
    site.configure(max_attempts=2, backoff=[100])
    result = site.run(site.tasks.succeed_on, 2)
    assert (result.status, len(result.errors), result.finished_at) == ("READY", 1, None)
    clock.advance(120)
    site.work()
    result.refresh()
    assert (result.status, result.attempts) == ("SUCCESSFUL", 2)


@pytest.mark.costly
def test_huge_error_is_cut_before_the_receivers_get_it(site: Site) -> None:
    lengths = []

    def receive(task_result: Any, **_: Any) -> None:
        lengths.append(len(task_result.errors[0].traceback))

    site.tasks.api.signals.task_finished.connect(receive)
    assert site.run(site.tasks.fail, "verbose").status == "FAILED"
    assert 0 < lengths[0] < 200_000


def test_reason_and_error_are_masked(site: Site) -> None:
    result = site.run(site.tasks.fail, "secret")
    assert site.client.job(result.id).reason == "OSError: password=***"
    assert result.errors[0].traceback.endswith("OSError: password=***\n")


def test_defer_uses_no_attempt(site: Site) -> None:
    result = site.run(site.tasks.postpone)
    assert (result.status, result.attempts, result.errors) == ("READY", 0, [])


@pytest.mark.parametrize("name", ["swallow", "swallow_async"])
def test_swallowed_decision_decides_the_outcome(site: Site, name: str) -> None:
    results = [getattr(site.tasks, name).enqueue(decision) for decision in ("defer", "release", "fail")]
    site.work()
    jobs = [site.client.job(result.id) for result in results]
    assert [(job.status, job.attempts) for job in jobs] == [("delayed", 0), ("retrying", 1), ("failed", 1)]


@pytest.mark.parametrize("error", [Unavailable, RequestRejected])
def test_task_waits_if_its_job_cannot_be_read(site: Site, clock: Clock, error: type[Exception]) -> None:
    result = site.tasks.echo.enqueue()
    with patch.object(Client, "job", side_effect=error()):
        site.work()
    job = site.client.job(result.id)
    assert (job.status, job.attempts, site.tasks.calls) == ("delayed", 0, [])


def test_time_limit_fails_at_once(site: Site) -> None:
    site.configure(time_limit=0.05)
    result = site.run(site.tasks.outlast_the_lease)
    assert (result.status, result.attempts) == ("FAILED", 1)


def test_receiver_that_raises_changes_nothing_and_nothing_is_kept(site: Site) -> None:
    def receive(**kwargs: Any) -> None:
        raise RuntimeError

    site.tasks.fail.enqueue("plain")
    DJANGO_API.signals.task_started.connect(receive)
    try:
        assert site.run(site.tasks.echo).status == "SUCCESSFUL"
    finally:
        DJANGO_API.signals.task_started.disconnect(receive)
    assert not execution._endings


def test_worker_knows_the_tasks_that_the_urlconf_imports(site: Site) -> None:
    # `call_command` skips the system checks, which import the URLconf. So do the processes that a worker starts.
    job = site.client.enqueue(kind="django:default", project="shop", payload={"task": "tests.django.shop.urls.greet"})
    with override_settings(ROOT_URLCONF="tests.django.shop.urls"):
        site.work()
    assert site.client.job(job.job_id).result == '"hello"'


def test_task_of_the_backport_gets_its_classes_signals_and_exceptions(site: Site) -> None:
    backport = pytest.importorskip("django_tasks")
    task = site.tasks.from_the_backport
    received = []

    def receive(task_result: Any, **kwargs: Any) -> None:
        received.append(task_result.status)

    for name in ("task_enqueued", "task_started", "task_finished"):
        getattr(import_module("django_tasks.signals"), name).connect(receive)
    result = site.run(task)
    assert received == ["READY", "RUNNING", "FAILED"]
    assert type(result) is type(task.get_result(result.id)) is backport.TaskResult
    assert result.errors[0].traceback.endswith("OutOfStock: django_tasks.base\n")
    with pytest.raises(backport.exceptions.TaskResultDoesNotExist):
        task.get_result("missing")
    with pytest.raises(backport.exceptions.InvalidTaskError):
        task.using(queue_name="unknown")


def add_enqueue_hook(app: App) -> None:
    app.on_enqueue(dict)


def add_startup_hook(app: App) -> None:
    app.worker.on_startup(dict)


@pytest.mark.parametrize(("setup", "warnings"), [("add_enqueue_hook", 1), ("add_startup_hook", 0)])
def test_enqueue_hook_gets_a_warning(site: Site, caplog: pytest.LogCaptureFixture, setup: str, warnings: int) -> None:
    site.configure(setup=f"{__name__}.{setup}")
    site.work()
    assert caplog.text.count("on_enqueue") == warnings
