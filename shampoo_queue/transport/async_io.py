"""Perform the executor's actions with asyncio, merging concurrent script calls into shared pipelines."""

from __future__ import annotations

import asyncio
import os
from collections import OrderedDict
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from functools import partial
from typing import Any

from redis.exceptions import ConnectionError as RedisConnectionError
from redis.exceptions import RedisError

from shampoo_queue.storage.commands import BlockingPop, Command, Operation, ScriptCall, Sleep, T, Watch, run_step
from shampoo_queue.storage.keys import build_key
from shampoo_queue.transport.durability import MEMORY, DurabilityLevel
from shampoo_queue.transport.executor import Executor, Plan, Recover, split_calls
from shampoo_queue.transport.pipeline import READ, Pipeline
from shampoo_queue.transport.retry import ERROR_REPLIES, Call, ClientClosedError
from shampoo_queue.transport.topology import Node, Route

CLEANUP_SECONDS = 0.5
MAX_SHARED_PIPELINES = 8
LISTEN_SECONDS = 8.0
LISTEN_RETRY_SECONDS = 0.5
MAX_NOTIFICATIONS = 1_000


class AsyncTransport(Executor):
    """Run operations on asyncio connections. Each event loop and each process gets its own connections."""

    def __init__(self, route: Route, profile: str, retry_seconds: float, level: DurabilityLevel = MEMORY) -> None:
        super().__init__(route, profile, retry_seconds, level)
        self._drivers: dict[tuple[int, asyncio.AbstractEventLoop], _Driver] = {}

    async def start(self) -> None:
        """Connect to the server and check it, once per event loop.

        Raises:
            EngineError: The server is unreachable or unsuitable.
        """
        await self._get_driver()

    async def run(self, operation: Operation[T]) -> T:
        """Run an operation and return its result. Connects first if needed, like `start`."""
        driver = await self._get_driver()
        try:
            return await driver.perform(self.plan(operation, self.retry_seconds))
        except asyncio.CancelledError:
            if cleanup := self.cancel(operation):
                with suppress(TimeoutError):
                    await asyncio.wait_for(driver.exchange(cleanup), CLEANUP_SECONDS)
            raise

    async def once(self, call: ScriptCall) -> Any:
        """Run one script without retries and return its reply."""
        driver = await self._get_driver()
        return await driver.perform(self.plan(run_step(call), retry_seconds=0))

    async def close(self) -> None:
        """Close this event loop's connections, unless they belong to the caller's own redis-py client."""
        if driver := self._drivers.pop((os.getpid(), asyncio.get_running_loop()), None):
            await driver.close()
        await asyncio.to_thread(self.route.close)

    async def _get_driver(self) -> _Driver:
        key = (os.getpid(), asyncio.get_running_loop())
        driver = self._drivers.get(key)
        if driver is None:
            for pid, loop in list(self._drivers):
                if loop.is_closed():
                    self._drivers.pop((pid, loop), None)
            driver = self._drivers[key] = _Driver(self)
        if not driver.started:
            await driver.start()
        return driver


