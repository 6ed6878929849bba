"""Call the function of `Signer.lookup`, so that it can neither hold up the pump nor put a secret in its log."""

import asyncio
import inspect
import traceback
from collections.abc import Awaitable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from contextvars import copy_context
from dataclasses import dataclass
from pathlib import Path
from typing import cast

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.pump.pacing import Turns
from shampoo_queue.pump.payload import NO_ORIGIN, BadPayload, Delivery, parse_destination, readdress
from shampoo_queue.pump.signing import MIN_KEY_BYTES, Destination, FindSecret, Key, decode_keys
from shampoo_queue.util.safe_logger import SafeLogger
from shampoo_queue.worker import Job
from shampoo_queue.worker.django_connections import RequestScope
from shampoo_queue.worker.runtime.helper_threads import SerialThread

# How many threads run a synchronous lookup function. We use few, because each may hold a database connection.
THREADS = 8
LOOKUP_SECONDS = 10.0

log = SafeLogger(__name__)


class LookupFailed(Exception):
    """The lookup function gave no usable result. The message is safe to store and log."""


@dataclass(frozen=True, repr=False)
class FoundSecret:
    """The validated result of the lookup function. ``keys`` is empty if the function returned None."""

    keys: list[Key]
    destination: Delivery | None = None  # if the function returned a `Destination`

    def address(self, delivery: Delivery) -> Delivery:
        """Return the request to send. Raises `BadPayload`."""
        if self.destination:
            return readdress(delivery, self.destination)
        if delivery.origin == NO_ORIGIN:
            raise BadPayload("uri is missing, and the secret lookup returned a secret instead of a Destination")
        return delivery


class SecretLookup:
    """Calls the application's `Signer.lookup` function during one run of a pump."""

    def __init__(self, function: FindSecret) -> None:
        self.turns = Turns(THREADS)
        self._function = function
        self._is_async = inspect.iscoroutinefunction(function)
        self._idle_threads: list[SerialThread] = []
        self._has_warned = False

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the threads for a synchronous lookup function during the block.

        They start up front, because DNS lookups may later use up the system's thread limit. Neither the end of the
        block nor the process's exit waits for them.
        """
        with ExitStack() as stack:
            for _ in range(0 if self._is_async else THREADS):
                thread = SerialThread("secrets")
                thread.start()
                stack.callback(thread.close, 0)
                self._idle_threads.append(thread)
            yield

    async def find(self, job: Job) -> FoundSecret:
        """Call the lookup function for a job, and return its validated result. Raises `LookupFailed` or `NoTurn`."""
        if self._is_async:
            value = self._call(job)
        else:
            await self.turns.take_in_time("the lookup of its secret")
            value = await _wait_for(self._call_in_thread(job))
        if inspect.isawaitable(value):  # from an async function, or from a synchronous wrapper around one
            # Under Django, `RequestScope` runs the ORM calls in a new thread, and waits for that thread even after our
            # timeout. A job whose query hangs thus stays running, so the worker's concurrency limits the number of hung
            # threads.
            async with RequestScope():
                value = await _wait_for(asyncio.create_task(self._await(value)))
        if isinstance(value, LookupFailed):
            raise value
        found = cast(FoundSecret, value)
        if not self._has_warned and any(key.is_short for key in found.keys):
            self._has_warned = True
            log.warning("the secret of job %s is shorter than %d bytes, and others may be", job.job_id, MIN_KEY_BYTES)
        return found

    def _call(self, job: Job) -> object:
        """Return a `FoundSecret`, a `LookupFailed`, or the function's awaitable."""
        try:
            value = self._function(job)
            # Decode inside the `try`, because evaluating a lazy string runs application code, which can raise.
            return value if inspect.isawaitable(value) else _decode(value)
        except BaseException as error:
            return self._describe(error)

    async def _await(self, result: Awaitable[object]) -> object:
        try:
            return _decode(await result)
        except BaseException as error:  # includes SystemExit, which would stop the event loop if it escaped the task
            return self._describe(error)

    def _call_in_thread(self, job: Job) -> asyncio.Future[object]:
        """Call the lookup function in an idle thread, and return a future for its result.

        The caller must have acquired `turns`. It is released only when the function returns, even after a timeout.
        """
        loop = asyncio.get_running_loop()
        future = loop.create_future()
        thread = self._idle_threads.pop()

        def call() -> None:
            # Clean up Django's connections after the call, so that this thread holds no pooled connection while idle.
            with RequestScope():
                value = self._call(job)
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(finish, value)

        def finish(value: object) -> None:
            self._idle_threads.append(thread)
            self.turns.release()
            if not future.cancelled():
                future.set_result(value)

        thread.submit(copy_context().run, call)
        return future

    def _describe(self, error: BaseException) -> LookupFailed:
        """Describe an exception by its type and its innermost traceback line in the lookup function's module.

        Its message is left out, because that may quote a secret.
        """
        module = getattr(self._function, "__module__", None)
        place = ""
        for frame, line in list(traceback.walk_tb(error.__traceback__))[1:]:  # the first frame is ours
            if not place or frame.f_globals.get("__name__") == module:
                place = f"{Path(frame.f_code.co_filename).name}:{line}"
        return LookupFailed(f"raised {type(error).__name__} ({place or 'it must take one argument, the job'})")


def _decode(value: object) -> FoundSecret | LookupFailed:
    if isinstance(value, Destination):
        return _decode_destination(value)
    try:
        return FoundSecret(decode_keys("", value))
    except ConfigurationError:
        expected = "a base64 secret, a list of two, a Destination or None"
        return LookupFailed(f"returned an invalid {type(value).__name__} instead of {expected}")


def _decode_destination(destination: Destination) -> FoundSecret | LookupFailed:
    headers: object = destination.headers
    if isinstance(headers, Mapping):
        headers = {_evaluate(name): _evaluate(value) for name, value in headers.items()}
    try:
        # Turn None into "", which is rejected. `decode_keys` accepts None as "unsigned", but a secret is required here.
        keys = decode_keys("", destination.secret or "")
        return FoundSecret(keys, parse_destination(_evaluate(destination.uri), headers))
    except ConfigurationError:
        return LookupFailed("returned an invalid Destination: secret must be a base64 secret or a list of two")
    except BadPayload as problem:
        return LookupFailed(f"returned an invalid Destination: {problem}")


def _evaluate(value: object) -> object:
    """Turn a lazy string, such as Django's `SimpleLazyObject`, into a plain one. It may query a database."""
    # A lazy string passes `isinstance(value, str)` too. Slicing it forces its evaluation, and returns a real `str`.
    return value[:] if isinstance(value, str) else value


async def _wait_for(call: asyncio.Future[object]) -> object:
    """Unlike `asyncio.wait_for`, this does not wait for the cancellation, in which a database driver can hang too."""
    try:
        await asyncio.wait([call], timeout=LOOKUP_SECONDS)
        if not call.done():
            raise LookupFailed(f"took over {LOOKUP_SECONDS:g} s")
        return call.result()
    finally:
        call.cancel()
