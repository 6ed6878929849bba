"""Compare a value with what its receiver would get. `==` is not enough: `True == 1`, and it ignores unset fields."""

import dataclasses
import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping, Sequence
from contextlib import suppress
from datetime import datetime, time
from decimal import Decimal
from functools import lru_cache
from types import NoneType
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

from pydantic import BaseModel

from shampoo_queue.serialization.markers import COMPUTED, UNSET
from shampoo_queue.util.type_names import advise_on_type, name_type

# Integers of up to this many bits skip the JSON round-trip check. The JSON parser rejects only far larger ones.
MAX_EXACT_INT_BITS = 1024

Predicate = Callable[[Any], bool]


class ChangedValue(ValueError):
    """A value would not arrive as it was sent. The message has none of its data, because it may be logged."""

    def __init__(self, path: str, problem: str, remedy: str) -> None:
        super().__init__(f"{path}: {problem}: {remedy}")


def build_exact_test(hint: Any) -> Predicate:
    """Return a quick test for values that JSON cannot change under this annotation. Others need `check_same`."""
    if hint in (str, bool, bytes, NoneType):
        return lambda value: type(value) is hint
    if hint is int:
        return lambda value: type(value) is int and value.bit_length() <= MAX_EXACT_INT_BITS
    if hint is float:
        return lambda value: type(value) is float and math.isfinite(value)
    origin = get_origin(hint)
    members = get_args(hint)
    if origin is Union and len(members) == 2 and members[1] is NoneType:
        is_exact = build_exact_test(members[0])
        return lambda value: value is None or is_exact(value)
    if origin is list and members:
        is_exact = build_exact_test(members[0])
        return lambda value: type(value) is list and all(map(is_exact, value))
    if origin is dict and members[:1] == (str,):
        is_key = build_exact_test(str)
        is_exact = build_exact_test(members[-1])
        return lambda value: type(value) is dict and all(map(is_key, value)) and all(map(is_exact, value.values()))
    return lambda _value: False


def check_same(sent: Any, received: Any, path: str, hint: Any = Any) -> None:
    """Raise `ChangedValue` unless the values are equal, with the same types and the same fields set at every level.

    Five conversions count as the same: an `int` to a `float`, a subclass of `str`, `int` or `float` to its base,
    freezegun's dates to real ones, a tuple to a list where the annotation ``hint`` has a `Sequence`, and a read-only
    mapping such as a `frozendict` to a dict where it has a `Mapping`.
    """
    if type(sent) is tuple and type(received) is list and Sequence in map(_get_class, _list_alternatives(hint)):
        sent = list(sent)
    elif type(received) is dict and _is_frozen_mapping(sent) and Mapping in map(_get_class, _list_alternatives(hint)):
        sent = dict(sent)
    if type(sent) is not type(received):
        _check_conversion(sent, received, path)
    elif isinstance(sent, BaseModel):
        _check_model(sent, received, path)
    elif dataclasses.is_dataclass(sent):
        cls: type = type(sent)
        hints = _get_field_hints(cls)
        for field in dataclasses.fields(sent):
            if field.init or field.compare:
                values = getattr(sent, field.name, None), getattr(received, field.name, None)
                check_same(*values, f"{path}.{field.name}", hints.get(field.name))
    elif isinstance(sent, Mapping):
        _check_members(sent, received, f"a key of {path}")
        item_hints = _list_item_hints(hint)
        for key, value in sent.items():
            check_same(value, received[key], f"{path}[...]", item_hints)
    elif isinstance(sent, set | frozenset):
        _check_members(sent, received, f"a member of {path}")
    elif isinstance(sent, list | tuple | deque) and len(sent) == len(received):
        item_hints = _list_item_hints(hint)
        for index, value in enumerate(sent):
            check_same(value, received[index], f"{path}[{index}]", item_hints)
    elif not _is_equal(sent, received):
        raise _describe_change(sent, path)


def _is_frozen_mapping(value: object) -> bool:
    return type(value) is not dict and isinstance(value, Mapping) and not isinstance(value, MutableMapping)


def _get_class(hint: Any) -> Any:
    return get_origin(hint) or hint


def _list_alternatives(hint: Any) -> list[Any]:
    """Return the members of a union or of a list of annotations, without their `Annotated`."""
    if get_origin(hint) is Annotated:
        return _list_alternatives(get_args(hint)[0])
    if get_origin(hint) is Union:
        hint = list(get_args(hint))
    if isinstance(hint, list):
        return [alternative for member in hint for alternative in _list_alternatives(member)]
    return [hint]


def _list_item_hints(hint: Any) -> list[Any]:
    """Return the annotations that the items of a container may have, such as `int` for ``list[int] | None``."""
    item_hints: list[Any] = []
    for alternative in _list_alternatives(hint):
        item_hints += get_args(alternative) or _get_field_hints(alternative).values()
    return item_hints


