"""`task_options`, and the same options as defaults of a backend."""

import logging
import re
import sys
import traceback
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from django.core import checks
from django.test import override_settings

from shampoo_queue import ConfigurationError
from shampoo_queue.django import discovery, policies, task_options
from shampoo_queue.django.apps import check_backends
from shampoo_queue.django.compat import api_of
from tests.django.helpers import Site, api
from tests.support.cli import Cli
from tests.support.queue import Clock


@pytest.fixture(autouse=True)
def _forget_options() -> Iterator[None]:
    with patch.dict(policies._options), patch.dict(policies._cron_tasks):
        yield


@pytest.mark.parametrize(
    ("defaults", "own", "attempts"),
    [
        ({}, {}, 1),
        ({}, {"max_attempts": 3}, 3),
        ({"max_attempts": 2}, {}, 2),
        ({"max_attempts": 2}, {"max_attempts": 4}, 4),
        ({"retry_on": OSError}, {"max_attempts": 3}, 1),
        ({"retry_on": OSError}, {"max_attempts": 3, "retry_on": [LookupError]}, 3),
        ({}, {"max_attempts": 3, "no_retry_on": LookupError}, 1),
    ],
)
def test_retries(site: Site, defaults: dict[str, Any], own: Any, attempts: int) -> None:
    site.configure(backoff=[0], **defaults)
    assert task_options(**own)(site.tasks.succeed_on) is site.tasks.succeed_on
    result = site.run(site.tasks.succeed_on.using(priority=1), 99)
    assert (result.status, result.attempts, len(result.errors)) == ("FAILED", attempts, attempts)


@pytest.mark.costly
def test_result_counts_more_attempts_than_a_job_logs(site: Site) -> None:
    task_options(max_attempts=30, backoff=[0])(site.tasks.succeed_on)
    result = site.run(site.tasks.succeed_on, 28)
    assert (result.status, result.attempts, len(result.errors)) == ("SUCCESSFUL", 28, 5)


@pytest.mark.parametrize(
    ("options", "attempts"), [({}, 1), ({"max_attempts": 2}, 2), ({"max_attempts": 2, "retry_on": KeyError}, 1)]
)
def test_time_limit_of_one_task(site: Site, options: Any, attempts: int) -> None:
    task_options(time_limit=timedelta(milliseconds=50), backoff=[0], **options)(site.tasks.outlast_the_lease)
    result = site.run(site.tasks.outlast_the_lease)
    assert (result.status, result.attempts) == ("FAILED", attempts)
    assert "time limit of 0.05 s" in result.errors[-1].traceback


@pytest.mark.costly
def test_alias_has_the_options_of_its_task(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    task = task_options(time_limit=0.05, max_attempts=2, backoff=[0])(site.tasks.outlast_the_lease)
    monkeypatch.setattr(site.tasks, "old_name", task, raising=False)
    payload = {"task": "tests.django.shop.tasks.old_name"}
    job_id = site.client.enqueue(kind="django:default", project="shop", payload=payload).job_id
    site.work()
    result = task.get_result(job_id)
    assert (result.status, result.attempts) == ("FAILED", 2)
    assert "time limit of 0.05 s" in result.errors[-1].traceback


def test_ttl_and_backoff(site: Site, clock: Clock) -> None:
    task_options(ttl_seconds=10)(site.tasks.echo)
    task_options(max_attempts=2)(task_options(backoff=[100])(site.tasks.succeed_on))
    late = site.tasks.echo.enqueue()
    clock.advance(10)
    retried = site.client.job(site.run(site.tasks.succeed_on, 2).id)
    assert site.client.job(late.id).reason == "not started within its ttl_seconds"
    assert retried.due_at and 80 <= (retried.due_at - retried.changed_at).total_seconds() <= 120


def test_each_cron_task_of_a_queue_runs_on_its_own_schedule(site: Site, clock: Clock) -> None:
    site.configure(max_attempts=2)
    task_options(cron="* * * * *")(site.tasks.echo)
    task_options(cron="0 0 29 2 *", timezone="Asia/Tokyo")(site.tasks.postpone)
    task_options(cron="* * * * *")(site.tasks.send_mail)
    task_options(cron="* * * * *")(site.tasks.declared_elsewhere)
    with override_settings(TIME_ZONE="Europe/Berlin"):
        site.work("--queue", "default")
        clock.advance(60)
        site.work("--queue", "default")
    assert site.tasks.calls == [()]
    assert [
        (each["name"], each["project"], each["timezone"], each["options"]["max_attempts"])
        for each in site.client.schedules()
    ] == [
        ("code:tests.django.shop.tasks.echo", "shop", "Europe/Berlin", 2),
        ("code:tests.django.shop.tasks.postpone", "shop", "Asia/Tokyo", 2),
    ]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"max_retries": 3}, "unknown option 'max_retries'.* max_attempts"),
        ({"max_attempts": 0}, "max_attempts must be"),
        ({"retry_on": "OSError"}, "exception class"),
        ({"cron": "daily"}, "invalid cron"),
        ({"cron": "* * * * *"}, "needs a default.*how"),
    ],
)
def test_invalid_option_names_the_task(site: Site, options: Any, message: str) -> None:
    with pytest.raises(ConfigurationError, match=f"task tests.django.shop.tasks.fail: .*{message}"):
        task_options(**options)(site.tasks.fail)


