"""Parse JSON objects, rejecting the duplicate keys, NaN and Infinity that `json.loads` accepts."""

import json
import re
from collections import Counter
from collections.abc import Callable
from functools import lru_cache
from typing import Any, NoReturn

from shampoo_queue.contract.errors import BadRequest
from shampoo_queue.contract.limits import limit
from shampoo_queue.contract.text import name_odd_character

_MAX_DEPTH = limit("nesting")
TOO_DEEP = f"nested too deeply (over {_MAX_DEPTH} levels)"
_MAX_STRUCTURE_BYTES = 64 * 1024
# An unterminated string matches to the end of the input, which keeps the scan linear.
_STRING = re.compile(rb'"[^"\\]*+(?:\\.[^"\\]*+)*+\\?+"?+', re.DOTALL)


class InvalidJson(ValueError):
    """The text is not a strict JSON object. The message never quotes it; ``key`` is the duplicate key, if any."""

    def __init__(self, message: str, key: str | None = None, place: str = "") -> None:
        super().__init__(message)
        self.key = key
        self.place = place  # where the error is, which `load_document` appends to the message


def load_object(text: str, parse_int: Callable[[str], Any]) -> dict[str, Any]:
    """Parse a JSON object, after any byte order mark. ``parse_int`` converts integers, which can be too long for `int`.

    This uses the standard library because orjson rejects escaped lone surrogates, which must reach argument validation
    to be reported as ``invalid_argument``.

    Raises:
        InvalidJson: The text is malformed, is not an object, or has duplicate keys.
    """
    try:
        document = _decoder(parse_int).decode(text.removeprefix("\ufeff"))
    except json.JSONDecodeError as error:
        character = name_odd_character(error.doc[error.pos : error.pos + 1])
        place = f" (at line {error.lineno}, column {error.colno}){character}"
        raise InvalidJson("not a JSON document", place=place) from None
    except RecursionError:
        raise InvalidJson("nested too deeply", place=f" (over {_MAX_DEPTH} levels)") from None
    if not isinstance(document, dict):
        raise InvalidJson("not a JSON object")
    return document


def load_document(text: str, parse_int: Callable[[str], Any] = int) -> dict[str, Any]:
    """Like `load_object`, for everything but a payload: it limits the nesting, and says where a syntax error is."""
    try:
        document = load_object(text, parse_int)
    except InvalidJson as error:
        raise InvalidJson(f"{error}{error.place}", error.key) from None
    if text.count("{") + text.count("[") > _MAX_DEPTH and is_too_deep(document):
        raise InvalidJson(TOO_DEEP)
    return document


def parse_object(body: bytes) -> dict[str, Any]:
    """Parse a request body like `load_document`, with a limit on its number of values. Raises `BadRequest`."""
    if not body:
        raise BadRequest("the body is empty; send a JSON object, {} for no arguments")
    if len(body) > _MAX_STRUCTURE_BYTES and _has_too_many_values(body):
        raise BadRequest(f"the body has more than {_MAX_STRUCTURE_BYTES:,} bytes outside of its strings")
    try:
        return load_document(body.decode())
    except UnicodeDecodeError:
        raise BadRequest("the body is not UTF-8") from None
    except InvalidJson as error:
        raise BadRequest(f"invalid body: {error}") from None
    except ValueError:  # `int` limits how many digits it parses
        raise BadRequest("a number has too many digits") from None


def _has_too_many_values(body: bytes) -> bool:
    """Detect bodies with so many small values that parsing would block the event loop for seconds."""
    if body.count(b'"') - body.count(b'\\"') > _MAX_STRUCTURE_BYTES:
        return True
    return len(_STRING.sub(b"", body).translate(None, b" \t\r\n")) > _MAX_STRUCTURE_BYTES


def is_too_deep(container: dict[str, Any] | list[Any], depth: int = 1) -> bool:
    """Return whether parsed JSON or TOML exceeds the limit on nesting."""
    values = container.values() if isinstance(container, dict) else container
    return depth > _MAX_DEPTH or any(is_too_deep(each, depth + 1) for each in values if isinstance(each, dict | list))


@lru_cache
def _decoder(parse_int: Callable[[str], Any]) -> json.JSONDecoder:
    return json.JSONDecoder(object_pairs_hook=_build_object, parse_constant=_reject_constant, parse_int=parse_int)


def _build_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    document = dict(pairs)
    if len(document) != len(pairs):
        [(duplicate, _count)] = Counter(key for key, _ in pairs).most_common(1)
        raise InvalidJson("duplicate key in a JSON object", duplicate)
    return document


def _reject_constant(_name: str) -> NoReturn:
    raise InvalidJson("NaN and Infinity are not JSON")
