"""Run several operations in shared round trips."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from shampoo_queue.contract.errors import ShampooError, ToolError
from shampoo_queue.storage.commands import Operation, T


def gather(operations: Iterable[Operation[T]]) -> Operation[list[T | ToolError]]:
    """Advance operations in lockstep, one pipeline per step, and return each result or error in order."""
    running = list(enumerate(operations))
    results: list[Any] = [None] * len(running)
    replies = results.copy()
    while True:
        waiting, requests = [], []
        for (index, operation), reply in zip(running, replies, strict=True):
            try:
                request: Any = operation.throw(reply) if isinstance(reply, ShampooError) else operation.send(reply)
            except StopIteration as stop:
                results[index] = stop.value
            except ToolError as error:
                results[index] = error
            else:
                waiting.append((index, operation))
                requests.append(request)
        if not waiting:
            return results
        running, replies = waiting, (yield requests)
