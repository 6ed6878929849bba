"""One call of `Job.step` or `Job.astep`."""

import asyncio
import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import InvalidArgument, LimitReached, QuotaExceeded
from shampoo_queue.operations.jobs.filling import current_step
from shampoo_queue.serialization.returns import Unconvertible, find_format
from shampoo_queue.worker.resume.values import RunValues


class Step:
    """Runs a function unless its result is stored. ``fail`` builds the exception that ends the job without a retry."""

    def __init__(
        self, values: RunValues, name: str, function: Callable[..., Any], fail: Callable[[str], Exception]
    ) -> None:
        if not callable(function):
            raise InvalidArgument("a step takes a function and then its arguments, not the result of calling it")
        self._values = values
        self._name = name
        self._function = function
        self._fail = fail
        try:
            self._format = find_format(function)
        except Unconvertible as error:
            raise self._describe("has a return type that cannot be stored", error) from None

    def run(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Return the step's result."""
        with self._values.using_step_name(self._name), current_step.set(self._name):
            text = self._values.begin_step(self._name)
            if text is None:
                value = self._function(*args, **kwargs)
                if inspect.iscoroutine(value):
                    value.close()
                    raise self._describe("is async", "write await job.astep(...)")
                with self._failing_unless_stored():
                    text = self._format.encode(value)
                    self._values.end_step(self._name, text)
        return self._decode(text)

    async def arun(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Like `run`, and await what the function returns if that is possible."""
        with self._values.using_step_name(self._name), current_step.set(self._name):
            text = await asyncio.to_thread(self._values.begin_step, self._name)
            if text is None:
                value = self._function(*args, **kwargs)
                if inspect.isawaitable(value):
                    value = await value
                with self._failing_unless_stored():
                    text = self._format.encode(value)
                    await asyncio.to_thread(self._values.end_step, self._name, text)
        return self._decode(text)

    @contextmanager
    def _failing_unless_stored(self) -> Iterator[None]:
        """A retry would repeat the step's side effects, and most likely fail in the same way."""
        try:
            yield
        except (Unconvertible, InvalidArgument, LimitReached, QuotaExceeded) as error:
            raise self._describe("has a result that cannot be stored", error) from None

    def _decode(self, text: str) -> Any:
        """The first run gets the decoded result too, so that every run sees the same value."""
        try:
            return self._format.decode(text)
        except Unconvertible as error:
            remedy = f"{error}, or retry the job with --from-start"
            raise self._describe("has a stored result that no longer fits its return type", remedy) from None

    def _describe(self, problem: str, cause: object) -> Exception:
        return self._fail(f"the step {safe_name(self._name)} {problem}: {cause}")
