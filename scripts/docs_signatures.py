"""Griffe extension that corrects return types in the API reference."""

from __future__ import annotations

from typing import Any

import griffe  # type: ignore[import-not-found, unused-ignore]


class UnwrapOperations(griffe.Extension):  # type: ignore[misc, unused-ignore]  # untyped without the docs extra
    """Shows `T` for `registry` and `ops` methods, which Griffe resolves to generators returning `Operation[T]`."""

    def on_function_instance(self, *, func: griffe.Function, **_context: Any) -> None:
        """Replace one function's return annotation."""
        if isinstance(func.returns, griffe.ExprSubscript) and str(func.returns.left) == "Operation":
            func.returns = func.returns.slice
