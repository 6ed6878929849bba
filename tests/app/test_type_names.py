"""The error for a value that JSON cannot hold names its type, and never quotes it."""

from dataclasses import make_dataclass
from typing import Any

import pytest

from shampoo_queue import App, JobFailed, ShampooError
from tests.app.helpers import echo_of

pytestmark = pytest.mark.usefixtures("inline")


class Card:
    def __repr__(self) -> str:
        return "hunter2"


def describe_result(app: App, annotation: object, value: object) -> str:
    def produce() -> object:
        return value

    produce.__annotations__ = {"return": annotation} if annotation else {}
    with pytest.raises(ShampooError) as caught:
        app.job(produce).enqueue().result()
    return str(caught.value)


@pytest.mark.parametrize("annotation", [dict, None])
def test_nested_type_is_named(app: App, annotation: object) -> None:
    message = describe_result(app, annotation, {"hunter2": [Card()]})
    assert f"{__name__}.Card" in message
    assert "hunter2" not in message and ".item()" not in message


def test_module_tells_two_classes_apart(app: App) -> None:
    sent, declared = (make_dataclass("Order", []) for _ in range(2))
    sent.__module__, declared.__module__ = "shop", __name__
    assert f"shop.Order would arrive as {__name__}.Order" in describe_result(app, declared, sent())


@pytest.fixture
def numpy() -> Any:
    import numpy  # here, because `make test` collects this module without it

    return numpy


@pytest.mark.integration
@pytest.mark.parametrize(
    ("annotation", "name", "wrap"),
    [
        (bool, "bool", lambda value: value),
        (list[int], "int64", lambda value: [value]),
        (dict, "int64", lambda value: {"total": value}),
        (dict, "int64", lambda value: {value: "total"}),
        (None, "float32", lambda value: {"mean": value}),
        (list[float], "ndarray", lambda value: value),
    ],
)
def test_numpy_value_gets_its_remedy(app: App, numpy: Any, annotation: object, name: str, wrap: Any) -> None:
    value = wrap(getattr(numpy, name)(1))
    with pytest.raises(ShampooError) as as_argument:
        app.job(echo_of(annotation)).enqueue(value)
    for message in (describe_result(app, annotation, value), str(as_argument.value)):
        assert f"numpy.{name}" in message
        assert ".item() or .tolist()" in message


@pytest.mark.integration
def test_numpy_value_of_a_raw_handler_gets_its_remedy(app: App, numpy: Any) -> None:
    app.worker.handles("k")(lambda _job: {"has_gaps": numpy.bool(True)})
    with pytest.raises(JobFailed, match=r"numpy\.bool .*\.item\(\)"):
        app.handle(app.client.enqueue(kind="k").job_id).result()
