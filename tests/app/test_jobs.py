"""Arguments, results, options and handles of typed jobs."""

import asyncio
import json
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from http import HTTPMethod, HTTPStatus
from math import inf
from types import ModuleType
from typing import Annotated, Any
from uuid import UUID, uuid4

import pytest
from pydantic import BaseModel, Field, field_validator

from shampoo_queue import App, ConfigurationError, JobFailed, ToolError, current_job
from shampoo_queue.contract.errors import InvalidArgument, ResultNotStored
from shampoo_queue.worker.inline import InlineWorker
from tests.app.helpers import echo_of

pytestmark = pytest.mark.usefixtures("inline")


class Order(BaseModel):
    order_id: UUID = Field(alias="orderId")
    card: str = ""
    note: bytes = b"text"

    @field_validator("card")
    @classmethod
    def check_card(cls, card: str) -> str:
        if card:
            raise ValueError(f"{card} is not valid")
        return card


@dataclass
class Line:
    price: Decimal
    at: datetime
    data: bytes = b"\xff"


def add(a: int, b: int = 1) -> int:
    return a + b


def test_payload_and_result_are_plain_json(app: App) -> None:
    job = app.job(add)
    assert job(2, 3) == 5
    assert json.loads(app.queue.ops.job(job.enqueue(2, b=3).job_id, payload=True).payload or "") == {"a": 2, "b": 3}
    job_id = app.client.job_create(kind="add", payload='{"a": 4}').job_id
    assert job.handle(job_id).result() == app.handle(job_id).result() == 5


@pytest.mark.costly
def test_values_keep_their_types(app: App) -> None:
    values = [Order(orderId=uuid4()), Line(Decimal("1.10"), datetime.now(UTC)), b"\xff", inf, "text", 2**70, False]
    cases = [(set[int], {1}), (int | None, None), (None, {"a": [1]}), *((type(value), value) for value in values)]
    for annotation, value in cases:
        assert app.job(kind=str(annotation))(echo_of(annotation)).enqueue(value).result() == value


@pytest.mark.parametrize("value", [float("nan"), inf, {"a": [-inf]}])
def test_nan_and_infinity_need_an_annotation(app: App, value: object) -> None:
    job = app.job(echo_of(None))
    with pytest.raises(InvalidArgument, match=r"value.*: NaN and infinity need a float annotation"):
        job.enqueue(value)
    assert job.enqueue(["NaN", "Infinity", 0.1]).result() == ["NaN", "Infinity", 0.1]


def test_no_argument_name_is_reserved(app: App) -> None:
    @app.job
    def clash(self: int, kind: int, *, priority: int, model_config: int, _hidden: int) -> int:
        return self + kind + priority + model_config + _hidden

    assert clash.enqueue(self=1, kind=1, priority=1, model_config=1, _hidden=1).result() == 5


def test_bad_arguments_create_nothing(app: App) -> None:
    job: Any = app.job(add)
    for call, message in [
        (lambda: job.enqueue("x"), "a: Input should be a valid integer"),
        (lambda: job.enqueue(), "missing a required argument: 'a'"),
        (lambda: job.enqueue_many([(1,), {"a": 1, "c": 2}]), "'c'"),
        (lambda: job.enqueue_many([1]), "tuple of arguments"),
        (lambda: job.options(prio=1), "unknown option 'prio'"),
        (lambda: job.options(time_limit=5), "time_limit cannot differ between calls: set it in @app.job"),
        (lambda: app.job(echo_of(None)).enqueue(uuid4()), "value: .*JSON"),
    ]:
        with pytest.raises(InvalidArgument, match=message):
            call()  # type: ignore[no-untyped-call]
    assert not app.client.job_claim()


def test_bad_payload_fails_at_once_and_names_fields_but_not_values(app: App) -> None:
    job = app.job(echo_of(Order))
    handle = job.handle(app.client.job_create(kind="echo", payload='{"value": {"card": "hunter2"}}').job_id)
    with pytest.raises(JobFailed, match=r"value\.orderId: Field required; value\.card"):
        handle.result()
    assert handle.info().attempts == 1
    assert "hunter2" not in repr(handle.info())


def test_bad_result_is_not_retried(app: App) -> None:
    def odd() -> Any:
        return object()

    handle = app.job(odd).enqueue()
    with pytest.raises(JobFailed, match="invalid result"):
        handle.result()
    assert handle.info().attempts == 1


@pytest.mark.parametrize(
    ("value", "stored", "changed"),
    [
        ((1, {2}), [1, [2]], "a value of type set"),
        ({7: Decimal("1.50")}, {"7": "1.50"}, "a key of type int"),
        ({"a": [None, Decimal(1)]}, {"a": [None, "1"]}, "a value of type Decimal"),
        (datetime(2026, 1, 2), "2026-01-02T00:00:00", "a value of type datetime"),
        ([HTTPStatus.OK], [200], "a value of type HTTPStatus"),
        ({HTTPMethod.GET: 1}, {"GET": 1}, "a key of type HTTPMethod"),
    ],
)
def test_function_never_returns_a_changed_result(app: App, value: object, stored: object, changed: str) -> None:
    with app.batch("all") as batch:
        handle = app.job(kind="loose")(lambda: value).options(batch=batch).enqueue()
    reads: list[Any] = [handle.result, lambda: asyncio.run(handle.aresult()), lambda: list(batch.results())]
    for read in reads:
        with pytest.raises(ResultNotStored, match=f"JSON changes {changed}: annotate the function's return type"):
            read()
    assert handle.info().status == "completed"
    assert app.handle(handle.job_id).result() == app.client.result(handle.job_id) == stored


