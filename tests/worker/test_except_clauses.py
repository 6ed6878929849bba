"""Which ways of catching a decision cancel it. The code under test reads bytecode, which differs between versions."""

# ruff: noqa: SIM105, TRY203, TRY301 - the form of each clause is what is being tested

import asyncio
import contextlib
import gc
import weakref
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from contextvars import Context
from typing import Any

import anyio
import pytest

import shampoo_queue
from shampoo_queue import Defer, Fail, Job, Release
from shampoo_queue.worker.decisions.swallowed import MAX_DECISIONS
from shampoo_queue.worker.invoke import invoke, invoke_async

EXPECTED = (KeyError, Release)


class Busy(Release):
    def __init__(self) -> None:  # skips the constructor
        pass


class Policy:
    errors = EXPECTED


def release(*_: object) -> Any:
    raise Busy


async def arelease() -> None:
    await asyncio.sleep(0)
    release()


async def stream() -> AsyncIterator[None]:
    yield
    await arelease()


async def in_group() -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(arelease())
        group.create_task(arelease())


async def in_nested_group() -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(in_group())


async def now(error: Callable[[], Exception] = Busy) -> None:
    raise error()


async def gather(*coroutines: Any) -> None:
    await asyncio.gather(*coroutines)


async def group_of(*coroutines: Any) -> None:
    async with asyncio.TaskGroup() as group:
        for coroutine in coroutines:
            group.create_task(coroutine)


async def in_anyio_group(function: Callable[[], Any] = arelease) -> None:
    async with anyio.create_task_group() as group:
        group.start_soon(function)


async def in_task(coroutine: Any) -> None:
    await asyncio.create_task(coroutine)


async def afiltered(coroutine: Any, *, passes: bool) -> None:
    try:
        await coroutine
    except Exception:
        if passes:
            raise


def filtered(*, passes: bool) -> None:
    try:
        release()
    except Exception:
        if passes:
            raise


@contextmanager
def transaction() -> Iterator[None]:
    try:
        yield
    except Exception:
        raise


@contextmanager
def ignoring(error_class: type[Exception]) -> Iterator[None]:
    try:
        yield
    except error_class:
        pass


class Swallow(nullcontext[None]):
    def __exit__(self, *_: object) -> Any:
        return True


def attempt(*clauses: str, body: str = "release()") -> str:
    """Return a ``try`` statement. A clause without a body of its own passes."""
    lines = ["try:", *(f"    {line}" for line in body.splitlines())]
    return "\n".join(lines + [clause if ":" in clause else f"{clause}: pass" for clause in clauses])


ROLLBACK = attempt("except Exception:\n    assert yes\n    raise")
RERAISE = attempt("except Release: raise")
SOMETIMES = attempt("except Release:\n    if not yes: raise")

