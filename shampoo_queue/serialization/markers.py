"""Keep the state of models and dataclasses that pydantic's JSON loses.

Two keys may be added to the JSON object of one:

- `__unset__` lists the fields of a model that were not set. Their values are still sent, because the receiver's
  default may differ, as with `default_factory=uuid4`.
- `__computed__` holds the `init=False` fields of a dataclass, which its constructor does not accept.

Neither names a class. They apply to the objects that the annotations produce.
"""

import dataclasses
import json
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from typing import Any, Literal, NewType, cast, get_origin, get_type_hints

from pydantic import AliasChoices, AliasPath, BaseModel, ConfigDict, Field, RootModel, TypeAdapter
from pydantic.dataclasses import is_pydantic_dataclass
from pydantic.fields import FieldInfo

UNSET = "__unset__"
COMPUTED = "__computed__"

_CONFIG = ConfigDict(extra="forbid", ser_json_bytes="base64", val_json_bytes="base64", ser_json_inf_nan="strings")
_EMPTY_FACTORIES = (list, dict, set, frozenset, tuple)

OmitRule = Callable[[FieldInfo, Any], bool]


def build_adapter(hint: Any) -> TypeAdapter[Any]:
    """Return the converter for an annotation."""
    # Wrap the hint in a NewType, because pydantic rejects `config` for a bare TypedDict, dataclass or model.
    return TypeAdapter(cast(Any, NewType)("Value", hint), config=_CONFIG)


def has_type(schema: object, *types: str) -> bool:
    """Return whether a core schema contains one of these types, such as "model"."""
    return any(node.get("type") in types for node in _walk_schema(schema))


def _walk_schema(schema: object) -> Iterator[dict[str, Any]]:
    if isinstance(schema, dict):
        yield schema
        schema = list(schema.values())
    if isinstance(schema, list | tuple):
        for child in schema:
            yield from _walk_schema(child)


def has_markers(text: str) -> bool:
    """Return whether JSON text may contain one of this module's keys."""
    return f'"{UNSET}"' in text or f'"{COMPUTED}"' in text


def _is_empty_default(field: FieldInfo, value: Any) -> bool:
    if field.default_factory in _EMPTY_FACTORIES:
        return not value
    return field.default is None and value is None


def _is_constant_default(field: FieldInfo, value: Any) -> bool:
    if field.default_factory or get_origin(field.annotation) is Literal:
        return _is_empty_default(field, value)
    return bool(field.default == value)


# Rules for leaving a model's unset fields out of its JSON. They are tried in order until the value survives a round
# trip through JSON:
# 1. Omit the fields with an empty default.
# 2. Omit nothing, because a union may need every field to tell its members apart.
# 3. Omit the fields with an empty or constant default. pydantic does not validate defaults, so a default may be
#    rejected when it is read back.
OMIT_RULES: tuple[OmitRule, ...] = (_is_empty_default, lambda _field, _value: False, _is_constant_default)


def add_markers(value: object, text: str, omit: OmitRule) -> str:
    """Rewrite a value's JSON so that `read_with_markers` can rebuild it."""
    data = json.loads(text)
    for record, fields in list(_find_records(value, data, _output_key)):
        if isinstance(record, BaseModel):
            _mark_unset(record, fields, omit)
        else:
            _mark_computed(record, fields)
        _use_input_keys(record, fields)
    return _dump(data)


def sort_sets(value: object, text: str) -> str:
    """Sort the members of each set in a value's JSON, whose order would otherwise differ between processes."""
    data = json.loads(text)
    for part, part_data in reversed(list(_pair(value, data, _input_key, into_sets=True))):
        if isinstance(part, set | frozenset) and isinstance(part_data, list):
            part_data.sort(key=_dump)
    return _dump(data)


