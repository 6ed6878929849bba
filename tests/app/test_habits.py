"""What people bring from other queues gets an error that names our spelling."""

import re
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from shampoo_queue import App, Defer, Fail, Release, ShampooError
from shampoo_queue.app.loading import load_worker
from shampoo_queue.contract.errors import ConfigurationError, JobFailed
from tests.support.cli import Cli
from tests.support.queue import Queue

if TYPE_CHECKING:
    from decimal import Decimal


def send(to: str) -> None: ...


@pytest.fixture
def app(queue: Queue) -> Iterator[App]:
    with closing(App(queue.engine.url, profile=queue.profile)) as app:
        app.job(send)
        yield app


MISTAKES: dict[str, tuple[Callable[[Any, Any], object], str]] = {
    "delay": (lambda _app, job: job.delay("ada"), ".enqueue("),
    "apply_async": (lambda _app, job: job.apply_async(["ada"]), ".options("),
    "task": (lambda app, _job: app.task, "@app.job"),
    "get": (lambda _app, job: job.enqueue("ada").get(), ".result("),
    "max_retries": (lambda app, _job: app.job(max_retries=3)(send), "max_attempts=4"),
    "retries": (lambda _app, job: job.options(retries=3), "max_attempts=4"),
    "timeout": (lambda app, _job: app.worker.handles("k", timeout=3)(send), "use time_limit"),
    "default": (lambda _app, _job: App(defaults={"timeout": 3}), "use time_limit"),  # type: ignore[arg-type]
    "rate_limit": (lambda app, _job: app.job(rate_limit="10/s")(send), "shampoo kind limit KIND --rate"),
    "bare wrapper": (lambda app, _job: app.job(lambda *args: send(*args)), "functools.wraps"),
    "queue": (lambda app, _job: app.client.enqueue(kind="k", queue="high"), "--kind"),
    "option as argument": (lambda _app, job: job.enqueue("ada", priority=1), ".options(priority=...)"),
    "object": (lambda app, _job: app.client.enqueue(kind="k", payload={"a": app}), "its ID"),
    "bytes": (lambda app, _job: app.client.enqueue(kind="k", payload=b"a"), "or a dict or list"),
    "large": (lambda _app, job: job.enqueue("x" * 2_000_000), "store the data elsewhere"),
}


@pytest.mark.parametrize("name", MISTAKES)
def test_error_names_our_spelling(app: App, name: str) -> None:
    make_mistake, remedy = MISTAKES[name]
    with pytest.raises((AttributeError, ShampooError), match=re.escape(remedy)):
        make_mistake(app, app.jobs["send"])


def with_session(function: Callable[..., None]) -> Any:
    return wraps(function)(lambda *args, **kwargs: function("session", *args, **kwargs))


def test_refusal_names_a_decorator_that_may_supply_an_argument(app: App) -> None:
    def ship(session: str, order_id: int, count: int = 1) -> None: ...
    def bill(session: Queue, order_id: int) -> None: ...

    job = app.job(with_session(ship))
    mistakes: list[Callable[[], object]] = [
        lambda: job.enqueue(5),
        lambda: job.enqueue(5, 2),
        lambda: app.job(with_session(bill)),
    ]
    for make_mistake in mistakes:
        with pytest.raises(ShampooError, match="if a decorator supplies an argument, call"):
            make_mistake()
    mistakes = [app.jobs["send"].enqueue, lambda: job.enqueue("session", 5, "two")]
    for make_mistake in mistakes:
        with pytest.raises(ShampooError) as refusal:
            make_mistake()
        assert "decorator" not in str(refusal.value)


def test_a_habit_is_no_alias(app: App) -> None:
    assert not hasattr(app.jobs["send"], "delay")
    with pytest.raises(AttributeError, match="'App' object has no attribute 'other'"):
        _ = app.other  # type: ignore[attr-defined]


def test_payload_that_is_not_json_fails_with_an_example(app: App) -> None:
    job_id = app.client.enqueue(kind="send", payload="ada").job_id
    app.run(burst=True, signals=False)
    with pytest.raises(JobFailed, match=re.escape('must be a JSON object of its arguments, such as {"to": ...}')):
        app.handle(job_id).result()


def test_timeout_names_the_server(app: App, queue: Queue) -> None:
    with pytest.raises(TimeoutError, match=re.escape(f"in profile {queue.profile} on {app.queue.url}")):
        app.jobs["send"].enqueue("ada").result(timeout=0)


@pytest.mark.parametrize(
    ("command", "ours"),
    [("worker", "work"), ("jobs", "job list"), ("dashboard", "serve"), ("retry", "job retry"), ("logs", "job log")],
)
def test_unknown_command_names_ours(queue: Queue, command: str, ours: str) -> None:
    result = Cli(queue).run(command, "argument", "--flag")
    assert result.status == 2 and f"'shampoo {ours}" in result.err


def test_web_application_is_not_taken_for_an_app(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    source = "from shampoo_queue import App\njobs = App()\nclass Flask:\n def __call__(self): ...\napp = Flask()\n"
    (tmp_path / "habit_site.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(ConfigurationError, match=r"a Flask object.*web application.*shampoo work habit_site:jobs"):
        load_worker("habit_site:app")


def test_app_without_jobs_is_told_to_import_them(queue: Queue) -> None:
    with (
        closing(App(queue.engine.url, profile=queue.profile)) as app,
        pytest.raises(ConfigurationError, match="import"),
    ):
        app.run(burst=True)


@pytest.mark.parametrize("annotations", [{}, {"return": None}, {"return": Any}], ids=str)
@pytest.mark.parametrize("decision", [Release(), Defer(), Fail(), Release], ids=repr)
def test_returned_decision_fails_the_job(app: App, decision: object, annotations: dict[str, Any]) -> None:
    def charge() -> object:
        return decision

    charge.__annotations__ = annotations
    handle = app.job(charge).enqueue()
    app.run(burst=True)
    with pytest.raises(JobFailed, match=r"charge returned \w+: raise it instead"):
        handle.result(timeout=0)


@pytest.mark.parametrize("starts_with", ["run", "command"])
def test_worker_warns_of_an_import_for_type_checkers(
    app: App, queue: Queue, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, starts_with: str
) -> None:
    @app.job
    def total(amount: Decimal) -> None: ...

    handle = app.jobs["send"].enqueue("ada")
    if starts_with == "run":
        app.run(burst=True)
    else:
        monkeypatch.setattr("shampoo_queue.cli.subcommands.services.work.load_worker", lambda _target: app)
        Cli(queue).run("work", "shop:app", "--burst")
    assert caplog.text.count("will fail: job total: name 'Decimal' is not defined") == 1
    assert handle.info().status == "completed"


@pytest.mark.parametrize("option", ["unique_key", "group"])
@pytest.mark.parametrize(
    ("value", "warns"),
    [("mail:{to}", True), ("{x}:{to.host}", True), ("{to!r}", True), ("{total}", False), ("{shop}:to", False)],
)
def test_option_that_looks_like_a_template_warns(
    option: str, value: str, warns: bool, caplog: pytest.LogCaptureFixture
) -> None:
    options: Any = {option: value}
    App().job(**options)(send)
    assert (f".options({option}=" in caplog.text) == warns
