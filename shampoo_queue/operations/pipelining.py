"""Run several operations in shared round trips."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from shampoo_queue.contract.errors import ShampooError, ToolError
from shampoo_queue.storage.commands import Operation, T


def gather(operations: Iterable[Operation[T]]) -> Operation[list[T | ToolError]]:
    """Advance operations in lockstep, one pipeline per step, and return each result or error in order."""
    running = list(operations)
    results: dict[int, T | ToolError] = {}
    replies: dict[int, Any] = dict.fromkeys(range(len(running)))
    while replies:
        requests: dict[int, Any] = {}
        for index, reply in replies.items():
            resume = running[index].throw if isinstance(reply, ShampooError) else running[index].send
            try:
                requests[index] = resume(reply)
            except StopIteration as stop:
                results[index] = stop.value
            except ToolError as error:
                results[index] = error
        replies = dict(zip(requests, (yield list(requests.values())), strict=True)) if requests else {}
    return [results[index] for index in range(len(running))]