def read_with_markers(adapter: TypeAdapter[Any], text: str) -> Any:
    """Validate JSON that `add_markers` may have written. Raises `ValidationError`."""
    if not has_markers(text):
        return adapter.validate_json(text)
    try:
        data = json.loads(text)
        plain_text = _dump(json.loads(text, object_hook=_drop_markers))
    except ValueError, RecursionError:
        # The text could not be parsed. Pass it to pydantic, so that the caller gets the usual `ValidationError`.
        return adapter.validate_json(text)
    value = adapter.validate_json(plain_text)
    for record, fields in _find_records(value, data, _input_key):
        if isinstance(record, BaseModel):
            _restore_unset(record, fields.get(UNSET))
        else:
            _restore_computed(record, fields.get(COMPUTED))
    return value


def list_dropped_fields(value: object, data: object) -> list[str]:
    """Return the fields that the sender of `data` had set, and that a model in a value has silently dropped.

    A model that configures `extra` has made its own choice.
    """
    for record, fields in _find_records(value, data, _input_key):
        if not isinstance(record, BaseModel) or "extra" in record.model_config:
            continue
        unknown = fields.keys() - _list_input_keys(type(record))
        unset = fields.get(UNSET)
        if isinstance(unset, list):
            unknown -= {UNSET, *map(str, unset)}
        # A custom validator may read a key that is not a declared field, and we cannot see whether it did. So if the
        # key appears when we dump the model again, assume that the model knows it, and do not count it as dropped.
        if unknown:
            unknown -= record.model_dump(mode="json", by_alias=True, warnings=False, fallback=repr).keys()
        if unknown:
            return sorted(unknown)
    return []


@lru_cache(maxsize=256)
def _list_input_keys(model: type[BaseModel]) -> set[object]:
    keys: set[object] = set()
    for name, field in model.model_fields.items():
        keys.add(name)
        for alias in _list_aliases(field):
            keys.add(alias.path[0] if isinstance(alias, AliasPath) else alias)
    return keys


def _list_aliases(field: FieldInfo) -> list[Any]:
    if isinstance(field.validation_alias, AliasChoices):
        return field.validation_alias.choices
    return [field.validation_alias]


def _dump(data: object) -> str:
    return json.dumps(data, ensure_ascii=False, separators=(",", ":"))


def _drop_markers(fields: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in fields.items() if key not in (UNSET, COMPUTED)}


def _find_records(value: Any, data: Any, get_key: Callable[[Any, str], str]) -> Iterator[tuple[Any, dict[str, Any]]]:
    """Yield each model and dataclass in a value with its JSON object, outermost first."""
    # Look inside a set only when sending. The receiver's set may have another order than the JSON list, so its
    # members cannot be matched with their markers.
    for part, part_data in _pair(value, data, get_key, into_sets=get_key is _output_key):
        is_record = isinstance(part, BaseModel) or dataclasses.is_dataclass(part)
        if is_record and isinstance(part_data, dict) and not isinstance(part, RootModel | Mapping):
            yield part, part_data


def _pair(value: Any, data: Any, get_key: Callable[[Any, str], str], into_sets: bool) -> Iterator[tuple[Any, Any]]:
    """Yield a value and each container in it with its JSON, outermost first."""
    yield value, data
    children: Any = ()
    if isinstance(value, RootModel):
        children = [(value.root, data)]
    elif isinstance(data, list) and isinstance(value, list | tuple | deque | set | frozenset):
        if into_sets or not isinstance(value, set | frozenset):
            children = zip(value, data, strict=False)
    elif isinstance(data, dict) and isinstance(value, Mapping):
        if value.keys() <= data.keys():
            children = [(value[key], data[key]) for key in value]
        else:  # JSON has turned the keys into strings
            children = zip(value.values(), data.values(), strict=False)
    elif isinstance(data, dict) and (isinstance(value, BaseModel) or dataclasses.is_dataclass(value)):
        children = [(child, data.get(get_key(value, name))) for name, child in _read_fields(value).items()]
    for child, child_data in children:
        if isinstance(child_data, dict | list):
            yield from _pair(child, child_data, get_key, into_sets)


def _read_fields(record: Any) -> dict[str, Any]:
    if isinstance(record, BaseModel):
        return {name: vars(record).get(name) for name in type(record).model_fields}
    return {field.name: getattr(record, field.name, None) for field in dataclasses.fields(record)}


