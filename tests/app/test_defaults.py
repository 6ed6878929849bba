"""`App(defaults=...)`, and options that are rejected."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from shampoo_queue import App, ConfigurationError, Defer, JobDefaults, JobFailed, current_job
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.options import JOB_OPTIONS, SCHEDULE_OPTIONS


def break_down() -> None:
    raise KeyError


def test_decorator_replaces_defaults_and_options_replace_both() -> None:
    app = App(defaults={"priority": 1, "max_attempts": 3, "no_retry_on": KeyError})
    plain = app.job(kind="plain")(break_down)
    own = app.job(kind="own", priority=2, no_retry_on=None)(break_down)
    with app.testing() as inline:
        handles = [plain.enqueue(), own.enqueue(), own.options(priority=3, max_attempts=5).enqueue()]
        inline.drain()
        jobs = [handle.info() for handle in handles]
    assert [(job.priority, job.attempts) for job in jobs] == [(1, 1), (2, 3), (3, 5)]


@pytest.mark.costly
def test_scheduled_jobs_get_the_defaults() -> None:
    app = App(defaults={"priority": 7})
    app.job(kind="tick", cron="* * * * *")(lambda: None)
    with app.testing() as inline:
        assert {job.priority for job in inline.drain(120)} == {7}


@pytest.mark.costly
def test_default_ttl_fails_a_late_job_and_releases_its_cleanup() -> None:
    app = App(defaults={"ttl_seconds": 10})
    step = app.job(kind="step")(lambda: "done")
    with app.testing() as inline:
        parent = step.options(delay_seconds=60).enqueue()
        late = step.options(after=[parent]).enqueue()
        cleanup = step.options(after_any=[late], ttl_seconds=None).enqueue()
        inline.drain(120)
        assert (parent.result(), cleanup.result()) == ("done", "done")
        with pytest.raises(JobFailed, match="ttl_seconds"):
            late.result()


def test_defaults_that_do_not_fit_a_job_are_left_out() -> None:
    app = App(defaults={"max_memory_mb": 100, "group": "g", "group_limit": 2, "delay_seconds": 60})
    job = app.job(group=None, run_at=datetime(2020, 1, 1, tzinfo=UTC))(break_down)
    with app.testing():
        info = job.enqueue().info()
    assert info.status == "queued"
    assert info.group is None


@pytest.mark.parametrize(
    ("defaults", "message"),
    [
        ([("priority", 1)], "must be a dict"),
        ({"tries": 3}, "cannot have 'tries': choose from .*max_attempts"),
        ({"unique_key": "a"}, "cannot have 'unique_key'"),
        ({"max_attempts": 101}, "from 1 to 100: .* raise Defer"),
        ({"lease_seconds": None}, "lease_seconds must be"),
        ({"retry_on": "KeyError"}, "retry_on must be"),
    ],
)
def test_invalid_defaults_fail_at_once(defaults: Any, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        App(defaults=defaults)


def test_defaults_have_every_job_option_that_jobs_can_share() -> None:
    shared = set(SCHEDULE_OPTIONS) - {"unique_key", "unique_until", "label"}
    assert JobDefaults.__optional_keys__ & JOB_OPTIONS.keys() == shared


@pytest.mark.parametrize(
    ("settings", "message"),
    [({"max_attempts": 101}, "raise Defer"), ({"retry_on": 3}, "retry_on"), ({"cron": "61 * * * *"}, "bad minute")],
)
def test_rejected_decoration_registers_nothing(app: App, settings: Any, message: str) -> None:
    with pytest.raises((ConfigurationError, InvalidArgument), match=message):
        app.job(**{"cron": "* * * * *", **settings})(break_down)
    assert app.job(cron="* * * * *")(break_down).kind == "break_down"


@pytest.mark.costly
def test_options_in_seconds_take_a_timedelta() -> None:
    minute = timedelta(minutes=1)
    app = App(defaults={"time_limit": minute, "ttl_seconds": 9 * minute}, unknown_argument_seconds=minute)

    @app.job(backoff=[minute], lease_seconds=minute)
    def wait() -> None:
        if current_job().attempts == 1:
            raise ValueError
        raise Defer(delay_seconds=3 * minute)

    with app.testing() as inline:
        handle = wait.options(delay_seconds=1.5 * minute).enqueue()
        delays = []
        for seconds in (0, 91, 73):
            inline.drain(seconds=seconds)
            job = handle.info()
            assert job.due_at
            delays.append((job.due_at - job.changed_at).total_seconds())
    assert delays == [90, pytest.approx(60, rel=0.21), 180]