class _Driver:
    """The connections of one event loop."""

    def __init__(self, executor: Executor) -> None:
        self.started = False
        self.closed = False
        self._executor = executor
        self._route = executor.route
        self._pools: dict[Node, Any] = {}
        self._start_lock = asyncio.Lock()
        self._coalescer = _Coalescer(executor, self)
        self._lifetime = self._disconnect_with_loop()
        self._listener = _Listener(executor, self)

    async def start(self) -> None:
        """Run the handshake. After a failure or cancellation, the next caller tries again."""
        async with self._start_lock:
            if self.started:
                return
            try:
                await asyncio.to_thread(self._route.start)
                self._get_pool(self._route.node)
                await self.perform(self._executor.plan_handshake())
                await anext(self._lifetime)
                self.started = True
            except (RedisError, OSError) as error:
                raise await asyncio.to_thread(self._route.explain, error) from None
            finally:
                if not self.started:
                    await self.disconnect()

    async def _disconnect_with_loop(self) -> AsyncGenerator[None, None]:
        """An event loop has no shutdown hook, but it closes suspended async generators before it ends."""
        try:
            yield
        finally:
            await self.disconnect()

    async def close(self) -> None:
        """Disconnect for good."""
        self.closed = True
        await (self._lifetime.aclose() if self.started else self.disconnect())

    async def disconnect(self) -> None:
        """Close every connection that this driver owns."""
        for node_pool in list(self._pools.values()):
            for pool in self._route.owned_pools(node_pool):
                await pool.disconnect()

    async def perform(self, plan: Plan[T]) -> T:
        """Perform a plan's actions and return its result."""
        check_cancelled = _watch_cancellation()
        try:
            while True:
                action = next(plan)
                if isinstance(action, Sleep):
                    await asyncio.sleep(action.seconds)
                elif isinstance(action, Watch):
                    await self._listener.watch(action)
                elif isinstance(action, Recover):
                    await asyncio.to_thread(self._route.recover, action.error)
                elif action.more is None and len(action.calls) == 1 and action.calls[0].script:
                    await self._coalescer.send(action.calls[0])
                else:
                    await self.exchange(action)
                check_cancelled()
        except StopIteration as stop:
            result: T = stop.value
            return result
        finally:
            plan.close()

    async def exchange(self, pipeline: Pipeline) -> None:
        """Run a pipeline on a connection of its own."""
        check_cancelled = _watch_cancellation()
        try:
            pool = self._get_pool(self._executor.find_node(pipeline))
            connection = await pool.get_connection()
        except Exception as error:
            pipeline.fail(error)
            return
        try:
            for index, step in enumerate(pipeline.steps(connection)):
                try:
                    if step is READ:
                        pipeline.receive(await _read_reply(connection))
                    else:
                        # A health check in mid-pipeline would consume another command's reply.
                        await connection.send_packed_command([step], check_health=index == 0)
                        check_cancelled()  # Reading the reply of a BLPOP can take seconds.
                except Exception as error:
                    # Closing a connection under a reader makes redis-py raise arbitrary errors.
                    pipeline.fail(RedisConnectionError("closed while in use") if self.closed else error)
                    break
        finally:
            release = _release(pool, connection, pipeline.reusable and not self.closed)
            # A shared pipeline has its own task, which callers cannot cancel. It can skip the costly shield.
            await (release if pipeline.on_reply else asyncio.shield(release))

    def _get_pool(self, node: Node) -> Any:
        if self.closed:
            raise ClientClosedError("the client was closed")
        if node not in self._pools:
            self._pools[node] = self._route.create_pool(node, asynchronous=True)
        return self._pools[node]


def _watch_cancellation() -> Callable[[], None]:
    """Return a function that raises `CancelledError` if the current task has been cancelled since this call.

    On Python 3.11, the wait_for inside redis-py can swallow a cancellation.
    """
    task = asyncio.current_task()
    cancellations = task.cancelling() if task else 0

    def check() -> None:
        if task and task.cancelling() > cancellations:
            raise asyncio.CancelledError

    return check


async def _read_reply(connection: Any) -> Any:
    try:
        return await connection.read_response(disable_decoding=True, disconnect_on_error=False)
    except ERROR_REPLIES as error:
        return error


async def _release(pool: Any, connection: Any, reusable: bool) -> None:
    if not reusable:
        await connection.disconnect(nowait=True)
    await pool.release(connection)