@lru_cache(maxsize=1024)
def _get_field_hints(cls: Any) -> dict[str, Any]:
    """Return the annotations of a dataclass, `TypedDict` or named tuple, and none for anything else."""
    with suppress(NameError, TypeError):
        return get_type_hints(cls)
    return {}


def _check_conversion(sent: object, received: object, path: str) -> None:
    if type(sent) is int and type(received) is float and sent == received:
        return
    # Accept a subclass that arrives as its base type, such as Django's SafeString, a StrEnum, or numpy's float64.
    is_subclass = type(received) in (str, int, float) and isinstance(sent, type(received))
    if is_subclass and not isinstance(sent, bool) and _is_equal(sent, received):
        return
    # Treat freezegun's fake date classes as the real ones. In a frozen test, `datetime.now()` returns a fake.
    is_frozen = {type(sent).__module__, type(received).__module__} == {"freezegun.api", "datetime"}
    if is_frozen and isinstance(sent, datetime) == isinstance(received, datetime) and _is_equal(sent, received):
        return
    if isinstance(sent, float) and not math.isfinite(sent):
        remedy = "in a model, also set ser_json_inf_nan='strings'"
        raise ChangedValue(path, "NaN and infinity need a float annotation", remedy)
    sent_name = type(sent).__name__
    if isinstance(received, Iterator):
        raise ChangedValue(path, f"{sent_name} would arrive as an iterator", "annotate it as a list, and pass one")
    received_name = type(received).__name__
    if sent_name == received_name or type(sent).__module__ == "numpy":
        sent_name = name_type(sent)
        received_name = name_type(received)
    remedy = f"pass {received_name}, or use an annotation that reads this JSON as {sent_name}"
    if received_name.startswith(f"{sent_name}["):  # a generic model, created without its parameters
        remedy = f"create it as {received_name}(...)"
    elif isinstance(sent, BaseModel) or dataclasses.is_dataclass(sent):
        remedy = f"name {sent_name} in the annotation, and give each class in a union its own Literal field"
    elif not isinstance(sent, float | str):
        # For a numpy value, advise `.item()` or `.tolist()`. Floats and strings keep the default advice, because
        # converting them would not help.
        remedy = advise_on_type(sent_name, remedy)
    raise ChangedValue(path, f"{sent_name} would arrive as {received_name}", remedy)


def _check_model(sent: BaseModel, received: BaseModel, path: str) -> None:
    model = type(sent)
    # Read the fields through `vars()`, because attribute access emits a warning for a deprecated field.
    for name, field in model.model_fields.items():
        check_same(vars(sent).get(name), vars(received).get(name), f"{path}.{name}", field.annotation)
    check_same(sent.model_extra, received.model_extra, f"{path}.model_extra")
    # Ignore the extra fields, which `model_construct` does not count as set. API clients build their replies with it.
    if (sent.model_fields_set ^ received.model_fields_set) & model.model_fields.keys():
        problem = "it would arrive with other fields set"
        raise ChangedValue(path, problem, "set every field, or remove the validator or serializer that changes them")
    for name in model.__private_attributes__:
        if not _is_equal(getattr(sent, name, None), getattr(received, name, None)):
            raise ChangedValue(f"{path}.{name}", "a private attribute is not sent", "make it a field")


def _check_members(sent: Any, received: Iterable[Any], path: str) -> None:
    """Compare the members of two sets, or the keys of two mappings."""
    unmatched = {member: member for member in received}
    missing = []
    for member in sent:
        if member in unmatched:
            check_same(member, unmatched.pop(member), path)
        elif member in (UNSET, COMPUTED):
            raise ChangedValue(path, f"{member} is reserved if the signature has a model or dataclass", "rename it")
        else:
            missing.append(member)
    if missing and unmatched:
        # The missing member probably arrived changed. Comparing the two raises a more precise error than the one below.
        check_same(missing[0], next(iter(unmatched)), path)
    if missing or unmatched:
        raise ChangedValue(path, "it would be lost or added", "annotate it with its exact type")


def _is_equal(sent: Any, received: Any) -> bool:
    if isinstance(sent, Decimal | complex):
        return str(sent) == str(received) or sent == received  # compare the text too, as NaN does not equal itself
    if isinstance(sent, float) and isinstance(received, float) and math.isnan(sent):
        return math.isnan(received)
    if isinstance(sent, datetime | time) and sent.fold != getattr(received, "fold", None):
        return False
    return bool(sent == received)


def _describe_change(sent: object, path: str) -> ChangedValue:
    if hasattr(sent, "get_secret_value"):
        return ChangedValue(path, "a pydantic secret would arrive masked", "pass the name of the secret instead")
    remedy = "pass a value that its validators and serializers leave unchanged, and do not exclude it"
    if isinstance(sent, datetime | time):
        remedy = "give it a ZoneInfo, or convert it to UTC with fold=0"
    return ChangedValue(path, f"a different {type(sent).__name__} would arrive", remedy)
