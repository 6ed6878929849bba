"""The types of job options. Each defines how a value is validated, encoded for Lua, and checked again in Lua."""

import math
from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any, ClassVar, Literal, NamedTuple

from pydantic import BeforeValidator, Field

from shampoo_queue.contract.text import NO_CONTROLS, Text, encode_id

_BYTES_PER_CHARACTER = 4
_EPOCH = datetime.fromtimestamp(0, UTC)

Duration = float | timedelta
"""The type of an option in seconds."""


def to_seconds(value: Any) -> Any:
    """Return a `timedelta` as seconds, which are an `int` if they are whole. Any other value is left to validation."""
    if not isinstance(value, timedelta):
        return value
    if value.microseconds:
        return value.total_seconds()
    return value // timedelta(seconds=1)


class ScriptRule(NamedTuple):
    """What a script accepts, which it must check itself because any Redis client can call it.

    The range applies to a whole number, to the bytes of a text, or to the count of IDs separated by spaces.
    """

    measure: Literal["number", "bytes", "ids"]
    minimum: int
    maximum: int


class OptionType(ABC):
    """The values of an option."""

    script_suffix: ClassVar[str] = ""  # the unit at the end of the option's name in Lua, such as "_ms"

    @property
    @abstractmethod
    def annotation(self) -> Any:
        """The type that pydantic validates, and from which the JSON Schema follows."""

    @property
    @abstractmethod
    def script_rule(self) -> ScriptRule:
        """The rule by which Lua scripts check the encoded value."""

    def encode(self, value: Any) -> Any:
        """Return a validated value as the number or text that scripts get."""
        return value

    def decode(self, encoded: Any) -> Any:
        """Reverse `encode`, for the options that a schedule lists."""
        return encoded


@dataclass(frozen=True)
class Integer(OptionType):
    """A whole number in a range."""

    minimum: int
    maximum: int

    @property
    def annotation(self) -> Any:
        return Annotated[int, Field(ge=self.minimum, le=self.maximum)]

    @property
    def script_rule(self) -> ScriptRule:
        return ScriptRule("number", self.minimum, self.maximum)


@dataclass(frozen=True)
class Name(OptionType):
    """Text that is not empty and has no control characters."""

    max_length: int

    @property
    def annotation(self) -> Any:
        return Annotated[str, Field(min_length=1, max_length=self.max_length, pattern=NO_CONTROLS)]

    @property
    def script_rule(self) -> ScriptRule:
        return ScriptRule("bytes", 1, self.max_length * _BYTES_PER_CHARACTER)


@dataclass(frozen=True)
class Choice(OptionType):
    """One of a few words."""

    words: tuple[str, ...]

    @property
    def annotation(self) -> Any:
        return Literal[self.words]

    @property
    def script_rule(self) -> ScriptRule:
        return ScriptRule("bytes", 1, max(map(len, self.words)))


@dataclass(frozen=True)
class Seconds(OptionType):
    """A duration. Scripts get milliseconds, rounded up so that it never ends early."""

    script_suffix = "_ms"

    maximum: int
    minimum: float = 0

    @property
    def annotation(self) -> Any:
        return Annotated[float, Field(ge=self.minimum, le=self.maximum), BeforeValidator(to_seconds)]

    @property
    def script_rule(self) -> ScriptRule:
        return ScriptRule("number", self.encode(self.minimum), self.maximum * 1000)

    def encode(self, value: float) -> int:
        return math.ceil(value * 1000)

    def decode(self, encoded: int) -> float:
        return encoded / 1000


class Time(OptionType):
    """A `datetime` or ISO 8601 text, with a time zone. Scripts get Unix milliseconds, rounded up."""

    script_suffix = "_ms"

    @property
    def annotation(self) -> Any:
        return Annotated[datetime, BeforeValidator(self._parse)]

    @property
    def script_rule(self) -> ScriptRule:
        return ScriptRule("number", 0, 2**53)

    def encode(self, value: datetime) -> int:
        return max(0, math.ceil((value - _EPOCH) / timedelta(milliseconds=1)))

    @staticmethod
    def _parse(value: object) -> datetime:
        if isinstance(value, str):
            with suppress(ValueError):
                value = datetime.fromisoformat(value)
        if isinstance(value, datetime) and value.utcoffset() is not None:
            return value
        # The example is in the past, because a time more than a year ahead is rejected.
        raise ValueError("must be a time with a time zone, such as 2027-01-01T09:00:00Z or datetime.now(UTC)")


class Id(OptionType):
    """The ID of a batch, or its handle. Any other text names nothing."""

    @property
    def annotation(self) -> Any:
        return Annotated[Text, BeforeValidator(lambda batch: getattr(batch, "batch_id", batch))]

    @property
    def script_rule(self) -> ScriptRule:
        return ScriptRule("ids", 1, 1)

    def encode(self, value: str) -> str:
        return encode_id(value)


@dataclass(frozen=True)
class JobIds(OptionType):
    """A list of IDs of jobs or batches, or of their handles. Scripts get the distinct IDs, separated by spaces."""

    maximum: int

    @property
    def annotation(self) -> Any:
        return Annotated[list[Text], Field(max_length=self.maximum), BeforeValidator(self._parse)]

    @property
    def script_rule(self) -> ScriptRule:
        return ScriptRule("ids", 0, self.maximum)

    def encode(self, value: list[str]) -> str:
        return " ".join(map(encode_id, dict.fromkeys(value)))

    def _parse(self, value: object) -> list[Any]:
        rule = f"must be a list of at most {self.maximum} job IDs or batch IDs"
        if isinstance(value, Collection) and not isinstance(value, (str, Mapping)):
            if len(value) > self.maximum:
                raise ValueError(f"{rule}; to wait for more jobs, put them in a batch, and wait for that")
            job_ids = [getattr(job, "job_id", None) or getattr(job, "batch_id", job) for job in value]
            if all(isinstance(job_id, str) for job_id in job_ids):
                return job_ids
        raise ValueError(rule)