class _Listener:
    """Receive the notifications for all concurrent `Watch` steps on one connection."""

    def __init__(self, executor: Executor, driver: _Driver) -> None:
        self._executor = executor
        self._driver = driver
        self._id = ""
        self._events: dict[str, set[asyncio.Event]] = {}
        self._task: asyncio.Task[None] | None = None

    async def watch(self, step: Watch) -> None:
        """Register, and return after a notification or when it is time to poll."""
        if not self._events:  # A cancelled BLPOP may still consume a notification for the previous ID.
            self._id = step.listener
        event, events = asyncio.Event(), self._events.setdefault(step.job_id, set())
        events.add(event)
        try:
            if (seconds := await self._run(step.register(self._id))) > 0:
                if self._task is None or self._task.done():
                    self._task = asyncio.create_task(self._listen())
                with suppress(TimeoutError):
                    async with asyncio.timeout(seconds):
                        await event.wait()
        finally:
            events.remove(event)
            if not events:
                del self._events[step.job_id]
            if self._task and not self._events:
                self._task.cancel()
                self._task = None

    async def _listen(self) -> None:
        pop_first = BlockingPop("wake", self._id, LISTEN_SECONDS)
        pop_rest = Command(("LPOP", build_key(self._executor.profile, "wake", self._id), MAX_NOTIFICATIONS))
        while True:
            first, rest = await self._run(run_step([pop_first, pop_rest]))
            if isinstance(first, Exception) or isinstance(rest, Exception):
                await asyncio.sleep(LISTEN_RETRY_SECONDS)
                job_ids = list(self._events)  # Every waiter polls, and so gets its own error.
            else:
                job_ids = [job_id.decode() for job_id in (first or [])[1:] + (rest or [])]
            for job_id in job_ids:
                for event in self._events.get(job_id, ()):
                    event.set()
            await asyncio.sleep(0)  # Lets the last waiter cancel this task before that would cost a connection.

    async def _run(self, operation: Operation[T]) -> T:
        return await self._driver.perform(self._executor.plan(operation, self._executor.retry_seconds))


class _Coalescer:
    """Send the calls made in one iteration of the event loop as one pipeline, saving system calls and connections.

    Only a few pipelines run at once, and a cancelled caller leaves the backlog. Callers that keep timing out against a
    stalled server therefore use bounded memory and connections.
    """

    def __init__(self, executor: Executor, driver: _Driver) -> None:
        self._executor = executor
        self._driver = driver
        self._backlog: OrderedDict[Call, asyncio.Future[None]] = OrderedDict()
        self._tasks: set[asyncio.Task[None]] = set()

    async def send(self, call: Call) -> None:
        """Make one attempt at a call, and return when it has a reply or an error."""
        loop = asyncio.get_running_loop()
        if not self._backlog:
            loop.call_soon(self._flush)
        replied = self._backlog[call] = loop.create_future()
        try:
            await replied
        except asyncio.CancelledError:
            call.cancelled = True
            self._backlog.pop(call, None)
            raise

    def _flush(self) -> None:
        while self._backlog and len(self._tasks) < MAX_SHARED_PIPELINES:
            pipeline = self._take_pipeline()
            task = asyncio.create_task(self._exchange(pipeline))
            self._tasks.add(task)
            task.add_done_callback(partial(self._finish, pipeline))

    async def _exchange(self, pipeline: Pipeline) -> None:
        await self._driver.exchange(pipeline)
        # Callers with a shorter timeout than the socket's never see the error, and would keep using a dead node.
        last = pipeline.calls[-1]
        if last.cancelled and last.unresolved and self._executor.route.in_cluster:
            await asyncio.to_thread(self._executor.route.recover, last.reply)

    def _take_pipeline(self) -> Pipeline:
        calls = next(split_calls(self._backlog))
        futures = {call: self._backlog.pop(call) for call in calls}

        def wake_caller(call: Call) -> None:
            if not futures[call].done():
                futures[call].set_result(None)

        pipeline = self._executor.create_pipeline(calls)
        pipeline.on_reply = wake_caller
        return pipeline

    def _finish(self, pipeline: Pipeline, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if task.cancelled():
            # The loop is probably shutting down, so start no new task. Callers that are still alive will retry.
            cancelled = RedisConnectionError("the pipeline was cancelled")
            pipeline.fail(cancelled)
            while self._backlog:
                self._take_pipeline().fail(cancelled)
        elif isinstance(error := task.exception(), Exception):
            pipeline.fail(error)
        self._flush()
