"""Find the frames in which an exception arrives after it has ended a task of an `asyncio.TaskGroup`."""

import asyncio
from types import FrameType
from typing import Any

Position = tuple[FrameType, int]  # a frame, and the offset of an instruction in it


def locate_task_groups() -> list[Position]:
    """Return where the owners of the current task's `asyncio.TaskGroup`, and of those around it, wait, innermost first.

    An exception that ends this task arrives there inside an `ExceptionGroup`, which its own traceback does not show.
    """
    try:
        task = asyncio.current_task()
    except RuntimeError:  # no event loop
        return []
    positions: list[Position] = []
    while task := _find_group_owner(task):
        stack = []
        coroutine: Any = task.get_coro()
        while frame := getattr(coroutine, "cr_frame", None):
            stack.append((frame, frame.f_lasti))
            coroutine = coroutine.cr_await
        positions += reversed(stack)
    return positions


def _find_group_owner(task: asyncio.Task[Any] | None) -> asyncio.Task[Any] | None:
    """Use private attributes, because asyncio has no public way from a task to its group."""
    for callback, _context in getattr(task, "_callbacks", None) or ():
        group = getattr(callback, "__self__", None)
        if isinstance(group, asyncio.TaskGroup):
            return getattr(group, "_parent_task", None)
    return None