CANCELLED = [
    attempt("except Release"),
    attempt("except Busy as error: str(error)"),
    attempt("except (KeyError, Release)"),
    attempt("except (Release, Exception)"),
    attempt("except EXPECTED"),
    attempt("except (OSError, *EXPECTED)"),
    attempt("except Policy.errors"),
    attempt("except shampoo_queue.Release"),
    "local, other = Release, KeyError\n" + attempt("except (other, local)"),
    "cell = Release\nread = lambda: cell\n" + attempt("except cell"),
    attempt("except KeyError", "except Release", "except Exception", "finally: str()"),
    attempt("except Release: return 'fallback'"),
    "for _ in range(3):\n    try: release()\n    except Release: continue",
    attempt("except Release:\n    try: int('x')\n    except Exception: pass"),
    attempt("except Exception", body=attempt("except Release")),
    attempt("except Release", body=ROLLBACK),
    attempt("except Release", body=attempt("except Exception as error: raise error")),
    attempt("except Release", body=attempt("finally: str()")),
    attempt("except Release", body="try: int('x')\nexcept Exception: release()"),
    attempt("except Release", body="with transaction(), nullcontext(): release()"),
    attempt("except Release", body="[release() for _ in range(2)]"),
    attempt("except Release", body="str(1)\n" * 300 + "release()"),
    attempt("except KeyError", body=attempt("except Release: raise KeyError")),
    SOMETIMES,
    attempt("except Exception: raise", body=SOMETIMES),
    "with suppress(Release): release()",
    "with nullcontext(), contextlib.suppress(*EXPECTED) as nothing, transaction(): release()",
    attempt("except Exception", body="with suppress(KeyError, Release): release()"),
    "with ignoring(Release): release()",
    attempt("except* Release"),
    attempt("except* KeyError", "except* Release", "except* Exception"),
    attempt("except Release", body=attempt("except* KeyError")),
    "Release('never raised')",
    attempt("except Release", body="await arelease()"),
    attempt("except Release", body="async for _ in stream(): pass"),
    attempt("except Release", body="async with nullcontext(): await arelease()"),
    attempt("except Release", body="await asyncio.to_thread(release)"),
    attempt("except Release", body="await asyncio.wait_for(arelease(), 60)"),
    attempt("except Release", body="await asyncio.gather(arelease(), arelease())"),
    attempt("except* Release", body="await in_group()"),
    attempt("except* Release", body="await in_nested_group()"),
    attempt("except* Release", body="await in_anyio_group()"),
    attempt("except* Release", body="await in_anyio_group(now)"),
    attempt("except* Release", body="await in_anyio_group(in_anyio_group)"),
    attempt("except* Release", body="await in_anyio_group(in_group)"),
    attempt("except* Release", body="await group_of(in_anyio_group())"),
    attempt("except* Release", body="async with anyio.create_task_group() as group: group.start_soon(now)"),
    attempt("except Release", body=attempt("except Exception:\n    if yes: raise")),
    attempt("except Exception", body=SOMETIMES),
    attempt("except Release", body="filtered(passes=True)"),
    attempt("except Release", "except Exception", body="await asyncio.gather(arelease(), arelease())"),
    attempt("except (Fail, Release)", body="await asyncio.gather(now(Fail), now())"),
    attempt("except (KeyError, Release)", body="await gather(now(KeyError), now())"),
    attempt("except (Fail, Release)", body="await gather(now(Fail), arelease())") + "\nawait in_task(asyncio.sleep(0))",
    attempt("except (Fail, Release)", body="await gather(now(Fail), gather(now(KeyError), now()))"),
    attempt("except* (Fail, Release)", body="await group_of(gather(now(Fail), now()))"),
    attempt("except* Release", body="await group_of(now())"),
    attempt("except* Release", body="await group_of(group_of(now()))"),
    attempt("except* Release", body="await group_of(in_task(arelease()))"),
    attempt("except* Release", body="await group_of(afiltered(now(), passes=True))"),
    attempt("except* Release", body="await afiltered(in_group(), passes=True)"),
    attempt("except* Release", body="await in_task(in_group())"),
    attempt("except* Release", body="await gather(in_group(), in_group())"),
    attempt("except* Release", body="await asyncio.shield(in_group())"),
    attempt("except* Release", body="async with asyncio.TaskGroup() as group: group.create_task(now())"),
    "task = asyncio.create_task(in_group())\nawait asyncio.wait([task])\n"
    + attempt("except* Release", body="await task"),
    attempt("except Release", body="for each in asyncio.as_completed([now(), now()]): await each"),
]
SWALLOWED = [
    attempt("except Exception"),
    attempt("except BaseException as error: str(error)"),
    attempt("except"),
    attempt("except (KeyError, Exception)"),
    attempt("except Fail", "except Exception"),
    attempt("except Fail", "except"),
    attempt("except Exception", "except Release"),
    attempt("except Exception: return 'done'"),
    attempt("except Exception: str(Release)"),
    attempt("except Exception: raise Fail('could not ship')"),
    attempt("except Exception as error: raise KeyError from error"),
    attempt("except Exception") + "\nint('an error that going on has caused')",
    attempt("except Exception") + "\n" + attempt("except Release"),
    attempt("except Exception") + "\nraise Defer",
    attempt("except Release", body=attempt("except Exception")),
    attempt("except Exception", body=RERAISE),
    attempt("except Exception", body=attempt("except Release as error: raise error")),
    attempt("except Release", body="filtered(passes=False)"),
    "with suppress(Exception): release()",
    attempt("except Release", body="with suppress(Exception): release()"),
    "str(Release)\nwith Swallow(): release()",
    attempt("except Release: raise", body="with Swallow(): release()"),
    "with ignoring(Exception): release()",
    "with ExitStack() as stack:\n    stack.enter_context(suppress(Exception))\n    release()",
    attempt("except* Exception"),
    attempt("except* Fail", "except* Exception"),
    attempt("except Exception", body=attempt("except* Release: raise")),
    attempt("except Exception", body="await arelease()"),
    attempt("except Exception", body="await asyncio.to_thread(release)"),
    "await asyncio.gather(arelease(), return_exceptions=True)",
    attempt("except Exception", body="await in_group()"),
    attempt("except Release", "except Exception", body="await in_group()"),
    attempt("except* Exception", body="await in_nested_group()"),
    attempt("except* Exception", body="await in_anyio_group()"),
    attempt("except Release", "except Exception", body="await in_anyio_group()"),
    attempt("except* Release", body="await in_anyio_group(lambda: afiltered(now(), passes=False))"),
    attempt("except* Release", body="await asyncio.gather(arelease(), now(), return_exceptions=True)"),
    attempt("except* Release", body="await asyncio.gather(in_group(), return_exceptions=True)"),
    attempt("except* Release", body="await group_of(afiltered(now(), passes=False))"),
    attempt("except* Release", body=attempt("except Exception", body="await group_of(now())")),
    attempt("except Release", body="await asyncio.wait([asyncio.create_task(now())])"),
    attempt("except Release", "except Exception", body="await in_task(in_group())"),
    attempt("except Fail", body="await gather(now(Fail), now())"),
    attempt("except KeyError", "except Exception", body="await gather(now(KeyError), now())"),
    attempt("except (Fail, Release)", body="raise Fail") + "\nawait asyncio.gather(now(), return_exceptions=True)",
]