def test_unannotated_result_may_be_plain_json_or_a_tuple(app: App) -> None:
    value: object = {"a": (1, 2.5, None, True, "b")}
    handle = app.job(kind="loose")(lambda: value).enqueue()
    assert handle.result() == {"a": [1, 2.5, None, True, "b"]}
    assert not handle.info().reason


@pytest.mark.parametrize(
    ("value", "problem"),
    [([object()], "cannot be converted"), ("x" * 2**20, "limit"), (iter([1]), "iterator")],
    ids=[0, 1, 2],
)
def test_job_completes_although_its_unannotated_result_cannot_be_stored(app: App, value: object, problem: str) -> None:
    handle = app.job(kind="loose")(lambda: value).enqueue()
    with pytest.raises(ResultNotStored, match=f"has completed, but the result was not stored: .*{problem}"):
        handle.result()
    assert (handle.info().status, handle.info().attempts) == ("completed", 1)


def test_none_is_not_stored(app: App) -> None:
    handle = app.job(echo_of(None)).enqueue(None)
    assert handle.result() is None
    assert not handle.info().result


def test_unsupported_functions_are_rejected_when_decorated(app: App) -> None:
    def generate() -> Iterator[int]:
        yield 1

    app.job(add)
    for function, message in [
        (add, "already has a handler"),
        (generate, "does not yield"),
        ("name", "kind="),
        (lambda *values: None, "values is variadic"),
        (lambda value, /: None, "positional-only"),
        (lambda self: None, "is a method"),
        (lambda value=Field(1): None, "Annotated"),  # noqa: B008
        (echo_of(threading.Thread), "Thread"),
        (echo_of(Annotated[Order, Field(discriminator="shape")]), "'shape': annotate it"),
    ]:
        with pytest.raises(ConfigurationError, match=message):
            app.job(function)  # type: ignore[call-overload]


METHODS = """
from functools import cache, wraps

class Images:
    def purge(cls, keep_days=30): ...  # as @app.job sees it below @classmethod
    def count(self, cls): return cls
    def annotated(cls: str): return cls
    def static(cls): return cls
    def second(name, cls=None): return name
    @classmethod
    def bound(cls, name): return name

def plain(cls): return cls

def nest():
    return lambda cls: cls

def decorate(function):
    return wraps(function)(lambda **arguments: function(**arguments))
"""


def find_method(expression: str) -> Any:
    names: dict[str, Any] = {}
    exec(METHODS, names)
    return eval(expression, names)


@pytest.mark.parametrize("method", ["Images.purge", "cache(Images.purge)", "classmethod(Images.purge)"])
def test_unbound_class_method_is_rejected(app: App, method: str) -> None:
    with pytest.raises(ConfigurationError, match="purge is a class method: remove cls"):
        app.job(find_method(method))


@pytest.mark.usefixtures("inline")
@pytest.mark.parametrize(
    "function",
    [
        "Images().count",
        "decorate(Images().count)",
        "Images.annotated",
        "staticmethod(Images.static)",
        "Images.second",
        "Images.bound",
        "plain",
        "nest()",
    ],
)
def test_other_parameters_may_be_named_cls(app: App, function: str) -> None:
    assert app.job(kind="k")(find_method(function)).enqueue("cat").result() == "cat"


def test_annotation_may_be_defined_later(app: App, monkeypatch: pytest.MonkeyPatch) -> None:
    job = app.job(echo_of("Later"))
    with pytest.raises(ConfigurationError, match="'Later' is not defined"):
        job.enqueue(1)
    monkeypatch.setattr("tests.app.helpers.Later", int, raising=False)
    assert job.enqueue(1).result() == 1


LATER_CLASS = """
import dataclasses, functools

def logged(function):
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))

@app.on_enqueue
def describe(point: Point | None = None) -> None: ...

@app.job
def first(points: list[Point]) -> Point | None:
    return points[0]

@app.job
@logged
def echo(point: Point) -> Point:
    return point

@dataclasses.dataclass
class Point:
    x: int
"""


def test_unquoted_annotation_may_be_defined_later(app: App, monkeypatch: pytest.MonkeyPatch) -> None:
    module = ModuleType("points")
    monkeypatch.setitem(sys.modules, "points", module)
    vars(module)["app"] = app
    exec(compile(LATER_CLASS, "points.py", "exec", dont_inherit=True), vars(module))
    point = module.Point(1)
    assert module.first.enqueue([point]).result() == point
    assert module.echo.enqueue(point).result() == point


