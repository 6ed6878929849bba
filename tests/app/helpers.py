"""Jobs that return their argument, an exact description of a value, and a job that runs in a test."""

import dataclasses
from collections import deque
from collections.abc import Callable
from datetime import datetime
from typing import Any

from pydantic import BaseModel

from shampoo_queue import App
from shampoo_queue.contract import JobInfo


def run(
    app: App, function: Callable[[], Any], *messages: str, max_attempts: int = 1, interrupt: bool = False
) -> JobInfo:
    """Run a function as a job that has been sent `True` under each of these names, as far as it gets."""
    work = app.job(kind="work", max_attempts=max_attempts)(function)
    with app.testing(interrupt=interrupt) as worker:
        handle = work.enqueue()
        for name in messages:
            handle.send(name, True)
        worker.drain()
        return handle.info()


def echo_of(annotation: object, received: list[Any] | None = None) -> Any:
    def echo(value: Any) -> Any:
        if received is not None:
            received.append(value)
        return value

    echo.__annotations__ = {"value": annotation, "return": annotation} if annotation else {}
    return echo


def describe(value: Any) -> Any:
    """Return data that is equal for two values only if their types, contents and set fields are."""
    content: Any
    if isinstance(value, BaseModel):
        fields = {name: getattr(value, name) for name in type(value).model_fields}
        content = (describe(fields), describe(value.model_extra), set(value.model_fields_set))
    elif dataclasses.is_dataclass(value):
        content = [describe(getattr(value, field.name)) for field in dataclasses.fields(value)]
    elif isinstance(value, dict):
        content = {(type(key), key): describe(item) for key, item in value.items()}
    elif isinstance(value, set | frozenset):
        content = {(type(item), item) for item in value}
    elif isinstance(value, list | tuple | deque):
        content = [describe(item) for item in value]
    elif isinstance(value, datetime):
        content = (value.isoformat(), value.fold, getattr(value.tzinfo, "key", None))
    else:
        content = repr(value)
    return type(value), content
