"""The tasks under test. Only the app's discovery imports this module, because declaring a task needs the settings."""

import asyncio
import sys
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from shampoo_queue import Defer, Fail, Release, current_job
from shampoo_queue.django.compat import DJANGO_API
from tests.django.helpers import api
from tests.worker import reactions

DECISIONS: dict[str, Any] = {
    "defer": partial(Defer, delay_seconds=3600),
    "release": partial(Release, delay_seconds=3600),
    "fail": Fail,
}

calls: list[Any] = []


class OutOfStock(LookupError):
    class Forever(ArithmeticError):
        pass


@dataclass(frozen=True)
class Declined(Exception):
    reason: str


@api.task
def echo(*args: Any, **kwargs: Any) -> Any:
    calls.append(args)
    return [args, kwargs]


@api.task
async def echo_async(value: Any) -> Any:
    await asyncio.sleep(0)
    return value


@api.task
def fail(how: str) -> Any:
    class Local(Exception):
        pass

    if how == "exit":
        sys.exit("gone")
    if how == "secret":
        raise OSError("password=s3cret")
    if how == "verbose":
        raise OSError("x" * 50_000_000)
    returned = {"object": object(), "nan": float("nan"), "huge": "x" * 2**21}
    returned |= {"keys": {7: 3}, "bytes": b"\xff", "surrogate": "\ud800"}
    if how in returned:
        return returned[how]
    raise {"plain": OutOfStock, "nested": OutOfStock.Forever, "local": Local, "frozen": Declined}[how]("no soap")


@api.task
async def fail_async() -> None:
    raise OutOfStock("no soap")


@api.task(takes_context=True)
def succeed_on(context: Any, attempt: int) -> Any:
    if context.attempt < attempt:
        raise OutOfStock(f"attempt {context.attempt}")
    result = context.task_result
    return {"id": result.id, "status": result.status, "errors": len(result.errors), "args": result.args}


@api.task
def postpone() -> None:
    raise Defer("later", delay_seconds=3600)


@api.task
def swallow(decision: str) -> str:
    with suppress(Exception):
        raise DECISIONS[decision]()
    return "half done"


@api.task
async def swallow_async(decision: str) -> str:
    with suppress(Exception):
        raise DECISIONS[decision]()
    return "half done"


@api.task
def outlast_the_lease(cancel: bool = False) -> None:
    job = current_job()
    if cancel:
        DJANGO_API.backends["default"].client.cancel(job.job_id)
    while not job.lost:
        job.check()


@api.task
def react(reaction: str) -> int:
    return reactions.react(reaction)


@api.task
async def react_async(reaction: str) -> int:
    return await reactions.react_async(reaction)


@api.task(queue_name="mail", priority=7)
def send_mail() -> None:
    calls.append("mail")


@api.task(backend="immediate")
def declared_elsewhere() -> str:
    return "here"


if find_spec("django_tasks"):  # Wagtail uses the backport

    @import_module("django_tasks").task(takes_context=True)
    def from_the_backport(context: Any) -> None:
        raise OutOfStock(type(context).__module__)
