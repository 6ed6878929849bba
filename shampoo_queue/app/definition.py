"""Find a decorator above `@app.job` or Django's `@task`. A worker calls the inner function, and so would skip it."""

import gc
import inspect
from collections import deque
from collections.abc import Callable
from types import FrameType, FunctionType, ModuleType
from typing import Any

MAX_SEARCHED_OBJECTS = 10_000
# Objects of these packages are not searched. An `App` holds all its jobs, and a test's mock may stand in for one.
_OPAQUE_PACKAGES = ("shampoo_queue.", "unittest.mock")


class Definition:
    """Where a function is defined. Create it while the function is being decorated."""

    def __init__(self, function: Callable[..., Any]) -> None:
        scope, _, self._name = function.__qualname__.rpartition(".")
        # Keep the frame, because the name is bound only after the decorators above have run.
        self._frame = _find_frame(function.__module__, scope.removesuffix(".<locals>") or "<module>")

    def is_wrapped(self, job: object) -> bool:
        """Return whether the function's name now stands for a wrapper of its job.

        A decorator that only registers the job somewhere returns the job itself, and is therefore no wrapper.
        """
        value = self._frame.f_locals.get(self._name) if self._frame else None
        if isinstance(value, staticmethod):
            value = value.__func__
        return value is not job and callable(value) and _holds(value, job)


def _find_frame(module: str, scope: str) -> FrameType | None:
    frame = inspect.currentframe()
    while frame and (frame.f_globals.get("__name__"), frame.f_code.co_qualname) != (module, scope):
        frame = frame.f_back
    return frame


def _holds(wrapper: object, job: object) -> bool:
    """Return whether an object refers to the job. A wrapper need not use `functools.wraps`, or be a function."""
    pending = deque([wrapper])
    seen = {id(wrapper)}
    while pending and len(seen) < MAX_SEARCHED_OBJECTS:
        for member in _list_members(pending.popleft()):
            if member is job:
                return True
            if id(member) not in seen:
                seen.add(id(member))
                pending.append(member)
    return False


def _list_members(value: object) -> list[object]:
    """Return what an object refers to, other than through a module's globals."""
    cls = type(value)
    if issubclass(cls, type | ModuleType) or str(cls.__module__).startswith(_OPAQUE_PACKAGES):
        return []
    members = gc.get_referents(value)
    if type(value) is FunctionType:
        return [member for member in members if member is not value.__globals__]
    return members
