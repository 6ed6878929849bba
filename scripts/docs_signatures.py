"""Griffe extension that corrects signatures in the API reference."""

from __future__ import annotations

from typing import Any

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
