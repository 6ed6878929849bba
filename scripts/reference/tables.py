"""Write Markdown: tables, names, and what docstrings say."""

from __future__ import annotations

import inspect
from collections.abc import Iterable


def table(head: Iterable[str], rows: Iterable[Iterable[object]]) -> str:
    """Write a table in Markdown."""
    lines = [list(head)]
    lines += [["---"] * len(lines[0]), *([str(cell).replace("|", "\\|") for cell in row] for row in rows)]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def listed(names: Iterable[str], none: str = "none") -> str:
    """Write names one after the other, as code."""
    return ", ".join(f"`{name}`" for name in names) or none


def code(text: str) -> str:
    """Write a docstring's code as Markdown does."""
    return text.replace("``", "`")


def paragraphs(of: object) -> str:
    """Give a docstring on one line."""
    return code(" ".join((inspect.getdoc(of) or "").split()))
