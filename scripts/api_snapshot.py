"""Describe the stable Python API as text, so that a change to it shows in a diff.

Annotations are copied as they are written, so the text is the same for every version of Python and pydantic.
"""

import ast
import inspect
import re
import sys
from annotationlib import Format
from collections.abc import Callable, Iterator
from functools import cache
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, Literal, get_args, get_origin, get_overloads

import shampoo_queue
from shampoo_queue.worker.inline import InlineWorker

STABLE_MODULES = (
    "shampoo_queue",
    "shampoo_queue.admin",
    "shampoo_queue.client",
    "shampoo_queue.contract",
    "shampoo_queue.contract.errors",
    "shampoo_queue.django",
    "shampoo_queue.pump",
    "shampoo_queue.sqlalchemy",
    "shampoo_queue.worker",
)
HEADER = "# The stable Python API. After a deliberate change, run `make generate` and update the changelog.\n"

_SOURCE = Path(shampoo_queue.__file__).parent
_SPECIAL_METHODS = ("__init__", "__call__", "__bool__", "__enter__", "__aenter__")
# Callers only pass these on or name them in settings, so their contents may change.
_OPAQUE_CLASSES = ("Delivery", "DeliveryResult", "ScanState", "ShampooBackend")
# Only the package calls the constructors of these.
_NOT_CONSTRUCTED = re.compile("(Async)?(Client|Ops|Registry|Shampoo)|InlineWorker|JobFunction")
_LOW_LEVEL_MEMBERS = ("build_job", "details", "execute", "from_claim", "model_config", "transport")


def render() -> str:
    """Return each stable module's names, then the definitions of those and of the records that they mention."""
    lines = [HEADER]
    snapshot = _Snapshot()
    snapshot.add("InlineWorker", InlineWorker)  # what `App.testing` yields
    for module_name in STABLE_MODULES:
        module = import_module(module_name)
        lines.append(f"module {module_name}")
        for name in sorted(_exported_names(module)):
            lines.append(f"    {name}")
            snapshot.add(name, getattr(module, name))
        lines.append("")
    lines += sorted(snapshot.definitions.values(), key=lambda text: text.removeprefix("async ").split()[1])
    return "\n".join(lines)


def _exported_names(module: ModuleType) -> list[str]:
    members = inspect.getmembers(module, inspect.isclass)
    if module is shampoo_queue.errors:
        return [name for name, cls in members if issubclass(cls, shampoo_queue.ShampooError)]
    if module is shampoo_queue.contract:
        return [name for name, cls in members if _is_record(cls) and name not in ("Arguments", "ToolReply", "Tool")]
    return list(module.__all__)