def run(source: str, *middleware: Callable[[Job], Iterator[None]]) -> Any:
    """Run the source as the body of a handler."""
    is_async = "await " in source or "async " in source
    names: dict[str, Any] = globals() | {"yes": True}
    exec("async " * is_async + "def handler(job):\n    " + source.replace("\n", "\n    "), names)
    if is_async:
        return asyncio.run(invoke_async(names["handler"], middleware, Job()))
    return Context().run(invoke, names["handler"], middleware, Job())


def passing(_job: Job) -> Iterator[None]:
    yield


with_and_without_middleware = pytest.mark.parametrize("middleware", [[], [passing]], ids=["plain", "middleware"])


@with_and_without_middleware
@pytest.mark.parametrize("source", CANCELLED, ids=range(len(CANCELLED)))
def test_catching_by_name_cancels_a_decision(source: str, middleware: list[Any]) -> None:
    assert run(f"{source}\nreturn 'fallback'", *middleware) == "fallback"


@with_and_without_middleware
@pytest.mark.parametrize("source", SWALLOWED, ids=range(len(SWALLOWED)))
def test_swallowed_decision_stands(source: str, middleware: list[Any]) -> None:
    with pytest.raises(Busy):
        run(source, *middleware)


EAGER = "asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)\n"


@pytest.mark.parametrize("source", [source for source in CANCELLED if "await " in source or "async " in source])
def test_catching_by_name_cancels_the_decision_of_an_eager_task(source: str) -> None:
    assert run(f"{EAGER}{source}\nreturn 'fallback'") == "fallback"


@pytest.mark.parametrize("source", [source for source in SWALLOWED if "await " in source])
def test_swallowed_decision_of_an_eager_task_stands(source: str) -> None:
    with pytest.raises(Busy):
        run(EAGER + source)


def test_warning_says_how_to_catch_the_decision(caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(Defer):
        run("with Swallow(): raise Defer")
    assert "catch it by name, with 'except Defer' in the thread or task that raises it" in caplog.text


def test_later_fail_outranks_a_swallowed_release() -> None:
    with pytest.raises(Fail):
        run(attempt("except Exception") + "\nraise Fail")


def test_decision_that_is_raised_after_a_catch_by_name_replaces_it() -> None:
    with pytest.raises(Defer):
        run(attempt("except Release: raise Defer"))


def test_swallowed_decision_does_not_hold_back_an_exit() -> None:
    with pytest.raises(SystemExit):
        run(attempt("except Exception") + "\nraise SystemExit")


@pytest.mark.parametrize("source", ["release()", "await arelease()", "await in_group()", attempt("except Exception")])
def test_middleware_cancels_a_decision_only_by_name(source: str) -> None:
    def by_name(_job: Job) -> Iterator[None]:
        with suppress(Release):
            yield

    def broadly(_job: Job) -> Iterator[None]:
        with suppress(Exception):
            yield

    assert run(source, by_name, passing) is None
    with pytest.raises(Busy):
        run(source, passing, broadly)


@pytest.mark.costly
def test_loop_keeps_a_bounded_number_of_decisions_and_the_swallowed_one() -> None:
    alive = weakref.WeakSet[Release]()

    def handler(_job: Job) -> None:
        with suppress(Exception):
            raise Fail("first")
        for _ in range(3 * MAX_DECISIONS):
            try:
                raise Release
            except Release as error:
                alive.add(error)
        gc.collect()
        sizes.append(len(alive))

    sizes: list[int] = []
    with pytest.raises(Fail, match="first"):
        Context().run(invoke, handler, [], Job())
    assert sizes[0] <= MAX_DECISIONS


_USED_BY_THE_SOURCES = (contextlib, shampoo_queue, ExitStack)
