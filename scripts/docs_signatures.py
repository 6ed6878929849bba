"""Griffe extensions that correct signatures in the API reference and list the fields of records."""

from __future__ import annotations

import inspect
from typing import Any, ForwardRef

import griffe  # type: ignore[import-not-found, unused-ignore]

# `Shampoo` inherits these members from a generic class, so they are annotated with its type variables.
_BLOCKING_TYPES = {"ClientT": "Client", "RegistryT": "Registry", "OpsT": "Ops"}


class UnwrapOperations(griffe.Extension):  # type: ignore[misc, unused-ignore]  # untyped without the docs extra
    """Griffe resolves a client's method to its operation. Hide the identity, and show `T` for `Operation[T]`."""

    def on_function_instance(self, *, func: griffe.Function, **_context: Any) -> None:
        """Correct one function's signature."""
        if isinstance(func.returns, griffe.ExprSubscript) and str(func.returns.left) == "Operation":
            func.returns = func.returns.slice
            func.parameters = griffe.Parameters(*list(func.parameters)[1:])
        func.returns = _BLOCKING_TYPES.get(str(func.returns), func.returns)

    def on_attribute_instance(self, *, attr: griffe.Attribute, **_context: Any) -> None:
        """Correct one property's type."""
        attr.annotation = _BLOCKING_TYPES.get(str(attr.annotation), attr.annotation)


class ListFields(griffe.Extension):  # type: ignore[misc, unused-ignore]
    """A docstring describes only the fields that need it, and inspection finds no others. List all, with types."""

    def on_class_members(self, *, node: Any, cls: griffe.Class, **_context: Any) -> None:
        """Complete one record's table of attributes."""
        fields = _read_fields(node.obj)
        if not fields or not cls.docstring or issubclass(node.obj, Exception):
            return
        if "meta" in fields:
            fields["meta"] = "Meta"  # without the wrappers that only instruct pydantic
        sections = cls.docstring.parsed
        table = next((each for each in sections if isinstance(each, griffe.DocstringSectionAttributes)), None)
        if table is None:
            table = griffe.DocstringSectionAttributes([])
            sections.append(table)
        descriptions = {row.name: row.description for row in table.value}
        table.value = [
            griffe.DocstringAttribute(name, annotation=fields.get(name), description=descriptions.get(name, ""))
            for name in fields | descriptions
        ]
        for name in fields:
            cls.members.pop(name, None)  # a field with a default would appear twice


def _read_fields(cls: type) -> dict[str, str]:
    """Return the public annotations of a class and of its bases in the package, as they are written."""
    fields = {}
    for base in reversed(cls.__mro__):
        if base.__module__.startswith("shampoo_queue."):
            for name, annotation in inspect.get_annotations(base).items():
                fields[name] = annotation.__forward_arg__ if isinstance(annotation, ForwardRef) else str(annotation)
    return {name: text for name, text in fields.items() if not name.startswith("_")}