class _Snapshot:
    """Collects definitions, following annotations to the types that a caller passes or receives."""

    def __init__(self) -> None:
        self.definitions: dict[object, str] = {}

    def add(self, name: str, value: Any) -> None:
        if get_origin(value) is Literal:
            self.definitions[name] = f"type {name} = {' | '.join(map(repr, get_args(value)))}\n"
        elif inspect.isfunction(value):
            self.definitions[value] = "\n".join(self._describe_function(name, value)) + "\n"
        elif inspect.isclass(value) and value not in self.definitions:
            self.definitions[value] = ""  # a class may mention itself
            self.definitions[value] = "\n    ".join(self._describe_class(value)) + "\n"

    def _describe_class(self, cls: type) -> Iterator[str]:
        if issubclass(cls, BaseException):
            yield from self._describe_exception(cls)
            return
        yield f"class {cls.__name__}"
        if hasattr(cls, "__required_keys__"):  # a TypedDict
            yield from self._describe_keys(cls)
        elif cls.__name__ not in _OPAQUE_CLASSES:
            yield from self._describe_members(cls, [base for base in reversed(cls.__mro__) if _is_ours(base)])

    def _describe_exception(self, cls: type) -> Iterator[str]:
        (parent,) = cls.__bases__
        if _is_ours(parent):
            self.add(parent.__name__, parent)
        yield f"class {cls.__name__}({parent.__name__})"
        if "code" in vars(cls):
            yield f"code = {vars(cls)['code']!r}"
        yield from self._describe_members(cls, [cls])

    def _describe_keys(self, cls: Any) -> Iterator[str]:
        """Describe the keys of a typed dict, including those of its bases."""
        for base in filter(_is_record, cls.__orig_bases__):
            yield from self._describe_keys(base)
        for node in _parse_class(cls).body:
            if isinstance(node, ast.AnnAssign):
                name = ast.unparse(node.target)
                text = ast.unparse(node.annotation)
                self._follow(text, cls.__module__)
                optional = "?" if name in cls.__optional_keys__ else ""
                yield f"{name}{optional}: {text}"

    def _describe_members(self, cls: type, owners: list[type]) -> Iterator[str]:
        """Describe the fields and methods that `cls` has from these classes."""
        members: dict[str, Any] = {}
        for owner in owners:
            for node in _parse_class(owner).body:
                if isinstance(node, ast.AnnAssign) and _is_public(ast.unparse(node.target)):
                    self._follow(ast.unparse(node.annotation), owner.__module__)
                    yield _describe_field(node)
            members |= {name: member for name, member in vars(owner).items() if _is_public(name)}
        if _NOT_CONSTRUCTED.fullmatch(cls.__name__):
            members.pop("__init__", None)
        for name, member in sorted(members.items()):
            yield from self._describe_member(name, member)

    def _describe_member(self, name: str, member: Any) -> Iterator[str]:
        """Describe a method or property, unless a library generated it."""
        for attribute, prefix in (("fget", "property "), ("func", "property "), ("__func__", "classmethod ")):
            if hasattr(member, attribute):
                yield from (prefix + line for line in self._describe_member(name, getattr(member, attribute)))
                return
        if inspect.isfunction(member) and Path(inspect.unwrap(member).__code__.co_filename).is_relative_to(_SOURCE):
            yield from self._describe_function(name, member)

    def _describe_function(self, name: str, function: Callable[..., Any]) -> Iterator[str]:
        is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
        keyword = "async def" if is_async else "def"
        for variant in get_overloads(function) or [function]:
            signature = _read_signature(variant)
            parameters = [
                each.replace(annotation=_Source.of(each.annotation)) for each in signature.parameters.values()
            ]
            text = str(inspect.Signature(parameters, return_annotation=_Source.of(signature.return_annotation)))
            self._follow(text, inspect.unwrap(function).__module__)
            yield f"{keyword} {name}{text}"

    def _follow(self, text: str, module_name: str) -> None:
        for path in re.findall(r"[A-Za-z_][\w.]*", text):
            value: Any = sys.modules[module_name]
            for name in path.split("."):
                value = getattr(value, name, None)
            if get_origin(value) is Literal or _is_record(value):
                self.add(name, value)


class _Source(str):
    """An annotation that a signature prints without quotes."""

    def __repr__(self) -> str:
        return str(self)

    @classmethod
    def of(cls, annotation: object) -> object:
        return annotation if annotation is inspect.Signature.empty else cls(annotation)


def _read_signature(function: Any) -> inspect.Signature:
    """Return a signature whose annotations are source text. Those of a `Method` are in its operation."""
    if not hasattr(function, "__signature__"):
        return inspect.signature(function, annotation_format=Format.STRING)
    operation = _read_signature(function.__wrapped__)
    _, *parameters = operation.parameters.values()
    result = operation.return_annotation.removeprefix("Operation[").removesuffix("]")
    return inspect.Signature([function.__signature__.parameters["self"], *parameters], return_annotation=result)


def _describe_field(node: ast.AnnAssign) -> str:
    field = f"{ast.unparse(node.target)}: {ast.unparse(node.annotation)}"
    if node.value is None:
        return field
    if isinstance(node.value, ast.Call):  # such as `Field(...)`, whose description may change freely
        return f"{field} = ..."
    return f"{field} = {ast.unparse(node.value)}"


def _is_ours(value: Any) -> bool:
    return bool(value.__module__.partition(".")[0] == shampoo_queue.__name__)


def _is_public(name: str) -> bool:
    return name in _SPECIAL_METHODS or not (name.startswith("_") or name in _LOW_LEVEL_MEMBERS)


def _is_record(value: Any) -> bool:
    """Return whether this is one of the package's dataclasses, named tuples, typed dicts or models."""
    markers = ("__dataclass_fields__", "_fields", "__required_keys__", "model_fields")
    return inspect.isclass(value) and _is_ours(value) and any(hasattr(value, marker) for marker in markers)


@cache
def _parse_module(name: str) -> ast.Module:
    return ast.parse(inspect.getsource(sys.modules[name]))


def _parse_class(cls: type) -> ast.ClassDef:
    nodes = _parse_module(cls.__module__).body
    return next(node for node in nodes if isinstance(node, ast.ClassDef) and node.name == cls.__name__)
