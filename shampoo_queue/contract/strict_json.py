"""Parse JSON objects, rejecting the duplicate keys, NaN and Infinity that `json.loads` accepts."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable
from functools import lru_cache
from typing import Any, NoReturn


class InvalidJson(ValueError):
    """The text is not a strict JSON object. The message never quotes it; ``key`` is the duplicate key, if any."""

    def __init__(self, message: str, key: str | None = None) -> None:
        super().__init__(message)
        self.key = key


def load_object(text: str, parse_int: Callable[[str], Any]) -> dict[str, Any]:
    """Parse a JSON object. ``parse_int`` converts its integers, which can be too long for `int`.

    This uses the standard library because orjson rejects escaped lone surrogates, which must reach argument validation
    to be reported as ``invalid_argument``.

    Raises:
        InvalidJson: The text is malformed, is not an object, or has duplicate keys.
    """
    try:
        document = _decoder(parse_int).decode(text)
    except json.JSONDecodeError:
        raise InvalidJson("not a JSON document") from None
    except RecursionError:
        raise InvalidJson("nested too deeply") from None
    if not isinstance(document, dict):
        raise InvalidJson("not a JSON object")
    return document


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
