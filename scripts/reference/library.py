"""The page of the library: its public classes, their methods, and what these give."""

from __future__ import annotations

import dataclasses
import inspect
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from scripts.reference.tables import code, listed, paragraphs, table
from shampoo_queue import contract, worker
from shampoo_queue.client import Shampoo, synchronous
from shampoo_queue.contract import errors
from shampoo_queue.contract.errors import NotDurable

WIDTH = 100
_PACKAGE = __name__.partition(".")[0]
_ERRORS = (
    errors.ShampooError,
    errors.CallError,
    errors.ToolError,
    NotDurable,
    errors.OperatorError,
    errors.ConfigurationError,
    errors.EngineError,
)


def library() -> str:
    """Render the library's public classes."""
    surfaces = (synchronous.Client, synchronous.Registry, synchronous.Ops)
    parts = [
        "# Library\n\n`AsyncShampoo` and what it gives have the same methods, to be awaited; `AsyncShampoo.connect` "
        "itself is a plain function, and reaches the server at first use or on `async with`.\n",
        *(_class(of) for of in (Shampoo, *surfaces)),
        "## Workers\n\nFrom `shampoo_queue.worker`.\n",
        *(_class(getattr(worker, name), "###") for name in ("Worker", "Job", "Fail", "Release", "Lost")),
        "## What methods give\n",
        *(_class(of, "###") for of in _given(surfaces)),
        "## Errors\n\nThe codes of refusals are in [Refusals](refusals.md).\n",
        table(("class", "what it is"), ((f"`{of.__name__}`", paragraphs(of)) for of in _ERRORS)),
    ]
    return "\n".join(parts)


def _given(surfaces: Iterable[type]) -> list[type]:
    """Give our classes that the methods of the surfaces answer with, by name."""
    found: dict[str, type] = {}
    for surface in surfaces:
        for _, method in _public(surface):
            for word in re.findall(r"\w+", str(getattr(method, "__annotations__", {}).get("return", ""))):
                named = getattr(contract, word, None) or vars(synchronous).get(word)
                if not inspect.isclass(named) or issubclass(named, Exception):
                    continue
                if named.__module__.startswith(f"{_PACKAGE}."):
                    found[word] = named
    return [found[name] for name in sorted(found)]


def _class(of: type, mark: str = "##") -> str:
    parts = [f"{mark} {of.__name__}\n", code(inspect.getdoc(of) or "") + "\n"]
    fields: Iterable[str] = getattr(of, "model_fields", None) or (
        [field.name for field in dataclasses.fields(of)] if dataclasses.is_dataclass(of) else []
    )
    if shown := [name for name in fields if not name.startswith("_")]:
        parts.append(f"Fields: {listed(shown)}.\n")
    methods = [] if shown else _public(of)
    parts += [_method(of, name, method, f"{mark}#") for name, method in methods]
    return "\n".join(filter(None, parts))


def _public(of: type) -> Iterator[tuple[str, Any]]:
    """Give what a class has for others, and what it has from classes of ours that it is made of."""
    for part in of.__mro__:
        if part.__module__.startswith(f"{_PACKAGE}."):
            yield from (
                (name, one) for name, one in vars(part).items() if not name.startswith("_") or name == "__init__"
            )


def _method(of: type, name: str, method: Any, mark: str) -> str:
    if isinstance(method, property):
        return f"{mark} {of.__name__}.{name}\n\n{code(inspect.getdoc(method) or '')}\n"
    function: Callable[..., Any] = getattr(method, "__func__", method)
    if not callable(function) or (name == "__init__" and not function.__doc__):
        return ""
    shown = of.__name__ if name == "__init__" else f"{of.__name__}.{name}"
    about = code(inspect.getdoc(function) or "")
    return f"{mark} {shown}\n\n```python\n{_signature(shown, function)}\n```\n\n{about}\n"


def _signature(name: str, function: Callable[..., Any]) -> str:
    """Write a signature; one that is too long for a line has an argument a line."""
    signature = inspect.signature(function)
    arguments = [re.sub(r": '([^']*)'", r": \1", str(p)) for p in signature.parameters.values() if p.name != "self"]
    arguments = [argument for argument in arguments if argument != "cls"]
    kinds = [p.kind for p in signature.parameters.values() if p.name not in ("self", "cls")]
    if inspect.Parameter.KEYWORD_ONLY in kinds:
        arguments.insert(kinds.index(inspect.Parameter.KEYWORD_ONLY), "*")
    gives = signature.return_annotation
    tail = "" if gives in (inspect.Signature.empty, "None") else f" -> {gives}"
    line = f"{name}({', '.join(arguments)}){tail}"
    return line if len(line) <= WIDTH else f"{name}(\n" + "".join(f"    {part},\n" for part in arguments) + f"){tail}"