def _get_field_infos(record: Any) -> Mapping[str, FieldInfo]:
    if isinstance(record, BaseModel):
        return type(record).model_fields
    return _read_dataclass_aliases(cast(Any, type(record)))


@lru_cache(maxsize=256)
def _read_dataclass_aliases(cls: type) -> dict[str, FieldInfo]:
    """Return the aliases of a pydantic dataclass's fields. It has no `model_fields`, but its core schema has them."""
    if not is_pydantic_dataclass(cls):
        return {}
    own = next(node for node in _walk_schema(TypeAdapter(cls).core_schema) if node.get("cls") is cls)
    arguments = next(node for node in _walk_schema(own) if node.get("type") == "dataclass-args")
    infos = {}
    for field in arguments["fields"]:
        alias = field.get("validation_alias")
        # A list is an `AliasPath` or an `AliasChoices`. Use the first choice that is a single key, if there is one.
        if isinstance(alias, list):
            alias = next((path[0] for path in alias if isinstance(path, list) and len(path) == 1), None)
        infos[field["name"]] = Field(validation_alias=alias, serialization_alias=field.get("serialization_alias"))
    return infos


def _output_key(record: Any, name: str) -> str:
    field = _get_field_infos(record).get(name)
    if field is None or field.serialization_alias is None:
        return name
    return field.serialization_alias


def _input_key(record: Any, name: str) -> str:
    field = _get_field_infos(record).get(name)
    if field is None or getattr(record, "model_config", {}).get("validate_by_alias") is False:
        return name
    return next((alias for alias in _list_aliases(field) if isinstance(alias, str)), name)


def _use_input_keys(record: Any, fields: dict[str, Any]) -> None:
    renamed = {}
    for name in _get_field_infos(record):
        output_key = _output_key(record, name)
        input_key = _input_key(record, name)
        if output_key != input_key and output_key in fields:
            renamed[input_key] = fields.pop(output_key)
    fields.update(renamed)


def _mark_unset(model: BaseModel, fields: dict[str, Any], omit: OmitRule) -> None:
    unset = []
    for name, field in type(model).model_fields.items():
        if name in model.model_fields_set:
            continue
        key = _output_key(model, name)
        if omit(field, vars(model).get(name)):
            fields.pop(key, None)
        elif key in fields:
            unset.append(name)
        elif field.default_factory not in (None, *_EMPTY_FACTORIES):
            # Reject an excluded field that has a default factory, other than `list`, `dict` and the like. The factory
            # may give the same value now, so that the round-trip check passes, but another value when the job runs.
            raise ValueError(f"{type(model).__name__}.{name} is generated but not sent: do not exclude it")
    if unset:
        fields[UNSET] = unset


def _restore_unset(model: BaseModel, names: object) -> None:
    if isinstance(names, list):
        model.model_fields_set.difference_update(map(str, names))


def _mark_computed(record: Any, fields: dict[str, Any]) -> None:
    for field in dataclasses.fields(record):
        key = _output_key(record, field.name)
        if not field.init and key in fields:
            fields.setdefault(COMPUTED, {})[field.name] = fields.pop(key)


def _restore_computed(record: Any, values: object) -> None:
    if not isinstance(values, dict):
        return
    for field in dataclasses.fields(record):
        if field.init or field.name not in values:
            continue
        adapter = _build_field_adapter(cast(Any, type(record)), field.name)
        # Keep the value that `__post_init__` has computed if its JSON matches what was sent, because a copy from JSON
        # may lose exact types: in a field of type `Any`, a tuple would become a list.
        computed = adapter.dump_json(getattr(record, field.name, None), warnings=False)
        if not hasattr(record, field.name) or json.loads(computed) != values[field.name]:
            object.__setattr__(record, field.name, read_with_markers(adapter, _dump(values[field.name])))


@lru_cache(maxsize=256)
def _build_field_adapter(cls: type, name: str) -> TypeAdapter[Any]:
    return build_adapter(get_type_hints(cls, include_extras=True)[name])
