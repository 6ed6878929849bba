"""Convert a function's arguments and result to and from JSON, according to its annotations."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, NamedTuple, NewType, NotRequired, cast, get_type_hints

from pydantic import ConfigDict, JsonValue, PydanticUserError, TypeAdapter, ValidationError
from pydantic.fields import FieldInfo
from typing_extensions import TypedDict

from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument
from shampoo_queue.worker import Fail, Result

_CONFIG = ConfigDict(extra="forbid", ser_json_bytes="base64", val_json_bytes="base64", ser_json_inf_nan="strings")


class _Adapters(NamedTuple):
    arguments: TypeAdapter[dict[str, Any]]
    result: TypeAdapter[Any]
    returns_none: bool


class Codec:
    """The JSON format of one function. Raises `ConfigurationError` if its signature has none."""

    def __init__(self, function: Callable[..., Any]) -> None:
        if (
            not inspect.isroutine(function)
            or inspect.isgeneratorfunction(function)
            or inspect.isasyncgenfunction(function)
        ):
            raise ConfigurationError("@app.job takes a function that does not yield, and options by name: kind=...")
        self._function = function
        self._name = function.__name__
        self._signature = inspect.signature(function)
        for name, parameter in self._signature.parameters.items():
            if parameter.kind not in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
                raise ConfigurationError(
                    f"job {self._name}: {name} is {parameter.kind.description}: use named parameters"
                )
            if name == "self" and parameter.annotation is parameter.empty:
                raise ConfigurationError(f"job {self._name} is a method: use a function that takes the object's ID")
            if isinstance(parameter.default, FieldInfo):
                raise ConfigurationError(f"job {self._name}: write {name}: Annotated[..., Field(...)]")
        with suppress(NameError):  # an annotation may name a class further down in the module
            get_type_hints(function)
            _ = self._adapters

    @cached_property
    def _adapters(self) -> _Adapters:
        try:
            hints = get_type_hints(self._function, include_extras=True)
            fields: dict[str, Any] = {}
            for name, parameter in self._signature.parameters.items():
                hint = hints.get(name, JsonValue)
                fields[name] = hint if parameter.default is parameter.empty else NotRequired[hint]
            # Unlike a model, a TypedDict has no reserved field names.
            arguments = _build_adapter(cast(Any, TypedDict)(self._name, fields))
            returns = hints.get("return", Any)
            result = _build_adapter(returns)
        except (NameError, PydanticUserError) as error:
            problem = str(error).partition(". ")[0]
            advice = "annotate it with types that pydantic can convert to JSON, available at module level at run time"
            raise ConfigurationError(f"job {self._name}: {problem}: {advice}") from None
        return _Adapters(arguments, result, returns in (type(None), Any))

    def encode_arguments(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> str:
        """Return the payload for a call. Raises `InvalidArgument`."""
        adapter = self._adapters.arguments
        try:
            arguments = self._signature.bind(*args, **kwargs).arguments
            payload = _encode(adapter, arguments)
        except (TypeError, ValueError) as error:
            raise InvalidArgument(f"{self._name}(): {_describe(error, redact=False)}") from None
        if '"NaN"' in payload or 'Infinity"' in payload:  # only an annotation turns these back into numbers
            for name, received in adapter.validate_json(payload).items():
                if name not in self._function.__annotations__ and received != arguments[name]:
                    raise InvalidArgument(f"{self._name}(): {name}: NaN and infinity need a float annotation")
        return payload

    def decode_arguments(self, payload: str) -> dict[str, Any]:
        """Return the keyword arguments in a payload. Raises `Fail`, because a retry would not help."""
        try:
            return self._adapters.arguments.validate_json(payload or "{}")
        except ValidationError as error:
            raise Fail(f"invalid payload for {self._name}: {_describe(error)}") from None

    def encode_result(self, value: object) -> Result | None:
        """Return the result to store, if any. Raises `Fail`, because a retry would repeat the job's side effects."""
        if value is None and self._adapters.returns_none:
            return None
        if inspect.iscoroutine(value):
            value.close()
            raise Fail(f"{self._name} returned a coroutine: await it, and use async def in the job's decorators too")
        try:
            text = _encode(self._adapters.result, value)
        except Exception as error:
            raise Fail(f"invalid result of {self._name}: {_describe(error)}") from None
        return None if text == "null" else Result(text)

    def decode_result(self, text: str) -> Any:
        """Convert a stored result to the return type."""
        return self._adapters.result.validate_json(text)


def _build_adapter(hint: Any) -> TypeAdapter[Any]:
    # pydantic accepts a configuration for a TypedDict, dataclass or model only when another type wraps it.
    return TypeAdapter(cast(Any, NewType)("Value", hint), config=_CONFIG)


def _encode(adapter: TypeAdapter[Any], value: object) -> str:
    """Validate and serialize a value, and check that the receiver will be able to read it."""
    value = adapter.validate_python(value)
    text = adapter.dump_json(value, by_alias=True, round_trip=True, warnings=False).decode()
    received = adapter.validate_json(text)
    if '"**********"' in text and received != value:
        raise ValueError("a pydantic secret would arrive masked: pass the name of the secret instead")
    return text


def _describe(error: Exception, *, redact: bool = True) -> str:
    """Name the invalid fields. With `redact`, omit the messages that can quote a value, such as a validator's own."""
    if not isinstance(error, ValidationError):
        return str(error)
    problems = []
    for item in error.errors()[:5]:
        message = item["type"] if redact and item.get("ctx", {}).keys() & {"error", "tag"} else item["msg"]
        problems.append(f"{'.'.join(map(str, item['loc']))}: {message}" if item["loc"] else message)
    return "; ".join(problems)
