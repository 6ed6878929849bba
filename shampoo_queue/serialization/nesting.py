"""Visit or replace the values inside containers, models and dataclasses."""

import dataclasses
from collections import deque
from collections.abc import Callable, Iterable, Mapping, MutableMapping
from typing import Any

from pydantic import BaseModel

# The steps from the outermost value to a leaf: a field's name, a text key, or a position. A member of a set has no
# position that survives JSON, so its step is None. A mapping's key is reached by its position and then `KEY`.
Path = tuple[str | int | None, ...]
Convert = Callable[[Any, Path], Any]

KEY = -1
_PLAIN = frozenset({str, int, bool, type(None)})


def map_leaves(value: Any, convert: Convert, path: Path = ()) -> Any:
    """Replace each leaf with ``convert(leaf, path)``, other than plain text, integers, booleans and None.

    A mutable container is changed in place. Nothing is written where `convert` returns its argument.
    """
    if type(value) in _PLAIN:
        return value
    if isinstance(value, Mapping):
        return _map_mapping(value, convert, path)
    if isinstance(value, list | tuple | deque | set | frozenset):
        return _map_collection(value, convert, path)
    if isinstance(value, BaseModel):
        map_leaves(value.model_extra, convert, path)
        return _map_fields(value, _list_sent_fields(value), convert, path)
    if dataclasses.is_dataclass(value):
        return _map_fields(value, [field.name for field in dataclasses.fields(value)], convert, path)
    return convert(value, path)


def _map_mapping(mapping: Mapping[Any, Any], convert: Convert, path: Path) -> Any:
    items = []
    is_changed = False
    for position, (key, item) in enumerate(mapping.items()):
        new_key = map_leaves(key, convert, (*path, position, KEY))
        new_item = map_leaves(item, convert, (*path, key if isinstance(key, str) else position))
        items.append((new_key, new_item))
        is_changed = is_changed or new_key is not key or new_item is not item
    if is_changed and isinstance(mapping, MutableMapping):
        mapping.clear()
        mapping.update(dict(items))
    return mapping


def _map_collection(collection: Any, convert: Convert, path: Path) -> Any:
    is_set = isinstance(collection, set | frozenset)
    items = [map_leaves(item, convert, (*path, None if is_set else index)) for index, item in enumerate(collection)]
    if all(new is old for new, old in zip(items, collection, strict=True)):
        return collection
    if isinstance(collection, list | deque):
        collection.clear()
        collection.extend(items)
        return collection
    build = getattr(collection, "_make", type(collection))  # a named tuple's constructor takes no iterable
    return build(items)


def _list_sent_fields(model: BaseModel) -> list[str]:
    return [name for name, field in type(model).model_fields.items() if not field.exclude]


def _map_fields(record: Any, names: Iterable[str], convert: Convert, path: Path) -> Any:
    for name in names:
        # Read a model's field through `vars()`, because attribute access emits a warning for a deprecated field.
        old = vars(record).get(name) if isinstance(record, BaseModel) else getattr(record, name, None)
        new = map_leaves(old, convert, (*path, name))
        if new is not old:
            object.__setattr__(record, name, new)  # the record may be frozen
    return record