def test_options_override_defaults_for_one_copy(app: App) -> None:
    job = app.job(priority=3, delay_seconds=60)(add)
    handles = [job.options(run_at=datetime(2020, 1, 1, tzinfo=UTC)).enqueue(1), job.enqueue(1)]
    records = [handle.info() for handle in handles]
    assert [(record.status, record.priority) for record in records] == [("queued", 3), ("delayed", 3)]


def test_rejected_bulk_job_does_not_hide_the_others(app: App) -> None:
    with pytest.raises(ToolError) as caught:
        app.job(echo_of(str)).enqueue_many([("small",), ("x" * 2**20,)])
    assert caught.value.result[0].result() == "small"


def test_direct_call_has_a_current_job(app: App) -> None:
    @app.job
    def inner() -> str:
        current_job().progress(0.5)
        return current_job().kind

    @app.job
    async def outer() -> str:
        return inner()

    assert inner() == "inner"
    assert asyncio.run(outer()) == outer.enqueue().result() == "outer"
    with pytest.raises(RuntimeError):
        current_job()


def test_traceback_starts_in_the_application(app: App) -> None:
    with pytest.raises(JobFailed) as caught:
        app.job(kind="divide", max_attempts=1)(lambda: 1 / 0).enqueue().result()
    assert __file__ in caught.value.traceback.splitlines()[1]


def test_timeout_names_the_error_of_a_job_that_is_being_retried(app: App, inline: InlineWorker) -> None:
    handle = app.job(kind="divide", backoff=[3600])(lambda: 1 / 0).enqueue()
    inline.drain(seconds=1)
    due_at = f"{handle.info().due_at:%Y-%m-%d %H:%M:%S} UTC"
    with pytest.raises(TimeoutError, match=f"attempt 1 failed with ZeroDivisionError.*next attempt is due at {due_at}"):
        app.client.result(handle.job_id, timeout=0)


def test_timeout_suggests_a_worker_for_an_unclaimed_job(app: App) -> None:
    with pytest.raises(TimeoutError, match=r"is a worker running for kind 'add'.*shampoo explain"):
        app.client.result(app.job(add).enqueue(1).job_id, timeout=0)


def test_handle_accepts_a_uuid(app: App) -> None:
    job = app.job(add)
    job_id = UUID(job.enqueue(1).job_id)
    assert job.handle(job_id).result() == app.handle(job_id).result() == 2


def test_unknown_setting_lists_the_worker_options_too(app: App) -> None:
    with pytest.raises(InvalidArgument, match=r"'tries'.* backoff, .*cron"):
        app.job(tries=3)(add)  # type: ignore[call-overload]


@pytest.mark.parametrize("settings", [{"priority": 1000}, {"concurrency": 0}, {"cron": "often"}, {"retries": 1}])
def test_invalid_setting_names_the_job_and_its_file(app: App, settings: dict[str, Any]) -> None:
    def sync_prices() -> None: ...

    with pytest.raises((InvalidArgument, ConfigurationError), match=r"sync_prices \(test_jobs\.py:\d+\): "):
        app.job(**settings)(sync_prices)


def test_plain_wrapper_of_an_async_function_is_explained(app: App) -> None:
    with pytest.raises(JobFailed, match="async def"):
        app.job(kind="wrapped")(lambda: asyncio.sleep(0)).enqueue().result()


def test_cancel(app: App) -> None:
    handle = app.job(add).enqueue(1)
    assert handle.cancel("not needed")
    assert not handle.cancel()
    with pytest.raises(JobFailed, match="not needed"):
        handle.result()


def test_client_encodes_a_dict_payload(app: App) -> None:
    app.client.enqueue(kind="add", payload={"a": 1})
    app.client.create_many([{"kind": "add", "payload": {"a": 2}}])
    with pytest.raises(InvalidArgument, match="payload cannot be encoded"):
        app.client.enqueue(kind="add", payload={"a": object()})
    assert [claim.payload for claim in app.client.claim_many(3)] == ['{"a":1}', '{"a":2}']


def test_one_call_can_raise_or_lower_max_attempts(app: App) -> None:
    job = app.job(kind="k", max_attempts=2, backoff=[])(lambda: 1 / 0)
    handles = [job.enqueue(), job.options(max_attempts=1).enqueue(), job.options(max_attempts=5).enqueue()]
    app.run(burst=True)
    assert [(handle.info().attempts, handle.info().max_attempts) for handle in handles] == [(2, 2), (1, 1), (5, 5)]
    with pytest.raises(InvalidArgument, match=r"unknown option 'attempts'.* max_attempts"):
        app.job(attempts=2)(add)  # type: ignore[call-overload]


def test_local_principal_can_use_any_project(app: App) -> None:
    job = app.job(kind="k")(lambda: 1)
    assert job.options(project="other").enqueue().result() == 1
    assert job.options(project="batch").enqueue_many([()])[0].info().project == "batch"
    assert asyncio.run(job.options(project="async").aenqueue()).cancel()
    with pytest.raises(InvalidArgument, match="project"):
        job.options(project="x" * 500).enqueue()
    app.job(kind="nightly", cron="0 0 * * *", project="reports")(lambda: None)
    app.run(burst=True)
    assert [schedule["project"] for schedule in app.client.schedules()] == ["reports"]
