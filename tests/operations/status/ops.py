"""The operators' looks and moves on the profile under test, each run at once."""

from __future__ import annotations

from typing import Any

from shampoo_queue.operations.bulk import BulkOperations
from shampoo_queue.operations.see import SeeOperations

from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.controls import HoldingOperations
from tests.support.queue import Queue


class Ops:
    """Every method of the operations behind it, run on the profile's connection."""

    def __init__(self, queue: Queue) -> None:
        operator = Operator("operator")
        self._parts = [kind(operator, queue.profile) for kind in (SeeOperations, BulkOperations, HoldingOperations)]
        self._run = queue.shampoo.execute

    def __getattr__(self, name: str) -> Any:
        operation = next(getattr(part, name) for part in self._parts if hasattr(part, name))
        return lambda *arguments, **named: self._run(operation(*arguments, **named))

    def pages(self, look: str, **filters: Any) -> list[dict[str, Any]]:
        """Read every page of a list."""
        found: list[dict[str, Any]] = []
        cursor = None
        while cursor != "":
            page = getattr(self, look)(cursor=cursor, **filters)
            found += page.entries
            cursor = page.cursor
        return found
