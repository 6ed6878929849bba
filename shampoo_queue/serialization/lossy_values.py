"""Find what JSON would lose, disguise or change in a result that has no annotation to convert it back."""

import json
import math
from collections.abc import Collection, Mapping
from enum import Enum
from typing import Any

from pydantic import SecretBytes

from shampoo_queue.serialization.comparison import ChangedValue
from shampoo_queue.serialization.nesting import Path, map_leaves

_SUBJECT = "return value"
_MAX_TUPLE_FIELDS = 5  # a longer tuple is annotated as `tuple[T, ...]`


def check_lossless(value: object, text: str) -> None:
    """Raise `ChangedValue` unless the JSON text shows all of the value.

    A value may take its usual JSON form: a tuple becomes a list, a model an object, and a date its ISO string.
    """

    def check_leaf(leaf: Any, _path: Path) -> Any:
        if isinstance(leaf, float) and not math.isfinite(leaf):
            raise ChangedValue(_SUBJECT, "JSON has no NaN or infinity", "return None instead, or annotate it as float")
        if isinstance(leaf, bytes | bytearray):
            raise ChangedValue(_SUBJECT, "JSON has no bytes", "decode them, or annotate the return type")
        if hasattr(leaf, "get_secret_value") and _shows_mask(leaf, text):
            raise ChangedValue(_SUBJECT, "a pydantic secret would arrive masked", "return the name of the secret")
        return leaf

    map_leaves(value, check_leaf)
    json.loads(text, object_pairs_hook=_check_keys)


def describe_change(value: object) -> str | None:
    """Return how a value differs from its JSON form, and which annotation would restore it. A tuple does not."""
    changed = _find_changed(value)
    if changed is None:
        return None
    if annotation := _infer_annotation(value):
        return f"JSON changes {changed}: annotate the function with -> {annotation}"
    return f"JSON changes {changed}: annotate the function with a TypedDict, dataclass or model that names each type"


def _find_changed(value: object) -> str | None:
    """Name the type of the first value or key that is not plain JSON."""
    if isinstance(value, str | int | float | None) and not isinstance(value, Enum):
        return None
    if isinstance(value, Mapping):
        for key in value:
            if not isinstance(key, str) or isinstance(key, Enum):
                return f"a key of type {type(key).__name__}"
        value = list(value.values())
    if isinstance(value, list | tuple):
        return next(filter(None, map(_find_changed, value)), None)
    return f"a value of type {type(value).__name__}"


def _infer_annotation(value: object) -> str | None:
    """Return the annotation of a value, or None if a container mixes types, which a union might not tell apart."""
    if value is None:
        return "None"
    name = type(value).__name__
    if isinstance(value, dict):
        name = "dict"
        members = [_infer_shared(value.keys()), _infer_shared(value.values())]
    elif type(value) is tuple and 0 < len(value) <= _MAX_TUPLE_FIELDS:
        members = list(map(_infer_annotation, value))
    elif type(value) is tuple:
        members = [_infer_shared(value), "..."]
    elif isinstance(value, list | set | frozenset):
        members = [_infer_shared(value)]
    else:
        return name
    return f"{name}[{', '.join(map(str, members))}]" if all(members) else None


def _infer_shared(values: Collection[object]) -> str | None:
    annotations = {_infer_annotation(value) for value in values if value is not None}
    shared = annotations.pop() if len(annotations) == 1 else None
    return f"{shared} | None" if shared and any(value is None for value in values) else shared


def _shows_mask(secret: object, text: str) -> bool:
    """Return whether the text has a secret's mask. It does not if a serializer reveals or omits the secret."""
    mask = str(secret)
    if isinstance(secret, SecretBytes):
        mask = mask.removeprefix("b").strip("'")
    return bool(mask) and json.dumps(mask, ensure_ascii=False) in text


def _check_keys(pairs: list[tuple[str, Any]]) -> None:
    if len(dict(pairs)) < len(pairs):
        raise ChangedValue(_SUBJECT, "two keys of a dict, such as 1 and '1', would become one", "use only text keys")
