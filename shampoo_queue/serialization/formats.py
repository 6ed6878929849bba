"""The JSON format of an annotation, and the wording of its errors."""

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from pydantic import ValidationError
from pydantic_core import PydanticSerializationError

from shampoo_queue.serialization import markers, zones
from shampoo_queue.serialization.comparison import ChangedValue
from shampoo_queue.util.type_names import advise_on_type


class Format:
    """The JSON format of one annotation."""

    def __init__(self, hint: Any) -> None:
        self._adapter = markers.build_adapter(hint)
        self.has_records = markers.has_type(self._adapter.core_schema, "model", "dataclass")
        self._has_times = markers.has_type(self._adapter.core_schema, "datetime", "time")
        self._has_sets = markers.has_type(self._adapter.core_schema, "set", "frozenset")

    def dump(self, value: object, *, exclude_unset: bool = False) -> str:
        """Return a value's JSON, unchecked."""
        data = self._adapter.dump_json(
            value, by_alias=True, round_trip=True, exclude_unset=exclude_unset, warnings=False
        )
        return data.decode()

    def decode(self, text: str) -> Any:
        """Return the value in some JSON. Raises `ValidationError` or `zones.UnknownZone`."""
        if self.has_records:
            value = markers.read_with_markers(self._adapter, text)
        else:
            value = self._adapter.validator.validate_json(text)  # the adapter's method only adds options
        return zones.restore_zones(value, text) if self._has_times else value

    def encode(self, value: object, check: Callable[[Any], None]) -> str:
        """Return JSON for a value, after passing what the receiver will read to `check`."""
        if not self.has_records:
            return self._verify(value, self.dump(value), check)
        try:
            text = self.dump(value)
        except ValueError:
            # Try again without the unset fields. A field's default may be a sentinel that cannot be converted to JSON.
            text = self.dump(value, exclude_unset=True)
        *preferred_rules, last_rule = markers.OMIT_RULES
        for omit in preferred_rules:
            with suppress(Exception):
                return self._verify(value, markers.add_markers(value, text, omit), check)
        return self._verify(value, markers.add_markers(value, text, last_rule), check)

    def encode_exact(self, value: object, check: Callable[[Any], None]) -> str:
        """Like `encode`, for a value that JSON cannot change. Only a set or a marker-like key needs the check."""
        text = self.dump(value)
        if self._has_sets or (self.has_records and markers.has_markers(text)):
            return self._verify(value, text, check)
        return text

    def describe_refusal(self, error: Exception) -> str:
        """Return why `encode` has refused what a function returned."""
        problem = describe_error(error, "return value")
        if self.has_records and isinstance(error, ValidationError):
            return f'{problem}. If a library has built it unchecked, return its model_dump(mode="json") as a dict'
        return problem

    def _verify(self, value: object, text: str, check: Callable[[Any], None]) -> str:
        if self._has_sets:  # a job that fills a batch recognizes its jobs by their payloads
            text = markers.sort_sets(value, text)
        if self._has_times:
            text = zones.append_zones(value, text)
        check(self.decode(text))
        return text


def name_cause(error: Exception) -> str:
    """Return the name of the type that pydantic could not serialize, or else the name of the error's class.

    The error's message is not returned, because it may quote a value.
    """
    message = str(error) if isinstance(error, PydanticSerializationError) else ""
    match = re.search(r"Unable to serialize unknown type: <class '([\w.<>]+)'>$", message)
    return match[1] if match else type(error).__name__


def describe_error(error: Exception, subject: str, *, redact: bool = True) -> str:
    """Name the invalid fields. With `redact`, omit the messages that can quote a value, such as a validator's own."""
    if isinstance(error, ChangedValue):
        return str(error)
    if not isinstance(error, ValidationError):
        cause = name_cause(error)
        problem = cause if redact else str(error)
        remedy = advise_on_type(cause, "annotate it with a type that pydantic can convert")
        return f"{subject}: cannot be sent as JSON ({problem}): {remedy}"
    problems = []
    for item in error.errors()[:5]:
        message = item["msg"]
        if redact and item.get("ctx", {}).keys() & {"error", "tag"}:
            message = item["type"]
        location = ".".join(map(str, item["loc"])) or subject
        problems.append(f"{location}: {message}" if location else message)
    return f"{'; '.join(problems)}: make the value and the annotation agree"