def test_second_schedule_does_not_replace_the_first(site: Site) -> None:
    task_options(cron="0 1 * * *")(site.tasks.declared_elsewhere)
    task_options(max_attempts=2)(site.tasks.declared_elsewhere)
    with pytest.raises(ConfigurationError, match="already has a cron"):
        task_options(cron="30 2 * * 0")(site.tasks.declared_elsewhere)


def test_decorator_below_task_is_explained() -> None:
    with pytest.raises(ConfigurationError, match="above @task"):
        task_options(max_attempts=2)(print)


def test_other_backends_ignore_the_options(site: Site) -> None:
    assert task_options(max_attempts=2, time_limit=1)(site.tasks.declared_elsewhere).enqueue().return_value == "here"


@pytest.mark.parametrize(
    ("defaults", "own", "subjects"),
    [
        ({}, {"retry_on": OSError}, ["tasks.fail has the option 'retry_on'"]),
        ({}, {"backoff": [1]}, ["tasks.fail has the option 'backoff'"]),
        ({"backoff": [1]}, {}, ["TASKS['default'] has the option 'backoff'"]),
        ({"backoff": [1]}, {"max_attempts": 2, "backoff": [2]}, ["TASKS['default'] has the option 'backoff'"]),
        ({"backoff": [1], "retry_on": OSError}, {"max_attempts": 2}, []),
        ({"max_attempts": 2}, {"retry_on": OSError}, []),
        ({"max_attempts": 2, "backoff": [1]}, {"retry_on": OSError}, []),
        ({}, {"retry_on": [], "no_retry_on": OSError}, []),
    ],
)
def test_check_reports_options_that_retry_nothing(site: Site, defaults: Any, own: Any, subjects: list[str]) -> None:
    site.configure(**defaults)
    task_options(**own)(site.tasks.fail)
    task_options(backoff=[1])(site.tasks.declared_elsewhere)
    discovery._declared.pop(site.tasks.declared_elsewhere.module_path, None)  # another test sends it to our backend
    warnings = [each for each in checks.run_checks() if each.id == "shampoo.W005" and "'second'" not in each.msg]
    for warning, subject in zip(warnings, subjects, strict=True):
        assert subject in warning.msg
        assert "max_attempts" in warning.hint


@pytest.mark.usefixtures("site")
def test_annotation_of_a_cron_task_may_be_defined_later() -> None:
    module = {"__name__": "reports"}
    exec(compile("def report() -> Later: ...", "reports.py", "exec", dont_inherit=True), module)
    with patch.dict(discovery._declared):
        task = task_options(cron="0 9 * * *")(api.task(module["report"]))
    assert task in policies.list_cron_tasks()


@pytest.mark.parametrize("name", ["fail", "declared_elsewhere"])
def test_check_counts_tasks_that_may_come_from_another_backend(site: Site, name: str) -> None:
    site.configure(backoff=[1])
    task_options(max_attempts=2)(getattr(site.tasks, name))
    assert not list(check_backends())


def test_check_sees_a_task_beside_a_view(site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "late_urls.py").write_text(
        "from shampoo_queue.django import task_options\n"
        "from tests.django.shop.tasks import fail\n"
        "task_options(max_attempts=2)(fail)\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    site.configure(backoff=[1])
    with override_settings(ROOT_URLCONF="late_urls"), patch.dict(sys.modules):
        assert not [each for each in check_backends() if "'default'" in each.msg]


def test_check_accepts_a_module_as_the_urlconf(site: Site) -> None:
    with override_settings(ROOT_URLCONF=site.tasks):
        assert not list(check_backends())


def test_log_names_the_task_and_has_its_traceback(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    logger = logging.getLogger("shampoo_queue.worker")
    logger.addHandler(caplog.handler)
    try:
        result = site.run(site.tasks.fail, "plain")
    finally:
        logger.removeHandler(caplog.handler)
    assert f"job {result.id} of task tests.django.shop.tasks.fail, attempt 1" in caplog.text
    assert "in fail\n" in caplog.text


@pytest.mark.parametrize(("task", "arguments"), [("fail", ["plain"]), ("fail", ["frozen"]), ("fail_async", [])])
def test_tracebacks_start_at_the_task(site: Site, task: str, arguments: list[str]) -> None:
    tracebacks = []

    def record(**_: Any) -> None:
        tracebacks.append(traceback.format_exc())  # as Django's own receiver logs it

    api_of(site.tasks.fail).signals.task_finished.connect(record)
    try:
        result = site.run(getattr(site.tasks, task), *arguments)
    finally:
        api_of(site.tasks.fail).signals.task_finished.disconnect(record)
    tracebacks.append(result.errors[0].traceback)
    assert [re.findall(r", line \d+, in (\w+)", text) for text in tracebacks] == [[task], [task]]


def test_tasks_whose_workers_crash_do_not_share_a_row_of_failures(site: Site, clock: Clock) -> None:
    site.configure(max_attempts=1)
    tasks = [site.tasks.echo, site.tasks.postpone]
    for task in tasks:
        task.enqueue()
    site.client.claim_many(2, lease_seconds=1)
    clock.advance(1)
    causes = Cli(site.queue).done("failures")["causes"]
    assert sorted((cause["label"], cause["exhausted"]) for cause in causes) == [(task.module_path, 1) for task in tasks]
