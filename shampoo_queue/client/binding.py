"""Expose operations as methods of `registry` and `ops` without repeating their signatures and docstrings."""

from __future__ import annotations

import functools
import inspect
import re
from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar

from shampoo_queue.operations.caller import Operator
from shampoo_queue.storage.commands import Operation, T

P = ParamSpec("P")
Group = TypeVar("Group")
Execute = TypeVar("Execute")


class SyncExecute(Protocol):
    """The signature of `Shampoo.execute`."""

    def __call__(self, operation: Operation[T], /) -> T: ...


class AsyncExecute(Protocol):
    """The signature of `AsyncShampoo.execute`."""

    async def __call__(self, operation: Operation[T], /) -> T: ...


class Namespace(Generic[Execute]):
    """A set of methods that run as one operator on one profile."""

    def __init__(self, operator: Operator, profile: str, execute: Execute) -> None:
        self.operator = operator
        self.profile = profile
        self.execute = execute


def bind_sync(
    group: Callable[[Operator, str], Group], operation: Callable[Concatenate[Group, P], Operation[T]]
) -> Callable[Concatenate[Namespace[SyncExecute], P], T]:
    """Return a blocking `Namespace` method that runs `operation`, a method of the class `group`."""

    def method(self: Namespace[SyncExecute], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self.execute(operation(group(self.operator, self.profile), *args, **kwargs))

    _copy_documentation(operation, method)
    return method


def bind_async(
    group: Callable[[Operator, str], Group], operation: Callable[Concatenate[Group, P], Operation[T]]
) -> Callable[Concatenate[Namespace[AsyncExecute], P], Coroutine[Any, Any, T]]:
    """Return an async `Namespace` method that runs `operation`, a method of the class `group`."""

    async def method(self: Namespace[AsyncExecute], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self.execute(operation(group(self.operator, self.profile), *args, **kwargs))

    _copy_documentation(operation, method)
    return method


def _copy_documentation(operation: Callable[..., Any], method: Any) -> None:
    """Make `help()` show the operation's docstring and parameters, with `T` in place of `Operation[T]`."""
    functools.update_wrapper(method, operation)
    signature = inspect.signature(operation)
    result = re.sub(r"^Operation\[(.*)\]$", r"\1", str(signature.return_annotation))
    method.__signature__ = signature.replace(return_annotation=result)
