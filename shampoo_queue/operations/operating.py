"""What every group of operators' operations has: who operates, and on which profile."""

from __future__ import annotations

from shampoo_queue.operations.registry import Operator


class Operating:
    """Operations that are an operator's, not a caller's: no grant is asked, and every move is an event."""

    def __init__(self, operator: Operator, profile: str) -> None:
        self._operator = operator
        self._profile = profile
