"""Describe the operations of ``/v1/client`` as they appear in JSON, without any Python class or function name.

``python -m tests.server.wire_format > tests/server/wire_format.txt`` updates the snapshot.
"""

import inspect
from collections import abc
from collections.abc import Iterator
from dataclasses import is_dataclass
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints, is_typeddict

from pydantic import BaseModel

import shampoo_queue.server.api  # noqa: F401  # registers every operation
from shampoo_queue.contract import Meta, ToolResult
from shampoo_queue.contract.errors import CallError
from shampoo_queue.contract.replies import RESULT_TYPES, WIRE_NAMES
from shampoo_queue.operations.calls.remote import OPERATIONS, RemoteOperation

_LEAVES: dict[Any, str] = {
    **{result_type: f"<{name}>" for result_type, name in WIRE_NAMES.items()},
    ToolResult: "<tool result>",
    NoneType: "null",
    None: "null",  # as the argument of a type alias
    Any: "any",
    bool: "boolean",
    int: "integer",
    float: "number",
    str: "string",
}

Lines = Iterator[tuple[str, str]]  # the path to a value, and a type that it may have


def describe_type(path: str, hint: Any) -> Lines:
    origin = get_origin(hint)
    parts = get_args(hint)
    if origin in (Union, UnionType):
        for part in parts:
            yield from describe_type(path, part)
    elif origin is Literal:
        yield from ((path, repr(part)) for part in parts)
    elif origin in (dict, abc.Mapping):
        yield from describe_type(f"{path}.*", parts[1])
    elif origin is tuple and parts[-1] is not ...:
        for position, part in enumerate(parts):
            yield from describe_type(f"{path}[{position}]", part)
    elif origin in (list, tuple, abc.Sequence, abc.Iterable):
        yield from describe_type(f"{path}[]", parts[0])
    elif hint in _LEAVES:
        yield path, _LEAVES[hint]
    elif hint.__name__ == "datetime":
        yield path, "timestamp"
    elif issubclass(hint, CallError):
        yield path, "<error>"
    elif is_dataclass(hint) or is_typeddict(hint) or issubclass(hint, BaseModel | tuple):
        yield from describe_fields(path, hint)
    else:
        raise TypeError(f"{path} has no wire format: {hint}")


def describe_fields(path: str, record: type) -> Lines:
    hints = get_type_hints(record)
    if issubclass(record, BaseModel):
        hints = {name: hints[name] for name in record.model_fields if name != "meta"}
    for name in sorted(hints):
        yield from describe_type(f"{path}.{name}", hints[name])


def describe_operation(operation: RemoteOperation) -> Lines:
    hints = get_type_hints(operation.function)
    _caller, *parameters = inspect.signature(operation.function).parameters.values()
    for parameter in sorted(parameters, key=lambda parameter: parameter.name):
        optional = "" if parameter.default is parameter.empty else "?"
        yield from describe_type(f"arguments.{parameter.name}{optional}", hints[parameter.name])
    (returned,) = get_args(hints["return"])
    yield from describe_type("reply", returned)


def format_section(title: str, lines: Lines) -> str:
    types: dict[str, set[str]] = {}
    for path, name in lines:
        types.setdefault(path, set()).add(name)
    return f"{title}\n" + "".join(f"  {path}: {' | '.join(sorted(names))}\n" for path, names in types.items())


def describe_protocol() -> str:
    """Return one section for each operation and each type of result."""
    sections = [format_section(name, describe_operation(OPERATIONS[name])) for name in sorted(OPERATIONS)]
    sections += [format_section(f"<{name}>", describe_fields("fields", each)) for name, each in RESULT_TYPES.items()]
    sections.append(format_section("every result", describe_fields("meta", Meta)))
    return "\n".join(sections)


if __name__ == "__main__":
    print(describe_protocol(), end="")
