"""For any nested annotation and value, the receiver gets what was sent or the sender gets an error.

`make test-values EXAMPLES=20000` runs more examples.
"""

import os
from dataclasses import field, make_dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Any, NamedTuple, TypedDict, cast
from uuid import UUID, uuid4

from hypothesis import HealthCheck, event, given, settings
from hypothesis import strategies as st
from pydantic import Field, create_model

from shampoo_queue.app.json_format import Codec
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.worker import Fail
from shampoo_queue.worker.handler_results import Unstored
from tests.app.helpers import describe, echo_of

examples = settings(
    max_examples=int(os.environ.get("VALUE_EXAMPLES", "100")),
    deadline=None,
    database=None,
    suppress_health_check=list(HealthCheck),
)


class Color(Enum):
    RED = "red"


class Level(IntEnum):
    LOW = 1


class Shape(NamedTuple):
    """An annotation, values to send as it, and whether all of them must arrive."""

    annotation: Any
    values: st.SearchStrategy[Any]
    ordinary: bool


ZONES = st.sampled_from([None, UTC, timezone(timedelta(hours=5, minutes=30))])
KEYS = [
    Shape(str, st.text(max_size=4), True),
    Shape(int, st.integers(), True),
    Shape(UUID, st.uuids(), True),
    Shape(Color, st.sampled_from(Color), True),
]
SCALARS = [
    *KEYS,
    Shape(bool, st.booleans(), True),
    Shape(float, st.floats(allow_nan=False, allow_infinity=False), True),
    Shape(Decimal, st.decimals(allow_nan=False, allow_infinity=False), True),
    Shape(Level, st.sampled_from(Level), True),
    Shape(date, st.dates(), True),
    Shape(datetime, st.datetimes(timezones=ZONES).map(lambda moment: moment.replace(fold=0)), True),
    Shape(timedelta, st.timedeltas(timedelta(days=-9999), timedelta(days=9999)), True),
    Shape(float, st.floats(), False),
    Shape(bytes, st.binary(max_size=4), False),
    Shape(datetime, st.datetimes(timezones=ZONES), False),
]


def build_model(shape: Shape) -> Shape:
    model: Any = create_model(
        "Model",
        value=(shape.annotation, Field(alias="Value")),
        patch=(shape.annotation | None, None),
        count=(int, 3),
        id=(UUID, Field(default_factory=uuid4)),
    )
    optional = {"patch": st.none() | shape.values, "count": st.integers(2, 3), "id": st.uuids()}
    fields = st.fixed_dictionaries({"Value": shape.values}, optional=optional)
    # Validation would change or reject the values that do not match their annotation.
    return Shape(model, fields.map(lambda values: model.model_construct(**values)), shape.ordinary)


def build_dataclass(shape: Shape) -> Shape:
    cls = make_dataclass(
        "Record", [("value", shape.annotation), ("id", UUID, field(init=False, default_factory=uuid4))]
    )
    return Shape(cls, shape.values.map(cls), shape.ordinary)


def build_typed_dict(shape: Shape) -> Shape:
    cls = cast(Any, TypedDict)("Row", {"a": shape.annotation, "b": int}, total=False)
    return Shape(cls, st.fixed_dictionaries({}, optional={"b": st.integers(), "a": shape.values}), shape.ordinary)


def build_list(shape: Shape) -> Shape:
    return Shape(cast(Any, list)[shape.annotation], st.lists(shape.values, max_size=2), shape.ordinary)


def build_set(shape: Shape) -> Shape:
    return Shape(cast(Any, set)[shape.annotation], st.sets(shape.values, max_size=2), shape.ordinary)


def build_tuple(first: Shape, second: Shape) -> Shape:
    annotation = cast(Any, tuple)[first.annotation, second.annotation]
    return Shape(annotation, st.tuples(first.values, second.values), first.ordinary and second.ordinary)


def build_dict(key: Shape, item: Shape) -> Shape:
    annotation = cast(Any, dict)[key.annotation, item.annotation]
    return Shape(annotation, st.dictionaries(key.values, item.values, max_size=2), item.ordinary)


def nest(shapes: st.SearchStrategy[Shape]) -> st.SearchStrategy[Shape]:
    return st.one_of(
        *(shapes.map(build) for build in (build_model, build_dataclass, build_typed_dict, build_list)),
        st.builds(build_tuple, shapes, shapes),
        st.builds(build_dict, st.sampled_from(KEYS), shapes),
        shapes.map(lambda shape: Shape(shape.annotation | None, st.none() | shape.values, shape.ordinary)),
        st.builds(lambda a, b: Shape(a.annotation | b.annotation, a.values | b.values, False), shapes, shapes),
        st.builds(lambda a, b: Shape(a.annotation, b.values, False), shapes, shapes),
        shapes.map(lambda shape: Shape(Any, shape.values, False)),
    )


SHAPES = st.recursive(st.sampled_from(SCALARS) | st.sampled_from(KEYS).map(build_set), nest, max_leaves=5)


def matches(sent: Any, received: Any) -> bool:
    """Compare two results of `describe`, in which an int may have become a float, and an IntEnum an int."""
    if sent == describe(Level.LOW) and received == describe(1):
        return True
    if not isinstance(sent, tuple | list | dict) or type(sent) is not type(received):
        return bool(sent == received)
    if isinstance(sent, dict) and isinstance(received, dict):
        return sent.keys() == received.keys() and all(matches(sent[key], received[key]) for key in sent)
    if sent[:1] == (int,) and received[:1] == (float,):
        return int(sent[1]) == float(received[1])
    return len(sent) == len(received) and all(map(matches, sent, received, strict=True))


@examples
@given(SHAPES, st.data())
def test_value_arrives_unchanged_or_is_refused(shape: Shape, data: st.DataObject) -> None:
    value = data.draw(shape.values)
    sent = describe(value)
    sender = Codec(echo_of(shape.annotation))
    receiver = Codec(echo_of(shape.annotation))
    try:
        payload = sender.encode_arguments((value,), {})
    except InvalidArgument as error:
        event("argument refused")
        message = error.message
        assert not shape.ordinary
        assert "(): value" in message or " of value" in message
    else:
        assert matches(sent, describe(receiver.decode_arguments(payload)["value"]))
    try:
        result = sender.encode_result(value)
    except Fail:
        assert not shape.ordinary
    else:
        assert not isinstance(result, Unstored)
        assert matches(sent, describe(receiver.decode_result(result.json_text if result else "null")))
    assert describe(value) == sent
